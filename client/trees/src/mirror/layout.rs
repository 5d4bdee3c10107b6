//! The metadata group of each path of a target. No rename and no hard link crosses groups. See MIRROR.md, section 3.6.

use std::collections::BTreeMap;

use dfs_client::{Error, Result};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::TreeEntry;

use super::records::refusal;
use crate::walk::shown;

/// The junctions of a tree, by their paths.
#[derive(Clone, Default)]
pub(super) struct Layout(pub BTreeMap<Vec<u8>, GroupId>);

impl Layout {
    /// The group of the junction above the path.
    pub fn group_of(&self, path: &[u8]) -> Option<GroupId> {
        ancestors(path).find_map(|above| self.0.get(above).copied())
    }

    /// `moves` has the old path of each changed directory, and its new path unless it was removed.
    pub fn after(&self, moves: &BTreeMap<&[u8], Option<&[u8]>>) -> Result<Layout> {
        let moved = |path: &[u8]| match [path].into_iter().chain(ancestors(path)).find_map(|it| moves.get_key_value(it))
        {
            Some((old, new)) => new.map(|new| [new, &path[old.len()..]].concat()),
            None => Some(path.to_vec()),
        };
        let layout = Layout(self.0.iter().filter_map(|(path, group)| Some((moved(path)?, *group))).collect());
        if let Some(nested) = layout.0.keys().find(|path| layout.group_of(path).is_some()) {
            return Err(conflict(&format!(
                "`{}` is a junction at the target, and cannot move into another",
                shown(nested)
            )));
        }
        Ok(layout)
    }

    /// Fails unless one file can have all these names.
    pub fn require_linkable(&self, names: &[TreeEntry]) -> Result<()> {
        let Some(pair) = names.windows(2).find(|it| self.group_of(&it[0].path) != self.group_of(&it[1].path)) else {
            return Ok(());
        };
        let (first, second) = (shown(&pair[0].path), shown(&pair[1].path));
        Err(conflict(&format!(
            "`{first}` and `{second}` are hard links, and a junction of the target lies between them"
        )))
    }
}

/// The directories between the path and the top, nearest first.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).rev().filter(move |end| path[*end] == b'/').map(move |end| &path[..end])
}

fn conflict(text: &str) -> Error {
    refusal(text).with_hint(
        "undo that change at the source, or remove the target's junction with `dfs rm -r`; `dfs mirror reset` then \
         restores it as an ordinary directory",
    )
}
