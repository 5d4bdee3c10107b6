//! Reports the policy of a junction, whose target also stores a copy of what it inherits.

use dfs_proto::InodeId;
use dfs_proto::msg::junctions::{JunctionId, JunctionReply, JunctionRequest};
use dfs_proto::msg::policy::EffectivePolicy;

use crate::api::dfs::Dfs;
use crate::error::{Result, unexpected_answer};

impl Dfs {
    /// Attributes the inherited parts of a junction's policy to the directories above it.
    pub(in crate::api) async fn separate_inherited(&self, effective_policy: &mut EffectivePolicy) -> Result<()> {
        let Some(entry) = effective_policy.directories.first_mut() else { return Ok(()) };
        let Some(from) = JunctionId::of_target(entry.directory) else { return Ok(()) };
        let reply = self.at(from.target()).await?.ask_about_junctions(JunctionRequest::Targets { from }).await?;
        let JunctionReply::Targets { list, .. } = reply else { return Err(unexpected_answer("Targets")) };
        if let Some(target) = list.into_iter().find(|it| it.id == from && it.own_policy != entry.policy) {
            entry.policy = target.own_policy;
            if from.target() == self.root().await? {
                return Ok(());
            }
            let parent = self.parent_of_top(from.target(), InodeId::ROOT).await?;
            effective_policy.directories.extend(self.client.effective_policy(parent).await?.directories);
        }
        Ok(())
    }
}
