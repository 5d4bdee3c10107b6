//! What a mount does when its session has expired: it reclaims its locks and starts a replay, while its own requests wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::backup::{BackupReply, BackupRequest};
use dfs_proto::{ErrorKind, InodeId, SessionId};
use tracing::{info, warn};

use super::replay::{Failed, Locks, Pending};
use super::{Unsaved, order};
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::{Session, session_lost};
use crate::config::{ClusterConfig, NodeAddr, Options};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::Unsent;
use crate::engine::locks::reclaim::Reclaim;
use crate::error::{Error, Result};

/// How often a replay asks whether safe mode has ended. The mount's calls wait meanwhile.
const SAFE_MODE_POLL: Duration = Duration::from_millis(500);

/// While it lives, the mount's requests wait.
pub(super) struct Replaying(pub Arc<Client>);

impl Replaying {
    pub fn begin(client: &Arc<Client>) -> Replaying {
        client.losses.replays.send_modify(|count| *count += 1);
        Replaying(client.clone())
    }
}

impl Drop for Replaying {
    fn drop(&mut self) {
        self.0.losses.replays.send_modify(|count| *count -= 1);
    }
}

/// Programs get `EIO` for a change that a replay has lost, whatever the cause.
pub(super) fn expired(cause: &Error) -> Error {
    Error::new(ErrorKind::SessionExpired, format!("the session expired, and {cause}"))
}

impl Client {
    /// Forgets the session, and empties the queue and the write buffer. The caller holds `Losses::dropping`.
    pub(super) fn take_pending(self: &Arc<Self>, session: SessionId) -> Pending {
        self.sessions.forget(session);
        self.cache.session_over();
        let steps = self.delegated.take_unsent(session);
        let mut files = BTreeMap::new();
        self.abandon_writes(&session_lost(), |file| drop(files.insert(file.inode, self.take_unsaved(file))));
        self.files.session_over();
        files.retain(|_, unsaved| !unsaved.pieces.is_empty());
        let is_deferred = |inode| files.get(&inode).is_some_and(|unsaved| unsaved.file.inner.lock().is_closed_early());
        let dependents = order::first_dependents(&steps, is_deferred);
        files.iter_mut().for_each(|(inode, unsaved)| unsaved.before_step = dependents.get(inode).copied());
        Pending { session, steps, files }
    }

    /// Ends the mount's session. In the background, it reclaims the locks and replays the pending changes. The caller holds
    /// `Losses::dropping`.
    pub(crate) fn expire_and_replay(self: &Arc<Self>, session: &Session) {
        let replaying = Replaying::begin(self);
        let reclaim = Reclaim::begin(self, session.id());
        self.losses.activity.take_over(session.id());
        let pending = self.take_pending(session.id());
        let has_changes = !pending.steps.is_empty() || !pending.files.is_empty();
        if !has_changes && reclaim.is_none() {
            return;
        }
        tokio::spawn(async move {
            let (mount, mut locks) = (replaying.0.clone(), Locks::None);
            if let Some(reclaim) = reclaim {
                let reclaiming = mount.stopped.run_until_cancelled(Box::pin(reclaim.run(&mount)));
                let has_lost = mount.losses.abandoned.run_until_cancelled(reclaiming).await.flatten().unwrap_or(true);
                locks = if has_lost { Locks::Lost } else { Locks::Reclaimed };
            }
            if !has_changes {
                return;
            }
            let helper = mount.second_client();
            let replay = async {
                let client = helper.as_ref().map_err(Error::clone)?;
                mount.await_recovered_cluster().await;
                Ok(pending.replay(&mount, client, locks).await)
            };
            let ended = || Err(Error::new(ErrorKind::Unavailable, "the mount ended before the change was stored"));
            let outcome = mount.losses.abandoned.run_until_cancelled(Box::pin(replay)).await.unwrap_or_else(ended);
            let Pending { steps, files, .. } = pending;
            let failed = outcome.unwrap_or_else(|error| Failed {
                steps: (0..steps.len()).map(|index| (index, error.clone())).collect(),
                files: files.keys().map(|inode| (*inode, error.clone())).collect(),
            });
            mount.replayed(&steps, files, failed);
            drop(replaying);
            if let Ok(client) = helper {
                client.close().await;
            }
        });
    }

