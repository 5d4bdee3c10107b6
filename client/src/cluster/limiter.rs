//! Counts the work of this client's users, and delays it to keep the rate limits. `PROTOCOL.md`, section 3, "Rate limits".

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dfs_proto::msg::activity::Load;
use dfs_proto::msg::rates::{Limits, RateReply, RateRequest, Resource, USERS_MAX, reservation_max};
use dfs_proto::{ErrorKind, NodeId};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::cluster::leader::Group;
use crate::deadline::Deadline;

/// Between the reports of a busy client. Also the time that a request may take.
const PERIOD: Duration = Duration::from_secs(1);
/// For this long after a failed request, the client paces itself and sends no further one.
const RETRY: Duration = Duration::from_secs(5);
/// A longer transfer is charged in pieces, so that the user's other transfers get turns.
const PIECE_BYTES: u64 = 1 << 20;

/// The longest wait of [`Wait::Briefly`].
const BRIEF: Duration = Duration::from_secs(1);
/// Operations that each thread can do on credit, which covers the kernel's calls for creating a file.
const CREDIT_OPERATIONS: u64 = 8;
/// Operations that did not wait delay the user's later ones by at most this long.
const DEBT_MAX_S: u64 = 10;

/// What a call uses. An amount of zero waits only for the user's earlier work.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// This many operations.
    Operations(u64),
    /// This many bytes are read.
    Read(u64),
    /// This many bytes are written.
    Write(u64),
}

/// How long a call can wait. The user's later calls make up for a shortened wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Until the limit allows the work.
    Fully,
    /// The caller may hold a lock that other users or a recall need.
    Briefly,
    /// A recall may be waiting for this call.
    Never,
}

/// A program that charges work itself, because only it knows the user and a safe moment to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrontEnd {
    /// It charges operations and bytes.
    Mount,
    /// It charges operations.
    Gateway,
}

/// The clients of all metadata groups share one.
pub(crate) struct Limiter {
    group: Weak<Group>,
    key: NodeId,
    stopped: CancellationToken,
    pub front_end: OnceLock<FrontEnd>,
    first_report: OnceCell<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    limits: Limits,
    unreported: BTreeMap<u32, Load>,
    is_reporting: bool,
    next_report: Option<Instant>,
    retry_at: Option<Instant>,
    /// Only for users to whom a limit has applied.
    accounts: BTreeMap<(u32, Resource), Account>,
}

/// Both amounts are cumulative. A call goes on when `granted` reaches what `charged` was after its own charge.
#[derive(Default)]
struct Account {
    charged: u64,
    granted: watch::Sender<u64>,
    /// Each call that waits fully holds a clone.
    waiters: Arc<()>,
    is_reserving: bool,
}

impl Account {
    fn debt(&self) -> u64 {
        self.charged.saturating_sub(*self.granted.borrow())
    }

    fn grant(&self, amount: u64) {
        self.granted.send_modify(|granted| *granted += amount);
    }
}

impl Limiter {
    pub fn new(group: &Arc<Group>, key: NodeId, stopped: CancellationToken) -> Arc<Limiter> {
        let (front_end, first_report, state) = Default::default();
        Arc::new(Limiter { group: Arc::downgrade(group), key, stopped, front_end, first_report, state })
    }

    pub fn has_started(&self) -> bool {
        self.first_report.initialized()
    }

    /// Fetches the limits, once.
    pub async fn start(&self) {
        self.first_report.get_or_init(|| self.report()).await;
    }

    /// Reports the remaining work.
    pub async fn finish(&self) {
        if !self.state.lock().unreported.is_empty() {
            self.report().await;
        }
    }

    pub async fn charge(self: &Arc<Self>, uid: u32, work: Work, wait: Wait) {
        let (resource, mut left, counter): (_, _, fn(&mut Load) -> &mut u64) = match work {
            Work::Operations(count) => (Resource::Operations, count, |load| &mut load.operations),
            Work::Read(bytes) => (Resource::Bytes, bytes, |load| &mut load.read_bytes),
            Work::Write(bytes) => (Resource::Bytes, bytes, |load| &mut load.written_bytes),
        };
        loop {
            let mut amount = left;
            if let Some(per_s) = self.limit(uid, resource) {
                amount = left.min(PIECE_BYTES);
                Box::pin(self.pay(uid, resource, amount, per_s, wait)).await;
            }
            let mut state = self.state.lock();
            if amount > 0 && state.unreported.len() < USERS_MAX {
                let count = counter(state.unreported.entry(uid).or_default());
                *count = count.saturating_add(amount);
                self.keep_reporting(&mut state);
            }
            left -= amount;
            if left == 0 {
                return;
            }
        }
    }

    fn limit(&self, uid: u32, resource: Resource) -> Option<u64> {
        self.state.lock().limits.lowest(self.key, uid, resource)
    }

