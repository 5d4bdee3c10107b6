//! Metadata backups, and the safe mode that follows a restore. `namenode/CONSISTENCY.md`, section 13.

use serde::{Deserialize, Serialize};

use crate::attr::Timestamp;
use crate::ids::{ChunkId, ClusterId, NodeId};
use crate::msg::group::NamenodeAddr;
use crate::msg::meta::ChunkLocation;
use crate::tags::tagged;

/// Backups that pin chunks at one time.
pub const BACKUPS_MAX: usize = 256;

/// Bytes of a backup's name, and of its location.
pub const BACKUP_TEXT_MAX: usize = 1024;

/// Bytes of keys and values in one page, unless its only row is larger: half of `CONTROL_FRAME_MAX`.
pub const BACKUP_PAGE_BYTES: usize = 512 << 10;

/// Part of the name of every full backup. Such a backup has a pin only until it is complete.
pub const FULL_BACKUP_MARK: &str = "-full-";

/// All requests go to the leader. Only `SafeMode` is allowed without an administrator's certificate.
#[tagged]
#[derive(Clone, Debug)]
pub enum BackupRequest {
    /// Pins the chunks and freezes a view of the rows. `location` says where the caller stores the backup. Answer:
    /// `Begun`.
    Begin { name: String, location: String } = 0,
    /// Rows of the frozen view. Refused as `Stale` if this leader does not hold the view. Answer: `Page`.
    Page { name: String, from: BackupCursor } = 1,
    /// The backup is stored, so its pin stays until `Remove`. Answer: `Done`.
    Finish { name: String } = 2,
    /// Releases a pin, if it exists. Answer: `Done`.
    Remove { name: String } = 3,
    /// Answer: `List`.
    List = 4,
    /// Answer: `SafeMode`.
    SafeMode = 5,
    /// Answer: `Done`.
    LeaveSafeMode = 6,
    /// The replicas of a chunk, with a capability to read it. Refused as `Stale` without the pin. Answer: `Located`.
    Locate { name: String, chunk: ChunkId } = 7,
    /// Records a run of a full backup. Refused as `Stale` without the pin. Answer: `Runs`.
    RecordRun { name: String, complete: bool } = 8,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum BackupReply {
    Done = 0,
    Begun(Box<BackupManifest>) = 1,
    /// `next` is `None` on the last page.
    Page {
        page: BackupPage,
        next: Option<BackupCursor>,
    } = 2,
    List(Backups) = 3,
    /// `None` unless the cluster is in safe mode.
    SafeMode(Option<SafeMode>) = 4,
    Located(ChunkLocation) = 5,
    /// The names of the recorded runs of full backups.
    Runs(Vec<String>) = 6,
}

/// Describes one backup. It is also the first block of a backup file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct BackupManifest {
    pub name: String,
    pub cluster: ClusterId,
    pub taken: Timestamp,
    /// The last log entry that the rows include, and its term.
    pub log_index: u64,
    pub term: u64,
    /// The voting namenodes.
    pub namenodes: Vec<NamenodeAddr>,
    pub files: u64,
    pub directories: u64,
    /// The state hash that the leader had stored for these rows.
    pub state_hash: [u8; 32],
    /// Clients and files that did not flush in time, and whose latest changes may be missing.
    pub late: u32,
}

/// The first row of a page. The default is the start of the backup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub struct BackupCursor {
    pub table: u32,
    pub key: Vec<u8>,
}

/// Consecutive rows of one table, as keys and values.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    pub table: String,
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Rows contain secrets, which must not reach a log.
impl std::fmt::Debug for BackupPage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BackupPage({} rows of {})", self.rows.len(), self.table)
    }
}

/// The backups that pin chunks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Backups {
    /// Oldest first.
    pub list: Vec<BackupInfo>,
    /// Chunks that only backups need or that have a spare replica for them, and their bytes without replication.
    pub retained_chunks: u64,
    pub retained_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct BackupInfo {
    pub name: String,
    pub location: String,
    pub taken: Timestamp,
    /// False while the backup is being written.
    pub complete: bool,
}

/// The state of a cluster that was restored from a backup and has not left safe mode.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SafeMode {
    pub backup: String,
    pub taken: Timestamp,
    /// Datanodes whose replicas the leader has not yet compared with the restored metadata.
    pub unreported: Vec<NodeId>,
}

/// A metadata backup, which the datanodes remember beyond the loss of the namenodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KnownBackup {
    /// The number of its pin, which does not depend on a clock.
    pub number: u64,
    pub name: String,
    pub location: String,
}
