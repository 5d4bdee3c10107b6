//! Runs the requests of a command ahead of their turn, and returns their results in order.
//!
//! A command describes its work as a sequence of [`Step`]s. A step is a result, or a task that the walk replaces with
//! further steps, such as the entries of a directory. The results come in the order that a serial depth-first run gives.
//!
//! Tasks run on the runtime's threads, so they finish even while the command is blocked on its output.

mod tree;

use std::collections::HashMap;

use dfs_client::files::entries::Entries;
use dfs_proto::msg::meta::DirEntry;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::{JoinError, JoinSet};

pub use self::tree::{Tree, Visit};
use crate::error::{Result, Tally};
use crate::output::Output;

/// The limit for the sum of the costs of running tasks. A connection carries 256 requests.
const CAPACITY: usize = 128;

/// A request starts only if fewer steps than this come before it. That bounds the results which wait for their turn.
const REQUESTS_AHEAD: usize = 2 * CAPACITY;

/// The same for a listing. It spans several pages, because the requests for the entries have to wait for their listing.
const LISTINGS_AHEAD: usize = 4096;

/// While the walk holds this many steps, it lists a directory only in its turn.
const HELD_MAX: usize = 32_768;

/// After returning this many results in a row, the walk starts more tasks.
const RESULTS_PER_PASS: usize = 64;

/// A `Kind::Request` reads at most this much of a file, so a walk holds at most 32 MiB of data.
pub const SMALL_BYTES: u64 = 128 << 10;

/// What a task does, which decides how early it starts and how many run at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A few small requests.
    Request,
    /// Reads a page of a directory.
    Listing,
    /// Reads much data, or asks many nodes.
    Heavy,
    /// Starts only when the command has taken all earlier results.
    InTurn,
}

impl Kind {
    /// For a task that may read a whole file of this size.
    pub fn reading(size_bytes: u64) -> Kind {
        if size_bytes <= SMALL_BYTES { Kind::Request } else { Kind::Heavy }
    }

    fn cost(self) -> usize {
        match self {
            Kind::Request | Kind::InTurn => 1,
            Kind::Listing => CAPACITY / 32,
            Kind::Heavy => CAPACITY / 8,
        }
    }

    /// Whether a task may start with `before` steps before it, in a walk that holds `held` steps.
    fn is_near(self, before: usize, held: usize) -> bool {
        match self {
            Kind::Request | Kind::Heavy => before < REQUESTS_AHEAD,
            Kind::Listing if held < HELD_MAX => before < LISTINGS_AHEAD,
            Kind::Listing | Kind::InTurn => before == 0,
        }
    }
}

pub struct Step<T>(State<T>);

pub type Steps<T> = Vec<Step<T>>;

enum State<T> {
    Ready(Box<Result<T>>),
    /// A closure, because a future is large even before it starts.
    Waiting(Kind, Box<dyn FnOnce() -> BoxFuture<'static, Steps<T>> + Send>),
    Running(u64),
}

impl<T: Send + 'static> Step<T> {
    pub fn ready(result: Result<T>) -> Step<T> {
        Step(State::Ready(Box::new(result)))
    }

    /// A task that the walk replaces with the steps that it returns.
    pub fn expanding<F>(kind: Kind, task: impl FnOnce() -> F + Send + 'static) -> Step<T>
    where
        F: Future<Output = Steps<T>> + Send + 'static,
    {
        Step(State::Waiting(kind, Box::new(move || task().boxed())))
    }

    /// A task with one result.
    pub fn asking<F>(kind: Kind, task: impl FnOnce() -> F + Send + 'static) -> Step<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Step::expanding(kind, move || task().map(|result| vec![Step::ready(result)]))
    }

    /// Lists a directory. `expand` turns each page into steps, and also the failure that ends the listing.
    pub fn listing(
        mut entries: Entries,
        expand: impl Fn(Result<Vec<DirEntry>>, &Entries) -> Steps<T> + Send + 'static,
    ) -> Step<T> {
        Step::expanding(Kind::Listing, move || async move {
            let page: Result<Vec<DirEntry>> = entries.next().await.map(Option::unwrap_or_default).map_err(Into::into);
            let continues = page.is_ok() && !entries.is_at_end();
            let mut steps = expand(page, &entries);
            if continues {
                steps.push(Step::listing(entries, expand));
            }
            steps
        })
    }

    fn is_ready(&self) -> bool {
        matches!(self.0, State::Ready(_))
    }

    /// This step, followed by others.
    pub fn then(self, mut others: Steps<T>) -> Steps<T> {
        others.insert(0, self);
        others
    }
}

/// What a task returns: its number, its kind and the steps that replace it.
type Ended<T> = (u64, Kind, Steps<T>);

/// Dropping a walk cancels its tasks.
pub struct Walk<'a, T> {
    /// The steps that come after those on the stack.
    rest: Box<dyn Iterator<Item = Step<T>> + 'a>,
    /// The next step is the last element.
    stack: Steps<T>,
    tasks: JoinSet<Ended<T>>,
    started: u64,
    /// The sum of the costs of `tasks`.
    load: usize,
    /// The steps of finished tasks that are not on the stack yet, by the task's number.
    finished: HashMap<u64, Steps<T>>,
    returned_in_pass: usize,
}

