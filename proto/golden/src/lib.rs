//! Golden bytes of encoded types, for the tests of the other crates.
//!
//! The encoding is positional, so a variant or field that moves breaks older peers and stored data without any compiler
//! error. A golden file has one line for each sample: a type, the [path](sample) to a variant inside it, and the bytes.
//! Together the samples contain every variant of every enum in the listed types, at any depth.
//!
//! With `DFS_UPDATE_GOLDEN` set, a test adds the samples that its file lacks. It never changes an existing line.

mod sample;

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::path::Path;

use dfs_proto::codec;
use dfs_proto::release::{PREVIOUS_ENUMS, new_variant};
use serde::Serialize;
use serde::de::DeserializeOwned;

use sample::{Choice, sample};

/// Enums of other libraries. The upgrade gate does not list them, because dfs adds no variant to them.
const FOREIGN_ENUMS: [&str; 5] = ["AppendEntriesResponse", "EntryPayload", "IpAddr", "Result", "SocketAddr"];

/// The hex of each sample, by its name.
type Lines = BTreeMap<String, String>;

/// The types of one golden file.
#[derive(Default)]
pub struct Golden {
    types: BTreeMap<&'static str, Type>,
}

/// Returns the sample with the variants on a path.
type Sampler = dyn Fn(&str) -> Result<Sample, String>;

struct Type {
    id: TypeId,
    sample: Box<Sampler>,
    /// Whether the previous release receives values of this type, if they pass the upgrade gate.
    is_gated: bool,
}

struct Sample {
    hex: String,
    choices: Vec<Choice>,
    passes_gate: bool,
}

impl Golden {
    /// Adds a type that passes through the upgrade gate, [`new_variant`], before the previous release can receive it.
    pub fn gated<T: Serialize + DeserializeOwned + 'static>(&mut self) -> &mut Golden {
        self.add::<T>(short_name::<T>(), Box::new(sample_of::<T>), true)
    }

    /// Adds a type that the upgrade gate does not see, such as a row.
    pub fn ungated<T: Serialize + DeserializeOwned + 'static>(&mut self) -> &mut Golden {
        self.add::<T>(short_name::<T>(), Box::new(sample_of::<T>), false)
    }

    /// Adds one given value, for a type whose encoding shows the sampler no field names.
    pub fn value<T>(&mut self, name: &'static str, value: T) -> &mut Golden
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
    {
        assert_eq!(codec::decode::<T>(&codec::encode(&value).unwrap()).unwrap(), value);
        self.add::<T>(name, Box::new(move |_| encoded(&value, Vec::new())), false)
    }

    fn add<T: 'static>(&mut self, name: &'static str, sample: Box<Sampler>, is_gated: bool) -> &mut Golden {
        let id = TypeId::of::<T>();
        let earlier = self.types.insert(name, Type { id, sample, is_gated });
        assert!(earlier.is_none_or(|earlier| earlier.id == id), "two types are called {name}");
        self
    }

    /// # Panics
    /// If an encoding differs from the file, the file lacks a variant, or the upgrade gate does not know an enum.
    pub fn check(&self, file: &Path) {
        let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let lines = text.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
        let mut lines: Lines = lines.map(|(name, hex)| (name.to_owned(), hex.to_owned())).collect();
        if std::env::var_os("DFS_UPDATE_GOLDEN").is_some() {
            lines.extend(self.missing(&lines));
            let text = lines.iter().map(|(name, hex)| format!("{name} {hex}").trim_end().to_owned() + "\n");
            std::fs::write(file, text.collect::<String>()).expect("the golden file is writable");
        }
        let faults = self.faults(&lines);
        assert!(faults.is_empty(), "{}:\n{}", file.display(), Vec::from_iter(faults).join("\n"));
    }

    fn faults(&self, lines: &Lines) -> BTreeSet<String> {
        let mut faults = BTreeSet::new();
        for (name, hex) in lines {
            match self.sample(name) {
                Err(error) => faults.extend([format!("{name}: {error}")]),
                Ok(sample) if sample.hex != *hex => faults.extend([format!("{name}: the encoding has changed")]),
                Ok(sample) if sample.passes_gate && self.types[split(name).0].is_gated => {
                    faults.extend(sample.choices.iter().filter_map(gate_fault));
                }
                Ok(_) => {}
            }
        }
        let missing = self.missing(lines).into_keys();
        faults.extend(missing.map(|name| format!("{name}: run this test with DFS_UPDATE_GOLDEN=1 to add it")));
        faults
    }

    /// The samples to add, so that every type has one and every variant occurs in one.
    fn missing(&self, lines: &Lines) -> Lines {
        let mut choices: VecDeque<(&str, Choice)> = VecDeque::new();
        for name in lines.keys() {
            let found = self.sample(name).map_or(Vec::new(), |sample| sample.choices);
            choices.extend(found.into_iter().map(|choice| (split(name).0, choice)));
        }
        // Two enums can have one name.
        let identity = |choice: &Choice, variant: &'static str| (choice.name, choice.variants, variant);
        let mut covered: BTreeSet<_> = choices.iter().map(|(_, choice)| identity(choice, choice.chosen)).collect();
        let unsampled = self.types.keys().filter(|root| !lines.keys().any(|name| split(name).0 == **root));
        let mut wanted: VecDeque<_> = unsampled.map(|root| (*root, String::new())).collect();
        let mut missing = Lines::new();
        loop {
            while let Some((root, path)) = wanted.pop_front() {
                let name = format!("{root}{}", path.replace('/', "::"));
                let sample = self.sample(&name).unwrap_or_else(|error| panic!("{name}: {error}"));
                covered.extend(sample.choices.iter().map(|choice| identity(choice, choice.chosen)));
                choices.extend(sample.choices.into_iter().map(|choice| (root, choice)));
                missing.insert(name, sample.hex);
            }
            let Some((root, choice)) = choices.pop_front() else { return missing };
            let uncovered = choice.variants.iter().filter(|variant| covered.insert(identity(&choice, variant)));
            wanted.extend(uncovered.map(|variant| (root, choice.path_of(variant))));
        }
    }

    fn sample(&self, name: &str) -> Result<Sample, String> {
        let (root, path) = split(name);
        (self.types.get(root).ok_or("the type was removed or renamed")?.sample)(&path.replace("::", "/"))
    }
}

