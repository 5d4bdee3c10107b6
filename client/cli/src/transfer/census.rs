//! Confirms, before `--delete` removes anything, that the source still has what the walk found in it.
//!
//! The walk records a checksum of the names and inodes in each source directory, and a second listing must give the same
//! checksums. Entries that were created after the start do not count, so a source may grow.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfs_proto::{FileKind, Timestamp};
use parking_lot::Mutex;

use super::dir::DEPTH_MAX;
use super::engine::{Engine, WALKERS};
use super::plan::Source;
use super::queue::Stack;
use super::tree::{Meta, Node, Tree, timestamp};
use super::{reserved, temporary};
use crate::error::{Failure, Result};

/// About 140 MiB. Of further directories, only their parents' checksums and the names to delete are checked.
const DIRECTORIES_MAX: usize = 7_000_000;

pub struct Census {
    start: Option<Timestamp>,
    hasher: RandomState,
    /// By the hash of the directory's path.
    sums: Mutex<HashMap<u64, u64>>,
}

/// Fails if the path of a node leads to another file now.
pub fn require_in_place(tree: &dyn Tree, node: &Node) -> Result {
    match tree.resolve(&node.path)? {
        Some(now) if now.meta.id == node.meta.id => Ok(()),
        _ => Err(Failure::failed("was moved, removed or replaced during the copy").at(node.path.display())),
    }
}

/// Reports each source whose path leads to another file now.
pub fn confirm_operands(engine: &Engine, sources: &[Source]) {
    for source in sources.iter().filter(|source| source.node.meta.kind != FileKind::Symlink) {
        engine.ok(require_in_place(&*engine.source, &source.node));
    }
}

impl Census {
    pub fn new() -> Census {
        Census { start: timestamp(SystemTime::now()), hasher: RandomState::new(), sums: Mutex::default() }
    }

    fn is_new(&self, meta: &Meta) -> bool {
        meta.born.zip(self.start).is_some_and(|(born, start)| born > start)
    }

    /// What an entry adds to the checksum of its directory.
    pub fn weight(&self, name: &OsStr, meta: &Meta) -> u64 {
        if self.is_new(meta) { 0 } else { self.hasher.hash_one((name, meta.id)) }
    }

    /// A large directory is added in several parts.
    pub fn add(&self, dir: &Path, part: u64) {
        let (key, mut sums) = (self.hasher.hash_one(dir), self.sums.lock());
        if sums.len() < DIRECTORIES_MAX || sums.contains_key(&key) {
            let sum = sums.entry(key).or_default();
            *sum = sum.wrapping_add(part);
        }
    }

    /// Lists the sources again, and reports a failure if they have lost an entry or have one that `is_pending` deletion.
    pub fn confirm(
        &self,
        engine: &Engine,
        sources: &[Source],
        is_pending: &(dyn Fn(&Path, &OsStr) -> bool + Sync),
    ) -> Result {
        let recount = Recount { census: self, engine, dirs: Stack::new(), is_pending };
        for Source { node, name, .. } in sources.iter().filter(|source| source.node.meta.is_dir()) {
            if name.as_ref().is_none_or(|name| !engine.options.filter.excludes_in(Path::new(""), name, true)) {
                recount.enter(node.clone(), name.clone().unwrap_or_default().into());
            }
        }
        engine.in_threads(WALKERS, || recount.dirs.drain(|(dir, relative)| recount.visit(&dir, &relative)))?;
        confirm_operands(engine, sources);
        Ok(())
    }
}

struct Recount<'a> {
    census: &'a Census,
    engine: &'a Engine,
    /// With the paths that patterns are matched against.
    dirs: Stack<(Node, PathBuf)>,
    is_pending: &'a (dyn Fn(&Path, &OsStr) -> bool + Sync),
}

impl Recount<'_> {
    fn enter(&self, dir: Node, relative: PathBuf) {
        if relative.iter().count() <= DEPTH_MAX
            && let Some((dir, relative)) = self.dirs.offer((dir, relative))
        {
            self.visit(&dir, &relative);
        }
    }

    fn visit(&self, dir: &Node, relative: &Path) {
        let Recount { census, engine, .. } = *self;
        let mut sum = 0_u64;
        for listed in engine.source.list(dir, &|_| true) {
            if engine.has_failed() || engine.bridge.check().is_err() {
                return;
            }
            let Some((name, meta)) = engine.ok(listed) else { return };
            let is_unfinished = !meta.is_dir() && temporary::parse(&name).is_some();
            let is_reserved = reserved::in_source(engine, &dir.meta, &name, &meta).is_some();
            if is_unfinished || is_reserved || engine.options.filter.excludes_in(relative, &name, meta.is_dir()) {
                continue;
            }
            if (self.is_pending)(&dir.path, &name) {
                engine.fail(Failure::failed("appeared during the copy").at(dir.path.join(&name).display()));
            }
            sum = sum.wrapping_add(census.weight(&name, &meta));
            if meta.is_dir() {
                self.enter(Node { path: dir.path.join(&name), meta }, relative.join(&name));
            }
        }
        let recorded = census.sums.lock().get(&census.hasher.hash_one(dir.path.as_path())).copied();
        // An older entry in a new directory has been moved there.
        if recorded.or(census.is_new(&dir.meta).then_some(0)).is_some_and(|expected| expected != sum) {
            let failure = Failure::failed("an entry was moved, removed or replaced during the copy");
            engine.fail(failure.at(dir.path.display()).hint("run the command again, or sync from a snapshot"));
        }
    }
}
