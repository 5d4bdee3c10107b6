//! Continues a mount from the ledger of a worker that has died.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_client::OpenMode;
use dfs_client::internal::restart::{self, Fact};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use futures::stream::{self, StreamExt};

use super::Fs;
use super::directory::OpenDirectory;
use super::errno::Errno;
use super::handles::{Broken, Handle};
use crate::ledger::Record;

/// The kernel may use names in the dead worker's delegated directories for this long, so other clients must not change
/// them yet.
const NAMES_CACHED: Duration = Duration::from_millis(700);

/// The pause between two attempts to reach the cluster.
const RETRY: Duration = Duration::from_millis(500);

const OPENED_AT_ONCE: usize = 64;

impl Fs {
    /// Does not contact the cluster.
    pub fn report_crash(&self, records: &[Record]) {
        restart::report_crash(&self.dfs, &facts(records));
    }

    /// Replaces the session and restores the handles. Waits for the cluster for as long as the mount lasts.
    pub async fn recover(&self, records: Vec<Record>) -> dfs_client::Result<()> {
        let facts = facts(&records);
        let old =
            facts.iter().filter_map(|fact| if let Fact::Session(session) = fact { Some(*session) } else { None }).max();
        let _protected = old.map(|session| restart::protect_crashed(&self.dfs, session));
        // Other mounts can write as soon as the old session ends. Dirty mapped pages wait for the recovery, which therefore does
        // not wait for them any longer.
        let open: HashSet<_> = records
            .iter()
            .filter_map(|record| if let Record::File { inode, .. } = record { Some(*inode) } else { None })
            .collect();
        let _held = restart::hold_files(&self.dfs, open.iter().copied().collect()).await;
        let dropped = futures::future::join_all(open.into_iter().map(|inode| self.drop_range(inode, 0..u64::MAX)));
        let _ = tokio::join!(tokio::time::timeout(NAMES_CACHED, dropped), tokio::time::sleep(NAMES_CACHED));
        let heir = self.inherit_locks(old, &records).await;
        while let Err(error) = self.replace_session(&records).await {
            if !error.kind.retryable() && error.kind != ErrorKind::SessionExpired {
                return Err(error);
            }
            tracing::warn!(%error, "cannot reach the cluster after a crash; trying again");
            tokio::time::sleep(RETRY).await;
        }
        if let Some(session) = heir {
            restart::return_inherited_delegations(&self.dfs, session, &facts).await;
        }
        let has_locks = heir.is_some()
            && records.iter().any(|record| matches!(record, Record::Lock(.., session) if Some(*session) == old));
        let records = assess(records, has_locks);
        stream::iter(records.clone()).for_each_concurrent(OPENED_AT_ONCE, |record| self.recover_one(record)).await;
        for record in records {
            // The worker died while it was closing this handle.
            if let Record::Lock(handle, inode, ..) = record
                && matches!(self.handles.file(handle), Err(Errno::BAD_HANDLE))
            {
                self.unlock_handle(handle, inode, None).await;
            }
        }
        Ok(())
    }

    /// Returns the session that has the old one's locks and nameless files, unless they are lost.
    async fn inherit_locks(&self, old: Option<SessionId>, records: &[Record]) -> Option<SessionId> {
        let old =
            old.filter(|_| records.iter().any(|record| matches!(record, Record::Lock(..) | Record::File { .. })))?;
        let inherited = restart::inherit_locks(&self.dfs, old, &facts(records)).await;
        let heir = inherited
            .inspect_err(
                |error| tracing::warn!(%error, "the mount's locks and unlinked files did not survive the crash"),
            )
            .ok()?;
        for record in records {
            if let Record::Lock(handle, inode, owner, session) = *record {
                // Locks of an earlier session were lost before the crash, and their descriptors must still report that.
                self.locks.note(inode, owner, handle, if session == old { heir } else { session });
                self.locks.held(inode, owner);
            }
        }
        Some(heir)
    }

