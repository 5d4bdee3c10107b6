//! Sessions and what hangs on them.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ChunkId, InodeId, NodeId, RequestId, SessionId, Timestamp, WireError};
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, number_at, numbers, pair, row, scan};
use crate::state::view::{Fault, Table, View};

/// Owns the nameless inodes that nobody holds any more. No session has this number.
pub const RECLAIM_QUEUE: SessionId = SessionId(0);

/// Holds the nameless inodes of which the leader does not know yet who has them open. No session has this
/// number.
pub const UNDECIDED: SessionId = SessionId(u64::MAX);

/// A live session; the row goes when it ends. Renewals are soft state of the leader and not kept here.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionRow {
    pub description: String,
    /// Number of the client's certificate.
    pub holder: NodeId,
    pub opened: Timestamp,
    /// Requests with lower numbers have been answered and their replies forgotten.
    pub acked_below: u64,
}

row!(SessionRow in Sessions, key(session: SessionId) = [session]);

/// The chunk is open and this session's.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionChunkRow;

row!(SessionChunkRow in SessionChunks, key(session: SessionId, chunk: ChunkId) = [session, chunk]);

/// Numbers of inodes, reserved for the session: `next` up to `end`, which is not among them, are not given out yet.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionInodesRow {
    pub next: InodeId,
    pub end: InodeId,
}

row!(SessionInodesRow in SessionInodes, key(session: SessionId, first: InodeId) = [session, first]);

/// The session's reserved numbers, by their first.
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
    super::scan_all::<ReplyRow>(view, &mut |key, row| {
        found.extend(row.outcome.err().map(|error| (key.to_vec(), error)))
    })?;
    let with_id = |(key, error): (Vec<u8>, WireError)| {
        let (session, number) = (number_at(Table::Replies, &key, 0)?, number_at(Table::Replies, &key, 8)?);
        Ok((RequestId { session: SessionId(session), number }, error))
    };
    found.into_iter().map(with_id).collect()
}

/// Whether the request was carried out, or refused, and its client has not said that it knows.
pub fn has_reply(view: &dyn View, id: RequestId) -> Result<bool, Fault> {
    Ok(get(view, &ReplyRow::key(id.session, id.number))?.is_some())
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OrphanRow;

row!(OrphanRow in Orphans, key(session: SessionId, inode: InodeId) = [session, inode]);

/// The session holds the nameless inode.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HolderRow;

row!(HolderRow in Holders, key(inode: InodeId, session: SessionId) = [inode, session]);

/// Who holds a nameless inode, `UNDECIDED` last; at most `limit`.
pub fn holders(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<SessionId>, Fault> {
    let found = numbers::<HolderRow>(view, &inode.0.to_be_bytes(), 8, limit)?;
    Ok(found.into_iter().map(SessionId).collect())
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
    let found = numbers::<SessionChunkRow>(view, &session.0.to_be_bytes(), 8, usize::MAX)?;
    Ok(found.into_iter().map(ChunkId).collect())
}

/// Nameless inodes that the session holds (or that wait in `RECLAIM_QUEUE`), at most `limit`, by id.
pub fn orphans(view: &dyn View, session: SessionId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    let found = numbers::<OrphanRow>(view, &session.0.to_be_bytes(), 8, limit)?;
    Ok(found.into_iter().map(InodeId).collect())
}

/// Numbers that are asked for one by one rather than by an iterator, which costs as much as a few rows.
const ONE_BY_ONE_MAX: u64 = 4;

/// Numbers of the remembered replies with `from <= number < below`.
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
    let mut found = Vec::new();
    scan::<ReplyRow>(view, &pair(session.0, from), &pair(session.0, below), &mut |key, _| {
        found.push(number_at(Table::Replies, key, 8));
        true
    })?;
    found.into_iter().collect()
}
