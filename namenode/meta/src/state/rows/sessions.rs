//! Sessions, and the rows that belong to them.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ChunkId, InodeId, NodeId, RequestId, SessionId, Timestamp, WireError};
use serde::{Deserialize, Serialize};

use super::{collect_range, collect_rows, get, number_at, pair, row};
use crate::state::view::{Fault, Table, View};

/// Owns the unlinked inodes that no session holds any more. No session has this ID.
pub const RECLAIM_QUEUE: SessionId = SessionId(0);

/// Holds the unlinked inodes for which the leader does not know yet which sessions have them open. No session has this
/// ID.
pub const UNDECIDED: SessionId = SessionId(u64::MAX);

/// A live session. The row is deleted when the session ends. Renewals are the leader's soft state, and are not stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionRow {
    pub description: String,
    /// The ID of the client's certificate.
    pub holder: NodeId,
    pub opened: Timestamp,
    /// Requests with lower numbers have been answered, and their stored replies deleted.
    pub acked_below: u64,
}

row!(SessionRow in Sessions, key(session: SessionId) = [session]);

/// The session has this chunk open.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionChunkRow;

row!(SessionChunkRow in SessionChunks, key(session: SessionId, chunk: ChunkId) = [session, chunk]);

/// Inode numbers that the session has reserved. Those in `next..end` are still unused.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionInodesRow {
    pub next: InodeId,
    pub end: InodeId,
}

row!(SessionInodesRow in SessionInodes, key(session: SessionId, first: InodeId) = [session, first]);

/// The session's reserved ranges, each with its first number.
pub fn session_inodes(view: &dyn View, session: SessionId) -> Result<Vec<(InodeId, SessionInodesRow)>, Fault> {
    collect_rows(view, &session.0.to_be_bytes(), usize::MAX, |first, row: SessionInodesRow| (InodeId(first), row))
}

/// The reply to a request. A refusal is stored without its text.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplyRow {
    pub outcome: Result<OpReply, WireError>,
}

row!(ReplyRow in Replies, key(session: SessionId, number: u64) = [session, number]);

/// Every stored reply that is a refusal.
pub(crate) fn stored_refusals(view: &dyn View) -> Result<Vec<(RequestId, WireError)>, Fault> {
    let mut found = Vec::new();
    super::try_scan_all::<ReplyRow>(view, &mut |key, row| {
        if let Err(error) = row.outcome {
            let (session, number) = (number_at(Table::Replies, key, 0)?, number_at(Table::Replies, key, 8)?);
            found.push((RequestId { session: SessionId(session), number }, error));
        }
        Ok(())
    })?;
    Ok(found)
}

/// Whether the request was applied or refused, and its client has not acknowledged the reply yet.
pub fn has_reply(view: &dyn View, id: RequestId) -> Result<bool, Fault> {
    Ok(get(view, &ReplyRow::key(id.session, id.number))?.is_some())
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OrphanRow;

row!(OrphanRow in Orphans, key(session: SessionId, inode: InodeId) = [session, inode]);

/// The session holds the unlinked inode.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HolderRow;

row!(HolderRow in Holders, key(inode: InodeId, session: SessionId) = [inode, session]);

/// At most `limit` holders of an unlinked inode, with `UNDECIDED` last.
pub fn holders(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<SessionId>, Fault> {
    collect_rows(view, &inode.0.to_be_bytes(), limit, |session, HolderRow| SessionId(session))
}

pub fn session(view: &dyn View, session: SessionId) -> Result<Option<SessionRow>, Fault> {
    get(view, &SessionRow::key(session))
}

/// Every live session, by id.
pub fn sessions(view: &dyn View) -> Result<Vec<(SessionId, SessionRow)>, Fault> {
    collect_rows(view, &[], usize::MAX, |session, row: SessionRow| (SessionId(session), row))
}

/// The session's open chunks, by id.
pub fn session_chunks(view: &dyn View, session: SessionId) -> Result<Vec<ChunkId>, Fault> {
    collect_rows(view, &session.0.to_be_bytes(), usize::MAX, |chunk, SessionChunkRow| ChunkId(chunk))
}

/// At most `limit` unlinked inodes that the session holds, or that wait in `RECLAIM_QUEUE`, by ID.
pub fn orphans(view: &dyn View, session: SessionId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    collect_rows(view, &session.0.to_be_bytes(), limit, |inode, OrphanRow| InodeId(inode))
}

/// Up to this many numbers are looked up one by one, because an iterator costs as much as a few look-ups.
const ONE_BY_ONE_MAX: u64 = 4;

/// The numbers of the stored replies with `from <= number < below`.
pub fn replies_below(view: &dyn View, session: SessionId, from: u64, below: u64) -> Result<Vec<u64>, Fault> {
    if below.saturating_sub(from) <= ONE_BY_ONE_MAX {
        let mut found = Vec::new();
        for number in from..below {
            if view.get(Table::Replies, &ReplyRow::key(session, number).bytes)?.is_some() {
                found.push(number);
            }
        }
        return Ok(found);
    }
    let (start, end) = (pair(session.0, from), pair(session.0, below));
    collect_range(view, &start, &end, usize::MAX, |key, _: ReplyRow| number_at(Table::Replies, key, 8))
}