    async fn pay(self: &Arc<Self>, uid: u32, resource: Resource, amount: u64, per_s: u64, wait: Wait) {
        let (needed, mut granted, _waiter) = {
            let mut state = self.state.lock();
            self.keep_reporting(&mut state);
            let account = state.accounts.entry((uid, resource)).or_default();
            let threads = Arc::strong_count(&account.waiters) as u64;
            let credit = if wait == Wait::Briefly { CREDIT_OPERATIONS * threads } else { 0 };
            if wait != Wait::Briefly || account.debt().saturating_sub(credit) / DEBT_MAX_S < per_s {
                account.charged += amount;
            }
            if account.debt() > 0 && !std::mem::replace(&mut account.is_reserving, true) {
                self.spawn(self.clone().reserve(uid, resource));
            }
            let waiter = (wait == Wait::Fully).then(|| account.waiters.clone());
            (account.charged.saturating_sub(credit), account.granted.subscribe(), waiter)
        };
        let paid = self.stopped.run_until_cancelled(async { granted.wait_for(|sum| *sum >= needed).await.is_ok() });
        match wait {
            Wait::Fully => _ = paid.await,
            Wait::Briefly => _ = timeout(BRIEF, paid).await,
            Wait::Never => {}
        }
    }

    /// Reserves at the leader until the account has no debt.
    async fn reserve(self: Arc<Self>, uid: u32, resource: Resource) {
        let mut granted = 0;
        while let Some((amount, per_s)) = self.next_reservation(uid, resource, granted) {
            let wait;
            (granted, wait) = match self.ask(RateRequest::Reserve { uid, resource, amount }).await {
                Some(RateReply::Reserved { amount, wait_ms }) => (amount, Duration::from_millis(wait_ms)),
                _ => (amount, Duration::from_secs_f64(amount as f64 / per_s as f64)),
            };
            let end = Instant::now() + wait;
            while Instant::now() < end && self.limit(uid, resource) == Some(per_s) {
                sleep_until(end.min(Instant::now() + PERIOD)).await;
            }
        }
    }

    /// Adds the last reservation to the account. Returns the amount of the next one, and the limit.
    fn next_reservation(&self, uid: u32, resource: Resource, granted: u64) -> Option<(u64, u64)> {
        let mut state = self.state.lock();
        let limit = state.limits.lowest(self.key, uid, resource);
        let account = state.accounts.get_mut(&(uid, resource))?;
        account.grant(if limit.is_some() { granted } else { account.debt() });
        account.is_reserving = account.debt() > 0;
        // The amounts grow with use, so that a short command leaves little unused.
        let wanted = account.debt().max(account.charged / 8);
        limit.filter(|_| account.is_reserving).map(|per_s| (wanted.min(reservation_max(per_s)), per_s))
    }

    fn keep_reporting(self: &Arc<Self>, state: &mut State) {
        if !std::mem::replace(&mut state.is_reporting, true) {
            self.spawn(self.clone().report_while_busy());
        }
    }

    async fn report_while_busy(self: Arc<Self>) {
        loop {
            let next = self.state.lock().next_report;
            sleep(next.map_or(Duration::ZERO, |next| next.saturating_duration_since(Instant::now()))).await;
            self.report().await;
            let mut state = self.state.lock();
            if state.accounts.len() > USERS_MAX {
                state.accounts.retain(|_, account| account.is_reserving);
            }
            if state.unreported.is_empty() && !state.accounts.values().any(|account| account.is_reserving) {
                state.is_reporting = false;
                return;
            }
        }
    }

    /// A report that does not arrive is dropped.
    async fn report(&self) {
        let work = {
            let mut state = self.state.lock();
            state.next_report = Some(Instant::now() + PERIOD);
            Vec::from_iter(std::mem::take(&mut state.unreported))
        };
        if let Some(RateReply::Limits(limits)) = self.ask(RateRequest::Report(work)).await {
            self.state.lock().limits = limits;
        }
    }

    async fn ask(&self, request: RateRequest) -> Option<RateReply> {
        let group =
            self.group.upgrade().filter(|_| self.state.lock().retry_at.is_none_or(|at| at <= Instant::now()))?;
        let is_report = matches!(request, RateRequest::Report(_));
        match group.call(&request, PERIOD, Deadline::after(PERIOD)).await {
            Ok(reply) => return Some(reply),
            // No call waits for the next report, and it may bring a new limit.
            Err(failed) if is_report && failed.error.kind == ErrorKind::Timeout => return None,
            other => debug!(error = ?other.err().map(|failed| failed.error), "a request about rate limits failed"),
        }
        self.state.lock().retry_at = Some(Instant::now() + RETRY);
        None
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped.clone();
        tokio::spawn(async move { stopped.run_until_cancelled(task).await });
    }
}
