//! The pins of backups, the chunks that only backups need, and safe mode.

use dfs_proto::msg::backup::FULL_BACKUP_MARK;
use dfs_proto::{ChunkId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Key, Row, collect_from, get, row};
use crate::state::view::{Fault, Table, View};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct BackupsRow {
    /// The number of the last pin, even if it has been removed.
    pub last: u64,
    /// Oldest first.
    pub pins: Vec<Pin>,
}

/// Keeps the chunks that one backup names from being deleted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Pin {
    pub number: u64,
    pub name: String,
    pub location: String,
    pub taken: Timestamp,
    /// The first chunk ID that the backup does not know. `None` while the backup is being written.
    pub next_chunk: Option<ChunkId>,
}

impl Pin {
    /// Whether the backup can be restored.
    pub fn is_complete(&self) -> bool {
        self.next_chunk.is_some() && !self.name.contains(FULL_BACKUP_MARK)
    }
}

row!(BackupsRow in Counters, key() = [b"backups"]);

impl BackupsRow {
    pub fn pin(&self, name: &str) -> Option<&Pin> {
        self.pins.iter().find(|pin| pin.name == name)
    }

    /// Whether a chunk that is in use would be retained if it lost its last use now.
    pub fn covers(&self, chunk: ChunkId) -> bool {
        self.needs(chunk, RetainedRow { last_pin: self.last })
    }

    /// Whether a backup may name the chunk: it was allocated before the backup, and lost its last use after it.
    pub fn needs(&self, chunk: ChunkId, retained: RetainedRow) -> bool {
        self.pins.iter().any(|pin| pin.number <= retained.last_pin && pin.next_chunk.is_none_or(|next| chunk < next))
    }
}

/// Marks a sealed chunk that no file or snapshot uses, and that is kept for backups. It also marks a coded chunk in use
/// that keeps a spare replica for them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RetainedRow {
    /// `BackupsRow::last` when the chunk lost its last use or was coded.
    pub last_pin: u64,
}

row!(RetainedRow in Retained, key(chunk: ChunkId) = [chunk]);

/// Exists from a restore until an administrator leaves safe mode. After the recovery of a quorum, `backup` is empty and
/// `taken` is the time of the recovery.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SafeModeRow {
    pub backup: String,
    pub taken: Timestamp,
}

row!(SafeModeRow in Counters, key() = [b"safe_mode"]);

pub fn backups(view: &dyn View) -> Result<BackupsRow, Fault> {
    Ok(get(view, &BackupsRow::key())?.unwrap_or_default())
}

pub fn safe_mode(view: &dyn View) -> Result<Option<SafeModeRow>, Fault> {
    get(view, &SafeModeRow::key())
}

/// At most `limit` retained chunks, from the ID `first` on.
pub fn retained_from(view: &dyn View, first: ChunkId, limit: usize) -> Result<Vec<(ChunkId, RetainedRow)>, Fault> {
    collect_from(view, &[], first.0, limit, |chunk, row| (ChunkId(chunk), row))
}

/// Marks a retained chunk that was in a stripe which backups may have. Its `RetainedRow` then covers those backups too.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct DecodingRow {
    /// The newest pin whose backup may have files with bytes in the chunk. `None` for parity.
    pub bytes_pin: Option<u64>,
}

impl Row for DecodingRow {
    const TABLE: Table = Table::Stripes;
}

impl DecodingRow {
    /// Above the first bytes of the keys in `rows/stripes.rs`.
    pub const PREFIX: [u8; 1] = [16];

    pub fn key(chunk: ChunkId) -> Key<DecodingRow> {
        Key::new([&Self::PREFIX[..], &chunk.0.to_be_bytes()[..]].concat())
    }
}

/// The newest pin that was taken under rules 5 in a cluster with stripes, or 0. The first `Pin` under rules 6 writes it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct OldPinsRow(pub u64);

row!(OldPinsRow in Counters, key() = [b"old_pins"]);

/// The latest runs of full backups, oldest first. `client/backup/FORMAT.md`, section 3.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct FullRunsRow(pub Vec<FullRun>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FullRun {
    pub name: String,
    pub taken: Timestamp,
    pub complete: bool,
}

row!(FullRunsRow in Counters, key() = [b"full_runs"]);
