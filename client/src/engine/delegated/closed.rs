//! Keeps names from overtaking data: a batch also commits the data of every file that was closed during it. A client
//! that crashes therefore leaves a prefix of its history (`namenode/CONSISTENCY.md`, section 6.2).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::blame::root_for_writers;
use dfs_proto::msg::meta::{Op, OpReply, Step};
use dfs_proto::{ErrorKind, InodeId, SessionId, XattrKinds};
use tracing::{debug, warn};

use super::Busy;
use super::queue::Close;
use super::state::Sending;
use crate::engine::client::Client;
use crate::engine::write::joint::JointCommit;
use crate::error::{Result, unexpected_answer};
use crate::inode::dirty::Mark;
use crate::inode::state::FileState;
use crate::rights::delegations::Kind;

/// The pause before the next attempt, if the first close in the queue had nothing to commit yet.
const RETRY: Duration = Duration::from_millis(5);

/// A close in the queue whose file has uncommitted bytes.
struct Pending {
    close: Close,
    file: Arc<FileState>,
    mark: Mark,
}

impl Client {
    /// Queues the close of a file in a delegated directory. `false` if the caller has to commit the file's bytes
    /// itself.
    pub(crate) fn close_locally(&self, file: &FileState) -> bool {
        let clean = file.inner.lock().writes.is_empty();
        clean || self.delegated.state.write().close(file.inode)
    }

    /// Sends the queued changes of a held file and commits its bytes in the same batch, so that the sync of a new file needs
    /// one commit. The caller flushes what is left.
    pub(crate) async fn commit_with_name(self: &Arc<Self>, file: &Arc<FileState>) -> Result<()> {
        let is_plain =
            self.delegated.attr(file.inode).is_some_and(|attr| !attr.xattrs.contains(XattrKinds::CAPABILITY));
        if !is_plain || !self.delegated.keeps(file.inode) || self.rights.has(Kind::Size, file.inode) {
            return Ok(());
        }
        // Before the close is queued, so that other changes do not wait for the upload.
        if let Err(error) = self.make_durable(&[(file.clone(), self.force(file).0)]).await {
            return if self.options.hard { Ok(()) } else { Err(error) };
        }
        self.close_locally(file);
        let last = self.delegated.state.read().last();
        self.sent(last, self.deadline()).await
    }

    /// Drops the uncommitted bytes of a file that has lost its last name. If its close is still queued, the namenode may see
    /// the name before the removal, so the bytes stay until the close is sent.
    pub(crate) fn discard_removed(&self, file: &Arc<FileState>) {
        let state = self.delegated.state.read();
        if state.has_close(file.inode) {
            file.inner.lock().removed = true;
        } else {
            drop(state);
            self.discard(file);
        }
    }

    /// Whether any close goes with these steps.
    pub(super) fn has_closes(&self, sending: Sending) -> bool {
        self.delegated.state.write().closes(sending).next().is_some()
    }

    /// Sends the steps with the bytes of the files that were closed among them, and takes them out of the queue. If some bytes
    /// are not ready or do not fit, it sends only the steps before that close.
    pub(super) async fn send_steps(
        self: &Arc<Self>,
        owner: SessionId,
        steps: Vec<Step>,
        sending: Sending,
    ) -> Result<()> {
        let closed = self.closed_files(sending);
        let sent = self.send_with_bytes(owner, steps, sending, &closed).await;
        for file in closed.iter().map(|pending| &pending.file) {
            if std::mem::take(&mut file.inner.lock().removed) {
                self.discard_removed(file);
            }
        }
        sent
    }

    /// Starts the upload of the files that were closed among these steps.
    fn closed_files(self: &Arc<Self>, sending: Sending) -> Vec<Pending> {
        let closes: Vec<Close> = self.delegated.state.write().closes(sending).map(|close| *close).collect();
        let mut closed = Vec::new();
        for close in closes {
            let Some(file) = self.writes.dirty_file(close.inode) else { continue };
            let removed = file.inner.lock().removed;
            if removed && !self.delegated.state.read().changes_after(sending, close.inode) {
                // The same batch removes the file.
                self.discard(&file);
                continue;
            }
            let mark = close.mark.unwrap_or_else(|| self.force(&file).0);
            closed.push(Pending { close, file, mark });
        }
        let mut marks = closed.iter().peekable();
        for close in self.delegated.state.write().closes(sending) {
            if let Some(pending) = marks.next_if(|pending| pending.close.position == close.position) {
                close.mark = Some(pending.mark);
            }
        }
        closed
    }

