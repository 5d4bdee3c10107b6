//! The policy of an inode, and how much its quotas still allow.

use dfs_proto::InodeId;
use dfs_proto::msg::policy::{ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, Allowance, Governed, Policy};

use super::chain;
use crate::machine::tree;
use crate::machine::tx::Failure;
use crate::state::rows::{self, DomainRow, MemberRow};
use crate::state::view::{Fault, View};

/// The policy of an inode, with its inherited parts.
pub fn policy_of(view: &dyn View, inode: InodeId) -> Result<Policy, Fault> {
    Ok(rows::member(view, inode)?.policy)
}

pub(crate) fn describe(directory: InodeId, row: DomainRow) -> Governed {
    Governed { directory, quota: row.quota, policy: row.policy, usage: row.total.usage, counting: row.total.walks > 0 }
}

/// Refuses an inode that does not exist, which tells a client to send its queued changes first.
pub(crate) fn existing_member(view: &dyn View, inode: InodeId) -> Result<MemberRow, Failure> {
    if inode.snapshot().is_none() {
        tree::live_inode(view, inode)?;
    }
    Ok(rows::member(view, inode)?)
}

pub(crate) fn allowance(view: &dyn View, inode: InodeId) -> Result<Allowance, Failure> {
    let MemberRow { domain, policy, .. } = existing_member(view, inode)?;
    let mut allowance = Allowance { directory: domain, replication: policy.replication, ..Allowance::default() };
    chain(view, domain, &mut |directory, row| {
        let governed = describe(directory, row);
        if let Some(free) = governed.free_bytes() {
            let inner = allowance.bytes.map_or(ALLOWANCE_BYTES_MAX, |(_, bytes)| bytes);
            allowance.bytes = Some((directory, free.min(inner)));
        }
        if let Some(free) = governed.free_files() {
            allowance.files = Some(free.min(allowance.files.unwrap_or(ALLOWANCE_FILES_MAX)));
        }
        true
    })?;
    Ok(allowance)
}
