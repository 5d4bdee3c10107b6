//! Translates the paths within a metadata group into those that users see, and back.
//!
//! Another group knows only the paths below its junctions, so group 0 routes requests to it and rewrites the paths in
//! its pages.

use dfs_proto::Name;
use dfs_proto::msg::junctions::JunctionId;
use serde_json::{Value, json};

use crate::files::encode;

/// The junctions with their absolute paths.
pub struct Junctions(pub Vec<(JunctionId, Vec<u8>)>);

impl Junctions {
    /// The junction that contains a path, and the percent-encoded path within its group.
    pub fn route(&self, names: &[Name]) -> Option<(JunctionId, String)> {
        let path: Vec<u8> = names.iter().flat_map(|name| [b"/", name.as_bytes()].concat()).collect();
        self.0.iter().find_map(|(id, top)| {
            let rest = path.strip_prefix(&top[..]).filter(|rest| rest.first().is_none_or(|byte| *byte == b'/'))?;
            Some((*id, format!("/{}{}", id.target_name(), encode(rest))))
        })
    }

    /// Rewrites the paths in another group's page. Links are percent-encoded, and so are the file browser's paths.
    pub fn translate(&self, value: &mut Value, is_encoded: bool) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.translate(item, is_encoded)),
            Value::Object(fields) => {
                // A symbolic link's target is the user's text.
                for (key, field) in fields.iter_mut().filter(|(key, _)| *key != "target") {
                    self.translate(field, is_encoded || key == "link");
                }
            }
            Value::String(text) if text.starts_with('/') => {
                let end = text[1..].find('/').map_or(text.len(), |at| at + 1);
                let id = JunctionId::of_target_name(&text.as_bytes()[1..end]);
                if let Some((_, top)) = self.0.iter().find(|(known, _)| Some(*known) == id) {
                    text.replace_range(
                        ..end,
                        &if is_encoded { encode(top) } else { String::from_utf8_lossy(top).into() },
                    );
                }
            }
            _ => {}
        }
    }

    /// Marks the rows of a listing in group 0 whose attributes or sizes another group has.
    pub fn mark(&self, page: &mut Value) {
        let tops: Vec<_> = self.0.iter().map(|(id, top)| (id.group(), encode(top) + "/")).collect();
        for row in page.get_mut("entries").and_then(Value::as_array_mut).into_iter().flatten() {
            let path = format!("{}/", row["path"].as_str().unwrap_or_default());
            match tops.iter().find(|(_, top)| top.starts_with(&path)) {
                Some((group, top)) if *top == path => {
                    *row = json!({"name": row["name"], "path": row["path"], "kind": "directory", "modified_ms": null, "junction": group.index()});
                }
                Some(_) => row["has_junctions"] = true.into(),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::parse_path;

    #[test]
    fn a_path_leads_into_its_junction_and_back() {
        let junctions = Junctions(vec![(JunctionId(7), b"/a/b c".to_vec())]);
        let route = |path| junctions.route(&parse_path(path).unwrap()).map(|(_, within)| within);
        assert_eq!(["/a", "/a/b cd", "/a/b c/d"].map(route), [None, None, Some("/junction-7/d".into())]);
        let mut page = json!([{"path": "/junction-7/d", "link": "/junction-7", "target": "/junction-7"}]);
        junctions.translate(&mut page, false);
        assert_eq!(page, json!([{"path": "/a/b c/d", "link": "/a/b%20c", "target": "/junction-7"}]));
    }
}
