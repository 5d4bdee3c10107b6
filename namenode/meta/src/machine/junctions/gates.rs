//! Applies `private-history` to the directories above a junction. `consistency/groups.md`, section 18.10.

use dfs_proto::internal::junctions::JunctionId;
use dfs_proto::{Caller, InodeId, SnapshotId, Timestamp, XattrKinds};

use crate::machine::links;
use crate::machine::permission::{self, EXECUTE};
use crate::machine::tx::Tx;
use crate::state::acl::Which;
use crate::state::rows::junctions::{Gate, GatesRow};
use crate::state::rows::{self, InodeRow, XattrRow};
use crate::state::view::{Fault, Overlay, Table, View};

/// The gates of all junctions must fit in one message. Beyond either limit, a gate that admits only root replaces them.
const BYTES_MAX: usize = 640;
const ENDED_MAX: usize = 64;

/// More than a gate's encoded size without its ACL.
const FIXED_BYTES: usize = 20;

const NO_END: SnapshotId = SnapshotId(u64::MAX);

/// In group 0: the present gates of a junction.
pub(crate) fn above(view: &dyn View, junction: JunctionId) -> Result<Vec<Gate>, Fault> {
    let (mut gates, mut bytes) = (Vec::new(), 0);
    for (directory, _) in links::path(view, junction.stub())?.unwrap_or_default() {
        let Some(InodeRow { mode, uid, gid, .. }) = rows::inode(view, directory)? else { continue };
        let gate = Gate { mode, uid, gid, acl: rows::xattr(view, directory, &Which::Access.name()?)? };
        if (mode & 0o111 != 0o111 || gate.acl.is_some()) && !gates.contains(&gate) {
            bytes += FIXED_BYTES + gate.acl.as_ref().map_or(0, |acl| acl.value.as_bytes().len());
            gates.push(gate);
        }
    }
    Ok(if bytes > BYTES_MAX { vec![Gate::default()] } else { gates })
}

/// Both the old and the new gates apply to the snapshots after `gated`, because the time of the change is unknown.
pub(crate) fn record(tx: &mut Tx<'_>, junction: JunctionId, present: &[Gate], gated: SnapshotId) -> Result<(), Fault> {
    let GatesRow(old) = tx.get(&GatesRow::key(junction))?.unwrap_or_default();
    let (current, mut gates): (Vec<_>, Vec<_>) = old.into_iter().partition(|(.., last)| *last == NO_END);
    if current.iter().map(|(gate, ..)| gate).eq(present) {
        return Ok(());
    }
    let (newest, live) = (tx.snapshots.map_or(SnapshotId(0), |row| row.last), rows::snapshots(tx.view())?);
    gates.extend(current.into_iter().map(|(gate, first, _)| (gate, first, newest)));
    gates.retain(|(_, first, last)| live.iter().any(|(snapshot, _)| (first..=last).contains(&snapshot)));
    if gates.len() > ENDED_MAX {
        gates = vec![(Gate::default(), SnapshotId(0), newest)];
    }
    gates.extend(present.iter().map(|gate| (gate.clone(), SnapshotId(gated.0 + 1), NO_END)));
    tx.put(GatesRow::key(junction), &GatesRow(gates))
}

/// Whether the caller could reach this directory from group 0 when the snapshot was taken. Only a target has gates. For a
/// snapshot that spans groups, group 0 checks its own rows.
pub(crate) fn admitted(view: &dyn View, caller: &Caller, directory: InodeId, at: SnapshotId) -> Result<bool, Fault> {
    let Some(junction) = JunctionId::of_target(directory) else { return Ok(true) };
    let GatesRow(gates) = rows::get(view, &GatesRow::key(junction))?.unwrap_or_default();
    for (gate, ..) in gates.iter().filter(|(_, first, last)| (*first..=*last).contains(&at)) {
        let plain = InodeRow::empty_directory(InodeId::ROOT, gate.mode, gate.uid, Timestamp::default());
        let (mut row, mut with_acl) = (InodeRow { gid: gate.gid, ..plain }, Overlay::new(view));
        if let Some(acl) = &gate.acl {
            row.xattrs = XattrKinds::ACCESS_ACL;
            let key = XattrRow::key(directory, &Which::Access.name()?);
            with_acl.put(Table::Xattrs, key.into_bytes(), rows::encode(acl)?);
        }
        if !permission::allows(&with_acl, directory, &row, caller, EXECUTE)? {
            return Ok(rows::junctions::span(view, at)?.is_some());
        }
    }
    Ok(true)
}
