//! What group 0 sends to the other groups so that they can check confined keys. `consistency/groups.md`, section 18.12.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::machine::history::tombstones;
use dfs_meta::machine::junctions::{self, gates};
use dfs_meta::machine::pre_images::{SnapshotView, coverage};
use dfs_meta::machine::scope::ancestors::{FIRST_ROOT, is_first_group, is_foreign};
use dfs_meta::machine::scope::copies::AccessCommand;
use dfs_meta::machine::{links, removal};
use dfs_meta::state::rows::access::{AncestorsRow, PartRow, copied_subtrees};
use dfs_meta::state::rows::junctions::{Gate, TransactionId, span, spans, stubs, transactions};
use dfs_meta::state::rows::{self, KeyStartRow, Row, ScopedRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};
use dfs_proto::msg::meta::Op;
use dfs_proto::{InodeId, Name, NodeId, SnapshotId, XattrKinds};
use serde::{Deserialize, Serialize};

/// The gates in one row of ancestors. With `ROWS_PER_COMMAND`, a command stays far below the size of a frame.
const GATE_BYTES_MAX: usize = 16 << 10;
const ROWS_PER_COMMAND: usize = 16;

/// The parts and the moved keys in one copy. The next copies have the rest.
const PER_COPY: usize = 64;

/// Stands for a directory that is no key's root.
const UNNAMED: InodeId = InodeId(u64::MAX);

/// What a group tells group 0 before a copy.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct AccessReport {
    /// The parts without a `PartRow`.
    parts: Vec<(SnapshotId, TransactionId)>,
    /// The keys that a restore has moved, with their old and new subtrees.
    moved: Vec<(NodeId, InodeId, InodeId)>,
}

impl AccessReport {
    pub fn read(view: &dyn View) -> Result<AccessReport, Fault> {
        let mut report = AccessReport::default();
        for (snapshot, row) in spans(view)? {
            if view.get(PartRow::TABLE, PartRow::key(snapshot).bytes())?.is_none() {
                report.parts.push((snapshot, row.transaction));
            }
        }
        for (key, copied) in copied_subtrees(view)? {
            let own = rows::key_info(view, key)?.and_then(|info| info.scope.subtree);
            report.moved.extend(own.filter(|own| *own != copied.0).map(|own| (key, copied.0, own)));
        }
        report.moved.truncate(PER_COPY);
        Ok(report)
    }

    /// The commands with which group 0 follows the restores. A group can move a key only between its own directories.
    pub fn rebinds(&self, group: GroupId) -> Vec<AccessCommand> {
        let own = self.moved.iter().filter(|(_, from, to)| [*from, *to].map(GroupId::of_inode) == [group; 2]);
        own.map(|&(key, from, to)| AccessCommand::Rebind { key, from, to }).collect()
    }

    /// In group 0: the commands for the group that sent the report. In safe mode they are only the keys, because the tree
    /// may come from the wrong backup.
    pub fn answer(&self, view: &dyn View, group: GroupId, in_safe_mode: bool) -> Result<Vec<AccessCommand>, Fault> {
        let mut keys = rows::key_infos(view, NodeId(RESTRICTED_IDS.start), usize::MAX)?;
        keys.retain(|key| key.scope.is_confined());
        let mut commands = Vec::new();
        if !keys.is_empty() && !in_safe_mode {
            commands = describe_tree(view, group, &keys)?;
            for &(snapshot, transaction) in self.parts.iter().rev().take(PER_COPY) {
                if let Some(row) = span(view, snapshot)?.filter(|row| row.transaction == transaction) {
                    let own = row.junctions.into_iter().filter(|junction| junction.group() == group);
                    commands.push(AccessCommand::Part(snapshot, transaction, describe_part(view, snapshot, own)?));
                }
            }
        }
        for key in keys {
            let has_all_history = rows::get(view, &KeyStartRow::key(key.id))?.is_none();
            commands.push(match rows::key_groups(view, key.id)? {
                Some(groups) => AccessCommand::UserKey { key, groups, has_all_history },
                None => AccessCommand::Key { key, has_all_history },
            });
        }
        Ok(commands)
    }
}

/// The ancestors of the root, of the group's stubs, and of the directories whose snapshots have parts in the group.
fn describe_tree(view: &dyn View, group: GroupId, keys: &[KeyInfo]) -> Result<Vec<AccessCommand>, Fault> {
    let is_own = |junction: &JunctionId| junction.group() == group;
    let mut directories: BTreeSet<_> = stubs(view)?.into_iter().filter(is_own).map(JunctionId::stub).collect();
    directories.insert(InodeId::ROOT);
    let mut spanning = BTreeMap::from_iter(spans(view)?);
    spanning.retain(|_, row| row.junctions.iter().any(is_own));
    if !spanning.is_empty() {
        let roots = rows::history::roots(view, Default::default(), InodeId::LAST, usize::MAX)?.into_iter();
        directories.extend(roots.filter(|(_, snapshot, _)| spanning.contains_key(snapshot)).map(|(root, ..)| root));
    }
    let subtrees = keys.iter().filter_map(|key| key.scope.subtree).collect();
    let described = directories.iter().map(|directory| Ok((*directory, ancestors(view, *directory, &subtrees)?)));
    let described = described.collect::<Result<Vec<_>, Fault>>()?;
    let pages = described.chunks(ROWS_PER_COMMAND).map(|page| AccessCommand::Ancestors(page.to_vec()));
    Ok([AccessCommand::Keep(directories)].into_iter().chain(pages).collect())
}

