//! The lock tables of the files on which this client's session has a lock, or had one a moment ago.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::locks::LockClaim;
use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::lock_table::{LockTable, SavedLockTable};
use crate::engine::client::Client;
use crate::recorder::Recorder;
use crate::rights::delegations::Kind;

/// A lock table without locks is dropped after this time.
const KEPT: Duration = Duration::from_secs(5);

/// Locked while a lock or the delegation comes or goes.
pub(crate) type SharedLockTable = Arc<tokio::sync::Mutex<LockTable>>;

#[derive(Default)]
pub(crate) struct LockTables {
    lock_tables: Mutex<HashMap<InodeId, SharedLockTable>>,
    pub recorder: Recorder,
    pub reporter: super::report::Reporter,
}

impl LockTables {
    pub fn restore(&self, inode: InodeId, saved: SavedLockTable) {
        self.lock_tables.lock().insert(inode, self.share(inode, LockTable::restored(saved, Instant::now())));
    }

    pub(super) fn reclaimed(&self, inode: InodeId, heir: SessionId, held: Vec<LockClaim>) {
        self.lock_tables.lock().insert(inode, self.share(inode, LockTable::holding(heir, held, Instant::now())));
    }

    pub fn has(&self, inode: InodeId) -> bool {
        self.lock_tables.lock().contains_key(&inode)
    }

    pub fn of(&self, inode: InodeId, session: SessionId) -> SharedLockTable {
        self.lock_tables
            .lock()
            .entry(inode)
            .or_insert_with(|| self.share(inode, LockTable::new(session, Instant::now())))
            .clone()
    }

    pub(super) fn all(&self) -> Vec<(InodeId, SharedLockTable)> {
        self.lock_tables.lock().iter().map(|(inode, lock_table)| (*inode, lock_table.clone())).collect()
    }

    /// Called every second.
    pub fn close_idle(&self, client: &Client) {
        let Some(since) = Instant::now().checked_sub(KEPT) else { return };
        let mut lock_tables = self.lock_tables.lock();
        // Read this under the map's lock, so that no lock table in the map belongs to a later session.
        let current = client.sessions.current().map(|session| session.id());
        lock_tables.retain(|inode, shared| {
            // A caller gets a reference only under the map's lock.
            let Some(lock_table) = shared.try_lock().ok().filter(|_| Arc::strong_count(shared) == 1) else {
                return true;
            };
            // The call that asked for the delegation may have been cancelled before it took its lock.
            client.rights.with(|table| table.set_in_use(Kind::Locks, *inode, !lock_table.is_empty()));
            client.rights.has(Kind::Locks, *inode)
                || Some(lock_table.session()) == current && !lock_table.is_idle(since)
        });
    }

    fn share(&self, inode: InodeId, lock_table: LockTable) -> SharedLockTable {
        Arc::new(tokio::sync::Mutex::new(lock_table.recording(inode, &self.recorder)))
    }
}
