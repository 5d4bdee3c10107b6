//! Applies `private-history` to the directories above a junction. `consistency/groups.md`, section 18.10.

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, InodeId, SnapshotId, Timestamp, XattrKinds};
use serde::{Deserialize, Serialize};

use crate::machine::permission::{self, EXECUTE};
use crate::machine::tx::Tx;
use crate::machine::{groups, links};
use crate::state::acl::Which;
use crate::state::rows::junctions::{FormerGatesRow, Gate, GatesRow};
use crate::state::rows::{self, InodeRow, XattrRow};
use crate::state::view::{Fault, Overlay, Table, View};

/// The gates of all junctions must fit in one message. Beyond either limit, a gate that admits only root replaces them.
const BYTES_MAX: usize = 640;
const ENDED_MAX: usize = 64;

/// More than a gate's encoded size without its ACL.
const FIXED_BYTES: usize = 20;

const NO_END: SnapshotId = SnapshotId(u64::MAX);

/// What group 0 tells a target about its gates.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct Update {
    present: Vec<Gate>,
    /// The gates that have ended since the last update.
    former: Vec<Gate>,
    /// The number of the last of those.
    pub number: Option<u64>,
}

impl Update {
    /// `seen` is the last number that the target has applied.
    pub fn read(view: &dyn View, junction: JunctionId, seen: u64) -> Result<Update, Fault> {
        let present = above(view, junction)?;
        let FormerGatesRow(mut former) = rows::get(view, &FormerGatesRow::key(junction))?.unwrap_or_default();
        let is_restored = former.last().is_some_and(|(number, _)| *number < seen);
        former.retain(|(number, gate)| (is_restored || *number > seen) && !present.contains(gate));
        let number = former.last().map(|(number, _)| *number);
        let former: Vec<_> = former.into_iter().map(|(_, gate)| gate).collect();
        let former = if fit(present.iter().chain(&former)) { former } else { vec![Gate::default()] };
        Ok(Update { present, former, number })
    }
}

pub fn size_bytes(gate: &Gate) -> usize {
    FIXED_BYTES + gate.acl.as_ref().map_or(0, |acl| acl.value.as_bytes().len())
}

fn fit<'a>(gates: impl IntoIterator<Item = &'a Gate>) -> bool {
    gates.into_iter().map(size_bytes).sum::<usize>() <= BYTES_MAX
}

fn is_gate(row: &InodeRow) -> bool {
    row.mode & 0o111 != 0o111 || row.xattrs.contains(XattrKinds::ACCESS_ACL)
}

/// `None` if all users may search the directory.
pub fn of_directory(view: &dyn View, directory: InodeId) -> Result<Option<Gate>, Fault> {
    let Some(InodeRow { mode, uid, gid, .. }) = rows::inode(view, directory)?.filter(is_gate) else { return Ok(None) };
    Ok(Some(Gate { mode, uid, gid, acl: rows::xattr(view, directory, &Which::Access.name()?)? }))
}

/// In group 0: the present gates of a junction.
fn above(view: &dyn View, junction: JunctionId) -> Result<Vec<Gate>, Fault> {
    on_path(view, &links::path(view, junction.stub())?.unwrap_or_default())
}

pub fn on_path(view: &dyn View, path: &[links::Link]) -> Result<Vec<Gate>, Fault> {
    let mut gates = Vec::new();
    for (directory, _) in path {
        let Some(gate) = of_directory(view, *directory)? else { continue };
        if !gates.contains(&gate) {
            gates.push(gate);
        }
    }
    Ok(if fit(&gates) { gates } else { vec![Gate::default()] })
}

/// Precedes every operation, and saves the gates that it may end.
pub(crate) fn save_former(tx: &mut Tx<'_>, op: &Op) -> Result<(), Fault> {
    if !tx.has_transactions || !groups::group_of(&tx.totals).is_first() {
        return Ok(());
    }
    let directories = match op {
        Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
            let row = rows::inode(tx.view(), *inode)?;
            [row.filter(|row| row.is_directory() && is_gate(row)).map(|_| *inode), None]
        }
        Op::Rename { from_parent, from_name, to_parent, to_name, .. } if from_parent != to_parent => [
            super::directory_named(tx.view(), *from_parent, from_name)?,
            super::directory_named(tx.view(), *to_parent, to_name)?,
        ],
        _ => return Ok(()),
    };
    for directory in directories.into_iter().flatten() {
        for junction in super::below(tx.view(), directory)? {
            let (key, present) = (FormerGatesRow::key(junction), above(tx.view(), junction)?);
            if !present.is_empty() {
                let row = with_gates(tx.get(&key)?.unwrap_or_default(), present, tx.now);
                tx.put(key, &row)?;
            }
        }
    }
    Ok(())
}

