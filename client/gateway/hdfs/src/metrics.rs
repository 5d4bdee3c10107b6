//! The metrics of both protocols. All unknown operations share one label, so clients cannot add series.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Instant;

use dfs_metrics::{Counter, Family, Gauge, Operation, counter, gauge};
use parking_lot::RwLock;

use crate::auth::login::Method;
use crate::exception::{Class, Exception};

static OPERATIONS: Family = Family {
    duration: ("dfs_hdfs_operation_duration_seconds", "Time to serve an HDFS or WebHDFS operation."),
    errors: ("dfs_hdfs_operation_errors_total", "Operations that failed for a reason other than the request."),
};

pub static READ_BYTES: LazyLock<Counter> =
    LazyLock::new(|| counter("dfs_hdfs_read_bytes_total", "File data sent to HDFS and WebHDFS clients.", &[]));
pub static WRITTEN_BYTES: LazyLock<Counter> =
    LazyLock::new(|| counter("dfs_hdfs_written_bytes_total", "File data received from HDFS and WebHDFS clients.", &[]));

/// The label of every operation that the gateway does not know, so that clients cannot add series.
pub const UNKNOWN: &str = "unknown";

/// Records an operation. `name` must be one that the gateway implements, or [`UNKNOWN`].
pub fn record(name: &str, start: Instant, failure: Option<&Exception>) {
    static BY_NAME: LazyLock<RwLock<HashMap<String, &'static Operation>>> = LazyLock::new(RwLock::default);
    let known = BY_NAME.read().get(name).copied();
    let operation = known.unwrap_or_else(|| {
        let new = || &*Box::leak(Box::new(Operation::new(&OPERATIONS, name.to_owned().leak())));
        *BY_NAME.write().entry(name.to_owned()).or_insert_with(new)
    });
    let failed =
        failure.is_some_and(|exception| matches!(exception.class, Class::Io | Class::NoSpace | Class::Standby));
    operation.record(start.elapsed(), failed);
    if let Some(exception) = failure {
        tracing::debug!(op = name, class = ?exception.class, error = ?exception.message, "HDFS operation failed");
    }
}

/// Counts a caller that has authenticated by `method`, or has failed to.
pub fn authentication(port: &str, method: Option<Method>) {
    let result = match method {
        Some(Method::Kerberos) => "kerberos",
        Some(Method::Token) => "token",
        Some(Method::Simple) | None => "failed",
    };
    let labels = [("port", port), ("result", result)];
    counter("dfs_hdfs_authentications_total", "Attempts to authenticate to a gateway with Kerberos.", &labels)
        .increment(1);
}

pub fn connections(port: &str) -> Gauge {
    gauge("dfs_hdfs_connections", "Open connections of HDFS and WebHDFS clients.", &[("port", port)])
}

pub fn refused(port: &str) -> Counter {
    counter("dfs_hdfs_refused_connections_total", "Connections from outside the allowed networks.", &[("port", port)])
}
