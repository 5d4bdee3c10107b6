//! File delegations: one session has exclusive use of a file, and may keep its synced writes in a journal.

use dfs_proto::{ChunkId, InodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// The delegation of the file in the key. While the row exists, no other session may see or change the file. That also
/// holds after the session has ended, until its journal is replayed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JournalRow {
    pub session: SessionId,
    /// The chunk with the journal records. It is open for the session; once it is sealed or deleted, none of its
    /// records count. `None` if the delegation has no journal.
    #[serde(with = "dfs_proto::compat::journal_chunk")]
    pub chunk: Option<ChunkId>,
}

row!(JournalRow in Journals, key(inode: InodeId) = [inode]);

impl JournalRow {
    /// Set in the `session` of a revoked journal and of its chunk. No such session exists, so it counts as ended.
    pub(crate) const REVOKED: u64 = 1 << 63;
}

pub fn journal(view: &dyn View, inode: InodeId) -> Result<Option<JournalRow>, Fault> {
    get(view, &JournalRow::key(inode))
}

/// All journals, by file.
pub fn journals(view: &dyn View) -> Result<Vec<(InodeId, JournalRow)>, Fault> {
    collect_rows(view, &[], usize::MAX, |inode, row: JournalRow| (InodeId(inode), row))
}
