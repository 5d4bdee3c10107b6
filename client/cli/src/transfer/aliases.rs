//! Destinations that treat different names as equal, as exFAT does with `a.jpg` and `A.JPG`.
//!
//! A name is an alias if a lookup finds it although the directory does not list it. That test holds for any rule that the
//! file system may have. If the alias leads to an entry that no other source claims, that entry is the target. Otherwise
//! the source is refused, so a copy never replaces or deletes the copy of another source.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::Arc;

use super::dir::Dir;
use super::engine::Engine;
use super::index::Index;
use super::tree::{FileId, Meta, Node};
use super::walk::Walk;
use super::work::Entry;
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

/// An entry whose target a lookup has found although the listing lacks its name, with that target and its temporary files.
type Alias = (Entry, Meta, Vec<OsString>);

impl<'a> Walk<'a, '_> {
    /// What a lookup finds for a name that the target directory does not list.
    pub fn alias(&self, dir: &Dir<'_>, name: &OsStr) -> Option<Meta> {
        // The copy of the entry reports a name that cannot be looked up.
        Some(self.engine.target.child(dir.existing.as_ref()?, name).ok()??.meta)
    }

    /// `index` must hold only the entries that no source has claimed by its exact name.
    pub fn settle_aliases(&self, dir: &Arc<Dir<'a>>, aliases: Vec<Alias>, index: &mut Index) {
        let (engine, Some(existing)) = (self.engine, dir.existing.as_ref().filter(|_| !aliases.is_empty())) else {
            return;
        };
        // In a later round, any entry may be the copy of an earlier source.
        let unclaimed = Unclaimed::new(index.entries.iter().filter(|_| self.pass.is_first));
        for (entry, found, leftovers) in aliases {
            let claimed = unclaimed.claim(engine, existing, (entry.name(), &found), &mut index.entries);
            // The pass that copies reports a collision.
            if claimed.is_ok() || self.pass.copies {
                engine.ok(claimed.and_then(|()| self.entry(dir, entry, Some(found), leftovers)));
            }
        }
    }
}

/// What the spellings of a name have in common. It only identifies an entry after a lookup has proved an alias.
fn folded(name: &OsStr) -> String {
    name.to_string_lossy().trim_end_matches(['.', ' ']).to_uppercase()
}

/// Finds the listed name of an alias among the entries that no source has claimed.
struct Unclaimed {
    by_id: HashMap<FileId, OsString>,
    /// A FUSE file system may give each spelling an inode number of its own.
    by_name: HashMap<String, OsString>,
}

impl Unclaimed {
    fn new<'a>(entries: impl Iterator<Item = (&'a OsString, &'a Meta)> + Clone) -> Unclaimed {
        let single = entries.clone().filter(|(_, meta)| meta.is_dir() || meta.nlink == 1);
        Unclaimed {
            by_id: single.map(|(name, meta)| (meta.id, name.clone())).collect(),
            by_name: entries.map(|(name, _)| (folded(name), name.clone())).collect(),
        }
    }

    /// Takes the entry that the lookup of `name` has `found` out of `entries`, or refuses the name.
    fn claim(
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
