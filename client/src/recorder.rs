//! Tells a mount what would be lost if its process died now. See `fuse/RESTART.md`.
//!
//! A fact stays recorded for as long as its `Recorded` guard lives. Without a sink, nothing is recorded.

use std::sync::{Arc, OnceLock};

use dfs_proto::msg::locks::LockClaim;
use dfs_proto::{InodeId, SessionId};

/// What the next process must know after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fact {
    /// The client has this session.
    Session(SessionId),
    /// The file has data that is neither committed nor journaled.
    Data(InodeId),
    /// The file has lost data, and an open descriptor may not have reported that yet.
    WriteError(InodeId),
    /// Namespace changes are unsent.
    Names,
    /// A change of this file or directory is unsent, or was lost and no sync of it has reported that.
    Unsynced(InodeId),
    /// A program has this lock. `LockClaim::DELEGATION` says that the leader may not know the file's locks.
    Lock(InodeId, LockClaim),
    /// The mount has losses that no administrator has acknowledged.
    Losses {
        /// The ID under which the leader knows them.
        mount: u64,
        /// All losses so far.
        lost: u64,
        /// How many of them are acknowledged.
        acknowledged: u64,
    },
}

/// A fact stays recorded until the last clone of this is dropped.
pub type Recorded = Arc<dyn Send + Sync>;

/// Records a fact. The client calls it with locks held.
pub type Sink = Arc<dyn Fn(Fact) -> Recorded + Send + Sync>;

/// Does nothing until it has a sink.
#[derive(Clone, Default)]
pub(crate) struct Recorder(OnceLock<Sink>);

impl Recorder {
    pub fn connect(&self, sink: &Sink) {
        self.0.get_or_init(|| sink.clone());
    }

    pub fn record(&self, fact: Fact) -> Option<Recorded> {
        self.0.get().map(|sink| sink(fact))
    }
}
