//! The policy of an inode, and how much its quotas still allow.

use dfs_proto::InodeId;
use dfs_proto::msg::policy::{ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, Allowance, Policy, QuotaDomain, Usage};

use super::chain;
use super::retained::snapshot_bytes;
use crate::machine::tree;
use crate::machine::tx::Failure;
use crate::state::rows::{self, DomainRow, MemberRow};
use crate::state::view::{Fault, View};

/// A client other than a mount gets one of this many shares of the free inodes. The leader cannot refuse its queued
/// creations, so this keeps twelve such clients within a tenth of the limit.
const FILE_SHARES: u64 = 128;

/// The policy of an inode, with its inherited parts.
pub fn policy_of(view: &dyn View, inode: InodeId) -> Result<Policy, Fault> {
    Ok(rows::member(view, inode)?.policy)
}

/// The bytes of the usage include those of counted snapshots.
pub(crate) fn describe(view: &dyn View, directory: InodeId, row: DomainRow) -> Result<QuotaDomain, Fault> {
    let bytes = row.total.usage.bytes.saturating_add(snapshot_bytes(view, directory)?);
    let usage = Usage { bytes, ..row.total.usage };
    Ok(QuotaDomain { directory, quota: row.quota, policy: row.policy, usage, counting: row.total.walks > 0 })
}

/// Describes at most `limit` active domains, from `nearest` upwards.
pub(crate) fn describe_chain(
    view: &dyn View,
    nearest: Option<InodeId>,
    limit: usize,
) -> Result<Vec<QuotaDomain>, Fault> {
    let mut found = Vec::new();
    for above in chain(view, nearest) {
        let (directory, row) = above?;
        if rows::owners::is_active(view, directory, &row)? {
            found.push(describe(view, directory, row)?);
        }
        if found.len() >= limit {
            break;
        }
    }
    Ok(found)
}

/// Refuses an inode that does not exist, which tells a client to send its queued changes first.
pub(crate) fn existing_member(view: &dyn View, inode: InodeId) -> Result<MemberRow, Failure> {
    if inode.snapshot().is_none() {
        tree::live_inode(view, inode)?;
    }
    Ok(rows::member(view, inode)?)
}

/// The number of files is all that the quotas leave. [`files_of_client`] turns it into what a client may create.
pub(crate) fn allowance(view: &dyn View, inode: InodeId) -> Result<Allowance, Failure> {
    let MemberRow { domain, policy, .. } = existing_member(view, inode)?;
    let mut allowance = Allowance { directory: domain, replication: policy.replication, ..Allowance::default() };
    for quota_domain in describe_chain(view, domain, usize::MAX)? {
        if let Some(free) = quota_domain.free_bytes() {
            let inner = allowance.bytes.map_or(ALLOWANCE_BYTES_MAX, |(_, bytes)| bytes);
            allowance.bytes = Some((quota_domain.directory, free.min(inner)));
        }
        if let Some(free) = quota_domain.free_files() {
            allowance.files = Some(free.min(allowance.files.unwrap_or(free)));
        }
    }
    Ok(allowance)
}

/// How many of the `free` inodes a client may create before it asks again. It leaves further ones to the leader.
pub(crate) fn files_of_client(free: u64, is_mount: bool) -> u64 {
    ALLOWANCE_FILES_MAX.min(if is_mount { free } else { free / FILE_SHARES })
}
