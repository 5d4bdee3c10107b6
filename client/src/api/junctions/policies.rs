//! Passes a changed policy on to the junctions below its directory. A target has its own copy of what it inherits.

use dfs_proto::internal::junctions::Junction;
use dfs_proto::msg::policy::{Policy, PolicyRequest};
use dfs_proto::{Caller, InodeId};

use crate::api::crossing::missing_target;
use crate::api::dfs::Dfs;
use crate::api::paths::shown;
use crate::error::Result;

/// A junction, with its policy and its parent's before the change.
pub(in crate::api) struct Heir {
    junction: Junction,
    own: Policy,
    inherited: Policy,
}

impl Dfs {
    /// Fails if a group is silent, so call it before the change.
    pub(in crate::api) async fn policy_heirs(&self, directory: InodeId) -> Result<Vec<Heir>> {
        let mut heirs = Vec::new();
        for junction in self.junctions_below(&Caller::ROOT, directory).await? {
            let target = junction.id.target();
            let own = self.current_policy(target).await.map_err(|error| missing_target(target, error))?;
            heirs.push(Heir { own, inherited: self.current_policy(junction.parent).await?, junction });
        }
        Ok(heirs)
    }

    pub(in crate::api) async fn pass_policy_on(&self, heirs: Vec<Heir>) -> Result<()> {
        for Heir { junction, own, inherited } in heirs {
            let (directory, path) = (junction.id.target(), junction.path.unwrap_or_default());
            let follow = async {
                let policy = followed(own.clone(), inherited, self.current_policy(junction.parent).await?);
                if policy == own {
                    return Ok(());
                }
                self.at(directory).await?.govern(PolicyRequest::SetPolicy { directory, policy }).await
            };
            follow.await.map_err(|error| {
                let error = error.context(format!("the policy is set, but not in the junction `{}`", shown(&path)));
                error.with_hint("check the junctions below the directory, and set the policy on those that lack it")
            })?;
        }
        Ok(())
    }

    async fn current_policy(&self, inode: InodeId) -> Result<Policy> {
        Ok(self.at(inode).await?.ask_governance(inode).await?.policy)
    }
}

fn followed(own: Policy, before: Policy, after: Policy) -> Policy {
    Policy {
        replication: if own.replication == before.replication { after.replication } else { own.replication },
        coding: if own.coding == before.coding { after.coding } else { own.coding },
        storage: if own.storage == before.storage { after.storage } else { own.storage },
    }
}
