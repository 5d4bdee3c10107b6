//! Policies at a junction. A target stores its whole policy, including a copy of what it inherits. The attribute
//! [`OWN_POLICY`] names the parts that were set on the junction itself.

use dfs_proto::internal::junctions::Junction;
use dfs_proto::msg::policy::{Governance, Policy, PolicyRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, XattrMode, XattrName, XattrValue};

use super::is_junction;
use crate::api::crossing::missing_target;
use crate::api::dfs::Dfs;
use crate::api::paths::shown;
use crate::error::{Error, Result};
use crate::files::reserved::OWN_POLICY;

impl Dfs {
    pub(in crate::api) async fn set_policy_across(&self, directory: InodeId, policy: Policy) -> Result<()> {
        let dfs = self.at(directory).await?;
        if is_junction(self, directory) && directory.snapshot().is_none() {
            let whole = policy.or(&self.governance_above(directory).await?.policy);
            dfs.govern(PolicyRequest::SetPolicy { directory, policy: whole }).await?;
            return self.mark_own(directory, &policy).await;
        }
        let junctions = self.junctions_below(&Caller::ROOT, directory).await?;
        // A silent group fails the call before any change.
        for junction in &junctions {
            self.own_policy(junction.id.target()).await?;
        }
        dfs.govern(PolicyRequest::SetPolicy { directory, policy }).await?;
        for Junction { id, parent, path } in junctions {
            self.inherit_policy(id.target(), parent).await.map_err(|error| {
                let text = format!("the policy is set, but not in the junction `{}`", shown(&path.unwrap_or_default()));
                error.context(text).with_hint("repeat the command")
            })?;
        }
        Ok(())
    }

    /// Updates the target's copy of its parent's policy.
    pub(super) async fn inherit_policy(&self, target: InodeId, parent: InodeId) -> Result<()> {
        let policy = self.own_policy(target).await?.or(&self.current_policy(parent).await?);
        if policy == self.current_policy(target).await? {
            return Ok(());
        }
        self.at(target).await?.govern(PolicyRequest::SetPolicy { directory: target, policy }).await
    }

    /// Refuses a move between these directories that would change what a junction inherits. Only an administrator's key
    /// could update the target, and not in the same step.
    pub(super) async fn require_same_policy(&self, moved: &[Junction], from: InodeId, to: InodeId) -> Result<()> {
        let (old, new) = (self.ask_governance(from).await?, self.current_policy(to).await?);
        if old.policy == new {
            return Ok(());
        }
        let outside = old.directories.first().map(|it| it.directory);
        for junction in moved {
            let mut kept = self.own_policy(junction.id.target()).await?;
            let above = self.ask_governance(junction.parent).await?.directories;
            for governed in above.iter().take_while(|it| Some(it.directory) != outside) {
                kept = kept.or(&governed.policy);
            }
            if kept.or(&old.policy) != kept.or(&new) {
                return Err(Error::new(ErrorKind::NotSupported, "the move would change the policy that a junction inherits")
                    .with_hint("set the parts that differ on the source with `dfs policy set`, move it, and run `dfs policy clear`"));
            }
        }
        Ok(())
    }

    /// Attributes the inherited parts of a junction's policy to the directories above it.
    pub(in crate::api) async fn separate_inherited(&self, governance: &mut Governance) -> Result<()> {
        let Some(entry) = governance.directories.first_mut() else { return Ok(()) };
        let (target, own) = (entry.directory, self.own_policy(entry.directory).await?);
        if own != entry.policy {
            entry.policy = own;
            governance.directories.extend(self.governance_above(target).await?.directories);
        }
        Ok(())
    }

    /// A leader restores a policy only on a directory that has none, so the junction inherits no part of it.
    pub(in crate::api) async fn mark_restored_policy(&self, target: InodeId) -> Result<()> {
        if self.governance_above(target).await?.policy.is_set() {
            return Ok(());
        }
        self.mark_own(target, &self.current_policy(target).await?).await
    }

    async fn governance_above(&self, target: InodeId) -> Result<Governance> {
        self.ask_governance(self.parent_of_top(target, InodeId::ROOT).await?).await
    }

    async fn current_policy(&self, inode: InodeId) -> Result<Policy> {
        Ok(self.at(inode).await?.ask_governance(inode).await?.policy)
    }

    async fn own_policy(&self, target: InodeId) -> Result<Policy> {
        let whole = self.current_policy(target).await.map_err(|error| missing_target(target, error))?;
        Ok(named_parts(whole, &self.own_mark(target).await?))
    }

    async fn own_mark(&self, target: InodeId) -> Result<Vec<u8>> {
        match self.get_xattr(&Caller::ROOT, target, &XattrName::new(OWN_POLICY)?).await {
            Err(error) if error.kind == ErrorKind::NoAttribute => Ok(Vec::new()),
            value => Ok(value?.as_bytes().to_vec()),
        }
    }

    async fn mark_own(&self, target: InodeId, own: &Policy) -> Result<()> {
        let mark = mark_of(own);
        if mark == self.own_mark(target).await? {
            return Ok(());
        }
        let (name, value) = (XattrName::new(OWN_POLICY)?, XattrValue::new(mark)?);
        self.set_xattr(&Caller::ROOT, target, &name, value, XattrMode::Set).await.map(drop)
    }
}

fn mark_of(Policy { replication, coding, storage }: &Policy) -> Vec<u8> {
    let parts = [(b'r', replication.is_some()), (b'c', coding.is_some()), (b's', storage.is_some())];
    parts.into_iter().filter_map(|(letter, is_set)| is_set.then_some(letter)).collect()
}

fn named_parts(whole: Policy, mark: &[u8]) -> Policy {
    Policy {
        replication: whole.replication.filter(|_| mark.contains(&b'r')),
        coding: whole.coding.filter(|_| mark.contains(&b'c')),
        storage: whole.storage.filter(|_| mark.contains(&b's')),
    }
}
