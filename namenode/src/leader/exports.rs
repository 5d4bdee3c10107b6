//! Frozen views of the rows, from which backups are read page by page.
//!
//! Every namenode freezes its view right after the log entry of the backup's pin, so any later leader serves the same rows.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use dfs_meta::{Fault, Table, View};
use dfs_proto::msg::backup::{BACKUP_PAGE_BYTES, BackupCursor, BackupPage};
use dfs_proto::{ErrorKind, WireError};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::store::state::StateStore;

/// The most backups that are written at one time. Each holds a thread, and keeps RocksDB from dropping old rows.
const EXPORTS_MAX: usize = 4;

/// An export that is not used for this long was abandoned. It covers the client's verification of a large file.
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);

/// Reads that wait for one view: a page, and retries of it.
const READS_MAX: usize = 4;

type Read = Box<dyn FnOnce(&dyn View) + Send>;

/// The rows of one moment. A view borrows its database, so a thread holds it until the last clone is dropped.
#[derive(Clone)]
pub struct Frozen(SyncSender<Read>);

impl Frozen {
    /// Blocks until the thread has its view.
    pub fn new(state: Arc<StateStore>) -> Frozen {
        let ((sender, reads), (ready, is_ready)) = (mpsc::sync_channel::<Read>(READS_MAX), mpsc::channel::<()>());
        std::thread::spawn(move || {
            state.read(|view| {
                drop(ready);
                reads.iter().for_each(|read| read(view))
            })
        });
        let _ = is_ready.recv();
        Frozen(sender)
    }

    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn View) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, WireError> {
        let (reply, result) = oneshot::channel();
        let _working = dfs_rpc::OtherThread::begins();
        let queued = self.0.try_send(Box::new(move |view: &dyn View| drop(reply.send(read(view))))).is_ok();
        match result.await {
            Ok(result) => result.map_err(|fault| WireError::new(ErrorKind::Internal, fault.to_string())),
            Err(_) if queued => Err(WireError::new(ErrorKind::Internal, "the backup's reader has failed")),
            Err(_) => Err(WireError::new(ErrorKind::Unavailable, "the backup's reader is busy")),
        }
    }
}

struct Export {
    /// `None` while the backup begins.
    rows: Option<Frozen>,
    used: Instant,
}

/// By the name of the backup.
#[derive(Default)]
pub struct Exports(Mutex<HashMap<String, Export>>);

impl Exports {
    /// Reserves the name before its pin is proposed, so that the pin is not mistaken for an abandoned one.
    pub fn reserve(&self, name: &str) -> Result<(), WireError> {
        let mut exports = self.0.lock();
        if exports.len() >= EXPORTS_MAX && !exports.contains_key(name) {
            let text = format!("{EXPORTS_MAX} backups are being written; wait, or end one with `dfs backup remove`");
            return Err(WireError::new(ErrorKind::TooBig, text));
        }
        exports.insert(name.to_owned(), Export { rows: None, used: Instant::now() });
        Ok(())
    }

    /// A follower that has too many views skips this one, and the backup starts again if that follower is elected.
    pub fn freeze(&self, name: &str, state: &Arc<StateStore>) -> Result<(), Fault> {
        self.end_finished(state)?;
        let mut exports = self.0.lock();
        if exports.len() < EXPORTS_MAX || exports.contains_key(name) {
            exports.insert(name.to_owned(), Export { rows: Some(Frozen::new(state.clone())), used: Instant::now() });
        }
        Ok(())
    }

    /// Drops the views of the backups that were completed or removed.
    pub fn end_finished(&self, state: &StateStore) -> Result<(), Fault> {
        let mut exports = self.0.lock();
        let backups = state.read(dfs_meta::state::rows::backups)?;
        exports.retain(|name, export| {
            export.rows.is_none() || backups.pin(name).is_some_and(|pin| pin.next_chunk.is_none())
        });
        Ok(())
    }

    /// Restarts the idle times in a new term.
    pub fn take_over(&self) {
        self.0.lock().retain(|_, export| {
            export.used = Instant::now();
            export.rows.is_some()
        });
    }

    pub fn rows(&self, name: &str) -> Result<Frozen, WireError> {
        let rows = self.0.lock().get_mut(name).and_then(|export| {
            export.used = Instant::now();
            export.rows.clone()
        });
        rows.ok_or_else(|| WireError::new(ErrorKind::Stale, "the leader has restarted, or the backup was removed"))
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    pub fn end(&self, name: &str) {
        self.0.lock().remove(name);
    }

    pub fn end_idle(&self) {
        self.0.lock().retain(|_, export| export.used.elapsed() < IDLE_MAX);
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The rows of one table from `from` on, and the start of the next page. `None` if `from` names no table.
pub fn page(view: &dyn View, from: &BackupCursor) -> Result<Option<(BackupPage, Option<BackupCursor>)>, Fault> {
    // A backup names only the tables of its rules.
    let existing = dfs_meta::machine::rules::tables(dfs_meta::state::rows::rules(view)?);
    let mut tables = existing.iter().copied().filter(|table| *table != Table::Meta).skip(from.table as usize);
    let Some(table) = tables.next() else { return Ok(None) };
    let mut next = tables.next().map(|_| BackupCursor { table: from.table + 1, key: Vec::new() });
    let (mut rows, mut bytes) = (Vec::new(), 0);
    // The same range as the state hash covers.
    view.scan(table, &from.key, &[u8::MAX; 300], &mut |key, value| {
        // The encoding adds two lengths.
        bytes += key.len() + value.len() + 16;
        if bytes > BACKUP_PAGE_BYTES && !rows.is_empty() {
            next = Some(BackupCursor { table: from.table, key: key.to_vec() });
            return false;
        }
        rows.push((key.to_vec(), value.to_vec()));
        true
    })?;
    Ok(Some((BackupPage { table: table.name().to_owned(), rows }, next)))
}

#[cfg(test)]
mod tests {
    use dfs_meta::Change;

    use super::*;

    #[tokio::test]
    async fn pages_hold_every_row_of_the_frozen_moment_once() {
        let dir = tempfile::tempdir().unwrap();
        let state = Arc::new(StateStore::open(dir.path()).unwrap());
        let put = |table, key: u8| Change { table, key: vec![key], value: Some(vec![key; BACKUP_PAGE_BYTES / 3]) };
        let mut written: Vec<_> = (0..5).map(|key| put(Table::Inodes, key)).collect();
        written.push(put(Table::Retained, 9));
        state.latest().write(&written, b"mark", None).unwrap();
        let frozen = Frozen::new(state.clone());

        state.latest().write(&[put(Table::Inodes, 7)], b"mark", None).unwrap();

        let (mut next, mut pages) = (Some(BackupCursor::default()), Vec::new());
        while let Some(from) = next {
            let found;
            (found, next) = frozen.read(move |view| page(view, &from)).await.unwrap().unwrap();
            assert!(dfs_meta::machine::rules::tables(0).iter().any(|table| table.name() == found.table));
            pages.push(found.rows.iter().map(|(key, _)| key[0]).collect::<Vec<_>>());
        }
        pages.retain(|keys| !keys.is_empty());
        assert_eq!(pages, [vec![0, 1], vec![2, 3], vec![4], vec![9]]);
        let beyond = BackupCursor { table: u32::MAX, key: Vec::new() };
        assert!(frozen.read(move |view| page(view, &beyond)).await.unwrap().is_none());
    }
}
