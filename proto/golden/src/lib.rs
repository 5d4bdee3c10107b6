//! Golden bytes of encoded types, for the tests of the other crates. `docs/testing.md` describes their use.
//!
//! The encoding has no names, so a changed tag or a moved field breaks older peers and stored data without any compiler
//! error. Each [line](Line) of a golden file has a type, recorded bytes, and as its label the value that they stand for. The
//! bytes must decode to that value, and encode to themselves again. Together the lines contain every variant of every enum
//! in the listed types, at any depth.
//!
//! `DFS_UPDATE_GOLDEN=add` appends the lines that a file lacks, and `DFS_UPDATE_GOLDEN=relabel` rewrites the labels after a
//! rename. Neither changes recorded bytes.

mod line;
mod print;
mod sample;

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::path::Path;

use dfs_proto::codec;
use dfs_proto::release::{PREVIOUS_RULES, new_variant};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use line::Line;
use line::RETIRED;
use print::{Printed, print};
use sample::{Choice, sample};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The types of one golden file.
#[derive(Default)]
pub struct Golden {
    types: BTreeMap<&'static str, Type>,
}

/// Returns the bytes of a sample with the variants on a path, and the enums in it.
type Sampler = fn(&str, usize) -> Result<(Vec<u8>, Vec<Choice>)>;

struct Type {
    id: TypeId,
    decode: fn(&[u8], usize) -> Result<Decoded>,
    sample: Sampler,
    /// The number of added fields, for [`codec::encode_extended`].
    added: usize,
    /// The encoding of a value that the test has given, in place of samples.
    given: Option<Vec<u8>>,
    /// Whether the previous release receives values of this type, if they pass the upgrade gate.
    is_gated: bool,
}

struct Decoded {
    printed: Printed,
    encoded_again: Vec<u8>,
    is_new: bool,
}

