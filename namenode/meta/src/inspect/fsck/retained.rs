//! Recounts what snapshots and the trash retain of each domain.

use std::collections::BTreeMap;

use dfs_proto::InodeId;

use super::Findings;
use crate::machine::domain::trash_entry;
use crate::state::rows;
use crate::state::rows::history::RootRow;
use crate::state::rows::retained::{self, RecountRow, TotalRow, TrashOrderRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let mut own = BTreeMap::<InodeId, TotalRow>::new();
    let mut add = |domain: InodeId, total: TotalRow| {
        let sum = own.entry(domain).or_default();
        *sum = sum.plus(total);
    };
    let mut bytes = count_extents(view, found)?;
    for (directory, row) in retained::counted_roots(view, usize::MAX)? {
        let counted = bytes.remove(&directory).unwrap_or(0);
        let has_moved = rows::inode(view, directory)?.is_some() && rows::member(view, directory)?.domain != row.domain;
        if counted != row.bytes || has_moved {
            let text =
                format!("the snapshots of directory {directory} are charged {row:?}, but retain {counted} bytes");
            found.broken_inode(directory, text);
        }
        row.domain.into_iter().for_each(|domain| add(domain, row.total()));
    }
    for directory in bytes.into_keys() {
        found.broken_inode(directory, format!("the snapshots of directory {directory} have extents but no total"));
    }
    retained::all_trashed(view, &mut |inode, row| {
        let expected = trash_entry(&rows::member(view, inode)?, rows::inode(view, inode)?.as_ref());
        let is_listed = rows::get(view, &TrashOrderRow::key(&row))? == Some(TrashOrderRow(inode));
        if expected != Some((row.domain, row.bytes)) || !is_listed {
            found.broken_inode(inode, format!("inode {inode} has a wrong record of its size in the trash: {row:?}"));
        }
        add(row.domain, row.total());
        Ok(())
    })?;
    let counted = with_nested(view, own, found)?;
    let stored: BTreeMap<_, _> = retained::totals(view)?.into_iter().collect();
    for domain in stored.keys().chain(counted.keys().filter(|domain| !stored.contains_key(domain))) {
        let (stored, counted) = (stored.get(domain), counted.get(domain));
        if stored != counted {
            found.broken_inode(
                *domain,
                format!("directory {domain} retains {stored:?}, but a recount gives {counted:?}"),
            );
        }
    }
    Ok(())
}

/// The bytes of the counted extents, by directory.
fn count_extents(view: &dyn View, found: &mut Findings) -> Result<BTreeMap<InodeId, u64>, Fault> {
    let (mut bytes, mut checked) = (BTreeMap::new(), None);
    retained::all_counted_extents(view, &mut |root @ (directory, snapshot), len| {
        *bytes.entry(directory).or_default() += u64::from(len);
        if checked.replace(root) != Some(root)
            && rows::get(view, &RootRow::key(directory, snapshot))?.is_none()
            && rows::get(view, &RecountRow::key(root))?.is_none()
        {
            found.broken_inode(directory, format!("the removed snapshot {snapshot} still counts against a quota"));
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Adds each domain's own total to the domains above it.
fn with_nested(
    view: &dyn View,
    own: BTreeMap<InodeId, TotalRow>,
    found: &mut Findings,
) -> Result<BTreeMap<InodeId, TotalRow>, Fault> {
    let mut sums = BTreeMap::<InodeId, TotalRow>::new();
    for (nearest, total) in own {
        let (mut next, mut seen) = (Some(nearest), Vec::new());
        while let Some(domain) = next {
            let Some(row) = rows::domain(view, domain)?.filter(|_| !seen.contains(&domain)) else {
                found.broken_inode(
                    domain,
                    format!("domain {domain} retains data, but is missing or lies within itself"),
                );
                break;
            };
            let sum = sums.entry(domain).or_default();
            *sum = sum.plus(total);
            seen.push(domain);
            next = row.parent;
        }
    }
    Ok(sums)
}
