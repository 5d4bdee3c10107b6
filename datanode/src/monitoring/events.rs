//! The metrics that the datanode updates as it works.

use std::sync::LazyLock;
use std::time::Duration;

use dfs_metrics::{Counter, Family, Histogram, Operation, counter, finish, histogram};
use dfs_proto::ChunkId;
use dfs_rpc::trace;

static OPERATIONS: Family = Family {
    duration: ("dfs_datanode_operation_duration_seconds", "Time of a read, a write or a repair copy."),
    errors: ("dfs_datanode_operation_errors_total", "Operations that failed or were refused."),
};

/// From a read request until its first bytes have been read from the disk.
pub static READ: Operation = Operation::new(&OPERATIONS, "read");
/// Opening a chunk file for a client on this machine, which then reads it directly.
pub static LOCAL_OPEN: Operation = Operation::new(&OPERATIONS, "local_open");
/// One batch of an append stream, with its sync if the client asked for one.
pub static WRITE: Operation = Operation::new(&OPERATIONS, "write");
/// A range that is decoded from a stripe for a client.
pub static DECODE: Operation = Operation::new(&OPERATIONS, "decode");
pub static COPY: Operation = Operation::new(&OPERATIONS, "copy");

pub struct Totals {
    pub read_bytes: Counter,
    pub written_bytes: Counter,
    pub verified_bytes: Counter,
    pub sync: Histogram,
}

pub static TOTALS: LazyLock<Totals> = LazyLock::new(|| Totals {
    read_bytes: counter("dfs_datanode_read_bytes_total", "Bytes sent to clients and other datanodes.", &[]),
    written_bytes: counter("dfs_datanode_written_bytes_total", "Bytes stored by appends and repair copies.", &[]),
    verified_bytes: counter("dfs_scrub_verified_bytes_total", "Bytes of replicas that were verified as intact.", &[]),
    sync: histogram("dfs_datanode_sync_duration_seconds", "Time to sync a chunk file.", &[]),
});

pub fn finished(operation: &Operation, chunk: ChunkId, took: Duration, failed: bool) {
    finish!(operation, took, failed, request_id = trace::field(trace::current()), %chunk);
}
