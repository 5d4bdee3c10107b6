//! Reports the usage and the limits of users and groups.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dfs_proto::msg::owners::{Owner, OwnerAllowance, OwnerReport, OwnerUsage, Ownership};
use dfs_proto::msg::policy::Quota;
use dfs_proto::{Caller, InodeId, NodeId, SessionId, WireError};

use super::domains::with_paths;
use crate::machine::domain::owners::{self, effective, usage_of};
use crate::machine::domain::{describe, existing_member, files_of_client};
use crate::machine::history::mounts::is_mount;
use crate::machine::scope;
use crate::machine::tx::{Failure, settle};
use crate::state::rows;
use crate::state::rows::owners::{CountingRow, counted_in, counting_directories, limits, usages};
use crate::state::view::{Fault, View};

/// The owners in one reply.
const PAGE: usize = if cfg!(test) { 2 } else { 2048 };

/// The rows that [`largest`] reads.
const SCANNED_MAX: usize = 100_000;

#[derive(Clone, Copy)]
pub enum Selection {
    AllFrom(Owner),
    /// The caller's user and all its groups.
    Own,
    /// The owners of a file that the caller would create.
    OfNewFile,
}

pub fn allowance(
    view: &dyn View,
    session: SessionId,
    inode: InodeId,
    ownership: Option<Ownership>,
) -> Result<Result<OwnerAllowance, WireError>, Fault> {
    let is_mount = is_mount(view, session)?;
    settle(owners::allowance(view, inode, ownership).map(|mut left| {
        left.all.files = left.all.files.map(|free| files_of_client(free, is_mount));
        left
    }))
}

pub fn report(
    view: &dyn View,
    (key, caller): (NodeId, &Caller),
    inode: InodeId,
    selection: Selection,
) -> Result<Result<Option<OwnerReport>, WireError>, Fault> {
    let answer = || -> Result<Option<OwnerReport>, Failure> {
        scope::check_inode(view, key, inode)??;
        existing_member(view, inode)?;
        let Some(directory) = counted_in(view, inode)? else { return Ok(None) };
        let caller = scope::mapped_caller(view, key, scope::of_key(view, key)??.users, caller)?;
        let (selected, next) = select(view, (directory, inode), &caller, selection)?;
        let row = rows::get(view, &CountingRow::key(directory))?.unwrap_or_default();
        let [each_user, each_group] = [row.each_user, row.each_group].map(|quota| effective(quota, Quota::default()));
        let owners = selected.into_iter().map(|owner| usage_of(view, directory, owner)).collect::<Result<_, _>>()?;
        let counting = rows::domain(view, directory)?.is_some_and(|row| row.total.walks > 0);
        Ok(Some(OwnerReport { directory, counting, each_user, each_group, owners, next }))
    };
    settle(answer())
}

/// Also returns the start of the next page.
fn select(
    view: &dyn View,
    (directory, inode): (InodeId, InodeId),
    caller: &Caller,
    selection: Selection,
) -> Result<(BTreeSet<Owner>, Option<Owner>), Fault> {
    let own = Ownership { uid: caller.uid, gid: caller.gid };
    Ok(match selection {
        Selection::AllFrom(from) => {
            let mut all = BTreeSet::from_iter(usages(view, (directory, from), PAGE + 1)?.into_iter().map(|row| row.0));
            all.extend(limits(view, (directory, from), PAGE + 1)?.into_iter().map(|row| row.0));
            (all.iter().copied().take(PAGE).collect(), all.into_iter().nth(PAGE))
        }
        Selection::Own => (caller.groups.iter().copied().map(Owner::Group).chain(own.owners()).collect(), None),
        Selection::OfNewFile => {
            let parent = rows::inode(view, inode)?.filter(|row| row.is_directory());
            (parent.map_or(own, |row| own.in_directory(row.mode, row.gid)).owners().into(), None)
        }
    })
}

/// The path of a directory that counts by owner.
pub fn path_of(view: &dyn View, directory: InodeId) -> Result<String, Fault> {
    let quota_domain = describe(view, directory, rows::domain(view, directory)?.unwrap_or_default())?;
    Ok(with_paths(view, vec![quota_domain])?.iter().map(|(path, _)| String::from_utf8_lossy(path)).collect())
}

/// The `count` owners with the most data, each with the path of its directory.
pub fn largest(view: &dyn View, count: usize) -> Result<Vec<(String, OwnerUsage)>, Fault> {
    let mut all = Vec::new();
    for (directory, _) in counting_directories(view)? {
        let page = usages(view, (directory, Owner::FIRST), SCANNED_MAX.saturating_sub(all.len()).max(1))?;
        all.extend(page.into_iter().map(|(owner, row)| (Reverse(row.bytes), directory, owner)));
    }
    all.sort_unstable();
    all.truncate(count);
    let directories = BTreeSet::from_iter(all.iter().map(|(_, directory, _)| *directory));
    let mut found = Vec::new();
    for directory in directories {
        let path = path_of(view, directory)?;
        for (.., owner) in all.iter().filter(|(_, of, _)| *of == directory) {
            found.push((path.clone(), usage_of(view, directory, *owner)?));
        }
    }
    Ok(found)
}
