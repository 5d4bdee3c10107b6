//! The rows of junctions and of transactions between metadata groups. A stub has only its inode's rows.

use dfs_proto::msg::groups::{GROUP_INODES, GroupId};
use dfs_proto::msg::junctions::{JunctionId, TargetState};
use dfs_proto::msg::policy::Policy;
use dfs_proto::{InodeId, Name, SnapshotId};
use serde::{Deserialize, Serialize};

use super::history::{FORMER_GATES, GATES, SPAN, TARGET, all};
use super::{InodeRow, XattrRow, get, row};
use crate::state::view::{Fault, Table, View};

/// Later transactions have higher IDs, also after a restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub struct TransactionId(pub u64);

/// Exists from a group's first transaction on.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct TransactionsRow {
    /// No client has changed anything since this transaction's `Pause`.
    pub paused: Option<TransactionId>,
    /// In group 0: the latest transaction. All earlier ones are decided.
    pub last: TransactionId,
    pub is_undecided: bool,
    /// In group 0: the serial number of the latest junction.
    pub serial: u32,
    /// In the other groups: whether group 0 has compliance locks.
    pub has_compliance_locks: bool,
    /// In the other groups: the last snapshot before the latest copy of the gates.
    pub gated: SnapshotId,
}

row!(TransactionsRow in Counters, key() = [b"transactions"]);

impl TransactionsRow {
    pub fn undecided(&self) -> Option<TransactionId> {
        self.is_undecided.then_some(self.last)
    }
}

/// The marks of the latest requests that added junctions, oldest first.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct MarksRow(pub Vec<(u64, JunctionId)>);

row!(MarksRow in Counters, key() = [b"junction marks"]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TargetRow {
    pub state: TargetState,
    /// The latest transaction that prepared the target.
    pub transaction: TransactionId,
    pub path: Vec<u8>,
    pub place: (InodeId, Name),
    /// What was set on the junction itself. The target's domain has this policy, completed by the inherited one.
    pub own_policy: Policy,
    pub inherited: Inherited,
}

/// What a target has copied from the directories above its stub.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Inherited {
    pub policy: Policy,
    /// The highest number in the junction's `FormerGatesRow` that the target has applied.
    pub former_gates: u64,
}

row!(TargetRow in History, key(junction: JunctionId) = [TARGET, junction]);

impl TargetRow {
    pub fn is_prepared(&self) -> bool {
        matches!(self.state, TargetState::Opening | TargetState::Closing)
    }

    pub fn takes_entries(&self) -> bool {
        matches!(self.state, TargetState::Opening | TargetState::Open)
    }
}

/// A snapshot that spans groups. Group 0 lists all its junctions, and another group its own.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SpanRow {
    pub transaction: TransactionId,
    pub junctions: Vec<JunctionId>,
}

row!(SpanRow in History, key(snapshot: SnapshotId) = [SPAN, snapshot]);

/// The permissions of a directory above a stub that some users may not search. The default admits only root.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Gate {
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub acl: Option<XattrRow>,
}

/// The gates of a target, each with the first and the last snapshot to which it applies.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct GatesRow(pub Vec<(Gate, SnapshotId, SnapshotId)>);

row!(GatesRow in History, key(junction: JunctionId) = [GATES, junction]);

/// In group 0: the gates that a junction had before its latest changes, each with an increasing number.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FormerGatesRow(pub Vec<(u64, Gate)>);

row!(FormerGatesRow in History, key(junction: JunctionId) = [FORMER_GATES, junction]);

pub fn transactions(view: &dyn View) -> Result<Option<TransactionsRow>, Fault> {
    get(view, &TransactionsRow::key())
}

/// In a cluster with one group, an ordinary inode can have a stub's number.
pub fn is_stub(view: &dyn View, inode: InodeId) -> Result<bool, Fault> {
    Ok(JunctionId::of_stub(inode).is_some() && transactions(view)?.is_some())
}

/// The junctions of the present tree, in order.
pub fn stubs(view: &dyn View) -> Result<Vec<JunctionId>, Fault> {
    let mut found = Vec::new();
    if transactions(view)?.is_some() {
        let [start, end] = [JunctionId::new(GroupId::FIRST, 0).stub(), InodeId(GROUP_INODES)].map(InodeRow::key);
        view.scan(Table::Inodes, start.bytes(), end.bytes(), &mut |key, _| {
            found.extend(InodeRow::inode_of_key(key).and_then(JunctionId::of_stub));
            true
        })?;
    }
    Ok(found)
}

/// Reads nothing unless the inode has a target's number.
pub fn target(view: &dyn View, inode: InodeId) -> Result<Option<TargetRow>, Fault> {
    JunctionId::of_target(inode).map_or(Ok(None), |junction| get(view, &TargetRow::key(junction)))
}

pub fn targets(view: &dyn View) -> Result<Vec<(JunctionId, TargetRow)>, Fault> {
    all(view, TARGET, JunctionId)
}

pub fn span(view: &dyn View, snapshot: SnapshotId) -> Result<Option<SpanRow>, Fault> {
    get(view, &SpanRow::key(snapshot))
}

pub fn spans(view: &dyn View) -> Result<Vec<(SnapshotId, SpanRow)>, Fault> {
    all(view, SPAN, SnapshotId)
}
