//! The HTTP endpoints `/metrics`, `/healthz` and `/readyz`.
//!
//! A role supplies its state through a `Probe`. Every question to the role has a deadline, and only one scrape runs at
//! a time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::registry::{self, Sample};

/// How long the role may take to run an empty task, to say whether it is ready, or to report its state.
const PROBE_DEADLINE: Duration = Duration::from_secs(3);

/// What a role tells the endpoints. Both methods run on the HTTP server's runtime and must not block it.
pub trait Probe: Send + Sync + 'static {
    /// `namenode`, `datanode` or `mount`.
    const ROLE: &'static str;

    /// The reason why the role cannot serve now, if there is one.
    fn ready(&self) -> impl Future<Output = Result<(), String>> + Send;

    /// Reports the role's state. What was reported before the deadline is served even if the rest takes too long.
    fn sample(&self, sample: &Sample) -> impl Future<Output = ()> + Send;
}

struct Endpoints<P> {
    probe: P,
    name: String,
    started: SystemTime,
    /// The role's own runtime.
    runtime: Handle,
    /// Scrapes take turns, so that many of them cost the role no more than one thread's work.
    scraping: Mutex<()>,
}

/// The three endpoints of the role called `name`. Call this on the role's runtime: `/healthz` checks that one.
pub fn routes<P: Probe>(name: &str, probe: P) -> Router {
    let (name, started, runtime) = (name.to_owned(), SystemTime::now(), Handle::current());
    Router::new()
        .route("/metrics", get(metrics::<P>))
        .route("/healthz", get(health::<P>))
        .route("/readyz", get(readiness::<P>))
        .with_state(Arc::new(Endpoints { probe, name, started, runtime, scraping: Mutex::new(()) }))
}

async fn health<P: Probe>(State(endpoints): State<Arc<Endpoints<P>>>) -> (StatusCode, &'static str) {
    match timeout(PROBE_DEADLINE, endpoints.runtime.spawn(async {})).await {
        Ok(Ok(())) => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "unhealthy: the process does not run its tasks\n"),
    }
}

async fn readiness<P: Probe>(State(endpoints): State<Arc<Endpoints<P>>>) -> (StatusCode, String) {
    match ready(&endpoints.probe).await {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

async fn ready(probe: &impl Probe) -> Result<(), String> {
    timeout(PROBE_DEADLINE, probe.ready()).await.unwrap_or_else(|_| Err("the check timed out".to_owned()))
}

async fn metrics<P: Probe>(State(endpoints): State<Arc<Endpoints<P>>>) -> impl IntoResponse {
    let _turn = endpoints.scraping.lock().await;
    let sample = Sample::new();
    let labels = [("version", env!("CARGO_PKG_VERSION")), ("role", P::ROLE), ("name", endpoints.name.as_str())];
    sample.gauge(
        "dfs_build_info",
        "Always 1; the labels give the version, role and name of the process.",
        &labels,
        1.0,
    );
    process(&sample, endpoints.started);
    let (ready, sampled) =
        tokio::join!(ready(&endpoints.probe), timeout(PROBE_DEADLINE, endpoints.probe.sample(&sample)));
    sample.level("dfs_ready", "1 if /readyz succeeds.", ready.is_ok().into());
    sample.level(
        "dfs_scrape_complete",
        "0 if the process did not report all its state in time.",
        sampled.is_ok().into(),
    );
    (
        [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        sample.render() + &registry::render() + &cpu_time(),
    )
}

/// The metrics that Prometheus client libraries export for every process, under their usual names.
fn process(sample: &Sample, started: SystemTime) {
    let started = started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    sample.level("process_start_time_seconds", "When the process began to serve, in Unix time.", started);
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    if let Some(pages) = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()) {
        sample.level("process_resident_memory_bytes", "Resident memory.", pages * rustix::param::page_size() as u64);
    }
}

/// Written here because the counters of the `metrics` crate hold only integers.
fn cpu_time() -> String {
    const NAME: &str = "process_cpu_seconds_total";
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let (seconds, micros) = (time.tv_sec, time.tv_nsec / 1000);
    format!("# HELP {NAME} User and system CPU time.\n# TYPE {NAME} counter\n{NAME} {seconds}.{micros:06}\n")
}
