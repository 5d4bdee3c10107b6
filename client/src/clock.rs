//! The wall clock of this machine.

use dfs_proto::Timestamp;

/// The current time; virtual time in a simulation.
pub(crate) fn now() -> Timestamp {
    let since = dfs_rpc::since_1970();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}
