//! File delegations: one session has exclusive use of a file, and may keep its synced writes in a journal.

use dfs_proto::{ChunkId, InodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row, get, number_at, scan_prefix};
use crate::state::view::{Fault, Table, View};

/// As long as it is there nobody but the session may see or change the file, which is the key. That holds when the session
/// has ended, too: until what is in the journal is in the file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JournalRow {
    pub session: SessionId,
    /// The chunk with the notes. It is open for the session, or was sealed or deleted since: then it has no note that
    /// counts. `ChunkId::NONE` if the delegation has no journal.
    pub chunk: ChunkId,
}

impl Row for JournalRow {
    const TABLE: Table = Table::Journals;
}

impl JournalRow {
    /// Set in the `session` of a revoked journal and of its chunk. No such session exists, so it counts as ended.
    pub(crate) const REVOKED: u64 = 1 << 63;

    pub fn journal(&self) -> Option<ChunkId> {
        Some(self.chunk).filter(|chunk| *chunk != ChunkId::NONE)
    }

    pub fn key(inode: InodeId) -> Key<JournalRow> {
        Key::new(inode.0.to_be_bytes().to_vec())
    }
}

pub fn journal(view: &dyn View, inode: InodeId) -> Result<Option<JournalRow>, Fault> {
    get(view, &JournalRow::key(inode))
}

/// All journals, by file.
pub fn journals(view: &dyn View) -> Result<Vec<(InodeId, JournalRow)>, Fault> {
    let mut found = Vec::new();
    scan_prefix::<JournalRow>(view, &[], &mut |key, row| {
        found.push(number_at(Table::Journals, key, 0).map(|inode| (InodeId(inode), row)));
        true
    })?;
    found.into_iter().collect()
}