    async fn replace_session(&self, records: &[Record]) -> dfs_client::Result<()> {
        self.dfs.ready().await?;
        // Another client may remove an open file as soon as the old session ends.
        restart::announce_files(&self.dfs).await?;
        for record in records {
            if let Record::Client(Fact::Session(session)) = record {
                restart::close_session(&self.dfs, *session).await?;
            }
        }
        // This frees the inherited files that no handle needs.
        restart::announce_files(&self.dfs).await
    }

    async fn recover_one(&self, record: Record) {
        let (id, handle) = match record {
            Record::File { handle, inode, mode, user } => (handle, self.reopen(inode, mode, user).await),
            Record::Directory(handle, inode) => (handle, Handle::Directory(Arc::new(OpenDirectory::new(inode)))),
            Record::Broken(handle, broken) => (handle, Handle::Broken(broken)),
            Record::Client(Fact::Data(inode)) => {
                // This fails if the file's creation was lost too.
                let _ = restart::fail_next_open(&self.dfs, inode).await;
                return;
            }
            Record::Client(_) | Record::Lock(..) => return,
        };
        if let Handle::Broken(Broken { inode, errno, had_lock }) = handle {
            tracing::warn!(%inode, errno = errno.0, had_lock, "an open file did not survive the crash");
        }
        self.handles.insert_as(id, handle);
    }

    async fn reopen(&self, inode: InodeId, mode: OpenMode, (uid, gid): (u32, u32)) -> Handle {
        // A descriptor keeps its access, whatever the file's mode is now.
        let caller = if self.lacks_root { Caller { uid, gid, groups: Vec::new() } } else { Caller::ROOT };
        match restart::reopen(&self.dfs, &caller, inode, mode).await {
            Ok(file) => Handle::File(Arc::new(self.inherit_file(file, (uid, gid)))),
            Err(error) => {
                let errno = if error.kind == ErrorKind::Stale { Errno::STALE } else { Errno::IO };
                Handle::Broken(Broken { inode, errno, had_lock: false })
            }
        }
    }
}

fn facts(records: &[Record]) -> Vec<Fact> {
    records.iter().filter_map(|record| if let Record::Client(fact) = record { Some(*fact) } else { None }).collect()
}

/// Marks the handles that have lost data or a lock as broken. `Fact::Data` stays only for files that have no writer to
/// report it.
fn assess(records: Vec<Record>, has_locks: bool) -> Vec<Record> {
    // A lock can protect any file, as SQLite's do for its log, so after any loss its holder must not continue.
    let has_loss = records.iter().any(|record| matches!(record, Record::Client(Fact::Data(_) | Fact::Names)));
    let (mut damaged, mut locked, mut open) = (HashSet::new(), HashSet::new(), HashSet::new());
    for record in &records {
        match *record {
            Record::Client(Fact::Data(inode) | Fact::WriteError(inode)) => damaged.insert(inode),
            Record::Lock(handle, ..) if has_loss || !has_locks => locked.insert(handle),
            Record::File { inode, mode, .. } if mode.write => open.insert(inode),
            _ => false,
        };
    }
    let assess = |record| match record {
        Record::File { handle, inode, .. } if damaged.contains(&inode) || locked.contains(&handle) => {
            Some(Record::Broken(handle, Broken { inode, errno: Errno::IO, had_lock: locked.contains(&handle) }))
        }
        Record::Client(Fact::Data(inode)) if open.contains(&inode) => None,
        other => Some(other),
    };
    records.into_iter().filter_map(assess).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::handles::HandleId;

    #[test]
    fn lost_data_is_reported_by_every_handle_and_without_a_writer_also_by_the_next_one() {
        let (handle, inode) = (HandleId(1), InodeId(7));
        let open = |mode| Record::File { handle, inode, mode, user: (0, 0) };
        let (data, broken) = (
            Record::Client(Fact::Data(inode)),
            Record::Broken(handle, Broken { inode, errno: Errno::IO, had_lock: false }),
        );
        assert_eq!(assess(vec![open(OpenMode::WRITE), data], true), [broken]);
        assert_eq!(assess(vec![open(OpenMode::READ), data], true), [broken, data]);
        assert_eq!(assess(vec![open(OpenMode::WRITE)], true), [open(OpenMode::WRITE)]);
    }
}