/// The gate finds enums by name, and lets all variants of an enum that it does not know pass.
fn gate_fault(Choice { name, variants, .. }: &Choice) -> Option<String> {
    match PREVIOUS_ENUMS.iter().find(|(known, ..)| known == name) {
        None if FOREIGN_ENUMS.contains(name) => None,
        None => Some(format!("{name}: the previous release can receive this enum, but PREVIOUS_ENUMS lacks it")),
        Some((_, count, last)) if variants.get(..*count as usize).and_then(<[_]>::last) == Some(last) => None,
        Some((_, count, last)) => Some(format!("{name}: PREVIOUS_ENUMS expects {last} as variant number {count}")),
    }
}

fn sample_of<T: Serialize + DeserializeOwned>(path: &str) -> Result<Sample, String> {
    let (value, choices) = sample::<T>(path).map_err(|error| error.to_string())?;
    encoded(&value, choices)
}

/// Fails unless the bytes decode without loss.
fn encoded<T: Serialize + DeserializeOwned>(value: &T, choices: Vec<Choice>) -> Result<Sample, String> {
    let bytes = codec::encode(value).map_err(|error| error.to_string())?;
    let again = codec::decode::<T>(&bytes).and_then(|decoded| codec::encode(&decoded));
    if again.map_err(|error| error.to_string())? != bytes {
        return Err("decoding changes the value".to_owned());
    }
    let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    Ok(Sample { hex, choices, passes_gate: new_variant(value).is_none() })
}

/// The type and the path in the name of a sample.
fn split(name: &str) -> (&str, &str) {
    name.split_at(name.find([':', '.']).unwrap_or(name.len()))
}

/// The name of a type without its module and parameters.
fn short_name<T>() -> &'static str {
    let name = std::any::type_name::<T>();
    let name = name.split_once('<').map_or(name, |(name, _)| name);
    name.rsplit_once("::").map_or(name, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults that the types of `after` show against the golden lines of those of `before`.
    macro_rules! faults {
        ($add:ident, before { $($before:item)* } after { $($after:item)* }) => {{
            let before = golden!($add, $($before)*);
            let lines = before.missing(&Lines::new());
            assert_eq!(before.faults(&lines), BTreeSet::new());
            Vec::from_iter(golden!($add, $($after)*).faults(&lines))
        }};
    }

    macro_rules! golden {
        ($add:ident, $($item:item)*) => {{
            $(#[derive(Serialize, serde::Deserialize)] $item)*
            let mut golden = Golden::default();
            golden.$add::<Root>();
            golden
        }};
    }

    #[test]
    fn swapped_variants_and_fields_are_found_at_any_depth() {
        let variants = faults!(ungated,
            before { struct Root { a: Outer } enum Outer { A, B(Inner) } enum Inner { X, Y, Z } }
            after { struct Root { a: Outer } enum Outer { A, B(Inner) } enum Inner { X, Z, Y } });
        assert_eq!(variants, ["Root.a::B::Y: the encoding has changed", "Root.a::B::Z: the encoding has changed"]);
        let fields = faults!(ungated,
            before { struct Root(Outer); enum Outer { A, B(Inner) } enum Inner { X, Y { one: u64, two: u64 } } }
            after { struct Root(Outer); enum Outer { A, B(Inner) } enum Inner { X, Y { two: u64, one: u64 } } });
        assert_eq!(fields, ["Root::B::Y: the encoding has changed"]);
    }

    #[test]
    fn an_appended_variant_needs_a_line_and_a_removed_one_is_found() {
        let appended = faults!(ungated, before { enum Root { A, B } } after { enum Root { A, B, C } });
        assert_eq!(appended, ["Root::C: run this test with DFS_UPDATE_GOLDEN=1 to add it"]);
        let removed = faults!(ungated, before { enum Root { A, B } } after { enum Root { A } });
        assert_eq!(removed, ["Root::B: a variant or field on this path was removed or renamed"]);
    }

    #[test]
    fn a_renamed_enum_cannot_escape_the_upgrade_gate() {
        let faults = faults!(gated,
            before { struct Root(LockMode); enum LockMode { Shared, Exclusive } }
            after { struct Root(Renamed); enum Renamed { Shared, Exclusive } });
        assert_eq!(faults, ["Renamed: the previous release can receive this enum, but PREVIOUS_ENUMS lacks it"]);
    }
}
