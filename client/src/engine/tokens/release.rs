//! Gives tokens up: after a recall, and when the session ends. See `namenode/CONSISTENCY.md`, section 16.3.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::msg::tokens::{FromMount, Token, TokenMode};
use tokio::time::Instant;
use tracing::debug;

use super::stale;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::{self, Steps};
use crate::error::Result;
use crate::inode::state::FileState;
use crate::rights::tokens::EVERYTHING;
use crate::rights::{Cause, Return, Right};

pub(crate) struct Release {
    inode: InodeId,
    file: Option<Arc<FileState>>,
    wanted: Token,
    cause: Cause,
}

impl Steps for Release {
    async fn drain(client: &Arc<Client>, order: &Return) -> Release {
        let Right::Bytes(wanted) = order.right else { unreachable!("the driver chooses the steps by the right") };
        let (inode, cause) = (order.inodes[0], order.cause);
        let file = client.files.get(inode);
        if let Some(file) = &file {
            // A later release waits for these calls too, because it waits for this one.
            let (calls, _draining) = {
                let mut calls = file.calls.lock();
                (std::mem::take(&mut *calls), calls.token())
            };
            calls.close();
            calls.wait().await;
        }
        Release { inode, file, wanted, cause }
    }

    async fn drop_kernel_cache(&self, client: &Arc<Client>) {
        if let Some(kernel) = client.tokens.kernel.get().filter(|_| self.wanted.mode == TokenMode::Write) {
            let lost = (self.wanted == EVERYTHING).then(|| client.tokens.stale.take_lost(self.inode));
            client.cache.kernel_leases.invalidate(&[self.inode]).await;
            kernel.drop_pages(self.inode, self.wanted.start..self.wanted.end).await;
            drop(lost);
        }
    }

    async fn store(&self, client: &Arc<Client>, _: &Arc<Session>) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut stored = client.end_journal(file, Deadline::NEVER).await;
        if !file.inner.lock().writes.ranges(self.wanted.start, self.wanted.end).is_empty() {
            stored = client.flush(file, Deadline::NEVER).await;
        }
        if let Err(error) = stored {
            // The data has left the buffer, and the file's descriptors report that.
            debug!(inode = %self.inode, %error, "failed to store a file before releasing its token");
        }
        Ok(())
    }

    async fn send(&self, client: &Arc<Client>, _: &Arc<Session>) -> Result<()> {
        if let Cause::TokenRecall { stream, number } = self.cause {
            client.tokens.answer(stream, FromMount::Released { inode: self.inode, number });
        }
        Ok(())
    }
}

/// The session has ended, and its tokens with it. Other mounts may have changed any open file.
pub(crate) fn forget_session(client: &Arc<Client>) {
    if !client.tokens.is_used() {
        return;
    }
    let mut open = client.files.open_inodes();
    open.retain(|inode| inode.snapshot().is_none());
    open.iter().for_each(|inode| stale::mark_lost(client, *inode));
    client.tokens.relink(|state| state.link = None);
    rights::change(client, |table, now| {
        table.shared_files().into_iter().for_each(|inode| table.tokens_ended(inode));
        open.into_iter().for_each(|inode| table.release(inode, EVERYTHING, Cause::Own, now));
    });
}

/// Called every second.
pub(crate) fn look_after(client: &Arc<Client>) {
    let is_expiring = client.sessions.current().is_some_and(|session| session.lease_left() <= Duration::from_secs(1));
    if is_expiring && client.tokens.is_used() {
        // Another mount may soon write to any open file, and this mount would not hear of it.
        for inode in client.files.open_inodes().into_iter().filter(|inode| inode.snapshot().is_none()) {
            client.rights.with(|table| table.contend(inode, Instant::now()));
        }
    }
    for inode in client.rights.with(|table| table.shared_files()) {
        let is_open = client.is_open_at_leader(inode);
        rights::change(client, |table, now| table.look_after_file(inode, is_open, is_expiring, now));
    }
}
