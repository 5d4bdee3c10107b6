//! What the threads of one copy share, and how they are started.

use std::ffi::OsString;
use std::mem::DropGuard;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;

use super::census;
use super::decide::Options;
use super::links::Links;
use super::outage::{self, Postponed};
use super::overlap::Overlap;
use super::pace::Pace;
use super::pending::{self, Pending};
use super::plan::{self, Destination, Plan, Source};
use super::progress::{Action, Counts, Event, add};
use super::queue::{Queue, Stack};
use super::quota::Turns;
use super::space::Space;
use super::tree::{Node, Tree};
use super::walk::Walk;
use super::work::{self, Item, Job};
use crate::error::{Exit, Failure, Result};
use crate::text::plural;
use crate::units;

/// Directories that are compared at once.
pub const WALKERS: usize = 4;

/// Enough for the recursion into the deepest tree.
const STACK_BYTES: usize = 16 << 20;

/// After this many temporary failures in a row, a copy stops instead of waiting for each file. A copy out of the
/// cluster continues while the root directory answers, because other metadata groups may have work for it.
const OUTAGE_FAILURES: usize = 8;

/// Lets a thread wait for the client's futures.
#[derive(Clone)]
pub struct Bridge {
    runtime: Handle,
    /// The copy should end.
    pub stop: CancellationToken,
    /// The time for cleaning up is over too.
    pub give_up: CancellationToken,
}

impl Bridge {
    pub fn new(stop: CancellationToken) -> Bridge {
        Bridge { runtime: Handle::current(), stop, give_up: CancellationToken::new() }
    }

    pub fn check(&self) -> Result {
        if self.stop.is_cancelled() { Err(Failure::interrupted()) } else { Ok(()) }
    }

    /// Waits for a metadata request. It may finish after a stop, so that the copy knows what to clean up.
    pub fn wait<T>(&self, request: impl Future<Output = T>) -> Result<T> {
        self.until(&self.give_up, request)
    }

    /// Waits for something that a stop cancels at once.
    pub fn transfer<T>(&self, request: impl Future<Output = T>) -> Result<T> {
        self.until(&self.stop, request)
    }

    pub fn sleep(&self, time: Duration) -> Result {
        self.transfer(async { tokio::time::sleep(time).await })
    }

    fn until<T>(&self, end: &CancellationToken, request: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(end.run_until_cancelled(request)).ok_or_else(Failure::interrupted)
    }
}

pub struct Sides {
    /// The source and the target.
    pub trees: (Box<dyn Tree>, Box<dyn Tree>),
    pub overlap: Overlap,
    pub bridge: Bridge,
}

pub struct Engine {
    pub source: Box<dyn Tree>,
    pub target: Box<dyn Tree>,
    pub overlap: Overlap,
    pub options: Options,
    pub bridge: Bridge,
    pub counts: Arc<Counts>,
    pub pace: Option<Pace>,
    pub turns: Turns,
    pub space: Space,
    events: Sender<Event>,
    verbose: bool,
    /// Derived from the destination, so that a repeated command finds its temporary files without a listing.
    preferred_token: OnceLock<u32>,
    failures_in_a_row: AtomicUsize,
    has_failed: AtomicBool,
    /// When the wait for datanodes that are down ends.
    outage_end: OnceLock<Instant>,
}

/// One walk over the sources.
#[derive(Clone, Copy)]
pub struct Pass<'a, 'r> {
    pub links: &'r Links<Item<'a>>,
    /// Collects what `--delete` should remove.
    pub pending: Option<&'r Pending<'a>>,
    /// `false` if the pass only collects.
    pub copies: bool,
    /// Later rounds do not write through symbolic links, which an earlier round may have created.
    pub is_first: bool,
    pub is_last: bool,
}

impl Engine {
    pub fn new(sides: Sides, options: Options, counts: Arc<Counts>, events: Sender<Event>, verbose: bool) -> Engine {
        let Sides { trees: (source, target), overlap, bridge } = sides;
        let pace = options.bytes_per_s.map(|rate| Pace::new(rate, Instant::now()));
        let (preferred_token, failures_in_a_row, has_failed) = Default::default();
        Engine {
            source,
            target,
            overlap,
            options,
            bridge,
            counts,
            pace,
            turns: Turns::default(),
            space: Space::default(),
            events,
            verbose,
            preferred_token,
            failures_in_a_row,
            has_failed,
            outage_end: OnceLock::new(),
        }
    }

