//! Tells the leader that a session belongs to a mount, so that snapshots wait for it while it cannot be reached. See
//! `namenode/CONSISTENCY.md`, section 7.2.

use std::sync::{Arc, OnceLock};

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::HistoryRequest;
use dfs_proto::msg::migration::MigrationRequest;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{Caller, InodeId, SessionId};
use parking_lot::Mutex;
use tracing::debug;

use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;

/// `None` unless the client serves a mount. The inode is its top, which the leader needs for moves and for the trash.
#[derive(Default)]
pub(crate) struct Declaration(Mutex<Option<Mount>>, OnceLock<InodeId>);

struct Mount {
    is_writable: bool,
    tried: Option<SessionId>,
    confirmed: Option<SessionId>,
}

impl Declaration {
    /// `group` is that of this client. Group 0 has no entries below the directories of other groups.
    pub fn set_root(&self, group: GroupId, root: InodeId) {
        if root != InodeId::ROOT
            && root.snapshot().is_none()
            && (GroupId::of_inode(root).is_first() || !group.is_first())
        {
            self.1.get_or_init(|| root);
        }
    }

    /// Requests wait for the first attempt only. The renewals of the session repeat one that has failed.
    pub fn is_untried(&self, session: SessionId) -> bool {
        self.0.lock().as_ref().is_some_and(|mount| mount.tried != Some(session))
    }

    /// The kernel can remount a read-only mount for writing without telling the client.
    pub fn record_write(&self) {
        if let Some(mount) = self.0.lock().as_mut().filter(|mount| !mount.is_writable) {
            *mount = Mount { is_writable: true, tried: None, confirmed: None };
        }
    }
}

impl Client {
    pub fn become_mount(self: &Arc<Self>, is_writable: bool) {
        *self.declaration.0.lock() = Some(Mount { is_writable, tried: None, confirmed: None });
        // A mount without a cache needs the stream too, for the leader's requests to flush.
        self.spawn_cache_stream();
    }

    /// Does nothing if the leader knows already.
    pub(super) async fn declare(&self, session: SessionId, deadline: Deadline) {
        let unconfirmed = |mount: &Mount| (mount.confirmed != Some(session)).then_some(mount.is_writable);
        let Some(is_writable) = self.declaration.0.lock().as_ref().and_then(unconfirmed) else { return };
        self.cache.cache_stream(session);
        let request = Box::new(HistoryRequest::DeclareMount { is_writable });
        let request = MetaRequest::History { session, caller: Caller::ROOT, request };
        let deadline = Deadline::after(deadline.cap(2 * ATTEMPT));
        let mut reply = self.group.call(&request, ATTEMPT, deadline).await.map(drop);
        if let Some(&root) = self.declaration.1.get().filter(|_| reply.is_ok()) {
            let request = MigrationRequest::DeclareRoot { session, root };
            reply = Box::pin(self.group.call(&request, ATTEMPT, deadline)).await.map(drop);
        }
        if let Some(mount) = self.declaration.0.lock().as_mut().filter(|mount| mount.is_writable == is_writable) {
            mount.tried = Some(session);
            match reply {
                Ok(_) => mount.confirmed = Some(session),
                Err(failed) => debug!(error = %failed.error, "failed to declare the mount to the leader"),
            }
        }
    }
}
