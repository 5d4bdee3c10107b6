//! What the threads of one copy share, and how they are started.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::decide::Options;
use super::links::Links;
use super::pace::Pace;
use super::plan::{self, Destination, Source};
use super::progress::{Action, Counts, Event};
use super::queue::{Queue, Stack};
use super::tree::{Node, Tree};
use super::walk::Walk;
use super::work;
use crate::error::{Exit, Failure, Result};

/// Directories that are compared at once.
const WALKERS: usize = 4;

/// Enough for the recursion into the deepest tree.
const STACK_BYTES: usize = 16 << 20;

/// After so many temporary failures in a row, a copy into the cluster stops instead of waiting for each file.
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

    fn until<T>(&self, end: &CancellationToken, request: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(end.run_until_cancelled(request)).ok_or_else(Failure::interrupted)
    }
}

pub struct Engine {
    pub source: Box<dyn Tree>,
    pub target: Box<dyn Tree>,
    pub options: Options,
    pub bridge: Bridge,
    pub counts: Arc<Counts>,
    pub pace: Option<Pace>,
    events: mpsc::Sender<Event>,
    verbose: bool,
    /// Derived from the destination, so that a repeated command finds its temporary files without a listing.
    preferred_token: OnceLock<u32>,
    failures_in_a_row: AtomicUsize,
}

impl Engine {
    pub fn new(
        source: Box<dyn Tree>,
        target: Box<dyn Tree>,
        options: Options,
        bridge: Bridge,
        counts: Arc<Counts>,
        events: mpsc::Sender<Event>,
        verbose: bool,
    ) -> Engine {
        let pace = options.bytes_per_s.map(|rate| Pace::new(rate, Instant::now()));
        let (preferred_token, failures_in_a_row) = Default::default();
        Engine { source, target, options, bridge, counts, pace, events, verbose, preferred_token, failures_in_a_row }
    }

    pub fn run(&self, sources: Vec<Source>, operands: usize, destination: &Destination) -> Result {
        let plan = plan::plan(self, sources, operands, destination)?;
        self.preferred_token.get_or_init(|| plan.token());
        let links = Links::new();
        // A dry run prints in a stable order.
        let serial = self.options.dry_run && !self.options.checksum;
        for (number, round) in plan.rounds.iter().enumerate() {
            let has_trees = round.iter().any(|operand| operand.node.meta.is_dir());
            let workers = if has_trees { self.options.threads } else { self.options.threads.min(round.len()) };
            let (workers, walkers) = if serial { (1, 1) } else { (workers, if has_trees { WALKERS } else { 0 }) };
            // Under a rate limit, a finished file would wait long for the rest of its batch.
            let queue = Queue::new(workers, self.pace.is_none());
            let walk = Walk { engine: self, queue: &queue, dirs: Stack::new(), links: &links, is_first: number == 0 };
            thread::scope(|scope| -> Result {
                let _close = OnDrop(|| queue.close());
                for _ in 0..workers {
                    self.spawn(scope, || work::work(self, &queue))?;
                }
                walk.start(&plan, round);
                thread::scope(|scope| (0..walkers).try_for_each(|_| self.spawn(scope, || walk.drain())))?;
                self.counts.scanned.store(number + 1 == plan.rounds.len(), Ordering::Relaxed);
                Ok(())
            })?;
        }
        Ok(())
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

    pub fn fail(&self, failure: Failure) {
        if failure.exit == Exit::Temporary
            && self.target.is_cluster()
            && self.failures_in_a_row.fetch_add(1, Ordering::Relaxed) + 1 >= OUTAGE_FAILURES
        {
            self.bridge.stop.cancel();
        }
        if failure.exit != Exit::Interrupted {
            self.send(Event::Failure(failure));
        }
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

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