    pub fn run(&self, sources: Vec<Source>, operands: usize, destination: &Destination) -> Result {
        // The missing sources have been reported.
        self.has_failed.store(sources.len() < operands, Ordering::Relaxed);
        let plan = plan::plan(self, sources, operands, destination)?;
        pending::refuse_empty_sources(self, &plan)?;
        self.preferred_token.get_or_init(|| plan.token());
        let (links, mut allowance) = (Links::new(), self.options.max_delete);
        for (number, round) in plan.rounds.iter().enumerate() {
            let (is_first, is_last) = (number == 0, number + 1 == plan.rounds.len());
            let copy = Pass { links: &links, pending: None, copies: true, is_first, is_last };
            if self.options.delete.is_none() && allowance.is_none() {
                self.pass(round, copy, |walk| walk.start(&plan, round))?;
                // The loss of a whole source is an error.
                if self.counts.source_has_changed() {
                    census::confirm_operands(self, round);
                }
                continue;
            }
            // A dry run would find the entries again that it has reported as deleted.
            let copies = !self.options.delete.is_some_and(|delete| delete.before) || self.options.dry_run;
            let pending = Pending::new(self);
            let first = Pass { pending: Some(&pending), copies, is_last: copies, ..copy };
            self.pass(round, first, |walk| walk.start(&plan, round))?;
            let unblocked = pending.settle(&plan, round, &mut allowance)?;
            if !copies {
                let is_refused = unblocked.is_none();
                drop(unblocked);
                // After a refusal, the files that another type would replace wait for a deletion that never comes.
                let refused = is_refused.then(|| Pending::new(self));
                self.pass(round, Pass { pending: refused.as_ref(), ..copy }, |walk| walk.start(&plan, round))?;
            } else if let Some(unblocked) = unblocked.filter(|unblocked| !unblocked.is_empty()) {
                self.pass(round, copy, |walk| walk.resume(unblocked))?;
            }
        }
        self.store(&plan)
    }

    /// Waits until the changes so far are stored.
    pub fn store(&self, plan: &Plan) -> Result {
        plan.dir.iter().filter(|_| !self.options.dry_run).try_for_each(|dir| self.target.store(dir))
    }

