//! `cargo xtask released-items`: lists the public Rust items of a release as code that stops compiling when an item goes,
//! an exhaustive enum gains a variant, or a struct that callers can build gains a field.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::run::{cargo, must, target_dir, workspace};

const OUTPUT: &str = "client/cli/src/released_items/generated.rs";

/// The test bed and the Python extension are not libraries for users.
const LIBRARIES: [&str; 13] = [
    "dfs_proto",
    "dfs_rpc",
    "dfs_metrics",
    "dfs_meta",
    "dfs_console",
    "dfs_namenode",
    "dfs_datanode",
    "dfs_client",
    "dfs_backup",
    "dfs_fuse",
    "dfs_s3",
    "dfs_hdfs",
    "dfs_csi",
];

/// Only rustdoc gets the variable for unstable options, because build scripts run again when it changes.
const RUSTDOC: &str = "#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc \"$@\" -Z unstable-options --output-format json --document-hidden-items --cap-lints allow
";

#[derive(clap::Args)]
pub struct Options {
    /// A checkout of the released commit
    checkout: PathBuf,
}

pub fn run(options: &Options) -> Result<()> {
    let (target, mut document) = (target_dir()?, cargo(["doc", "--workspace", "--lib", "--no-deps"]));
    let rustdoc = target.join("rustdoc-json");
    fs::write(&rustdoc, RUSTDOC)?;
    fs::set_permissions(&rustdoc, fs::Permissions::from_mode(0o755))?;
    must(document.current_dir(&options.checkout).env("RUSTDOC", rustdoc).env("CARGO_TARGET_DIR", &target))?;
    let (crates, mut found) = (Crates::load(&target.join("doc"))?, Found::default());
    for name in LIBRARIES {
        let root = crates.item(name, &crates.0[name]["root"]).context("a crate has no root")?;
        crates.walk(root, name, &mut found);
    }
    fs::write(workspace().join(OUTPUT), found.text()).context(OUTPUT)
}

/// The output of rustdoc for each library.
struct Crates(BTreeMap<&'static str, Value>);

/// An item, with the crate that defines it.
type Item<'a> = (&'a str, &'a Value);

#[derive(Default)]
struct Found {
    /// By module.
    names: BTreeMap<String, BTreeSet<String>>,
    /// The first public path and the shape of each type, by its crate and ID.
    shapes: BTreeMap<(String, String), String>,
}

impl Crates {
    fn load(dir: &Path) -> Result<Crates> {
        let load = |name| {
            let path = dir.join(name).with_extension("json");
            Ok((name, serde_json::from_slice(&fs::read(&path).with_context(|| path.display().to_string())?)?))
        };
        LIBRARIES.into_iter().map(load).collect::<Result<_>>().map(Crates)
    }

    /// Follows a reference into another library. `None` for an item of a third party.
    fn item<'a>(&'a self, of: &'a str, id: &Value) -> Option<Item<'a>> {
        let (docs, id) = (&self.0[of], id.to_string());
        if let Some(item) = docs["index"].get(&id).filter(|item| item["crate_id"] == 0) {
            return Some((of, item));
        }
        let wanted = docs["paths"].get(&id)?;
        let (of, docs) = self.0.get_key_value(wanted["path"][0].as_str()?)?;
        let is_wanted = |entry: &Value| entry["path"] == wanted["path"] && entry["kind"] == wanted["kind"];
        let (id, _) = docs["paths"].as_object()?.iter().find(|(_, entry)| is_wanted(entry))?;
        Some((of, docs["index"].get(id)?))
    }

    fn members<'a>(&'a self, of: &'a str, ids: &'a Value) -> impl Iterator<Item = Item<'a>> {
        ids.as_array().into_iter().flatten().filter_map(move |id| self.item(of, id))
    }

    fn walk(&self, (of, module): Item<'_>, path: &str, found: &mut Found) {
        for (of, item) in self.members(of, &module["inner"]["module"]["items"]) {
            let import = &item["inner"]["use"];
            let target = if import.is_null() { Some((of, item)) } else { self.item(of, &import["id"]) };
            if import["is_glob"] == true {
                target.into_iter().for_each(|module| self.walk(module, path, found));
                continue;
            }
            let name = import["name"].as_str().or(item["name"].as_str());
            let Some(name) = name.filter(|name| *name != "internal" && item["visibility"] == "public") else {
                continue;
            };
            found.names.entry(path.to_owned()).or_default().insert(name.to_owned());
            let Some(target @ (of, item)) = target else { continue };
            let path = format!("{path}::{name}");
            match &item["inner"]["module"] {
                Value::Null => {
                    let key = (of.to_owned(), item["id"].to_string());
                    if let Some(shape) = self.shape(target, &path) {
                        found.shapes.entry(key).or_insert(shape);
                    }
                }
                // A library that another exports whole is listed under its own name.
                module if module["is_crate"] == true => {}
                _ => self.walk(target, &path, found),
            }
        }
    }

    /// The variants and the public fields of a type. `..` means that callers must allow for more.
    fn shape(&self, (of, item): Item<'_>, path: &str) -> Option<String> {
        let (kind, inner) =
            item["inner"].as_object()?.iter().find(|(kind, _)| ["enum", "struct"].contains(&&kind[..]))?;
        let parameters = inner["generics"]["params"].as_array()?.iter();
        let types =
            vec!["()"; parameters.filter(|parameter| parameter["kind"].get("type").is_some()).count()].join(" ");
        if kind == "struct" {
            let fields = self.fields((of, item), &inner["kind"]);
            return (fields != "{} ..").then(|| format!("structure! {{ {path} [{types}] {fields} }}\n"));
        }
        let variant = |variant: Item<'_>| {
            let fields = self.fields(variant, &variant.1["inner"]["variant"]["kind"]);
            format!("    {} {fields},\n", variant.1["name"].as_str().unwrap_or_default())
        };
        let variants: String = self.members(of, &inner["variants"]).map(variant).collect();
        let rest = if is_non_exhaustive(item) { " _" } else { "" };
        Some(format!("enumeration! {{ {path} [{types}] {{\n{variants}}}{rest} }}\n"))
    }

    fn fields(&self, (of, owner): Item<'_>, kind: &Value) -> String {
        let named = kind.get("plain").or(kind.get("struct"));
        let ids = named.map_or(&kind["tuple"], |named| &named["fields"]);
        let names: Vec<_> = self.members(of, ids).filter_map(|(_, field)| field["name"].as_str()).collect();
        let has_private = named.is_some_and(|named| named["has_stripped_fields"] == true)
            || ids.as_array().is_some_and(|ids| ids.iter().any(Value::is_null));
        format!("{{{}}}{}", names.join(" "), if has_private || is_non_exhaustive(owner) { " .." } else { "" })
    }
}

fn is_non_exhaustive(item: &Value) -> bool {
    item["attrs"].as_array().is_some_and(|attributes| attributes.iter().any(|attribute| attribute == "non_exhaustive"))
}

impl Found {
    fn text(&self) -> String {
        let import = |(path, names): (&String, &BTreeSet<String>)| {
            format!("items! {{ {path}: {} }}\n", Vec::from_iter(names.iter().map(String::as_str)).join(" "))
        };
        let (imports, shapes) = (self.names.iter().map(import), BTreeSet::from_iter(self.shapes.values().cloned()));
        let header = "//! Generated by `cargo xtask released-items`. Do not edit.\n\n".to_owned();
        [header].into_iter().chain(imports).chain(shapes).collect()
    }
}
