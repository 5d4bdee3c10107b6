//! Recalls delegations, and waits until the sessions have returned them.
//!
//! Delegations are in the rows. The waiters are soft state, and decide nothing. The leader repeats the recall on the
//! session's cache stream, because the session may briefly have no stream. The session lease bounds the wait: an ended
//! session has no delegations except for its journals, which are replayed into the files right afterwards.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_meta::machine::ops::journal::leased_journal;
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{ChunkId, ErrorKind, InodeId, SessionId, WireError};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::Instant;

use crate::namenode::Namenode;

/// The interval at which a recall is repeated.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// After this long, a waiting request fails and its sender has to retry.
const WAIT: Duration = Duration::from_secs(10);

/// For a session's query or change. Shorter than a client's attempt, so that the client learns the cause before it sends the
/// request again.
pub const SESSION_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Recalls {
    /// Notified when a delegation is returned or a session ends.
    progress: Notify,
    /// The files for whose lock delegations requests are waiting.
    queues: parking_lot::Mutex<BTreeMap<InodeId, Weak<Mutex<()>>>>,
    /// The leased journals that were recalled since `take_leased`.
    leased: parking_lot::Mutex<BTreeMap<InodeId, ChunkId>>,
}

impl Recalls {
    /// Waits for the earlier requests for a file's locks, so that sessions get its delegation in turn.
    pub async fn queue(&self, inode: InodeId) -> OwnedMutexGuard<()> {
        let queue = {
            let mut queues = self.queues.lock();
            queues.retain(|_, queue| queue.strong_count() > 0);
            let queue = queues.get(&inode).and_then(Weak::upgrade).unwrap_or_default();
            queues.insert(inode, Arc::downgrade(&queue));
            queue
        };
        queue.lock_owned().await
    }

    pub fn take_leased(&self) -> BTreeMap<InodeId, ChunkId> {
        std::mem::take(&mut self.leased.lock())
    }

    /// How many requests are in `queue`.
    pub fn queued(&self, inode: InodeId) -> usize {
        self.queues.lock().get(&inode).map_or(0, Weak::strong_count)
    }

    pub fn shared(&self) {
        self.progress.notify_waiters();
    }
}

/// Asks the sessions to return these delegations.
pub fn recall_all(namenode: &Namenode, delegated: Vec<(InodeId, SessionId)>) {
    let mut by_session: BTreeMap<SessionId, Vec<InodeId>> = BTreeMap::new();
    for (inode, session) in delegated {
        if let Ok(Some(journal)) = namenode.read(|view| leased_journal(view, inode))
            && let Some(chunk) = journal.chunk
        {
            namenode.recalls.leased.lock().insert(inode, chunk);
        }
        by_session.entry(session).or_default().push(inode);
    }
    for (session, inodes) in by_session {
        let waiters =
            inodes.iter().map(|inode| namenode.term.lock_waits.count(*inode) + namenode.recalls.queued(*inode)).max();
        namenode.cache_registry.recall(session, &inodes, u32::try_from(waiters.unwrap_or(0)).unwrap_or(u32::MAX));
    }
}

/// Whether all these inodes wait for journals of ended sessions, which the leader has long failed to read.
fn is_stuck(namenode: &Namenode, view: &dyn View, delegated: &[(InodeId, SessionId)]) -> Result<bool, Fault> {
    for (inode, _) in delegated {
        let chunk = rows::journal(view, *inode)?.and_then(|row| row.chunk);
        if !chunk.is_some_and(|chunk| namenode.term.journals.is_overdue(chunk, Instant::now())) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The end of an error message that names the session `holder`. It is empty for a session with a restricted key, which may
/// not list the clients.
pub fn name_holder(namenode: &Namenode, asker: SessionId, holder: SessionId) -> Result<String, WireError> {
    namenode.read(|view| {
        let may_know = rows::session(view, asker)?.is_some_and(|row| !is_restricted(row.holder));
        let row = rows::session(view, holder)?.filter(|_| may_know);
        Ok(row.map_or_else(String::new, |row| format!(" (session {holder}: {})", row.description.escape_debug())))
    })
}

/// One request that waits for recalls.
pub struct Recall<'a> {
    namenode: &'a Arc<Namenode>,
    asker: Option<SessionId>,
    /// When a delegation first blocked the request.
    since: Option<Instant>,
}

impl<'a> Recall<'a> {
    pub fn new(namenode: &'a Arc<Namenode>) -> Recall<'a> {
        Recall { namenode, asker: None, since: None }
    }

    /// For a query or a change of this session. It fails sooner, and names the holder.
    pub fn of_session(namenode: &'a Arc<Namenode>, session: SessionId) -> Recall<'a> {
        Recall { namenode, asker: Some(session), since: None }
    }

    /// Returns true if no delegation blocks the request. Otherwise recalls the delegations, and returns false when it
    /// is worth checking again.
    pub async fn shared(
        &mut self,
        in_the_way: impl FnOnce(&dyn View) -> Result<Vec<(InodeId, SessionId)>, Fault>,
    ) -> Result<bool, WireError> {
        // No notification is missed from here on.
        let progress = self.namenode.recalls.progress.notified();
        let delegated = self.namenode.read(in_the_way)?;
        if delegated.is_empty() {
            return Ok(true);
        }
        let wait = if self.asker.is_some() { SESSION_WAIT } else { WAIT };
        let has_waited = self.since.get_or_insert_with(Instant::now).elapsed() >= wait;
        let is_stuck = self.namenode.read(|view| is_stuck(self.namenode, view, &delegated))?;
        if is_stuck || has_waited {
            let holder = delegated[0].1;
            let message = if self.namenode.read(|view| rows::session(view, holder))?.is_none() {
                "cannot recover the data that a disconnected client synced to this file: too few of its \
                 journal's datanodes and volumes respond"
                    .to_owned()
            } else {
                let name = self.asker.map(|asker| name_holder(self.namenode, asker, holder)).transpose()?;
                format!(
                    "another client holds a delegation on this file or directory, and is not responding or cannot \
                     store its changes{}",
                    name.unwrap_or_default()
                )
            };
            return Err(WireError::new(ErrorKind::Timeout, message));
        }
        recall_all(self.namenode, delegated);
        let _ = tokio::time::timeout(ASK_AGAIN, progress).await;
        Ok(false)
    }
}
