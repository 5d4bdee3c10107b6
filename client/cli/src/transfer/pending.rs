//! What `--delete` is going to remove, and the decision to remove either all of it or nothing.

use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::census::{self, Census};
use super::delete::{Sweep, not_empty};
use super::dir::Dir;
use super::engine::Engine;
use super::plan::{Plan, Source};
use super::reserved;
use super::tree::{FileId, Meta, Node};
use super::work::Entry;
use crate::error::{Failure, Result};
use crate::text::plural;
use crate::units;

/// Names that wait at once, in about 200 MiB. A directory that the source lacks is one name, whatever it holds.
const NAMES_MAX: usize = 2_000_000;

/// What a waiting directory or blocked entry costs, counted in names.
const DIRECTORY_COST: usize = 8;

/// With more names than this, listing their directory is cheaper than one lookup for each.
const LOOKUPS_MAX: usize = 16;

pub struct Pending<'a> {
    engine: &'a Engine,
    pub census: Census,
    state: Mutex<State<'a>>,
}

#[derive(Default)]
struct State<'a> {
    /// By the path of the source directory.
    extraneous: HashMap<PathBuf, Extraneous<'a>>,
    blocked: Vec<Blocked<'a>>,
    cost: usize,
    is_full: bool,
}

/// The entries of a target directory that its source lacks. The directory gets its attributes when this is dropped.
struct Extraneous<'a> {
    dir: Arc<Dir<'a>>,
    names: HashMap<OsString, FileId>,
}

/// An entry of the source whose name the target uses for another type.
pub struct Blocked<'a> {
    pub dir: Arc<Dir<'a>>,
    pub entry: Entry,
    pub there: Meta,
}

impl State<'_> {
    fn admit(&mut self, dir: &Dir<'_>, cost: usize) -> bool {
        self.cost += cost;
        self.is_full |= self.cost > NAMES_MAX;
        dir.note_extraneous(!self.is_full);
        !self.is_full
    }
}

impl<'a> Pending<'a> {
    pub fn new(engine: &'a Engine) -> Pending<'a> {
        Pending { engine, census: Census::new(), state: Mutex::default() }
    }

    /// Takes the entries of a target directory that the source does not have. Excluded and reserved entries stay.
    pub fn add(&self, dir: &Arc<Dir<'a>>, mut entries: HashMap<OsString, Meta>) {
        let (engine, options) = (self.engine, &self.engine.options);
        let Some(existing) = dir.existing.as_ref().filter(|_| options.delete.is_some()) else { return };
        entries.retain(|name, meta| {
            reserved::in_target(engine, &existing.meta, name, meta).is_none()
                && !options.filter.excludes_in(&dir.relative, name, meta.is_dir())
        });
        let Some(source) = dir.source.as_ref().filter(|_| !entries.is_empty()) else { return };
        let mut state = self.state.lock();
        if state.admit(dir, DIRECTORY_COST + entries.len()) {
            let new = || Extraneous { dir: Arc::clone(dir), names: HashMap::new() };
            let names = &mut state.extraneous.entry(source.path.clone()).or_insert_with(new).names;
            names.extend(entries.into_iter().map(|(name, meta)| (name, meta.id)));
        }
    }

    pub fn block(&self, blocked: Blocked<'a>) {
        let mut state = self.state.lock();
        if state.admit(&blocked.dir, DIRECTORY_COST) {
            state.blocked.push(blocked);
        }
    }

    /// Deletes the entries and returns the blocked ones that can be copied now, or `None` if there is any doubt.
    /// `allowance` is what is left of `--max-delete`.
    pub fn settle(
        self,
        plan: &Plan,
        sources: &[Source],
        allowance: &mut Option<u64>,
    ) -> Result<Option<Vec<Blocked<'a>>>> {
        let Pending { engine, census, state } = self;
        let State { extraneous, mut blocked, is_full, .. } = state.into_inner();
        engine.bridge.check()?;
        if extraneous.is_empty() && blocked.is_empty() {
            census::confirm_operands(engine, sources);
            return Ok(Some(Vec::new()));
        }
        let mut in_order: Vec<_> = extraneous.values().collect();
        in_order.sort_unstable_by(|a, b| a.dir.path.cmp(&b.dir.path));
        let is_pending = |dir: &Path, name: &OsStr| extraneous.get(dir).is_some_and(|it| it.names.contains_key(name));
        let left = Cell::new(*allowance);
        // The source is confirmed last, so that little time passes between that and the first deletion.
        let checks: [&dyn Fn() -> Result; 4] = [
            &|| engine.store(plan),
            &|| survey(engine, &in_order, &blocked, &left),
            &|| plan.dir.iter().try_for_each(|dir| census::require_in_place(&*engine.target, dir)),
            &|| census.confirm(engine, sources, &is_pending),
        ];
        for check in checks {
            if !engine.has_failed() {
                engine.ok(check());
            }
        }
        if engine.has_failed() || engine.bridge.check().is_err() {
            let flag = if engine.options.delete.is_some() { "--delete" } else { "sync" };
            engine.warn(format!("{flag} removed nothing, because of the errors above"));
            return Ok(None);
        }
        *allowance = left.get();
        let mut sweep = Sweep::removing(engine);
        for one in in_order {
            one.dir.target();
            one.sweep(engine, &mut sweep);
        }
        blocked.retain(|one| !one.there.is_dir() || engine.ok(one.empty(engine, &mut sweep)).is_some());
        if is_full {
            let message = format!("--delete handles at most {} names in one run", units::count(NAMES_MAX as u64));
            engine.fail(Failure::failed(message).hint("run the command again for the rest"));
        }
        Ok(Some(blocked))
    }
}

