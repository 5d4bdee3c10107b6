//! What clients and administrators can ask about domains.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::limits::PATH_MAX;
use dfs_proto::msg::policy::{EffectivePolicy, QUOTA_DOMAIN_PAGE_MAX, QuotaDomain, QuotaDomainPage};
use dfs_proto::{InodeId, Name};

use crate::inspect::audit;
use crate::machine::domain::{describe, describe_chain, existing_member};
use crate::machine::removal;
use crate::machine::tx::Failure;
use crate::state::rows::{self, MemberRow};
use crate::state::view::{Fault, View};

pub(crate) fn effective_policy(view: &dyn View, inode: InodeId) -> Result<EffectivePolicy, Failure> {
    let MemberRow { domain, policy, .. } = existing_member(view, inode)?;
    Ok(EffectivePolicy { directories: describe_chain(view, domain, QUOTA_DOMAIN_PAGE_MAX)?, policy })
}

/// One page of the directories that have a quota or a policy, by inode number.
pub fn list(view: &dyn View, from: InodeId) -> Result<QuotaDomainPage, Fault> {
    let (mut found, detached) = (Vec::new(), rows::removals(view)?);
    rows::domains_from(view, from, &mut |directory, row| {
        let is_removed = !detached.is_empty() && removal::lies_in(view, directory, &detached)?;
        if !is_removed && rows::owners::is_active(view, directory, &row)? {
            found.push(describe(view, directory, row)?);
        }
        Ok(found.len() <= QUOTA_DOMAIN_PAGE_MAX)
    })?;
    let next = found.get(QUOTA_DOMAIN_PAGE_MAX).map(|quota_domain| quota_domain.directory);
    found.truncate(QUOTA_DOMAIN_PAGE_MAX);
    Ok(QuotaDomainPage { directories: with_paths(view, found)?, next })
}

pub fn with_paths(view: &dyn View, found: Vec<QuotaDomain>) -> Result<Vec<(Vec<u8>, QuotaDomain)>, Fault> {
    let inodes: BTreeSet<InodeId> = found.iter().map(|quota_domain| quota_domain.directory).collect();
    let links = audit::links_above(view, inodes)?;
    let names: BTreeMap<_, _> = links.into_iter().filter_map(|(inode, name)| Some((inode, name?))).collect();
    Ok(found.into_iter().map(|quota_domain| (path(&names, quota_domain.directory), quota_domain)).collect())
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