/// The numbers follow the time, so that a restored group 0 does not repeat them.
fn with_gates(FormerGatesRow(mut all): FormerGatesRow, gates: Vec<Gate>, now: Timestamp) -> FormerGatesRow {
    let number = all.last().map_or(1, |(last, _)| last + 1).max(now.as_millis().max(0) as u64);
    all.retain(|(_, gate)| !gates.contains(gate));
    all.extend(gates.into_iter().map(|gate| (number, gate)));
    let mut dropped = None;
    while !fit(all.iter().map(|(_, gate)| gate)) {
        dropped = Some((all.remove(0).0, Gate::default()));
    }
    FormerGatesRow(dropped.into_iter().chain(all).collect())
}

/// All old and new gates apply to the snapshots after `gated`, because the times of the changes are unknown.
pub(crate) fn record(tx: &mut Tx<'_>, junction: JunctionId, update: &Update, gated: SnapshotId) -> Result<(), Fault> {
    let Update { present, former, .. } = update;
    let GatesRow(old) = tx.get(&GatesRow::key(junction))?.unwrap_or_default();
    let (current, mut gates): (Vec<_>, Vec<_>) = old.into_iter().partition(|(.., last)| *last == NO_END);
    if former.is_empty() && current.iter().map(|(gate, ..)| gate).eq(present) {
        return Ok(());
    }
    let (newest, live) = (tx.snapshots.map_or(SnapshotId(0), |row| row.last), rows::snapshots(tx.view())?);
    gates.extend(current.into_iter().map(|(gate, first, _)| (gate, first, newest)));
    gates.extend(former.iter().map(|gate| (gate.clone(), SnapshotId(gated.0 + 1), newest)));
    gates.retain(|(_, first, last)| live.iter().any(|(snapshot, _)| (first..=last).contains(&snapshot)));
    if gates.len() > ENDED_MAX {
        gates = vec![(Gate::default(), SnapshotId(0), newest)];
    }
    gates.extend(present.iter().map(|gate| (gate.clone(), SnapshotId(gated.0 + 1), NO_END)));
    tx.put(GatesRow::key(junction), &GatesRow(gates))
}

/// Whether group 0 has yet to report the gates that this directory had when the snapshot was taken.
pub(crate) fn are_unknown(view: &dyn View, directory: InodeId, at: SnapshotId) -> Result<bool, Fault> {
    Ok(JunctionId::of_target(directory).is_some()
        && rows::junctions::transactions(view)?.is_some_and(|row| at > row.gated)
        && rows::junctions::span(view, at)?.is_none())
}

/// Whether the caller could reach this directory from group 0 when the snapshot was taken. Only a target has gates. For a
/// snapshot that spans groups, group 0 checks its own rows.
pub(crate) fn admitted(view: &dyn View, caller: &Caller, directory: InodeId, at: SnapshotId) -> Result<bool, Fault> {
    let Some(junction) = JunctionId::of_target(directory) else { return Ok(true) };
    let GatesRow(gates) = rows::get(view, &GatesRow::key(junction))?.unwrap_or_default();
    for (gate, ..) in gates.iter().filter(|(_, first, last)| (*first..=*last).contains(&at)) {
        if !admits(view, gate, caller)? {
            return Ok(rows::junctions::span(view, at)?.is_some());
        }
    }
    Ok(true)
}

pub(crate) fn admits(view: &dyn View, gate: &Gate, caller: &Caller) -> Result<bool, Fault> {
    let (view, row) = as_root_directory(view, gate)?;
    permission::allows(&view, InodeId::ROOT, &row, caller, EXECUTE)
}

/// A state and a row in which the root directory has the gate's permissions.
pub(crate) fn as_root_directory<'v>(view: &'v dyn View, gate: &Gate) -> Result<(Overlay<'v>, InodeRow), Fault> {
    let plain = InodeRow::empty_directory(InodeId::ROOT, gate.mode, gate.uid, Timestamp::default());
    let (mut row, mut with_acl) = (InodeRow { gid: gate.gid, ..plain }, Overlay::new(view));
    if let Some(acl) = &gate.acl {
        row.xattrs = XattrKinds::ACCESS_ACL;
        let key = XattrRow::key(InodeId::ROOT, &Which::Access.name()?);
        with_acl.put(Table::Xattrs, key.into_bytes(), rows::encode(acl)?);
    }
    Ok((with_acl, row))
}