    async fn send_with_bytes(
        self: &Arc<Self>,
        owner: SessionId,
        mut steps: Vec<Step>,
        mut sending: Sending,
        mut closed: &[Pending],
    ) -> Result<()> {
        if let [first, second, ..] = closed
            && self.delegated.state.read().was_rejected(&first.close)
        {
            sending = self.delegated.state.read().before(sending, &second.close);
            steps.truncate(sending.count);
            closed = &closed[..1];
        }
        let mut commit = None;
        if !closed.is_empty() {
            let files: Vec<_> = closed.iter().map(|pending| (pending.file.clone(), pending.mark)).collect();
            match self.prepare_joint_commit(&files).await {
                Ok(mut joint) => {
                    if let Some(unready) = self.fill(&mut joint, owner, closed) {
                        sending = self.delegated.state.read().before(sending, unready);
                        steps.truncate(sending.count);
                    }
                    commit = Some(joint).filter(|joint| !joint.is_empty());
                }
                Err(error) => {
                    warn!(%error, "the datanodes do not accept the data of closed files; later changes wait for it");
                    return Err(error);
                }
            }
        }
        if self.delegated.state.read().is_lost(sending) {
            commit.into_iter().for_each(|commit| commit.cancel(self));
            return Ok(());
        }
        match commit {
            Some(commit) => return self.send_joint(owner, steps, sending, commit).await,
            None if steps.is_empty() && !closed.is_empty() => tokio::time::sleep(RETRY).await,
            None if steps.is_empty() => {}
            None => match self.mutate_for_delegation(owner, Op::Batch { steps }, None).await? {
                OpReply::Batch { grants } => grants.into_iter().for_each(|grant| self.granted(grant)),
                _ => return Err(unexpected_answer("Batch")),
            },
        }
        self.delegated.state.write().done(sending);
        Ok(())
    }

    /// Adds the files in the order of their closes. Returns the first close whose bytes are not all in the commit.
    fn fill<'a>(
        self: &Arc<Self>,
        joint: &mut JointCommit,
        owner: SessionId,
        closed: &'a [Pending],
    ) -> Option<&'a Close> {
        let mut added: HashSet<InodeId> = HashSet::new();
        for Pending { close, file, mark } in closed {
            if added.insert(file.inode) {
                let inodes = self.delegated.state.write().occupy_all(vec![file.inode]);
                joint.add(self, owner, file, Busy { delegated: self.delegated.clone(), inodes });
            }
            if !file.inner.lock().writes.is_taken(*mark) {
                return Some(close);
            }
        }
        None
    }

    async fn send_joint(
        self: &Arc<Self>,
        owner: SessionId,
        mut steps: Vec<Step>,
        sending: Sending,
        mut commit: JointCommit,
    ) -> Result<()> {
        let op = commit.op().await;
        let caller = root_for_writers(commit.writers());
        steps.push(Step { caller, ..self.delegated.state.write().commit_step(op) });
        let error = match self.mutate_for_delegation(owner, Op::Batch { steps }, None).await {
            Ok(OpReply::BatchCommitted { grants, files }) if files.len() == commit.write_times().len() => {
                grants.into_iter().for_each(|grant| self.granted(grant));
                let attrs = {
                    let mut state = self.delegated.state.write();
                    let answers = files.into_iter().zip(commit.write_times());
                    answers.map(|(answer, written)| state.committed(sending, answer, written)).collect()
                };
                commit.committed(self, attrs);
                self.delegated.state.write().done(sending);
                return Ok(());
            }
            Ok(_) => unexpected_answer("Batch"),
            Err(error) => error,
        };
        // The closes stay in the queue in every case, so no later step is sent before their data.
        if error.kind.retryable() || matches!(error.kind, ErrorKind::NoSpace | ErrorKind::SessionExpired) {
            commit.cancel(self);
            return Err(error);
        }
        if error.kind == ErrorKind::StaleEpoch || commit.write_times().len() == 1 {
            commit.refused(self, &error);
        } else {
            debug!(%error, "the leader rejected a batch that includes a commit; sending one file at a time");
            commit.cancel(self);
            self.delegated.state.write().rejected(sending);
        }
        Ok(())
    }
}
