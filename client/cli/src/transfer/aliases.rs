//! Destinations that treat different names as equal, as exFAT does with `a.jpg` and `A.JPG`.
//!
//! A name is an alias if a lookup finds it although the directory does not list it. That test holds for any rule that the
//! file system may have. If the alias leads to an entry that no other source claims, that entry is the target. Otherwise
//! the source is refused, so a copy never replaces or deletes the copy of another source.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::engine::Engine;
use super::tree::{FileId, Meta, Node};
use crate::error::{Failure, Result};

/// dfs compares names byte by byte.
pub fn are_possible(engine: &Engine, dir: &Node) -> bool {
    !engine.overlap.is_dfs(&*engine.target, &dir.meta)
}

pub fn collision(path: &Path) -> Failure {
    Failure::failed("not copied, because the destination treats this name as equal to another one")
        .at(path.display())
        .hint("rename one of the two sources, or copy to a file system that tells their names apart")
}

/// What the spellings of a name have in common. It only identifies an entry after a lookup has proved an alias.
fn folded(name: &OsStr) -> String {
    name.to_string_lossy().trim_end_matches(['.', ' ']).to_uppercase()
}

/// Finds the listed name of an alias among the entries that no source has claimed.
pub struct Unclaimed {
    by_id: HashMap<FileId, OsString>,
    /// A FUSE file system may give each spelling an inode number of its own.
    by_name: HashMap<String, OsString>,
}

impl Unclaimed {
    pub fn new<'a>(entries: impl Iterator<Item = (&'a OsString, &'a Meta)> + Clone) -> Unclaimed {
        let single = entries.clone().filter(|(_, meta)| meta.is_dir() || meta.nlink == 1);
        Unclaimed {
            by_id: single.map(|(name, meta)| (meta.id, name.clone())).collect(),
            by_name: entries.map(|(name, _)| (folded(name), name.clone())).collect(),
        }
    }

    /// Takes the entry that the lookup of `name` has `found` out of `entries`, or refuses the name.
    pub fn claim(
        &self,
        engine: &Engine,
        dir: &Node,
        (name, found): (&OsStr, &Meta),
        entries: &mut HashMap<OsString, Meta>,
    ) -> Result {
        let listed = self.by_id.get(&found.id).or_else(|| self.by_name.get(&folded(name)));
        // The second case is no alias: another program has created the entry since the listing.
        if listed.and_then(|listed| entries.remove(listed)).is_some()
            || engine.target.list(dir, &|listed| listed == name).next().transpose()?.is_some()
        {
            return Ok(());
        }
        Err(collision(&dir.path.join(name)))
    }
}
