//! What only the HDFS gateway needs, mostly to continue what another gateway began.

use dfs_proto::msg::gateway::LeaseChange;
use dfs_proto::msg::hadoop::CallAttempt;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, InodeId};

use crate::api::dfs::Dfs;
use crate::api::leases::Leased;
use crate::cluster::leader::ATTEMPT;
use crate::error::{Result, unexpected_answer};

impl Dfs {
    /// Fences the earlier attempts at a call, and returns the reply to their last recorded change.
    pub async fn resume_hadoop_call(&self, call: CallAttempt) -> Result<Option<OpReply>> {
        let request = |session| MetaRequest::ResumeCall { session, call };
        match self.client.call_in_session(request, ATTEMPT, self.client.deadline()).await? {
            MetaReply::Mutated { reply, changed: None } => Ok(Some(reply)),
            MetaReply::Done => Ok(None),
            _ => Err(unexpected_answer("ResumeCall")),
        }
    }

    /// Gives a write lease a new epoch, and fences every client that writes under `epoch`. Fails with `NotPermitted` if that
    /// is not the lease's epoch.
    pub async fn advance_lease(&self, caller: &Caller, inode: InodeId, epoch: u64) -> Result<Leased> {
        self.at(inode).await?.leased(caller, Op::Lease { inode, change: LeaseChange::Advance { epoch } }).await
    }

    /// Fails as [`Dfs::remove_tree`] would if the caller may not remove an entry below `directory`. It changes nothing.
    pub async fn check_tree_removal(&self, caller: &Caller, directory: InodeId) -> Result<()> {
        self.visit_tree(caller, directory, u64::MAX, true).await.map(drop)
    }
}
