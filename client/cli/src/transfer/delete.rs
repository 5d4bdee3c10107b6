//! Removes entries from the target of `sync`. Excluded entries stay, and so do the directories that hold them.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use dfs_proto::{ErrorKind, FileKind};

use super::dir::{self, DEPTH_MAX, Dir};
use super::engine::Engine;
use super::progress::Action;
use super::tree::{Meta, Node};
use super::{reserved, scope, temporary};
use crate::error::{Failure, Result};

/// Files that are removed at once.
const BATCH: usize = 128;

pub fn not_empty(path: &Path) -> Failure {
    Failure::of(ErrorKind::NotEmpty, "is a directory that is not empty").at(path.display())
}

/// Removes a file or an empty directory whose name the source uses for another type.
pub fn obstacle(engine: &Engine, dir: &Dir<'_>, name: &OsStr, meta: Meta) -> Result {
    let Some(existing) = &dir.existing else { return Ok(()) };
    let node = Node { path: dir.path.join(name), meta };
    if node.meta.is_dir() && engine.options.delete.is_none() && !engine.target.first_names(&node).is_empty() {
        return Err(not_empty(&node.path).hint("--delete replaces it"));
    }
    dir.target();
    if !engine.options.dry_run {
        engine.target.remove(existing, &[(name.to_owned(), node.meta.kind)]).remove(0)?;
    }
    engine.did(Action::Delete, &node.path);
    Ok(())
}

/// Goes through trees of the target, and either removes their entries or only counts them.
pub struct Sweep<'a> {
    engine: &'a Engine,
    pub removes: bool,
    pub count: u64,
}

impl<'a> Sweep<'a> {
    pub fn counting(engine: &'a Engine) -> Sweep<'a> {
        Sweep { engine, removes: false, count: 0 }
    }

    pub fn removing(engine: &'a Engine) -> Sweep<'a> {
        Sweep { engine, removes: true, count: 0 }
    }

    /// Returns whether `dir`, an entry of `parent`, is empty now.
    pub fn empty(&mut self, parent: &Node, dir: &Node, relative: &Path, depth: usize) -> bool {
        let engine = self.engine;
        if scope::is_boundary(&engine.options, &parent.meta, &dir.meta) {
            return false;
        }
        let allowed = if depth >= DEPTH_MAX {
            Err(Failure::failed(format!("is more than {DEPTH_MAX} levels deep")).at(dir.path.display()))
        } else if engine.target.is_mount_point(parent, dir) {
            let failure = Failure::failed("is a mount point, which --delete does not empty").at(dir.path.display());
            Err(failure.hint("protect it with --exclude"))
        } else {
            engine.overlap.require_spared(engine, dir)
        };
        if engine.ok(allowed).is_none() {
            return false;
        }
        if self.removes && !engine.options.dry_run {
            dir::open_up(engine, dir);
        }
        // A directory of the user's may be unreadable until it is opened up, which matters only to an exact count.
        let reports = self.removes || engine.options.max_delete.is_some();
        // A bucket's history goes only with the whole bucket.
        let mut last = Vec::new();
        let entries = engine.target.list(dir, &|_| true).filter(|entry| match entry {
            Ok((name, meta)) if reserved::in_target(engine, &dir.meta, name, meta).is_some() => {
                last.push((name.clone(), meta.clone()));
                false
            }
            entry => reports || entry.is_ok(),
        });
        self.entries(dir, relative, entries, depth + 1)
            && self.entries(dir, relative, last.into_iter().map(Ok), depth + 1)
    }

    /// Returns whether all the entries are gone.
    pub fn entries(
        &mut self,
        dir: &Node,
        relative: &Path,
        entries: impl Iterator<Item = Result<(OsString, Meta)>>,
        depth: usize,
    ) -> bool {
        let (engine, mut all_gone, mut batch) = (self.engine, true, Vec::new());
        for entry in entries {
            if engine.bridge.check().is_err() {
                return false;
            }
            let Some((name, meta)) = engine.ok(entry) else {
                all_gone = false;
                continue;
            };
            let node = Node { path: dir.path.join(&name), meta };
            let is_excluded = temporary::parse(&name).is_none()
                && engine.options.filter.excludes_in(relative, &name, node.meta.is_dir());
            let may_go = !is_excluded
                && match node.meta.is_dir() {
                    true => self.empty(dir, &node, &relative.join(&name), depth),
                    false => engine.ok(engine.overlap.require_spared(engine, &node)).is_some(),
                };
            if !may_go {
                all_gone = false;
                continue;
            }
            batch.push((name, node.meta.kind));
            if batch.len() == BATCH {
                all_gone &= self.batch(dir, &std::mem::take(&mut batch));
            }
        }
        self.batch(dir, &batch) && all_gone
    }

    fn batch(&mut self, dir: &Node, batch: &[(OsString, FileKind)]) -> bool {
        let engine = self.engine;
        self.count += batch.len() as u64;
        if !self.removes {
            return true;
        }
        let results = if engine.options.dry_run { vec![Ok(()); batch.len()] } else { engine.target.remove(dir, batch) };
        let mut all_gone = true;
        for ((name, _), result) in batch.iter().zip(results) {
            match engine.ok(result) {
                Some(()) => engine.did(Action::Delete, &dir.path.join(name)),
                None => all_gone = false,
            }
        }
        all_gone
    }
}