fn ancestors(view: &dyn View, directory: InodeId, subtrees: &BTreeSet<InodeId>) -> Result<AncestorsRow, Fault> {
    let Some(last) = tombstones::ancestry(view, directory)? else { return Ok(AncestorsRow::default()) };
    let mut path = Vec::new();
    for above in links::path(view, last.anchor)?.into_iter().flatten().map(|(above, _)| above).chain([last.anchor]) {
        match gates::of_directory(view, above)? {
            gate if above == InodeId::ROOT => path.push((FIRST_ROOT, gate)),
            None if !subtrees.contains(&above) => {}
            gate => path.push((above, gate)),
        }
    }
    for (removed, _) in &last.removed {
        path.extend(gates::of_directory(&last.view, *removed)?.map(|gate| (UNNAMED, Some(gate))));
    }
    // Only root and the last owner reach the snapshots of a removed directory.
    if let Some(row) = rows::inode(&last.view, directory)?.filter(|_| !last.removed.is_empty()) {
        path.push((UNNAMED, Some(Gate { mode: 0o700, uid: row.uid, ..Gate::default() })));
    }
    let mut bytes = 0;
    for gate in path.iter_mut().rev().filter_map(|(_, gate)| gate.as_mut()) {
        bytes += gates::size_bytes(gate);
        if bytes > GATE_BYTES_MAX {
            *gate = Gate::default();
        }
    }
    path.dedup_by(|lower, upper| lower.1 == upper.1 && !subtrees.contains(&lower.0));
    Ok(AncestorsRow(path))
}

fn describe_part(
    view: &dyn View,
    snapshot: SnapshotId,
    junctions: impl Iterator<Item = JunctionId>,
) -> Result<PartRow, Fault> {
    let (snapshot_view, mut part) = (SnapshotView::at(view, snapshot)?, PartRow::default());
    if !coverage::is_partial(view, snapshot)? {
        return Ok(part);
    }
    for junction in junctions {
        let path = links::path(&snapshot_view, junction.stub())?.unwrap_or_default();
        for (depth, (above, _)) in path.iter().enumerate() {
            if snapshot_view.is_root(*above)? {
                part.directory = Some(*above);
                part.gates.insert(junction, gates::on_path(&snapshot_view, &path[depth..])?);
                break;
            }
        }
    }
    Ok(part)
}

pub fn has_restricted_keys(view: &dyn View) -> Result<bool, Fault> {
    Ok(rows::get(view, &ScopedRow::key())?.is_some())
}

/// In group 0: the other groups in which a key can reach anything.
pub fn groups_in_scope(view: &dyn View, scope: Scope) -> Result<BTreeSet<GroupId>, Fault> {
    Ok(match scope.subtree.filter(|subtree| *subtree != InodeId::ROOT) {
        None => rows::groups::list(view)?.iter().map(|entry| entry.group()).collect(),
        Some(subtree) if is_foreign(view, subtree)? => BTreeSet::from([GroupId::of_inode(subtree)]),
        Some(subtree) => junctions::below(view, subtree)?.into_iter().map(JunctionId::group).collect(),
    })
}

/// The inodes whose permissions an operation changes, and the names that it moves to another directory.
#[derive(Default)]
pub struct AccessChanges<'a> {
    inodes: Vec<InodeId>,
    names: Vec<(InodeId, &'a Name)>,
}

impl<'a> AccessChanges<'a> {
    /// `None` if there are none.
    pub fn of(op: &'a Op) -> Option<AccessChanges<'a>> {
        let mut changes = AccessChanges::default();
        match op {
            Op::Batch { steps } => steps.iter().for_each(|step| changes.add(&step.op)),
            _ => changes.add(op),
        }
        (!changes.inodes.is_empty() || !changes.names.is_empty()).then_some(changes)
    }

    fn add(&mut self, op: &'a Op) {
        match op {
            Op::SetAttr { inode, set, .. } if set.mode.is_some() || set.uid.is_some() || set.gid.is_some() => {
                self.inodes.push(*inode);
            }
            Op::SetXattr { inode, name, .. } | Op::RemoveXattr { inode, name, .. }
                if name.kind() == XattrKinds::ACCESS_ACL =>
            {
                self.inodes.push(*inode);
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, .. } if from_parent != to_parent => {
                // A repeated request finds the entry under its new name.
                self.names.extend([(*from_parent, from_name), (*to_parent, to_name)]);
            }
            _ => {}
        }
    }

    /// The groups that have a junction at or below them, before the operation.
    pub fn groups(self, view: &dyn View) -> Result<BTreeSet<GroupId>, Fault> {
        let (mut inodes, mut tops, mut groups) = (self.inodes, Vec::new(), BTreeSet::new());
        if transactions(view)?.is_none() || !has_restricted_keys(view)? || !is_first_group(view)? {
            return Ok(groups);
        }
        for (parent, name) in self.names {
            inodes.extend(rows::dentry(view, parent, name)?.map(|entry| entry.inode));
        }
        for inode in inodes {
            // A directory with two links has no subdirectory.
            let has_subdirectory = rows::inode(view, inode)?.is_some_and(|row| row.is_directory() && row.nlink != 2);
            tops.extend((has_subdirectory || JunctionId::of_stub(inode).is_some()).then_some(inode));
        }
        for junction in if tops.is_empty() { Vec::new() } else { stubs(view)? } {
            if tops.contains(&InodeId::ROOT) || removal::lies_in(view, junction.stub(), &tops)? {
                groups.insert(junction.group());
            }
        }
        Ok(groups)
    }
}
