//! Which entries of a source directory `--files-from` and `-x` let into a copy. Both follow rsync.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};

use super::decide::Options;
use super::tree::Meta;
use crate::error::{Failure, Result};
use crate::text_file;

/// The paths of `--files-from`, which are relative to the source.
#[derive(Debug)]
pub struct PathList {
    dirs: HashMap<PathBuf, Listed>,
    recursive: bool,
}

#[derive(Debug, Default)]
struct Listed {
    /// The entries that are listed, or lead to a listed path.
    names: BTreeSet<OsString>,
    has_contents: bool,
}

impl PathList {
    /// A directory brings its entries if its line ends in a slash, and its whole tree if `recursive`.
    pub fn read(file: &OsStr, recursive: bool) -> Result<PathList> {
        let text = text_file::read(Path::new(file))?;
        let mut dirs = HashMap::<PathBuf, Listed>::new();
        for line in text_file::lines(&text).filter(|line| !super::filter::is_comment(line)) {
            let mut path = PathBuf::new();
            for component in Path::new(line).components() {
                match component {
                    Component::Normal(name) => {
                        dirs.entry(path.clone()).or_default().names.insert(name.to_owned());
                        path.push(name);
                    }
                    Component::ParentDir => {
                        return Err(Failure::usage(format!("`{line}` must not contain `..`")).at(file.display()));
                    }
                    _ => {}
                }
            }
            if recursive || line == "." || line.ends_with('/') || line.ends_with("/.") {
                dirs.entry(path).or_default().has_contents = true;
            }
        }
        Ok(PathList { dirs, recursive })
    }

    fn scope(&self, relative: &Path) -> Scope<'_> {
        let has_contents = |dir: &Path| self.dirs.get(dir).is_some_and(|listed| listed.has_contents);
        Scope {
            is_whole: if self.recursive { relative.ancestors().any(has_contents) } else { has_contents(relative) },
            names: self.dirs.get(relative).map_or(Scope::NOTHING.names, |listed| &listed.names),
        }
    }
}

#[derive(Clone, Copy)]
pub struct Scope<'a> {
    /// All entries are copied, and `--delete` works in the directory.
    pub is_whole: bool,
    /// The entries that the user has listed, which must exist.
    pub names: &'a BTreeSet<OsString>,
}

static NO_NAMES: BTreeSet<OsString> = BTreeSet::new();

impl<'a> Scope<'a> {
    pub const NOTHING: Scope<'static> = Scope { is_whole: false, names: &NO_NAMES };

    pub fn of(options: &'a Options, relative: &Path) -> Scope<'a> {
        options.files_from.as_ref().map_or(Scope { is_whole: true, ..Scope::NOTHING }, |list| list.scope(relative))
    }

    pub fn is_empty(self) -> bool {
        !self.is_whole && self.names.is_empty()
    }

    pub fn holds(self, name: &OsStr) -> bool {
        self.is_whole || self.names.contains(name)
    }
}

/// Whether the destination gets the attributes of the source directory itself.
pub fn includes_top(options: &Options) -> bool {
    Scope::of(options, Path::new("")).is_whole
}

/// Whether `-x` stops at `dir`, which is below `above`.
pub fn is_boundary(options: &Options, above: &Meta, dir: &Meta) -> bool {
    options.one_file_system && above.id.0 != dir.id.0
}
