//! What `--delete` is going to remove, and the checks before it does. After an error it removes nothing.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::census::{self, Census, Findings};
use super::delete::{Sweep, not_empty};
use super::dir::Dir;
use super::engine::Engine;
use super::plan::{Plan, Source};
use super::tree::{FileId, Meta, Node};
use super::work::Entry;
use super::{reserved, temporary};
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
        let deletes = self.engine.options.delete.is_some() && !entries.is_empty() && !dir.is_on_other_file_system();
        let Some(existing) = dir.existing.as_ref().filter(|_| deletes) else { return };
        entries.retain(|name, meta| may_delete(self.engine, existing, &dir.relative, name, meta));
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

    /// Deletes the entries and returns the blocked ones that can be copied now, or `None` after an error.
    /// `allowance` is what is left of `--max-delete`.
    pub fn settle(
        self,
        plan: &Plan,
        sources: &[Source],
        allowance: &mut Option<u64>,
    ) -> Result<Option<Vec<Blocked<'a>>>> {
        let Pending { engine, census, state } = self;
        let State { mut extraneous, mut blocked, is_full, .. } = state.into_inner();
        engine.bridge.check()?;
        if extraneous.is_empty() && blocked.is_empty() {
            census::confirm_operands(engine, sources);
            return Ok(Some(Vec::new()));
        }
        let left = Cell::new(*allowance);
        let checks: [&dyn Fn() -> Result; 3] =
            [&|| engine.store(plan), &|| survey(engine, &in_order(&extraneous), &blocked, &left), &|| {
                plan.dir.iter().try_for_each(|dir| census::require_in_place(&*engine.target, dir))
            }];
        for check in checks {
            if !engine.has_failed() {
                engine.ok(check());
            }
        }
        // The source is confirmed last, so that little time passes between that and the first deletion.
        let with_blocked = blocked.iter().filter_map(|one| Some(one.dir.source.as_ref()?.path.as_path())).collect();
        let planned = Deletions { extraneous: &extraneous, with_blocked };
        let findings = (!engine.has_failed()).then(|| engine.ok(census.confirm(engine, sources, &planned)));
        let findings = findings.flatten().unwrap_or_default();
        if engine.has_failed() || engine.bridge.check().is_err() {
            let flag = if engine.options.delete.is_some() { "--delete" } else { "sync" };
            engine.warn(format!("{flag} removed nothing, because of the errors above"));
            return Ok(None);
        }
        *allowance = left.get();
        let mut sweep = Sweep::removing(engine);
        extraneous.retain(|_, one| one.is_confirmed(engine, &findings));
        blocked.retain(|one| one.is_confirmed(engine, &findings));
        for one in in_order(&extraneous) {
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

/// The deletions that the second listing has to judge, by the paths of their source directories.
pub struct Deletions<'p, 'a> {
    extraneous: &'p HashMap<PathBuf, Extraneous<'a>>,
    with_blocked: HashSet<&'p Path>,
}

impl Deletions<'_, '_> {
    pub fn concerns(&self, dir: &Path) -> bool {
        self.extraneous.contains_key(dir) || self.with_blocked.contains(dir)
    }

    pub fn deletes(&self, dir: &Path, name: &OsStr) -> bool {
        self.extraneous.get(dir).is_some_and(|one| one.names.contains_key(name))
    }
}

fn in_order<'p, 'a>(extraneous: &'p HashMap<PathBuf, Extraneous<'a>>) -> Vec<&'p Extraneous<'a>> {
    let mut in_order: Vec<_> = extraneous.values().collect();
    in_order.sort_unstable_by(|a, b| a.dir.path.cmp(&b.dir.path));
    in_order
}

fn may_delete(engine: &Engine, dir: &Node, relative: &Path, name: &OsStr, meta: &Meta) -> bool {
    reserved::in_target(engine, &dir.meta, name, meta).is_none()
        && !engine.options.filter.excludes_in(relative, name, meta.is_dir())
}

/// Fails before anything is changed if `--delete` would empty the copy of a source directory because that is empty. The
/// mount point of a disk that is not mounted is such a source. The walk reports what cannot be listed here.
pub fn refuse_empty_sources(engine: &Engine, plan: &Plan) -> Result {
    let options = &engine.options;
    let applies = options.delete.is_some_and(|delete| !delete.from_empty) && super::scope::includes_top(options);
    let Some(destination) = plan.dir.as_ref().filter(|_| applies) else { return Ok(()) };
    for Source { node, name, .. } in plan.rounds.iter().flatten().filter(|source| source.node.meta.is_dir()) {
        let relative = Path::new(name.as_deref().unwrap_or_default());
        let counts = |entry: Result<_>| entry.map_or(true, |entry| census::is_copied(engine, node, relative, &entry));
        if name.as_ref().is_some_and(|name| options.filter.excludes_in(Path::new(""), name, true))
            || engine.source.list(node, &|_| true).any(counts)
        {
            continue;
        }
        let target = name.as_ref().map_or(Ok(Some(destination.clone())), |name| engine.target.child(destination, name));
        let Some(target) = target?.filter(|target| target.meta.is_dir()) else { continue };
        let is_final = |name: &OsStr| temporary::parse(name).is_none();
        let mut entries = engine.target.list(&target, &is_final).flatten();
        if entries.any(|(name, meta)| may_delete(engine, &target, relative, &name, &meta)) {
            let message = format!("has nothing to copy, so --delete would empty {}", target.path.display());
            return Err(Failure::failed(message)
                .at(node.path.display())
                .hint("check that the source is mounted; if it is meant to be empty, pass --allow-empty-source"));
        }
    }
    Ok(())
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
    let count = sweep.count + files.len() as u64;
    if count > left {
        let flag = if engine.options.delete.is_some() { "--delete" } else { "sync" };
        let message = format!("{flag} would remove {}, but --max-delete is {max}", plural(max - left + count, "entry"));
        return Err(Failure::failed(message).hint("--dry-run without --max-delete lists them"));
    }
    allowance.set(Some(left - count));
    Ok(())
}

impl Extraneous<'_> {
    /// Whether any of the entries may still be deleted. It drops those that the source has again.
    fn is_confirmed(&mut self, engine: &Engine, findings: &Findings) -> bool {
        let Extraneous { dir, names } = self;
        let Some(source) = dir.source.as_ref().filter(|source| findings.allows(source) && !dir.misses_copy()) else {
            dir.note_extraneous(false);
            engine.held_back(&dir.path, "nothing deleted in it, because its source changed during the copy");
            return false;
        };
        for (name, _) in names.extract_if(|name, _| findings.has_appeared(source, name)) {
            dir.note_extraneous(false);
            engine.held_back(&dir.path.join(name), "not deleted, because it appeared in the source during the copy");
        }
        !names.is_empty()
    }

    /// An entry that another program has replaced since the walk stays.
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
            if !is_same && sweep.removes {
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
    /// Whether the source still has the entry that is to take the name.
    fn is_confirmed(&self, engine: &Engine, findings: &Findings) -> bool {
        let is_in_place = |source: &Node| {
            let now = engine.source.child(source, &self.entry.source);
            matches!(now, Ok(Some(now)) if now.meta.id == self.entry.meta.id)
        };
        let is_confirmed = self.dir.source.as_ref().is_none_or(|source| findings.allows(source) && is_in_place(source));
        if !is_confirmed {
            self.dir.note_extraneous(false);
            engine.held_back(&self.target().path, "not replaced, because its source changed during the copy");
        }
        is_confirmed
    }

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
