//! The steps that return directories, with everything that was done in and below them.

use std::collections::HashSet;
use std::sync::Arc;

use dfs_proto::limits::{BATCH_STEPS_MAX, DELEGATED_MAX};
use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, InodeId};
use dfs_rpc::Moment;
use tokio::time::Instant;
use tracing::warn;

use super::Busy;
use super::state::Recalled;
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::{self, Steps};
use crate::error::Result;
use crate::rights::delegations::Kind;
use crate::rights::{Cause, Return, Right};

pub(crate) struct DirectoryReturn {
    recalled: Recalled,
    /// The inodes that are returned without being named in the recall, such as subdirectories.
    others: Vec<InodeId>,
    /// This return could end a new delegation of the same inodes.
    _busy: Busy,
}

impl Steps for DirectoryReturn {
    /// Takes the directories out of the copy, so that later calls go to the leader.
    async fn drain(client: &Arc<Client>, order: &Return) -> DirectoryReturn {
        let (mut state, now) = (client.delegated.state.write(), Instant::now());
        for inode in order.inodes.iter().copied().filter(|_| order.cause == Cause::Recall) {
            state.recalled_by_leader(
                inode,
                client.rights.with(|table| table.usage(Kind::Directory, inode, now)),
                Moment::now(),
            );
        }
        let recalled = state.recall(&order.inodes, &client.files).unwrap_or_else(|fault| {
            warn!(%fault, "failed to return directory delegations");
            Recalled { directories: Vec::new(), files: Some(Vec::new()), delegated: Vec::new(), last: 0 }
        });
        let inodes = state.occupy_all([&recalled.directories[..], &recalled.delegated].concat());
        let session = order.session.expect("a delegation has a session");
        let others = client.rights.with(|table| table.take_along(Kind::Directory, session, inodes.clone(), now));
        drop(state);
        // The namenodes can catch up while the client waits for the kernel.
        client.delegated.report_soon();
        DirectoryReturn { recalled, others, _busy: Busy { delegated: client.delegated.clone(), inodes } }
    }

    /// The leader does not invalidate what the kernel has from the copy.
    async fn drop_kernel_cache(&self, client: &Arc<Client>) {
        let Recalled { directories, files, .. } = &self.recalled;
        if files.is_none() {
            client.cache.kernel_leases.invalidate_all().await;
        }
        client
            .cache
            .kernel_leases
            .invalidate_with_names(&[&directories[..], files.as_deref().unwrap_or_default()].concat())
            .await;
    }

    /// Sends the queued changes, reports the open files, and commits their data.
    async fn store(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        let Recalled { directories, files, last, .. } = &self.recalled;
        client.sent(*last, Deadline::NEVER).await?;
        let open = files.clone().unwrap_or_else(|| client.files.open_inodes());
        client.announce_open(session.id(), &open, Deadline::after(ATTEMPT)).await?;
        let dirty =
            files.clone().unwrap_or_else(|| client.writes.dirty_files().iter().map(|file| file.inode).collect());
        // Other clients wait for this, so the deadline also holds on a `hard` mount.
        client.store_all_of(&dirty, Deadline::after(client.options.op_deadline)).await?;
        client.delegated.state.write().settled(directories);
        Ok(())
    }

    async fn send(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        let Recalled { directories, files, delegated, .. } = &self.recalled;
        let root = Caller::ROOT;
        let send = |op| client.mutate_in(session, &root, op, Deadline::NEVER);
        for inodes in delegated.chunks(DELEGATED_MAX) {
            send(Op::Return { inodes: inodes.to_vec() }).await?;
        }
        // `Undelegate` would also end the journal of a file, or the delegation of one that was granted again.
        let (returned, mut directories): (HashSet<_>, _) = (delegated.iter().collect(), directories.clone());
        directories.retain(|inode| {
            !returned.contains(inode) && !client.rights.has(Kind::Size, *inode) && !client.delegated.holds(*inode)
        });
        // An unknown inode may be a file of a grant whose reply was lost.
        for inodes in directories.chunks(DELEGATED_MAX) {
            if files.is_none() {
                send(Op::Return { inodes: inodes.to_vec() }).await?;
            }
        }
        for inodes in directories.chunks(BATCH_STEPS_MAX) {
            send(Op::Undelegate { inodes: inodes.to_vec() }).await?;
        }
        Ok(())
    }

    fn finish(&mut self, client: &Arc<Client>) {
        rights::change(client, |table, _| table.returned(Right::Delegation(Kind::Directory), &self.others));
    }
}
