//! Makes the commits of SQLite durable, and lets only one mount at a time use a database in WAL mode.
//!
//! In WAL mode, SQLite's connections share an index through a mapping of the file `NAME-shm`. Each mount has pages of
//! its own for that file, so connections on two mounts would overwrite each other's commits. Every connection locks one
//! byte of the file for as long as it uses the index, and the mount refuses that lock while another mount has it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use dfs_proto::msg::locks::{LockClaim, LockMode, LockRange};
use dfs_proto::{Caller, ErrorKind, InodeId, Name};

use super::Fs;
use super::caller::Requester;
use super::errno::Errno;

/// The byte of the index that SQLite locks while a connection is open.
const IN_USE: LockRange = LockRange { first: 128, last: 128 };

/// The name of the database whose index would have this name.
pub fn database_of(index: &OsStr) -> Option<Name> {
    Name::new(index.as_bytes().strip_suffix(b"-shm")?).ok()
}

impl Fs {
    /// By default, SQLite commits by removing its journal under a lock, and does not sync the directory. It rolls the
    /// transaction back if the journal reappears.
    pub(super) fn removal_commits(&self, name: &Name) -> bool {
        name.as_bytes().ends_with(b"-journal") && !self.locks.none()
    }

    /// The directory and the name of the database, if this lock is the one with which a connection starts to use it.
    pub(super) fn database_to_join(&self, inode: InodeId, range: LockRange) -> Option<(InodeId, Name)> {
        if range == IN_USE { self.known.database(inode) } else { None }
    }

    /// Fails with EAGAIN, which SQLite treats as a busy database, if a connection on another mount uses the index.
    pub(super) async fn require_only_mount(
        &self,
        index: InodeId,
        claim: LockClaim,
        (_, name): &(InodeId, Name),
    ) -> Result<(), Errno> {
        match self.dfs.test_lock(index, LockClaim { mode: LockMode::Exclusive, ..claim }).await? {
            Some((_, false)) => {
                tracing::warn!(database = ?name, "refused an SQLite database in WAL mode that another mount is using");
                Err(Errno::WOULD_BLOCK)
            }
            _ => Ok(()),
        }
    }

    /// Called with the lock taken. The first connection on a mount takes it exclusively. It opened the database and its
    /// log earlier, and another mount may have written to them since.
    pub(super) async fn join_database(
        &self,
        who: Requester,
        index: InodeId,
        claim: LockClaim,
        database: &(InodeId, Name),
    ) -> Result<(), Errno> {
        if claim.mode == LockMode::Shared {
            // The connections of this mount may have ended since the first check, and another mount may have started.
            return self.require_only_mount(index, claim, database).await;
        }
        let (parent, name) = database;
        let log = Name::new([name.as_bytes(), b"-wal"].concat())?;
        for name in [name, &log] {
            let look_up = move |caller: Caller| async move { self.dfs.lookup(&caller, *parent, name).await };
            match self.permitted(who, look_up).await {
                Ok(attr) => {
                    // This makes the client drop the extents of an older version.
                    self.dfs.getattr(&Caller::ROOT, attr.inode).await?;
                    self.drop_pages(attr.inode).await;
                }
                Err(error) if error.kind == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
