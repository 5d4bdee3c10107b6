//! The link index agrees with the directories, partial snapshots with their roots, and locks with their counts.

use std::collections::BTreeMap;

use dfs_proto::msg::protection::RetentionMode;
use dfs_proto::{InodeId, SnapshotId};

use super::{Findings, tally};
use crate::machine::{groups, links};
use crate::state::rows::history::{RootNameRow, RootRow};
use crate::state::rows::links::{LinkIndexRow, LinkRow, Position, position_at};
use crate::state::rows::protection::{
    Lock, LockEndRow, Subject, count_ends, lock_clock, pinned, protections, visit_files,
};
use crate::state::rows::{self, DirIndexRow};
use crate::state::view::{Fault, Table, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let Some(index) = rows::get(view, &LinkIndexRow::key())? else { return Ok(()) };
    let is_indexed = |position| !matches!(index, LinkIndexRow::Building(next) if position >= next);
    let wrong = tally::compare::<(InodeId, Position)>(found, &mut |tally, _| {
        rows::try_scan_all::<DirIndexRow>(view, &mut |key, row| {
            let position = position_at(Table::DirIndex, key, 0)?;
            if is_indexed(position) && row.inode.snapshot().is_none() {
                tally.counted((row.inode, position), 1);
            }
            Ok(())
        })?;
        rows::try_scan_all::<LinkRow>(view, &mut |key, _| {
            let position = position_at(Table::Links, key, 8)?;
            if is_indexed(position) {
                tally.stored((rows::owner(Table::Links, key)?, position), 1);
            }
            Ok(())
        })
    })?;
    for tally::Mismatch { key: (inode, (parent, _)), stored, .. } in wrong {
        let fault = if stored == 0 { "lacks a" } else { "has a surplus" };
        found.broken_inode(inode, format!("the link index {fault} name of inode {inode} in directory {parent}"));
    }
    check_protections(view, found)?;
    super::junctions::check(view, found)?;
    check_roots(view, found)
}

fn check_roots(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let mut counted = BTreeMap::<_, u32>::new();
    for (directory, id, root) in rows::history::roots(view, (InodeId(0), SnapshotId(0)), InodeId::LAST, usize::MAX)? {
        *counted.entry(id).or_default() += 1;
        let named = rows::get(view, &RootNameRow::key(directory, &root.name))?;
        if named != Some(RootNameRow(id)) || rows::snapshot(view, id)?.is_none() {
            found.broken(format!("snapshot `{}` of directory {directory} lacks its name or its record", root.name));
        }
    }
    if !groups::group_of(&rows::totals(view)?).is_first() {
        counted.extend(rows::junctions::spans(view)?.into_iter().map(|(id, _)| (id, 0)));
    }
    if !rows::history::partials(view)?.into_iter().map(|(id, row)| (id, row.roots)).eq(counted) {
        found.broken("the directory snapshots do not match their stored counts".into());
    }
    Ok(())
}

fn check_protections(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let (mut locks, mut compliance) = (0, 0);
    let mut count = |subject: Subject, lock: Option<Lock>| -> Result<(), Fault> {
        if let Some(lock) = lock {
            locks += u64::from(rows::get(view, &LockEndRow::key(lock.due_ms, subject))?.is_some());
            compliance += u64::from(lock.mode == RetentionMode::Compliance);
        }
        Ok(())
    };
    for ((directory, id), row) in protections(view, Default::default(), usize::MAX)? {
        let has_root = directory == InodeId::ROOT || rows::get(view, &RootRow::key(directory, id))?.is_some();
        if !has_root || rows::snapshot(view, id)?.is_none() {
            found.broken(format!("snapshot {id} of directory {directory} has a lock or a hold, but does not exist"));
        }
        count(Subject::Snapshot((directory, id)), row.lock)?;
    }
    let mut counted = BTreeMap::<InodeId, u64>::new();
    visit_files(view, |file, row| {
        let path = links::path(view, file)?;
        if path.is_none() {
            found.broken_inode(file, format!("inode {file} has a lock or a hold, but has been removed"));
        }
        for (directory, _) in path.into_iter().flatten().rev() {
            let entries = counted.entry(directory).or_default();
            *entries += 1;
            if *entries > 1 {
                break;
            }
        }
        count(Subject::File(file), row.lock)
    })?;
    if !pinned(view)?.into_iter().map(|(directory, row)| (directory, row.0)).eq(counted) {
        found.broken("the locked files do not match the counts of their directories".into());
    }
    let (clock, indexed) = (lock_clock(view)?, count_ends(view)?);
    if (clock.locks, indexed, clock.compliance) != (locks, locks, compliance) {
        found.broken("the locks do not match their index or their stored counts".into());
    }
    Ok(())
}
