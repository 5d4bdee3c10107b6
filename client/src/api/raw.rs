//! Requests that go to one metadata group as they are, for the crates that restore, mirror and clone trees.

use dfs_proto::msg::history::{HistoryReply, HistoryRequest};
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::msg::quotas::{QuotaReply, QuotaRequest};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, Role};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Error, Result};
use crate::mode::OpenMode;

impl Dfs {
    /// Sends a request about snapshots to this handle's metadata group, which [`Dfs::at`] selects.
    pub async fn ask_about_history(&self, caller: &Caller, request: HistoryRequest) -> Result<HistoryReply> {
        self.client.history(caller, request).await
    }

    /// Sends a request about quotas to this handle's metadata group.
    pub async fn ask_about_quotas(&self, caller: &Caller, request: QuotaRequest) -> Result<QuotaReply> {
        self.client.ask_about_quotas(caller, request).await
    }

    /// Sends an operation to this handle's metadata group.
    pub async fn mutate_qualified(&self, caller: &Caller, op: Op, qualifier: Qualifier) -> Result<()> {
        self.client.mutate_qualified(caller, op, Some(qualifier)).await.map(drop)
    }

    /// Unlike [`Dfs::lookup`], this does not find a directory's list of snapshots.
    pub async fn lookup_stored(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<Attr> {
        let stored = self.at(parent).await?.client.lookup(caller, parent, name).await?;
        Box::pin(self.enter(caller, stored)).await
    }

    /// Whether the client's key is an administrator's.
    pub fn has_admin_key(&self) -> bool {
        self.client.key.tls.identity().role == Role::Admin
    }

    /// Whether the client was started with `write_behind`.
    pub fn uses_write_behind(&self) -> bool {
        self.client.delegated.is_wanted()
    }

    /// Gives `file` the content of `want`. Unlike `File::copy_from`, this shares even short ranges.
    pub async fn share_content(&self, caller: &Caller, file: &File, want: &Attr) -> Result<()> {
        let source = self.open(caller, want.inode, OpenMode::READ).await?;
        if file.attr().size_bytes > want.size_bytes {
            file.set_size(want.size_bytes).await?;
        }
        let mut at = 0;
        while at < want.size_bytes {
            let (from, to, left) = (&source.handle, &file.handle.file, want.size_bytes - at);
            let done = match file.handle.client.share(caller, from, at, to, at, left).await? {
                0 => file.copy_from(caller, &source, at, at, left).await?,
                shared => shared,
            };
            if done == 0 {
                break;
            }
            at += done;
        }
        // Only the clone of a single file has a source that can change.
        let is_same =
            want.inode.snapshot().is_some() || self.getattr(caller, want.inode).await?.version == want.version;
        if at < want.size_bytes || !is_same {
            return Err(Error::new(ErrorKind::Exists, "the source has changed during the copy"));
        }
        file.flush().await
    }
}