impl<'a, T: Send + 'static> Walk<'a, T> {
    pub fn new(steps: impl Iterator<Item = Step<T>> + 'a) -> Walk<'a, T> {
        Walk {
            rest: Box::new(steps.fuse()),
            stack: Vec::new(),
            tasks: JoinSet::new(),
            started: 0,
            load: 0,
            finished: HashMap::new(),
            returned_in_pass: 0,
        }
    }

    /// The next result, or `None` at the end. After an error, the walk continues with the next step.
    pub async fn next(&mut self) -> Result<Option<T>> {
        loop {
            let may_return = self.returned_in_pass < RESULTS_PER_PASS;
            if let Some(Step(State::Ready(result))) = self.stack.pop_if(|step| may_return && step.is_ready()) {
                self.returned_in_pass += 1;
                return (*result).map(Some);
            }
            self.pass();
            match self.stack.last().map(Step::is_ready) {
                None if self.refill() => {}
                None => return Ok(None),
                Some(true) => {}
                Some(false) => {
                    let ended = self.tasks.join_next().await.expect("the next step is running");
                    self.record(ended);
                }
            }
        }
    }

    /// As `next`, but it reports each error, counts it in `tally`, and continues.
    pub async fn next_reporting(&mut self, out: &Output, tally: &mut Tally) -> Result<Option<T>> {
        loop {
            match self.next().await {
                Err(failure) => out.keep_going(tally, Err(failure))?,
                next => return next,
            }
        }
    }

    fn record(&mut self, ended: std::result::Result<Ended<T>, JoinError>) {
        let (number, kind, steps) = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        self.load -= kind.cost();
        self.finished.insert(number, steps);
    }

    /// Moves some of `rest` to the stack. Returns whether there was any.
    fn refill(&mut self) -> bool {
        let more: Steps<T> = self.rest.by_ref().take(REQUESTS_AHEAD).collect();
        let has_more = !more.is_empty();
        self.stack.splice(..0, more.into_iter().rev());
        has_more
    }

    /// Replaces finished tasks with their steps, and starts the earliest tasks that fit.
    fn pass(&mut self) {
        self.returned_in_pass = 0;
        while let Some(ended) = self.tasks.try_join_next() {
            self.record(ended);
        }
        if self.stack.len() < REQUESTS_AHEAD {
            self.refill();
        }
        let mut held = self.stack.len() + self.finished.values().map(Vec::len).sum::<usize>();
        let (mut before, mut is_full) = (0, false);
        while before < self.stack.len().min(LISTINGS_AHEAD) && !(is_full && self.finished.is_empty()) {
            let at = self.stack.len() - 1 - before;
            match self.stack[at].0 {
                State::Running(number) => {
                    if let Some(steps) = self.finished.remove(&number) {
                        self.stack.splice(at..=at, steps.into_iter().rev());
                        held -= 1;
                        continue;
                    }
                }
                State::Waiting(kind, _) if !is_full && kind.is_near(before, held) => {
                    // Later tasks wait too, or cheap ones would starve a costly one.
                    is_full = before > 0 && self.load + kind.cost() > CAPACITY;
                    if !is_full {
                        self.start(at);
                    }
                }
                _ => {}
            }
            before += 1;
        }
    }

    fn start(&mut self, at: usize) {
        let number = self.started;
        if let State::Waiting(kind, task) = std::mem::replace(&mut self.stack[at].0, State::Running(number)) {
            self.started += 1;
            self.load += kind.cost();
            self.tasks.spawn(async move { (number, kind, task().await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::error::Failure;

    /// The numbers from `first` to `first + count`, as a tree whose tasks finish out of order. Some are failures.
    fn numbers(first: usize, count: usize) -> Step<usize> {
        let kind = [Kind::Request, Kind::Listing, Kind::Heavy, Kind::InTurn, Kind::Listing][first % 5];
        Step::expanding(kind, move || async move {
            for _ in 0..first * 7 % 11 {
                tokio::task::yield_now().await;
            }
            let (end, part) = (first + count, count.div_ceil(9));
            let below = (first + 1..end).step_by(part).map(|start| numbers(start, part.min(end - start)));
            let own = if first.is_multiple_of(13) { Err(Failure::failed(first.to_string())) } else { Ok(first) };
            Step::ready(own).then(below.collect())
        })
    }

    #[tokio::test]
    async fn results_and_failures_come_in_depth_first_order() {
        let empty = (0..1000).map(|_| Step::expanding(Kind::Request, || async { Vec::new() }));
        let mut walk = Walk::new(empty.chain([numbers(0, 3000), numbers(3000, 2000)]));
        for number in 0..5000 {
            let found = walk.next().await.unwrap_or_else(|failure| failure.message().parse().ok());
            assert_eq!(found, Some(number));
        }
        assert_eq!(walk.next().await.unwrap(), None);
    }

    /// How many tasks start while the first one is stuck, if each has this many results.
    async fn started_ahead(kind: Kind, results: usize) -> usize {
        let started = Arc::new(AtomicUsize::new(0));
        let others = (0..100_000).map(|_| {
            let started = Arc::clone(&started);
            Step::expanding(kind, move || async move {
                started.fetch_add(1, Ordering::Relaxed);
                (0..results).map(|_| Step::ready(Ok(()))).collect()
            })
        });
        let mut walk = Walk::new(std::iter::once(Step::asking(Kind::InTurn, std::future::pending)).chain(others));
        for _ in 0..1000 {
            assert!(walk.next().now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        started.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn a_walk_runs_ahead_of_a_slow_step_by_a_bounded_amount() {
        assert_eq!(started_ahead(Kind::Request, 1).await, REQUESTS_AHEAD - 1);
        assert_eq!(started_ahead(Kind::InTurn, 1).await, 0);
        let pages = started_ahead(Kind::Listing, 1024).await;
        assert!((4..=32).contains(&pages), "{pages} pages");
    }

    #[test]
    fn a_walk_that_holds_many_steps_lists_only_in_turn() {
        assert!(Kind::Listing.is_near(1, HELD_MAX - 1) && Kind::Listing.is_near(0, HELD_MAX));
        assert!(!Kind::Listing.is_near(1, HELD_MAX));
    }
}