impl Golden {
    /// Adds a type that passes through the upgrade gate, [`new_variant`], before the previous release can receive it.
    pub fn gated<T: Serialize + DeserializeOwned + 'static>(&mut self) -> &mut Golden {
        self.add::<T>(short_name::<T>(), 0, None, true)
    }

    /// Adds a type that the upgrade gate does not see.
    pub fn ungated<T: Serialize + DeserializeOwned + 'static>(&mut self) -> &mut Golden {
        self.extended::<T>(0)
    }

    /// Adds a row whose last `added` fields are later additions.
    pub fn extended<T: Serialize + DeserializeOwned + 'static>(&mut self, added: usize) -> &mut Golden {
        self.add::<T>(short_name::<T>(), added, None, false)
    }

    /// Adds one given value, for a type whose encoding shows no field names. Its `added` fields must be `None`.
    pub fn value<T>(&mut self, name: &'static str, value: T, added: usize) -> &mut Golden
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        let bytes = codec::encode_extended(&value, added).expect("the value can be encoded");
        self.add::<T>(name, added, Some(bytes), false)
    }

    fn add<T>(&mut self, name: &'static str, added: usize, given: Option<Vec<u8>>, is_gated: bool) -> &mut Golden
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        let id = TypeId::of::<T>();
        let earlier =
            self.types.insert(name, Type { id, decode: decode::<T>, sample: sample_of::<T>, added, given, is_gated });
        assert!(earlier.is_none_or(|earlier| earlier.id == id), "two types are called {name}");
        self
    }

    /// # Panics
    /// If an encoding differs from the file, the file lacks a variant, or an addition passes the upgrade gate.
    pub fn check(&self, file: &Path) {
        let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let parse = |line| Line::parse(line).unwrap_or_else(|| panic!("{}: malformed line {line}", file.display()));
        let mut lines: Vec<Line> = text.lines().map(parse).collect();
        if let Ok(mode) = std::env::var("DFS_UPDATE_GOLDEN") {
            match mode.as_str() {
                "add" => lines.extend(self.missing(&lines)),
                "relabel" => self.relabel(&mut lines),
                _ => panic!("set DFS_UPDATE_GOLDEN to `add` or `relabel`"),
            }
            let text: String = lines.iter().map(|line| line.to_string() + "\n").collect();
            std::fs::write(file, text).expect("the golden file is writable");
        }
        let faults = self.faults(&lines);
        assert!(faults.is_empty(), "{}:\n{}", file.display(), faults.join("\n"));
    }

    fn relabel(&self, lines: &mut [Line]) {
        for line in lines.iter_mut().filter(|line| line.label != RETIRED) {
            if let Ok((_, decoded)) = self.decode(line) {
                line.label = decoded.printed.text;
            }
        }
    }

    fn faults(&self, lines: &[Line]) -> Vec<String> {
        let changed = lines.iter().filter_map(|line| Some(format!("{}: {line}", self.verify(line).err()?)));
        let missing = self.missing(lines).into_iter().map(|line| format!("DFS_UPDATE_GOLDEN=add records: {line}"));
        changed.chain(missing).collect()
    }

    fn verify(&self, line: &Line) -> Result<()> {
        if line.label == RETIRED && self.types.contains_key(&*line.root) {
            return self.decode(line).map_or(Ok(()), |_| Err("a retired tag is in use again".into()));
        }
        let (root, decoded) = self.decode(line)?;
        let is_new = line.since > PREVIOUS_RULES;
        let fault = if decoded.encoded_again != line.encoded() || root.given.iter().any(|given| *given != line.bytes) {
            "the encoding has changed".to_owned()
        } else if decoded.printed.text != line.label {
            format!("the bytes now mean {}", decoded.printed.text)
        } else if root.is_gated && is_new && !decoded.is_new {
            format!("the previous release cannot decode this, so it needs #[since({})]", line.since)
        } else if root.is_gated && !is_new && decoded.is_new {
            "the upgrade gate refuses this, although the previous release has it".to_owned()
        } else {
            return Ok(());
        };
        Err(fault.into())
    }

    fn decode(&self, line: &Line) -> Result<(&Type, Decoded)> {
        let root = self.types.get(&*line.root).ok_or("the test lists no type of this name")?;
        Ok((root, (root.decode)(&line.encoded(), root.added)?))
    }

    /// The lines to add, so that every type has one and every variant occurs in one. A variant that can reach the previous
    /// release must occur in a line that can, or an addition could hide inside another that the gate holds back.
    fn missing(&self, lines: &[Line]) -> Vec<Line> {
        let mut covered = BTreeSet::new();
        let mut cover = |root: &Type, decoded: &Decoded| {
            let before = covered.len();
            for variant in &decoded.printed.variants {
                covered.extend([(*variant, false), (*variant, root.is_gated && !decoded.is_new)]);
            }
            covered.len() > before
        };
        for (root, decoded) in lines.iter().filter_map(|line| self.decode(line).ok()) {
            cover(root, &decoded);
        }
        let (mut explored, mut missing) = (BTreeSet::new(), Vec::new());
        let mut wanted: VecDeque<_> = self.types.keys().map(|name| (*name, String::new())).collect();
        while let Some((name, path)) = wanted.pop_front() {
            let root = &self.types[name];
            let sampled =
                root.given.clone().map_or_else(|| (root.sample)(&path, root.added), |given| Ok((given, Vec::new())));
            let (bytes, choices) = sampled.unwrap_or_else(|error| panic!("{name}{path}: {error}"));
            let decoded = (root.decode)(&bytes, root.added).unwrap_or_else(|error| panic!("{name}{path}: {error}"));
            for choice in choices {
                // Two enums can have one name.
                if explored.insert((choice.name, choice.variants, root.is_gated && !decoded.is_new)) {
                    wanted.extend(choice.variants.iter().map(|variant| (name, choice.path_of(variant))));
                }
            }
            // The first sample sets every `Option`, so it also records an added field.
            let records = |line: &Line| line.root == name && (root.added == 0 || line.bytes == bytes);
            if cover(root, &decoded) || (path.is_empty() && !lines.iter().any(records)) {
                let (since, label) = (PREVIOUS_RULES + 1, decoded.printed.text);
                missing.push(Line { root: name.to_owned(), tags: Vec::new(), bytes, since, label });
            }
        }
        missing
    }
}

fn sample_of<T: Serialize + DeserializeOwned>(path: &str, added: usize) -> Result<(Vec<u8>, Vec<Choice>)> {
    let (value, choices) = sample::<T>(path)?;
    Ok((codec::encode_extended(&value, added)?, choices))
}

fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8], added: usize) -> Result<Decoded> {
    let value = codec::decode_extended::<T>(bytes, added)?;
    Ok(Decoded {
        printed: print(&value)?,
        encoded_again: codec::encode_extended(&value, added)?,
        is_new: new_variant(&value).is_some(),
    })
}

