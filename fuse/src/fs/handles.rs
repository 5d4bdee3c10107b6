//! The table of open files and directories: what the kernel calls a file handle.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dashmap::DashMap;
use dfs_proto::InodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::directory::OpenDirectory;
use super::errno::Errno;
use super::file::OpenFile;
use crate::ledger::{Entry, Ledger, Record};

/// Each worker of a mount has this many bits of handle numbers to itself.
const NUMBER_BITS: u32 = 40;

/// An open file or directory, with its state.
#[derive(Clone)]
pub enum Handle {
    File(Arc<OpenFile>),
    Directory(Arc<OpenDirectory>),
    Broken(Broken),
}

/// A file handle that did not survive the crash of a worker or the loss of a lock. Every call on it fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Broken {
    pub inode: InodeId,
    pub errno: Errno,
    pub had_lock: bool,
}

/// The kernel's ID of a handle. It is never 0, and is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HandleId(pub u64);

/// All handles of one mount. The kernel bounds them: each belongs to a file descriptor of a process.
pub struct Handles {
    table: DashMap<HandleId, (Handle, Option<Entry>)>,
    next: AtomicU64,
    /// Whether a broken handle was ever inherited. It saves `lost_data` the search.
    has_inherited_broken: AtomicBool,
    /// The broken handles that had a lock.
    lost_locks: Mutex<HashMap<HandleId, InodeId>>,
    ledger: Arc<Ledger>,
}

impl Handles {
    pub fn new(generation: u64, ledger: Arc<Ledger>) -> Handles {
        let next = AtomicU64::new((generation << NUMBER_BITS) + 1);
        Handles {
            table: DashMap::new(),
            next,
            has_inherited_broken: AtomicBool::new(false),
            lost_locks: Mutex::default(),
            ledger,
        }
    }

    pub fn insert(&self, handle: Handle) -> HandleId {
        let id = HandleId(self.next.fetch_add(1, Ordering::Relaxed));
        self.insert_as(id, handle);
        id
    }

    pub fn insert_as(&self, id: HandleId, handle: Handle) {
        let record = match &handle {
            Handle::File(file) => file.record(id),
            Handle::Directory(directory) => Record::Directory(id, directory.inode),
            Handle::Broken(broken) => Record::Broken(id, *broken),
        };
        if let Handle::Broken(broken) = handle {
            self.has_inherited_broken.store(true, Ordering::Relaxed);
            if broken.had_lock {
                self.lost_locks.lock().insert(id, broken.inode);
            }
        }
        self.table.insert(id, (handle, self.ledger.add(record)));
    }

    /// Replaces a handle, unless it has been released meanwhile.
    pub fn fail(&self, id: HandleId, broken: Broken) {
        let record = || self.ledger.add(Record::Broken(id, broken));
        let replace =
            |entry: &mut (Handle, Option<Entry>)| std::mem::replace(entry, (Handle::Broken(broken), record()));
        let old = self.table.get_mut(&id).map(|mut entry| replace(entry.value_mut()));
        // This closes the file, and must not do so while the table is locked.
        drop(old);
    }

    pub fn broken(&self, id: HandleId) -> Option<Broken> {
        match self.table.get(&id).as_deref() {
            Some((Handle::Broken(broken), _)) => Some(*broken),
            _ => None,
        }
    }

    /// The files that are still open through a handle that did not survive a crash, and so may lack written data.
    pub fn lost_data(&self) -> Vec<InodeId> {
        if !self.has_inherited_broken.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let inode = |handle: &Handle| if let Handle::Broken(broken) = handle { Some(broken.inode) } else { None };
        self.table.iter().filter_map(|entry| inode(&entry.value().0)).collect()
    }

    /// Fails with EBADF if there is no such handle or it is a directory's.
    pub fn file(&self, id: HandleId) -> Result<Arc<OpenFile>, Errno> {
        match self.table.get(&id).as_deref() {
            Some((Handle::File(file), _)) => Ok(file.clone()),
            Some((Handle::Broken(broken), _)) => Err(broken.errno),
            _ => Err(Errno::BAD_HANDLE),
        }
    }

    /// Fails with EBADF if there is no such handle or it is a file's.
    pub fn directory(&self, id: HandleId) -> Result<Arc<OpenDirectory>, Errno> {
        match self.table.get(&id).as_deref() {
            Some((Handle::Directory(directory), _)) => Ok(directory.clone()),
            _ => Err(Errno::BAD_HANDLE),
        }
    }

    pub fn require_intact(&self, id: HandleId) -> Result<(), Errno> {
        self.broken(id).map_or(Ok(()), |broken| Err(broken.errno))
    }

    /// Whether a program may still rely on a lock on this file that was lost in a crash.
    pub fn has_lost_lock(&self, inode: InodeId) -> bool {
        self.lost_locks.lock().values().any(|lost| *lost == inode)
    }

    pub fn all(&self) -> Vec<(HandleId, Handle)> {
        self.table.iter().map(|entry| (*entry.key(), entry.value().0.clone())).collect()
    }

    pub fn remove(&self, id: HandleId) -> Option<Handle> {
        let (_, (handle, _)) = self.table.remove(&id)?;
        if let Handle::Broken(_) = handle {
            self.lost_locks.lock().remove(&id);
        }
        Some(handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(inode: u64) -> Handle {
        Handle::Directory(Arc::new(OpenDirectory::new(InodeId(inode))))
    }

    #[test]
    fn a_handle_is_found_until_it_is_removed_and_its_number_never_comes_again() {
        let handles = Handles::new(0, Ledger::new().unwrap());
        let first = handles.insert(directory(5));
        let second = handles.insert(directory(6));
        assert_ne!(first, HandleId(0));
        assert_ne!(first, second);
        assert_eq!(handles.directory(second).unwrap().inode, InodeId(6));

        assert!(handles.remove(first).is_some());
        assert!(handles.remove(first).is_none());
        assert_eq!(handles.directory(first).err(), Some(Errno::BAD_HANDLE));
        assert_ne!(handles.insert(directory(5)), first);
    }

    #[test]
    fn a_directory_is_no_file() {
        let handles = Handles::new(0, Ledger::new().unwrap());
        let id = handles.insert(directory(5));
        assert_eq!(handles.file(id).err(), Some(Errno::BAD_HANDLE));
    }
}
