//! Questions about erasure coding.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::stripes::{
    AcceptedLoss, STORED_FILES_MAX, STRIPE_CHUNKS_MAX, Share, StripeInfo, StripeReply, StripeRequest, StripeStatus,
};
use dfs_proto::{ChunkId, InodeId, NodeId};

use crate::api::admin::Admin;
use crate::error::{Result, expect_reply, unexpected_answer};

/// Each request reads a bounded number of rows.
const DEADLINE: Duration = Duration::from_secs(30);

impl Admin<'_> {
    /// Returns how much data is erasure-coded, and how much waits to be.
    pub async fn stripe_status(self) -> Result<StripeStatus> {
        let reply = self.ask_stripes(StripeRequest::Status).await?;
        expect_reply!(reply, StripeReply::Status(status) => status, "Stripes")
    }

    /// Returns the stripes that contain any of these chunks of a file, each once.
    pub async fn stripes_of(self, inode: InodeId, chunks: &[ChunkId]) -> Result<Vec<StripeInfo>> {
        let mut found = BTreeMap::new();
        for chunks in chunks.chunks(STRIPE_CHUNKS_MAX) {
            let admin = self.dfs.at(inode).await?.admin();
            match admin.ask_stripes(StripeRequest::OfChunks { inode, chunks: chunks.to_vec() }).await? {
                StripeReply::Stripes(stripes) => found.extend(stripes.into_iter().map(|info| (info.stripe, info))),
                _ => return Err(unexpected_answer("Stripes")),
            }
        }
        Ok(found.into_values().collect())
    }

    /// Returns the erasure-coded part of each file, and the disk space that it takes.
    ///
    /// # Errors
    /// `Forbidden` or `AccessDenied` for a restricted key.
    pub async fn coded_shares(self, inodes: &[InodeId]) -> Result<Vec<Share>> {
        let mut shares = Vec::with_capacity(inodes.len());
        while shares.len() < inodes.len() {
            let (first, left) = (inodes[shares.len()], inodes[shares.len()..].iter().copied().take(STORED_FILES_MAX));
            let page = left.take_while(|inode| GroupId::of_inode(*inode) == GroupId::of_inode(first)).collect();
            match self.dfs.at(first).await?.admin().ask_stripes(StripeRequest::StoredBytes { inodes: page }).await? {
                StripeReply::StoredBytes(more) if !more.is_empty() => shares.extend(more),
                _ => return Err(unexpected_answer("Stripes")),
            }
        }
        Ok(shares)
    }

    /// Gives up for good the data that is lost with removed datanodes. With `remove`, it first removes that dead datanode,
    /// whatever that loses. Without, it also gives up the damaged chunks that only snapshots or backups have.
    ///
    /// # Errors
    /// `ReadOnly` in safe mode, and those of [`Admin::change_admin_state`].
    pub async fn accept_loss(self, remove: Option<NodeId>) -> Result<AcceptedLoss> {
        let reply = self.ask(AdminRequest::Stripes(StripeRequest::AcceptLoss { remove }), DEADLINE).await?;
        expect_reply!(reply, AdminReply::Stripes(StripeReply::Losses(accepted)) => *accepted, "AcceptLoss")
    }

    async fn ask_stripes(self, request: StripeRequest) -> Result<StripeReply> {
        let reply = self.ask(AdminRequest::Stripes(request), DEADLINE).await?;
        expect_reply!(reply, AdminReply::Stripes(reply) => reply, "Stripes")
    }
}
