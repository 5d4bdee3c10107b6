//! The table of inodes that this client has open or has closed recently.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use dfs_proto::{Attr, Caller, Grant, InodeId};
use parking_lot::Mutex;

use crate::capacity::capacity;
use crate::inode::state::{FileState, Inner, SavedFile};
use crate::mode::OpenMode;

/// The most closed files that are kept for their extent maps. Beyond this number, the client drops them all.
const CLOSED_MAX: usize = 1024;

/// The most closed files that are kept longer because their write errors have not been reported.
const UNREPORTED_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Files {
    /// Lock order: this, then a file's `inner`.
    table: Mutex<HashMap<InodeId, Arc<FileState>>>,
    /// The number of open handles.
    open: AtomicUsize,
    expired_sessions: AtomicU64,
}

impl Files {
    pub fn get(&self, inode: InodeId) -> Option<Arc<FileState>> {
        self.table.lock().get(&inode).cloned()
    }

    pub fn any_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    /// Every inode with a handle.
    pub fn open_inodes(&self) -> Vec<InodeId> {
        let table = self.table.lock();
        table.values().filter(|file| file.inner.lock().handles > 0).map(|file| file.inode).collect()
    }

    /// Whether a file has lost data that no call has reported yet.
    pub fn any_unreported(&self) -> bool {
        self.table.lock().values().any(|file| file.inner.lock().failures.is_unreported())
    }

    pub fn is_open(&self, inode: InodeId) -> bool {
        self.get(inode).is_some_and(|file| file.inner.lock().handles > 0)
    }

    /// Returns the attributes with this client's uncommitted changes applied. Also caches them if they are newer.
    pub fn merge(&self, attr: Attr) -> Attr {
        let Some(file) = self.get(attr.inode) else { return attr };
        let mut inner = file.inner.lock();
        inner.observe(&attr);
        let merged = inner.merged_attr();
        // An older answer that arrives late must not show older bytes.
        if attr.version < inner.attr.version || inner.is_superseded {
            return merged;
        }
        let Attr { size_bytes, mapped_bytes, atime, mtime, ctime, .. } = merged;
        Attr { size_bytes, mapped_bytes, atime, mtime, ctime, ..attr }
    }

    /// Adds a handle on a file that the namenode may not know yet. The grant arrives once the namenode knows the file.
    pub fn attach_unproven(&self, attr: &Attr, caller: &Caller, mode: OpenMode) -> Arc<FileState> {
        self.attach_with(attr, |inner| {
            if mode.write {
                inner.record_writer(crate::author::of(caller));
            }
            for (wanted, write) in [(mode.read, false), (mode.write, true)] {
                if wanted {
                    inner.take_unproven_open(caller, write);
                }
            }
        })
    }

    pub fn attach(&self, attr: &Attr, caller: &Caller, grant: &Grant) -> Arc<FileState> {
        self.attach_with(attr, |inner| {
            if grant.write {
                inner.record_writer(crate::author::of(caller));
            }
            inner.take_grant(caller, grant);
        })
    }

    /// The files that are open or have an unreported error.
    pub fn save(&self) -> Vec<SavedFile> {
        let save = |file: &Arc<FileState>| {
            let inner = file.inner.lock();
            (inner.handles > 0 || inner.failures.is_unreported()).then(|| inner.save())
        };
        self.table.lock().values().filter_map(save).collect()
    }

    pub fn attach_with(&self, attr: &Attr, permit: impl FnOnce(&mut Inner)) -> Arc<FileState> {
        let mut table = self.table.lock();
        let file = table.entry(attr.inode).or_insert_with(|| Arc::new(FileState::new(attr.clone()))).clone();
        let mut inner = file.inner.lock();
        inner.observe(attr);
        permit(&mut inner);
        inner.got_no_space &= inner.handles > 0;
        inner.handles += 1;
        drop(inner);
        self.open.fetch_add(1, Ordering::Relaxed);
        file
    }

    /// Removes a handle. Returns whether it was the file's last.
    pub fn detach(&self, file: &Arc<FileState>) -> bool {
        let _table = self.table.lock();
        self.open.fetch_sub(1, Ordering::Relaxed);
        let mut inner = file.inner.lock();
        inner.handles -= 1;
        if inner.handles > 0 {
            return false;
        }
        inner.blocks.clear();
        inner.cut = false;
        inner.is_superseded = false;
        inner.recorded_error = None;
        true
    }

    /// Makes every file drop its cached content when its attributes next arrive.
    pub fn session_over(&self) {
        self.table.lock().values().for_each(|file| file.inner.lock().is_from_expired_session = true);
        self.expired_sessions.fetch_add(1, Ordering::Relaxed);
    }

    pub fn expired_sessions(&self) -> u64 {
        self.expired_sessions.load(Ordering::Relaxed)
    }

    /// Forgets a file unless it is open.
    pub fn forget(&self, inode: InodeId) {
        let mut table = self.table.lock();
        if table.get(&inode).is_some_and(|file| file.inner.lock().handles == 0) {
            table.remove(&inode);
        }
    }

    /// Forgets the closed files if there are too many.
    pub fn sweep(&self, is_delegated: impl Fn(InodeId) -> bool) {
        let mut table = self.table.lock();
        if table.len() > self.open.load(Ordering::Relaxed) + capacity(CLOSED_MAX) {
            let mut unreported = 0;
            table.retain(|_, file| {
                let inner = file.inner.lock();
                unreported += usize::from(inner.failures.is_unreported());
                let has_to_report = inner.failures.is_unreported() && unreported <= UNREPORTED_MAX;
                inner.handles > 0 || !inner.writes.is_empty() || is_delegated(file.inode) || has_to_report
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::ErrorKind;

    use super::*;
    use crate::error::Error;
    use crate::inode::test_attr;

    #[test]
    fn a_closed_file_that_has_lost_bytes_is_remembered_until_somebody_is_told() {
        let files = Files::default();
        let error = Error::new(ErrorKind::NoSpace, "no room");
        let (lost, told) = (InodeId(10), InodeId(11));
        for number in 10..20 + CLOSED_MAX as u64 {
            let file = files.attach_unproven(&test_attr(InodeId(number)), &Caller::ROOT, OpenMode::WRITE);
            if [lost, told].contains(&file.inode) {
                file.inner.lock().failures.note(error.clone());
            }
            files.detach(&file);
        }
        let known = |inode| files.get(inode).is_some();
        let heard = files.get(told).unwrap().inner.lock().failures.heard();
        files.get(told).unwrap().inner.lock().failures.report_close(&heard).unwrap();
        files.sweep(|_| false);
        assert!(known(lost) && !known(told) && !known(InodeId(12)));
    }
}
