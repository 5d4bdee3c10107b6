//! What clients and administrators can ask about domains.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::limits::PATH_MAX;
use dfs_proto::msg::policy::{
    ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, Allowance, GOVERNED_PAGE_MAX, Governance, Governed, GovernedPage, Policy,
};
use dfs_proto::{InodeId, Name};

use super::chain;
use crate::inspect::audit;
use crate::machine::tree;
use crate::machine::tx::Failure;
use crate::state::rows::{self, DomainRow, MemberRow};
use crate::state::view::{Fault, View};

/// The policy of an inode, with its inherited parts.
pub fn policy_of(view: &dyn View, inode: InodeId) -> Result<Policy, Fault> {
    Ok(rows::member(view, inode)?.policy)
}

pub(super) fn describe(directory: InodeId, row: DomainRow) -> Governed {
    Governed { directory, quota: row.quota, policy: row.policy, usage: row.total.usage, counting: row.total.walks > 0 }
}

/// Refuses an inode that does not exist, which tells a client to send its queued changes first.
fn existing_member(view: &dyn View, inode: InodeId) -> Result<MemberRow, Failure> {
    if inode.snapshot().is_none() {
        tree::live_inode(view, inode)?;
    }
    Ok(rows::member(view, inode)?)
}

pub(crate) fn governance(view: &dyn View, inode: InodeId) -> Result<Governance, Failure> {
    let MemberRow { domain, policy, .. } = existing_member(view, inode)?;
    let mut directories = Vec::new();
    chain(view, domain, &mut |directory, row| {
        directories.extend(row.is_active().then(|| describe(directory, row)));
        directories.len() < GOVERNED_PAGE_MAX
    })?;
    Ok(Governance { directories, policy })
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

/// One page of the directories that have a quota or a policy, by inode number.
pub fn list(view: &dyn View, from: InodeId) -> Result<GovernedPage, Fault> {
    let mut found = Vec::new();
    rows::domains_from(view, from, &mut |directory, row| {
        found.extend(row.is_active().then(|| describe(directory, row)));
        Ok(found.len() <= GOVERNED_PAGE_MAX)
    })?;
    let next = found.get(GOVERNED_PAGE_MAX).map(|governed| governed.directory);
    found.truncate(GOVERNED_PAGE_MAX);
    Ok(GovernedPage { directories: with_paths(view, found)?, next })
}

pub fn with_paths(view: &dyn View, found: Vec<Governed>) -> Result<Vec<(Vec<u8>, Governed)>, Fault> {
    let inodes: BTreeSet<InodeId> = found.iter().map(|governed| governed.directory).collect();
    let links = audit::links_above(view, inodes)?;
    let names: BTreeMap<_, _> = links.into_iter().filter_map(|(inode, name)| Some((inode, name?))).collect();
    Ok(found.into_iter().map(|governed| (path(&names, governed.directory), governed)).collect())
}

/// A path whose start is unknown or too long begins with an inode number.
fn path(names: &BTreeMap<InodeId, (InodeId, Name)>, mut inode: InodeId) -> Vec<u8> {
    let mut path = Vec::new();
    while inode != InodeId::ROOT {
        let Some((parent, name)) = names.get(&inode).filter(|_| path.len() < PATH_MAX) else {
            return [format!("<inode {inode}>").as_bytes(), &path[..]].concat();
        };
        (path, inode) = ([&b"/"[..], name.as_bytes(), &path[..]].concat(), *parent);
    }
    if path.is_empty() { b"/".to_vec() } else { path }
}