    /// Waits while the cluster is in the safe mode that follows a lost quorum. It does not wait after the restore of a
    /// backup, because the pending changes belong to a later state of the files.
    pub(super) async fn await_recovered_cluster(&self) {
        let request = BackupRequest::SafeMode;
        let mut has_warned = false;
        while !self.stopped.is_cancelled() {
            match self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await {
                Ok(BackupReply::SafeMode(Some(state))) if state.backup.is_empty() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!("the mount has pending changes, so its calls wait until the cluster leaves safe mode");
                    }
                }
                Err(failed) if failed.error.kind.retryable() => {}
                _ => return,
            }
            tokio::time::sleep(SAFE_MODE_POLL).await;
        }
    }

    /// Waits until the pending changes of an expired session are stored or recorded as lost. The deadline starts again after
    /// each change.
    pub(crate) async fn await_replay(&self, mut deadline: Deadline) -> Result<()> {
        if *self.losses.replays.borrow() == 0 {
            return Ok(());
        }
        let mut replays = self.losses.replays.subscribe();
        while *replays.borrow_and_update() > 0 {
            // The sender lives as long as the client.
            let _ = Box::pin(deadline.bound("storing the changes of an expired session", replays.changed())).await?;
            deadline = deadline.renewed();
        }
        Ok(())
    }

    /// It waits for the cluster for as long as the mount runs, even if the mount is `soft`.
    pub(super) fn second_client(&self) -> Result<Arc<Client>> {
        let members = self.group.targets().into_iter().enumerate().filter(|(index, _)| !self.group.is_gone(*index));
        let member = |(index, target): (usize, dfs_rpc::Target)| NodeAddr {
            id: target.node,
            name: self.group.name(index),
            addr: target.addr,
        };
        let config = ClusterConfig { namenodes: members.map(member).collect(), ..self.config.clone() };
        let options = Options {
            op_deadline: self.options.op_deadline.max(Options::default().op_deadline),
            hard: true,
            description: format!("recovery of {}", self.options.description),
            network: self.options.network.clone(),
            ..Options::default()
        };
        Client::new(&config, options)
    }

    fn replayed(&self, steps: &[Unsent], mut files: BTreeMap<InodeId, Unsaved>, failed: Failed) {
        let _dropping = self.losses.dropping.lock();
        let (stored_changes, stored_files) = (steps.len() - failed.steps.len(), files.len() - failed.files.len());
        info!(stored_changes, stored_files, "replayed the pending changes of the expired session");
        for (index, cause) in &failed.steps {
            let Some(error) = self.step_lost(&steps[*index], &expired(cause)) else { continue };
            // The close of a new file must fail even if nothing was written to it.
            let empty = steps[*index].step.inode.filter(|inode| !failed.files.contains_key(inode));
            if let Some(file) = empty.and_then(|inode| self.files.get(inode)) {
                file.inner.lock().failures.note(error.clone());
            }
            self.delegated.fail_next_sync(error);
        }
        for (inode, cause) in &failed.files {
            let Some(unsaved) = files.remove(inode) else { continue };
            {
                let mut inner = unsaved.file.inner.lock();
                inner.failures.note(expired(cause));
                inner.lost_end = inner.lost_end.max(unsaved.size_bytes);
            }
            self.data_lost(unsaved, &expired(cause));
        }
        let lost: Vec<_> = failed.files.into_keys().collect();
        self.losses.lock_owners().into_iter().for_each(|owners| owners.data_lost(&lost));
        self.cache.kernel_leases.invalidate_soon(lost);
    }
}
