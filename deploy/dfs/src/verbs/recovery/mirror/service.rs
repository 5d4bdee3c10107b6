//! `dfs mirror run --every`: repeats passes, and exports the lag.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::role;
use dfs_metrics::{Probe, Sample};
use dfs_trees::mirror::{Mode, Record, Role, Site};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::pair::{Pair, with_site};
use super::report;
use crate::service;
use crate::verbs::access::mount::monitoring;

/// After an outage, the next pass does not wait for a long interval.
const RETRY: Duration = Duration::from_secs(60);

struct State {
    interval: Duration,
    /// The age of the newest copy, and when it was read. Without a copy, that of the first pass or of this process.
    lag_s: Mutex<(u64, Instant)>,
    sent_bytes: AtomicU64,
    failures: AtomicU64,
    has_succeeded: AtomicBool,
}

pub async fn run(
    context: &Context,
    source: &Context,
    pair: &Pair,
    interval: Duration,
    http: Option<SocketAddr>,
) -> Result {
    if interval < Duration::from_secs(1) {
        return Err(Failure::usage("--every must be at least 1s"));
    }
    let stop = role::stop_signal()?;
    let (sent_bytes, failures, has_succeeded) = Default::default();
    let state =
        Arc::new(State { interval, lag_s: Mutex::new((0, Instant::now())), sent_bytes, failures, has_succeeded });
    let serve = |addr| monitoring::serve(addr, "--http HOST:PORT", &pair.target.to_string(), Monitor(state.clone()));
    let _server = http.map(serve).transpose()?;
    let _ = service::supervise(&stop).send(());
    let passes = async {
        loop {
            let begun = Instant::now();
            let pause = pass(context, source, pair, &state).await;
            sleep(pause.saturating_sub(begun.elapsed())).await;
        }
    };
    tokio::select! {
        never = passes => never,
        () = stop.cancelled() => Ok(()),
    }
}

/// Returns the time from the start of this pass to that of the next.
async fn pass(context: &Context, source: &Context, pair: &Pair, state: &State) -> Duration {
    let before = state.sent_bytes.load(Relaxed);
    let on_removed =
        |role: Role, copy: &Record| info!(name = %copy.snapshot.name, from = report::role(role), "removed a copy");
    let work = async |target: &Site| {
        state.observe(target).await?;
        let changes = pair.mirror(source, target, Mode::Run, &state.sent_bytes, &on_removed).await;
        let observed = state.observe(target).await;
        changes.and_then(|changes| observed.map(|()| changes))
    };
    let outcome = with_site(context, &pair.target, work).await;
    state.has_succeeded.store(outcome.is_ok(), Relaxed);
    match outcome {
        Ok(changes) => info!(changes, sent_bytes = state.sent_bytes.load(Relaxed) - before, "completed a pass"),
        Err(failure) => {
            state.failures.fetch_add(1, Relaxed);
            warn!("the pass failed: {}", failure.text(None).trim_end().replace('\n', "; "));
            if failure.exit == Exit::Temporary {
                return state.interval.min(RETRY);
            }
        }
    }
    state.interval
}

impl State {
    async fn observe(&self, target: &Site) -> Result {
        let status = target.status().await?;
        if let Some(record) = status.records.newest_copy().or(status.records.markers().next()) {
            *self.lag_s.lock() = (status.lag_s(record), Instant::now());
        }
        Ok(())
    }
}

struct Monitor(Arc<State>);

impl Probe for Monitor {
    const ROLE: &'static str = "mirror";

    async fn ready(&self) -> std::result::Result<(), String> {
        self.0.has_succeeded.load(Relaxed).then_some(()).ok_or_else(|| "the last pass failed, or none has ended".into())
    }

    async fn sample(&self, sample: &Sample) {
        let State { interval, lag_s, sent_bytes, failures, .. } = &*self.0;
        let (lag_s, read) = *lag_s.lock();
        sample.level("dfs_mirror_lag_seconds", "Age of the target's newest copy.", lag_s + read.elapsed().as_secs());
        sample.level("dfs_mirror_interval_seconds", "Configured time between passes.", interval.as_secs());
        sample.counter("dfs_mirror_sent_bytes_total", "File data sent to the target.", &[], sent_bytes.load(Relaxed));
        sample.counter(
            "dfs_mirror_failed_passes_total",
            "Passes that ended with an error.",
            &[],
            failures.load(Relaxed),
        );
    }
}
