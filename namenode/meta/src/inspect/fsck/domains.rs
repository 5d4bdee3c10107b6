//! Recounts the usage of every domain, and checks the members and the queue of reviews.

use std::collections::BTreeMap;

use dfs_proto::InodeId;

use super::Findings;
use crate::machine::domain::{charge_of, inherited, inherited_counting};
use crate::state::rows::owners::{charged_in, is_active};
use crate::state::rows::{self, Charge, DirIndexRow, DomainRow, DueRow, LifecycleRow, MemberRow, WalkRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let Some(domains_row) = rows::quota_domains(view)? else { return Ok(()) };
    if found.is_partial() {
        rows::for_each(view, &[], InodeId, |inode, member: MemberRow| {
            check_member(view, inode, &member, found).map(drop)
        })?;
        return check_entries(view, domains_row.walks, found);
    }
    let mut domains: BTreeMap<InodeId, (DomainRow, Charge)> = BTreeMap::new();
    rows::domains_from(view, InodeId(0), &mut |directory, row| {
        domains.insert(directory, (row, Charge::default()));
        Ok(true)
    })?;
    let walks = recount(view, &mut domains, found)?;
    if walks != domains_row.walks {
        found.broken(format!("{walks} walks are pending, but the counter is {}", domains_row.walks));
    }
    for (directory, (row, counted)) in &domains {
        if row.total != *counted {
            let text = format!("directory {directory} has the usage {:?}, but a recount gives {counted:?}", row.total);
            found.broken_inode(*directory, text);
        }
        if counted.members == 0 && rows::retained::total(view, *directory)?.roots == 0 {
            found.broken_inode(*directory, format!("the domain of directory {directory} has no members"));
        }
    }
    let mut active = 0;
    for (directory, (row, _)) in &domains {
        active += usize::from(is_active(view, *directory, row)?);
    }
    if active != domains_row.domains as usize {
        found.broken(format!(
            "{active} directories have a quota or a policy, but the counter is {}",
            domains_row.domains
        ));
    }
    check_entries(view, walks, found)?;
    super::owners::check(view, found)?;
    check_reviews(view, found)
}

fn check_entries(view: &dyn View, walks: u64, found: &mut Findings) -> Result<(), Fault> {
    let checks_nesting = walks == 0 && rows::removals(view)?.is_empty();
    let trash = rows::trash(view)?.and_then(|row| row.directory);
    rows::for_each(view, &[], InodeId, |parent, entry: DirIndexRow| {
        check_entry(view, (parent, &entry), trash, checks_nesting, found)
    })
}

/// Returns what the inode should be charged, if it exists.
fn check_member(
    view: &dyn View,
    inode: InodeId,
    member: &MemberRow,
    found: &mut Findings,
) -> Result<Option<Charge>, Fault> {
    let charge = rows::inode(view, inode)?.map(|row| charge_of(member, &row));
    if charge != Some(member.charge) {
        found.broken_inode(inode, format!("inode {inode} is charged {:?} instead of {charge:?}", member.charge));
    }
    if member.walk.is_some() && rows::get(view, &WalkRow::key(inode))?.is_none() {
        found.broken_inode(inode, format!("the walk of inode {inode} is not queued"));
    }
    Ok(charge)
}

/// Adds every member to its domains. Returns the number of pending walks.
fn recount(
    view: &dyn View,
    domains: &mut BTreeMap<InodeId, (DomainRow, Charge)>,
    found: &mut Findings,
) -> Result<u64, Fault> {
    let mut walks = 0u64;
    rows::for_each(view, &[], InodeId, |inode, member: MemberRow| {
        let charge = check_member(view, inode, &member, found)?;
        walks += u64::from(member.walk.is_some());
        let mut next = member.domain;
        for _ in 0..domains.len() {
            let Some((row, counted)) = next.and_then(|domain| domains.get_mut(&domain)) else { break };
            *counted = counted.plus(charge.unwrap_or_default());
            next = row.parent;
        }
        if let Some(domain) = next {
            found.broken_inode(inode, format!("domain {domain} of inode {inode} is missing or lies within itself"));
        }
        Ok(())
    })?;
    let mut queued = 0;
    rows::walks_from(view, InodeId(0), &mut |_| {
        queued += 1;
        Ok(true)
    })?;
    if queued != walks {
        found.broken(format!("{queued} walks are queued, but {walks} are pending"));
    }
    Ok(walks)
}

/// An entry's inode must have the domain and the policy that it inherits.
fn check_entry(
    view: &dyn View,
    (parent, entry): (InodeId, &DirIndexRow),
    trash: Option<InodeId>,
    checks_nesting: bool,
    found: &mut Findings,
) -> Result<(), Fault> {
    let (inode, above, member) = (entry.inode, rows::member(view, parent)?, rows::member(view, entry.inode)?);
    if above.walk.is_some() || member.ambiguous || Some(inode) == trash {
        return Ok(());
    }
    let is_nested_wrongly = checks_nesting
        && member.domain == Some(inode)
        && rows::domain(view, inode)?.is_some_and(|row| row.parent != above.domain);
    let is_right = inherited(view, &above, inode, entry.kind)? == (member.domain, member.policy)
        && (member.domain.is_none()
            || inherited_counting(view, (inode, member.domain), charged_in(view, parent)?)?
                == charged_in(view, inode)?);
    if is_right && !is_nested_wrongly && member.trashed_bytes.is_none() {
        return Ok(());
    }
    if rows::parent_of(view, parent)?.is_none_or(|above| Some(above) != trash) {
        found.broken_inode(inode, format!("inode {inode} does not have the quota or policy of directory {parent}"));
    }
    Ok(())
}

fn check_reviews(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    rows::all_lifecycles(view, &mut |chunk, row| {
        if rows::chunk(view, chunk)?.is_none() {
            found.broken_chunk(chunk, format!("chunk {chunk} has a lifecycle but does not exist"));
        }
        if let Some(due_s) = row.due_s
            && rows::get(view, &DueRow::key(due_s, chunk))?.is_none()
        {
            found.broken_chunk(chunk, format!("the review of chunk {chunk} is not queued"));
        }
        Ok(())
    })?;
    rows::reviews_from(view, 0, &mut |due_s, chunk| {
        if rows::get(view, &LifecycleRow::key(chunk))?.is_none_or(|row| row.due_s != Some(due_s)) {
            found.broken_chunk(chunk, format!("chunk {chunk} is queued for a review that is not due"));
        }
        Ok(true)
    })
}