/// Goes through everything that would be deleted, to count it and to find what must stay.
fn survey(
    engine: &Engine,
    extraneous: &[&Extraneous<'_>],
    blocked: &[Blocked<'_>],
    allowance: &Cell<Option<u64>>,
) -> Result {
    let mut sweep = Sweep::counting(engine);
    extraneous.iter().for_each(|one| one.sweep(engine, &mut sweep));
    let (directories, files): (Vec<_>, Vec<_>) = blocked.iter().partition(|one| one.there.is_dir());
    for one in directories {
        let Some(parent) = &one.dir.existing else { continue };
        sweep.empty(parent, &one.target(), &one.dir.relative.join(one.entry.name()), one.dir.depth);
    }
    let (Some(max), Some(left)) = (engine.options.max_delete, allowance.get()) else { return Ok(()) };
    let count = sweep.count() + files.len() as u64;
    if count > left {
        let flag = if engine.options.delete.is_some() { "--delete" } else { "sync" };
        let message = format!("{flag} would remove {}, but --max-delete is {max}", plural(max - left + count, "entry"));
        return Err(Failure::failed(message).hint("--dry-run without --max-delete lists them"));
    }
    allowance.set(Some(left - count));
    Ok(())
}

impl Extraneous<'_> {
    /// An entry that has been replaced since the walk stays. Another program may have written it, or this copy, if the
    /// target ignores the case of names.
    fn sweep(&self, engine: &Engine, sweep: &mut Sweep<'_>) {
        let Some(existing) = &self.dir.existing else { return };
        let look_up = |name: &OsString| {
            let found = engine.target.child(existing, name).transpose()?;
            Some(found.map(|node| (name.clone(), node.meta)))
        };
        let is_wanted = |name: &OsStr| self.names.contains_key(name);
        let found: Vec<_> = match self.names.len() > LOOKUPS_MAX {
            true => engine.target.list(existing, &is_wanted).collect(),
            false => self.names.keys().filter_map(look_up).collect(),
        };
        let mut found: Vec<_> = found.into_iter().filter_map(|entry| engine.ok(entry)).collect();
        found.retain(|(name, meta)| {
            let is_same = self.names.get(name) == Some(&meta.id);
            if !is_same && sweep.removes() {
                engine.warn(format!(
                    "{}: not deleted, because it changed during the copy",
                    existing.path.join(name).display()
                ));
            }
            is_same
        });
        found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        sweep.entries(existing, &self.dir.relative, found.into_iter().map(Ok), self.dir.depth);
    }
}

impl Blocked<'_> {
    fn target(&self) -> Node {
        Node { path: self.dir.path.join(self.entry.name()), meta: self.there.clone() }
    }

    fn empty(&self, engine: &Engine, sweep: &mut Sweep<'_>) -> Result {
        let (target, relative) = (self.target(), self.dir.relative.join(self.entry.name()));
        census::require_in_place(&*engine.target, &target)?;
        let is_empty =
            self.dir.existing.as_ref().is_some_and(|parent| sweep.empty(parent, &target, &relative, self.dir.depth));
        if is_empty { Ok(()) } else { Err(not_empty(&target.path)) }
    }
}