/// The name of a type without its module and parameters.
fn short_name<T>() -> &'static str {
    let name = std::any::type_name::<T>();
    let name = name.split_once('<').map_or(name, |(name, _)| name);
    name.rsplit_once("::").map_or(name, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use dfs_proto::tags::tagged;
    use serde::Deserialize;

    use super::*;

    /// The golden set of the type `Root` among these items.
    macro_rules! golden {
        ($($item:item)*) => {{
            $($item)*
            let mut golden = Golden::default();
            golden.gated::<Root>();
            golden
        }};
    }

    /// The lines of a type that the previous release has.
    fn released(golden: &Golden) -> Vec<Line> {
        let lines: Vec<_> = golden.missing(&[]).into_iter().map(|line| Line { since: 0, ..line }).collect();
        assert_eq!(golden.faults(&lines), [""; 0]);
        lines
    }

    #[track_caller]
    fn assert_faults(golden: &Golden, lines: &[Line], beginnings: &[&str]) {
        let faults = golden.faults(lines);
        let is_expected = faults.iter().zip(beginnings).all(|(fault, beginning)| fault.starts_with(beginning));
        assert!(is_expected && faults.len() == beginnings.len(), "{faults:#?}");
    }

    #[test]
    fn swapped_tags_and_fields_are_found_at_any_depth() {
        let lines = released(&golden! {
            #[derive(Serialize, Deserialize)] enum Root { A, B(Inner) }
            #[derive(Serialize, Deserialize)] enum Inner { X, Y, Z { one: u64, two: u64 } }
        });
        let reordered = golden! {
            #[tagged] enum Root { B(Inner) = 1, A = 0 }
            #[tagged] enum Inner { Z { one: u64, two: u64 } = 2, Y = 1, X = 0 }
        };
        assert_faults(&reordered, &lines, &[]);
        let swapped = golden! {
            #[tagged] enum Root { A = 0, B(Inner) = 1 }
            #[tagged] enum Inner { X = 1, Y = 0, Z { two: u64, one: u64 } = 2 }
        };
        let meanings = ["the bytes now mean B(Y)", "the bytes now mean B(X)", "the bytes now mean B(Z(two="];
        assert_faults(&swapped, &lines, &meanings);
    }

    #[test]
    fn a_rename_changes_only_the_labels() {
        let before = released(&golden! { #[tagged] enum Root { A { one: u8 } = 0 } });
        let (renamed, mut after) = (golden! { #[tagged] enum Root { B { two: u8 } = 0 } }, before.clone());
        assert_faults(&renamed, &before, &["the bytes now mean B(two="]);
        renamed.relabel(&mut after);
        assert_faults(&renamed, &after, &[]);
        assert_eq!(after[0].bytes, before[0].bytes);
    }

    #[test]
    fn an_addition_needs_a_line_and_must_not_pass_the_gate() {
        let before = released(&golden! { #[tagged] enum Root { A(Inner) = 0 } #[tagged] enum Inner { X = 0 } });
        let gated = golden! {
            #[tagged] enum Root { A(Inner) = 0 }
            #[tagged] enum Inner { X = 0, #[since(1000)] Y = 1 }
        };
        assert_faults(&gated, &before, &["DFS_UPDATE_GOLDEN=add"]);
        assert_faults(&gated, &[before.clone(), gated.missing(&before)].concat(), &[]);
        // `Y` is held back inside `B`, but not inside `A`.
        let ungated = golden! {
            #[tagged] enum Root { #[since(1000)] B(Inner) = 1, A(Inner) = 0 }
            #[derive(Serialize, Deserialize)] enum Inner { X, Y }
        };
        let after = [before.clone(), ungated.missing(&before)].concat();
        assert_faults(&ungated, &after, &["the previous release cannot decode this"]);
    }

    #[test]
    fn an_added_field_of_a_row_needs_its_declaration_and_a_line() {
        let mut lines = released(&golden! { #[derive(Serialize, Deserialize)] struct Root { one: u8 } });
        #[derive(Serialize, Deserialize)]
        struct Root {
            one: u8,
            two: Option<u8>,
        }
        assert_faults(Golden::default().extended::<Root>(0), &lines, &["cannot decode"]);
        let mut declared = Golden::default();
        declared.extended::<Root>(1).relabel(&mut lines);
        assert_faults(&declared, &lines, &["DFS_UPDATE_GOLDEN=add"]);
        lines.extend(declared.missing(&lines));
        assert_faults(&declared, &lines, &[]);
    }

    #[test]
    fn a_removed_variant_is_found_and_its_tag_stays_unused() {
        let (both, one) = (golden! { #[tagged] enum Root { A = 0, B = 1 } }, golden! { #[tagged] enum Root { A = 0 } });
        let mut lines = released(&both);
        assert_faults(&one, &lines, &["cannot decode"]);
        lines[1].label = RETIRED.to_owned();
        assert_faults(&one, &lines, &[]);
        assert_faults(&both, &lines, &["a retired tag is in use again"]);
    }
}
