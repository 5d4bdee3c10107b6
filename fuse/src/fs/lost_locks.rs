//! Keeps programs from writing beside the next holder of a lock that they have lost. `SEMANTICS.md`, "Locks".

use std::collections::HashMap;

use dfs_client::internal::LockOwners;
use dfs_proto::msg::meta::LockOwner;
use dfs_proto::{InodeId, SessionId};
use nix::unistd::{Pid, getsid};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::Fs;
use super::caller::Requester;
use super::errno::Errno;
use super::handles::{Broken, Handle};

/// The processes that may be working under a lock. Neither the descriptor nor the locking process identifies them: flock(1)
/// runs its command as a child, or locks its parent's descriptor and exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Job {
    /// As getsid(2) returns it. `None` if the mount cannot see the process.
    process_session: Option<i32>,
    uid: u32,
}

impl Job {
    pub fn of(who: Requester) -> Job {
        let thread = i32::try_from(who.thread).ok().filter(|thread| *thread > 0);
        let leader = thread.and_then(|thread| getsid(Some(Pid::from_raw(thread))).ok());
        Job { process_session: leader.map(Pid::as_raw).filter(|leader| *leader > 0), uid: who.uid }
    }

    fn includes(self, other: Job) -> bool {
        self.process_session.zip(other.process_session).map_or(self.uid == other.uid, |(one, other)| one == other)
    }
}

/// The jobs that have lost a lock, and have neither unlocked it nor closed its descriptors.
#[derive(Default)]
pub struct Fence {
    jobs: Mutex<HashMap<(InodeId, LockOwner), Job>>,
    raised: Notify,
}

impl Fence {
    pub fn raise(&self, inode: InodeId, owner: LockOwner, job: Job) {
        self.jobs.lock().insert((inode, owner), job);
        self.raised.notify_waiters();
    }

    pub fn lift(&self, inode: InodeId, owner: LockOwner) {
        self.jobs.lock().remove(&(inode, owner));
    }

    /// Completes as soon as the caller's job has lost a lock.
    async fn reached(&self, who: Requester) {
        loop {
            let raised = self.raised.notified();
            if self.jobs.lock().values().any(|job| job.includes(Job::of(who))) {
                return;
            }
            raised.await;
        }
    }
}

impl Fs {
    /// Fails with EIO if the caller's job has lost a lock. A change that waits for the cluster is cancelled, because it would
    /// otherwise continue in the next session.
    pub async fn unless_fenced<T>(
        &self,
        who: Requester,
        change: impl Future<Output = Result<T, Errno>>,
    ) -> Result<T, Errno> {
        tokio::select! {
            biased;
            () = self.locks.fence.reached(who), if !self.locks.none() => Err(Errno::IO),
            changed = change => changed,
        }
    }
}

impl LockOwners for Fs {
    fn any(&self) -> bool {
        !self.locks.none()
    }

    fn transfer(&self, from: SessionId, heir: Option<SessionId>, lost: &[InodeId]) -> bool {
        let has_lost = self.locks.transfer(from, heir, lost);
        if has_lost {
            self.fail_writers();
        }
        has_lost
    }

    fn data_lost(&self, files: &[InodeId]) {
        if self.locks.fence_holders(files) {
            self.fail_writers();
        }
    }
}

impl Fs {
    /// A lock on one file can protect any other.
    fn fail_writers(&self) {
        for (id, handle) in self.handles.all() {
            if let Handle::File(open) = handle
                && open.client_file().mode().write
            {
                self.handles.fail(id, Broken { inode: open.client_file().inode(), errno: Errno::IO, had_lock: false });
            }
        }
        tracing::error!("a lock or the data under it was lost; all descriptors that are open for writing now fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_its_process_session_or_else_its_user() {
        let job = |process_session, uid| Job { process_session, uid };
        assert!(job(Some(7), 0).includes(job(Some(7), 1000)));
        assert!(!job(Some(7), 1000).includes(job(Some(8), 1000)));
        assert!(job(None, 1000).includes(job(Some(8), 1000)) && job(Some(7), 1000).includes(job(None, 1000)));
        assert!(!job(None, 1000).includes(job(None, 1001)));
    }
}