    fn pass<'a>(&'a self, round: &[Source], pass: Pass<'a, '_>, start: impl FnOnce(&Walk<'a, '_>)) -> Result {
        // A dry run prints in a stable order.
        let serial = self.options.dry_run && !self.options.checksum;
        let has_trees = round.iter().any(|operand| operand.node.meta.is_dir());
        let workers = if has_trees { self.options.threads } else { self.options.threads.min(round.len()) };
        let (workers, walkers) = if serial { (1, 1) } else { (workers, if has_trees { WALKERS } else { 0 }) };
        // Under a rate limit, a finished file would wait long for the rest of its batch.
        let queue = Queue::new(workers, self.pace.is_none());
        let walk = Walk { engine: self, queue: &queue, dirs: Stack::new(), pass, deferred: Some(Vec::new()).into() };
        let postponed = Postponed::default();
        self.with_workers(workers, &queue, Some(&postponed), || {
            start(&walk);
            self.in_threads(walkers, || walk.drain())?;
            walk.finish();
            self.counts.scanned.store(pass.is_last, Ordering::Relaxed);
            Ok(())
        })?;
        self.copy_postponed(workers, &postponed)
    }

    /// Runs workers until they have finished all that `fill` queues.
    fn with_workers<'a>(
        &self,
        workers: usize,
        queue: &Queue<Job<'a>>,
        postponed: Option<&Postponed<'a>>,
        fill: impl FnOnce() -> Result,
    ) -> Result {
        thread::scope(|scope| {
            let _close = DropGuard::new(queue, Queue::close);
            for _ in 0..workers {
                self.spawn(scope, || work::work(self, queue, postponed))?;
            }
            fill()
        })
    }

    /// Tries the files whose datanodes were down again, until the one wait of this copy is over.
    fn copy_postponed(&self, workers: usize, postponed: &Postponed<'_>) -> Result {
        loop {
            let items = postponed.take();
            if items.is_empty() || self.bridge.sleep(outage::PAUSE).is_err() {
                return Ok(());
            }
            let end = self.outage_end.get_or_init(|| {
                let (time, files) = (units::duration(outage::WAIT), plural(items.len(), "file"));
                self.warn(format!(
                    "waiting up to {time} for the datanodes of {files}; `dfs status` shows which are down"
                ));
                Instant::now() + outage::WAIT
            });
            let queue = Queue::new(workers, self.pace.is_none());
            self.with_workers(workers, &queue, (Instant::now() < *end).then_some(postponed), || {
                for item in items {
                    let bytes = item.entry.meta.data_bytes;
                    queue.push(Job::Entry(item), bytes);
                }
                Ok(())
            })?;
        }
    }

    /// Runs `body` in each of `count` threads, and waits for them.
    pub fn in_threads(&self, count: usize, body: impl Fn() + Sync) -> Result {
        thread::scope(|scope| (0..count).try_for_each(|_| self.spawn(scope, &body)))
    }

    fn spawn<'scope>(&self, scope: &'scope thread::Scope<'scope, '_>, body: impl FnOnce() + Send + 'scope) -> Result {
        let runtime = self.bridge.runtime.clone();
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, move || {
            // Closing a file of the cluster starts a task.
            let _runtime = runtime.enter();
            body();
        });
        thread.map(drop).map_err(|error| Failure::io("cannot start a thread", &error).hint("pass a lower --threads"))
    }

    pub fn token(&self) -> Result<u32> {
        self.target.token(*self.preferred_token.get_or_init(rand::random))
    }

    /// Removes those of these temporary files that no running copy writes.
    pub fn remove_abandoned(&self, dir: &Node, names: &[OsString]) {
        for name in names {
            if let Err(failure) = self.target.reclaim(dir, name, None) {
                self.warn(format!("cannot remove a temporary file of an earlier copy: {failure}"));
            }
        }
    }

    /// Whether a source was missing or anything has failed since.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub fn fail(&self, failure: Failure) {
        self.has_failed.store(true, Ordering::Relaxed);
        let is_outage = failure.exit == Exit::Temporary && !outage::is_unreachable(&failure);
        self.report(failure);
        if is_outage && self.failures_in_a_row.fetch_add(1, Ordering::Relaxed) + 1 == OUTAGE_FAILURES {
            let is_down = || self.source.resolve(Path::new("/")).is_err_and(|failure| failure.exit == Exit::Temporary);
            if self.target.is_cluster() || is_down() {
                self.bridge.stop.cancel();
            }
            self.failures_in_a_row.store(0, Ordering::Relaxed);
        }
    }

    /// Reports a failure that does not stop `--delete`.
    pub fn report(&self, failure: Failure) {
        if failure.exit != Exit::Interrupted {
            self.send(Event::Failure(failure));
        }
    }

    pub fn vanished(&self, path: &Path) {
        add(&self.counts.vanished, 1);
        self.warn(format!("{}: vanished during the copy", path.display()));
    }

    /// Reports that `--delete` leaves an entry, or a directory's entries, to the next run.
    pub fn held_back(&self, path: &Path, reason: &str) {
        add(&self.counts.held_back, 1);
        self.warn(format!("{}: {reason}", path.display()));
    }

    /// The value, or `None` after reporting the failure.
    pub fn ok<T>(&self, result: Result<T>) -> Option<T> {
        result.map_err(|failure| self.fail(failure)).ok()
    }

    pub fn warn(&self, text: String) {
        if self.bridge.check().is_ok() {
            self.send(Event::Warning(text));
        }
    }

    pub fn not_kept(&self, text: String) {
        self.send(Event::NotKept(text));
    }

    /// Counts a change of the target, or in a dry run one that would be made.
    pub fn did(&self, action: Action, path: &Path) {
        self.counts.count(action);
        self.failures_in_a_row.store(0, Ordering::Relaxed);
        if self.verbose || self.options.dry_run {
            self.send(Event::Action(action, PathBuf::from(path)));
        }
    }

    fn send(&self, event: Event) {
        // Fails only when the command is ending.
        let _ = self.events.blocking_send(event);
    }
}
