//! The calls that use the session's journal: syncs, and truncations for a rewrite. See `namenode/CONSISTENCY.md`,
//! section 17.

use std::sync::Arc;

use dfs_proto::msg::meta::Op;
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, SetAttr};
use dfs_rpc::Moment;

use super::DelegatedTree;
use super::journal::record_commit;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::{Error, Result};
use crate::inode::dirty::STREAM_MIN;
use crate::inode::state::FileState;
use crate::rights::delegations::Kind;

impl DelegatedTree {
    /// How often the client has lost changes of names, attributes or closed files.
    pub fn losses(&self) -> u64 {
        self.state.read().lost.count()
    }

    /// Fails if there was a loss since `losses` returned `before`. Also fails once for an earlier loss that no sync has
    /// reported, because a close vouches for the changes before it.
    pub fn report_to_close(&self, before: u64) -> Result<()> {
        let state = &mut *self.state.write();
        let reported = std::mem::replace(&mut state.losses_at_close, state.lost.count());
        let known = if state.lost.is_unreported() { before.min(reported) } else { before };
        state.lost.since(known).map_or(Ok(()), Err)
    }

    pub fn has_journal(&self) -> bool {
        self.journal.replication().is_some()
    }

    /// The size of the journal's records that the leader lacks.
    pub fn journaled_bytes(&self) -> u64 {
        self.state.read().journaled.map_or(0, |journaled| journaled.bytes)
    }
}

/// Waits until the queue is at the leader or in the journal, up to this position.
pub(super) async fn await_durable(client: &Client, position: u64) -> Result<()> {
    let (delegated, mut deadline) = (&client.delegated, client.deadline());
    loop {
        let progress = delegated.progress.notified();
        {
            let mut state = delegated.state.write();
            if state.durable() >= position {
                return Ok(());
            }
            state.synced_up_to = state.synced_up_to.max(position);
        }
        if delegated.has_journal() { &delegated.journal.wanted } else { &delegated.work }.notify_one();
        client.await_progress(&mut deadline, progress).await?;
    }
}

/// Waits until the queued changes of names and attributes are durable, or a replay has reported them as lost.
pub(crate) async fn await_names(client: &Client) -> Result<()> {
    let last = client.delegated.state.read().last_step();
    await_durable(client, last).await?;
    client.await_replay(client.deadline()).await
}

/// Waits until the whole queue is durable, with the data of the files that were closed in it. Fails if the client has lost
/// any such change since `DelegatedTree::losses` returned `losses`, and leaves the report of that to the next sync too.
pub(crate) async fn await_queue(client: &Client, losses: u64) -> Result<()> {
    let last = client.delegated.state.read().last();
    await_durable(client, last).await?;
    client.await_replay(client.deadline()).await?;
    client.delegated.state.read().lost.since(losses).map_or(Ok(()), Err)
}

/// Waits until the leader knows the file's extents as this client does.
pub(crate) async fn await_content(client: &Arc<Client>, inode: InodeId, deadline: Deadline) -> Result<()> {
    let Some(position) = client.delegated.state.read().content_position(inode) else { return Ok(()) };
    Box::pin(client.sent(position, deadline)).await
}

/// Makes the data of a held file durable without a commit, with all earlier changes. `false` if the caller has to flush it.
pub(crate) async fn sync_held(client: &Arc<Client>, file: &Arc<FileState>) -> Result<bool> {
    let delegated = &client.delegated;
    let Some(attr) = delegated.state.read().predictable(file.inode) else { return Ok(false) };
    let (mark, failures, has_data) = {
        let mut inner = file.inner.lock();
        if inner.writes.bytes() >= STREAM_MIN || client.rights.has(Kind::Size, file.inode) || !inner.is_reserved() {
            return Ok(false);
        }
        (inner.writes.await_all(), inner.failures.count(), !inner.writes.is_empty())
    };
    if delegated.journal.replication() != Some(attr.replication) {
        if has_data || delegated.state.read().has_unsent(file.inode) {
            record_commit(client, attr.replication);
        }
        return Ok(false);
    }
    if !client.close_locally(file) {
        return Ok(false);
    }
    let last = delegated.state.read().last();
    await_durable(client, last).await?;
    client.await_replay(client.deadline()).await?;
    let inner = file.inner.lock();
    inner.failures.since(failures).map_or(Ok(inner.writes.is_done(mark)), Err)
}

/// Empties a small file without a request, and returns its attributes. `None` if the leader has to do it. The caller has
/// locked `FileState::resize`.
pub(crate) async fn truncate_held(client: &Arc<Client>, caller: &Caller, file: &FileState) -> Result<Option<Attr>> {
    let (delegated, inode) = (&client.delegated, file.inode);
    let (before, is_clean) = {
        let inner = file.inner.lock();
        (inner.attr.clone(), inner.writes.is_empty() && inner.is_writable() && inner.leased_in.is_none())
    };
    if !delegated.wanted
        || !is_clean
        || before.size_bytes >= STREAM_MIN
        || client.rights.with(|table| table.is_contended(inode))
    {
        return Ok(None);
    }
    if delegated.journal.replication() != Some(before.replication) {
        record_commit(client, before.replication);
        return Ok(None);
    }
    client.acquire_for(&Op::SetAttr { inode, set: SetAttr::default(), grant: None }, client.deadline()).await?;
    client.require_lease(client.deadline()).await?;

    let mut state = delegated.state.write();
    let Some(after) = state.truncate(caller, inode, Moment::now()) else { return Ok(None) };
    delegated.queued.notify_one();
    let mut inner = file.inner.lock();
    inner.cut = true;
    inner.observe(&after);
    Ok(Some(inner.merged_attr()))
}

/// Drops the data that was written after a truncation which has been discarded.
pub(super) fn fail_untruncated(client: &Client) {
    let inodes = client.delegated.state.write().untruncated().clone();
    for file in inodes.iter().filter_map(|inode| client.files.get(*inode)) {
        client.fail_file(&file, &Error::new(ErrorKind::SessionExpired, "the truncation of the file was lost"));
        file.inner.lock().is_from_expired_session = true;
    }
    client.delegated.state.write().untruncated().drain(..inodes.len());
}
