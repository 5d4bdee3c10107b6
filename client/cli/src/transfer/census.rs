//! Lists the source a second time before `--delete` removes anything, to find where a change has made a deletion unsafe.
//!
//! A deletion needs its source directory to be in place and still to lack the name. Entries that were created or removed
//! meanwhile do not matter. An entry that was moved does: the walk may have missed it in both places, and then the entry
//! to delete is its only copy. To notice moves, the walk records a checksum of the names and inodes in each directory.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dfs_proto::{FileKind, Timestamp};
use parking_lot::Mutex;

use super::dir::DEPTH_MAX;
use super::engine::{Engine, WALKERS};
use super::pending::Deletions;
use super::plan::Source;
use super::queue::Stack;
use super::scope::{self, Scope};
use super::tree::{FileId, Meta, Node, Tree, timestamp};
use super::{changes, reserved, temporary};
use crate::error::{Failure, Result};

/// About 140 MiB. Of further directories, only their parents' checksums and the names to delete are checked.
const DIRECTORIES_MAX: usize = 7_000_000;

/// The kernel takes the times of files from a clock that lags by up to one tick.
const CLOCK_LAG: Duration = Duration::from_millis(10);

pub struct Census {
    start: Option<Timestamp>,
    /// A change since the start has this time or a later one.
    earliest_change: Option<Timestamp>,
    hasher: RandomState,
    /// By the hash of the directory's path and inode.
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

/// Whether a copy handles this entry of the source directory `dir`.
pub fn is_copied(engine: &Engine, dir: &Node, relative: &Path, (name, meta): &(OsString, Meta)) -> bool {
    (meta.is_dir() || temporary::parse(name).is_none())
        && reserved::in_source(engine, &dir.meta, name, meta).is_none()
        && !engine.options.filter.excludes_in(relative, name, meta.is_dir())
}

/// What the second listing has found.
#[derive(Default)]
pub struct Findings {
    /// The directories with planned deletions, and whether the entries of each have changed since the start.
    dirs: HashMap<PathBuf, (FileId, bool)>,
    /// The source paths of the names to delete that exist now.
    appeared: HashSet<PathBuf>,
    has_moves: bool,
}

impl Findings {
    /// Whether the entries that this source directory lacked may be deleted. A moved entry came from one that has changed.
    pub fn allows(&self, dir: &Node) -> bool {
        self.dirs
            .get(&dir.path)
            .is_some_and(|(id, has_changed)| *id == dir.meta.id && !(self.has_moves && *has_changed))
    }

    pub fn has_appeared(&self, dir: &Node, name: &OsStr) -> bool {
        !self.appeared.is_empty() && self.appeared.contains(&dir.path.join(name))
    }
}

impl Census {
    pub fn new() -> Census {
        let now = SystemTime::now();
        Census {
            start: timestamp(now),
            earliest_change: timestamp(now - CLOCK_LAG),
            hasher: RandomState::new(),
            sums: Mutex::default(),
        }
    }

    fn is_new(&self, meta: &Meta) -> bool {
        meta.born.zip(self.start).is_some_and(|(born, start)| born > start)
    }

    /// A rename sets the status change time of the entry and of both directories.
    fn has_changed(&self, meta: &Meta) -> bool {
        self.earliest_change.is_none_or(|earliest| meta.ctime >= earliest)
    }

    /// What an entry adds to the checksum of its directory.
    pub fn weight(&self, name: &OsStr, meta: &Meta) -> u64 {
        if self.is_new(meta) { 0 } else { self.hasher.hash_one((name, meta.id)) }
    }

    fn key(&self, dir: &Node) -> u64 {
        self.hasher.hash_one((&dir.path, dir.meta.id))
    }

    fn recorded(&self, dir: &Node) -> Option<u64> {
        self.sums.lock().get(&self.key(dir)).copied()
    }

    /// Whether an entry may have been moved to its path since the start. A directory that the walk found there was not. A
    /// file whose last change was a write does not count: its old name could have only an outdated copy.
    fn may_have_arrived(&self, node: &Node) -> bool {
        let meta = &node.meta;
        let was_written = !meta.is_dir() && meta.ctime == meta.mtime;
        !self.is_new(meta) && self.has_changed(meta) && !was_written && self.recorded(node).is_none()
    }

    /// A large directory is added in several parts.
    pub fn add(&self, dir: &Node, part: u64) {
        let (key, mut sums) = (self.key(dir), self.sums.lock());
        if sums.len() < DIRECTORIES_MAX || sums.contains_key(&key) {
            let sum = sums.entry(key).or_default();
            *sum = sum.wrapping_add(part);
        }
    }

    /// Lists the sources again. It reports a failure if an operand has been moved, removed or replaced.
    pub fn confirm(&self, engine: &Engine, sources: &[Source], planned: &Deletions<'_, '_>) -> Result<Findings> {
        let recount = Recount { census: self, engine, dirs: Stack::new(), planned, findings: Mutex::default() };
        for Source { node, name, .. } in sources.iter().filter(|source| source.node.meta.is_dir()) {
            if name.as_ref().is_none_or(|name| !engine.options.filter.excludes_in(Path::new(""), name, true))
                && let Some(now) = engine.source.resolve(&node.path)?.filter(|now| now.meta.is_dir())
            {
                recount.enter(now, name.clone().unwrap_or_default().into());
            }
        }
        engine.in_threads(WALKERS, || recount.dirs.drain(|(dir, relative)| recount.visit(&dir, &relative)))?;
        confirm_operands(engine, sources);
        Ok(recount.findings.into_inner())
    }
}

struct Recount<'a> {
    census: &'a Census,
    engine: &'a Engine,
    /// With the paths that patterns are matched against.
    dirs: Stack<(Node, PathBuf)>,
    planned: &'a Deletions<'a, 'a>,
    findings: Mutex<Findings>,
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
        let Recount { census, engine, planned, .. } = *self;
        let scope = Scope::of(&engine.options, relative);
        if scope.is_empty() {
            return;
        }
        let (mut sum, mut may_have_arrival) = (0_u64, false);
        for listed in engine.source.list(dir, &|name| scope.holds(name)) {
            if engine.has_failed() || engine.bridge.check().is_err() {
                return;
            }
            let (name, meta) = match listed {
                Ok(entry) if is_copied(engine, dir, relative, &entry) => entry,
                Ok(_) => continue,
                Err(failure) if changes::may_explain(&failure) && changes::has_left(&*engine.source, dir) => return,
                Err(failure) => return engine.fail(failure),
            };
            if planned.deletes(&dir.path, &name) {
                self.findings.lock().appeared.insert(dir.path.join(&name));
            }
            sum = sum.wrapping_add(census.weight(&name, &meta));
            let node = Node { path: dir.path.join(&name), meta };
            may_have_arrival |= census.may_have_arrived(&node);
            if node.meta.is_dir() && !scope::is_boundary(&engine.options, &dir.meta, &node.meta) {
                self.enter(node, relative.join(&name));
            }
        }
        let recorded = census.recorded(dir);
        // An older entry in a new directory has been moved there.
        let differs = recorded.or(census.is_new(&dir.meta).then_some(0)).is_some_and(|expected| expected != sum);
        let mut findings = self.findings.lock();
        findings.has_moves |= differs && may_have_arrival;
        if planned.concerns(&dir.path) {
            findings.dirs.insert(dir.path.clone(), (dir.meta.id, census.has_changed(&dir.meta)));
        }
    }
}
