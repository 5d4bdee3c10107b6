//! The queries of full backups, which have no session.

use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::{Answer, ChunkLocation, Query};
use dfs_proto::{Caller, ChunkId, ErrorKind, NodeId, SessionId, Timestamp, WireError};

use super::{Asker, dispatch, locate};
use crate::machine::backup::full::require_pin;
use crate::machine::tx::{refuse, settle};
use crate::state::view::{Fault, View};

/// `BackupRequest::Locate` for the administrator `holder`.
pub fn locate_chunk(
    view: &dyn View,
    backup: &str,
    chunk: ChunkId,
    holder: NodeId,
    now: Timestamp,
    nodes: &dyn Fn(NodeId) -> Liveness,
) -> Result<Result<ChunkLocation, WireError>, Fault> {
    let asker = Asker { caller: &Caller::ROOT, session: SessionId(0), holder, now };
    settle(require_pin(view, backup).and_then(|_| match locate::chunks(view, &asker, nodes, &[chunk])? {
        Answer::Chunks(mut found) if !found.is_empty() => Ok(found.remove(0)),
        _ => Err(refuse(ErrorKind::Corrupt, format!("chunk {chunk} was lost during the backup"))),
    }))
}

/// Answers a query as root, from the rows of a backup. It checks no key, so it must not serve a peer.
pub fn answer_offline(view: &dyn View, query: &Query) -> Result<Result<Answer, WireError>, Fault> {
    let asker = Asker { caller: &Caller::ROOT, session: SessionId(0), holder: NodeId(0), now: Timestamp::default() };
    settle(dispatch(view, &asker, query, &|_| Liveness::Live))
}
