//! What namenodes and datanodes share to keep out a copy of a running node. `CONSISTENCY.md`, section 11.8.

use std::path::Path;
use std::time::Duration;

use dfs_proto::WireError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

use crate::{Endpoint, RpcError, Target, call, probe, small_file};

/// For a handshake. It delays a node whose earlier address does not respond at all.
pub const PATIENCE: Duration = Duration::from_secs(1);

const MARK: &str = "DUPLICATE";

/// What an address does with a request for a node.
#[derive(Clone, PartialEq, Debug)]
pub enum Response<A> {
    Reply(A),
    Refused(WireError),
    /// The machine reports that no process has the port.
    Closed,
    Silent,
}

/// Uses a new connection, because an existing one may lead to a process that has ended.
pub async fn ask_at<A: DeserializeOwned>(
    endpoint: &Endpoint,
    target: Target,
    request: &impl Serialize,
    reply_within: Duration,
) -> Response<A> {
    if target.addr.ip().is_unspecified() {
        return Response::Silent;
    }
    let connection = tokio::select! {
        biased;
        connected = tokio::time::timeout(PATIENCE, endpoint.connect(&target)) => match connected {
            Ok(Ok(connection)) => connection,
            _ => return Response::Silent,
        },
        Ok(true) = probe::is_port_closed(target.addr, PATIENCE), if endpoint.is_udp() => return Response::Closed,
    };
    let reply = call(&connection, request, reply_within).await;
    connection.close();
    match reply {
        Ok(reply) => Response::Reply(reply),
        Err(RpcError::Refused(error)) => Response::Refused(error),
        Err(_) => Response::Silent,
    }
}

/// Records a refusal in the node's directory, and returns the error with which the node exits. A service manager keeps
/// restarting the copy, which would otherwise take over with its old data as soon as the original restarts.
pub fn mark(dir: &Path, refusal: &str) -> String {
    if let Err(error) = small_file::replace(&dir.join(MARK), format!("{refusal}\n"), 0o666) {
        warn!(%error, "cannot record that this node was refused");
    }
    explain(dir, refusal)
}

/// Fails if the directory has the record of [`mark`].
pub fn require_unmarked(dir: &Path) -> Result<(), String> {
    std::fs::read_to_string(dir.join(MARK)).map_or(Ok(()), |refusal| Err(explain(dir, refusal.trim())))
}

fn explain(dir: &Path, refusal: &str) -> String {
    format!(
        "{refusal}; a cloned machine needs a node of its own from `dfs cluster add`; if this one is the original, stop \
         the other process, keep its data, and delete {}",
        dir.join(MARK).display()
    )
}
