//! The second phase. Group 0 keeps no list of decisions: a stub or a snapshot is the record of its own commit.

use std::collections::BTreeMap;

use dfs_proto::SnapshotId;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::{JunctionId, TargetState};
use dfs_proto::msg::policy::Policy;
use dfs_proto::settings::Setting;
use serde::{Deserialize, Serialize};

use crate::machine::junctions::{gates, policy_at, spans, targets};
use crate::machine::links;
use crate::machine::tx::{Failure, Tx};
use crate::state::rows::junctions::{self, Inherited, TargetRow, TransactionId, TransactionsRow};
use crate::state::rows::{self, protection};
use crate::state::view::{Fault, View};

/// The parts that one command removes.
const DROPPED_MAX: usize = 256;

/// What a group has that depends on group 0's decisions.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Inquiry {
    /// The highest ID in the targets' rows. A restored group 0 may be behind it.
    pub newest: TransactionId,
    prepared: Vec<(JunctionId, TransactionId)>,
    parts: Vec<(SnapshotId, TransactionId)>,
    inherited: BTreeMap<JunctionId, Inherited>,
    /// A snapshot awaits its gates, so group 0 must first recall the delegations that can hide a change of them.
    pub awaits_gates: bool,
    last_snapshot: SnapshotId,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Outcomes {
    /// Each with whether the stub exists.
    targets: Vec<(JunctionId, TransactionId, bool)>,
    dropped: Vec<(SnapshotId, TransactionId)>,
    has_compliance_locks: bool,
    gates: BTreeMap<JunctionId, gates::Update>,
    last_snapshot: SnapshotId,
}

impl Inquiry {
    pub fn read(view: &dyn View) -> Result<Inquiry, Fault> {
        let targets = junctions::targets(view)?;
        let newest = targets.iter().map(|(_, row)| row.transaction).max().unwrap_or_default();
        let open = targets.iter().filter(|(_, row)| !matches!(row.state, TargetState::Removed(_)));
        let inherited = open.map(|(junction, row)| (*junction, row.inherited.clone())).collect();
        let last_snapshot = rows::snapshots_row(view)?.map_or(SnapshotId(0), |row| row.last);
        let has_new = junctions::transactions(view)?.is_some_and(|row| row.gated < last_snapshot);
        let prepared = targets.into_iter().filter(|(_, row)| row.is_prepared());
        Ok(Inquiry {
            newest,
            prepared: prepared.map(|(junction, row)| (junction, row.transaction)).collect(),
            parts: junctions::spans(view)?.into_iter().map(|(number, row)| (number, row.transaction)).collect(),
            inherited,
            awaits_gates: has_new && rows::setting(view, Setting::PrivateHistory)? != 0,
            last_snapshot,
        })
    }

    /// In group 0: the junctions whose targets must inherit another policy.
    pub fn new_policies(&self, view: &dyn View) -> Result<Vec<(JunctionId, Policy)>, Fault> {
        let mut found = Vec::new();
        for (junction, inherited) in &self.inherited {
            let Some((parent, _)) = links::first_name(view, junction.stub())? else { continue };
            let policy = policy_at(view, parent)?;
            found.extend((policy != inherited.policy).then_some((*junction, policy)));
        }
        Ok(found)
    }

    /// Group 0 must have passed a read barrier after it got the inquiry.
    pub fn answer(self, view: &dyn View, group: GroupId) -> Result<Outcomes, Fault> {
        let undecided = junctions::transactions(view)?.and_then(|row| row.undecided());
        let (stubs, mut dropped, mut gates) = (junctions::stubs(view)?, Vec::new(), BTreeMap::new());
        for &(number, id) in self.parts.iter().filter(|(_, id)| Some(*id) != undecided) {
            if dropped.len() < DROPPED_MAX && junctions::span(view, number)?.is_none_or(|row| row.transaction != id) {
                dropped.push((number, id));
            }
        }
        for junction in stubs.iter().filter(|junction| junction.group() == group) {
            let seen = self.inherited.get(junction).map_or(0, |inherited| inherited.former_gates);
            gates.insert(*junction, gates::Update::read(view, *junction, seen)?);
        }
        gates.retain(|_, update| *update != gates::Update::default());
        let decided = self.prepared.into_iter().filter(|(_, id)| Some(*id) != undecided);
        Ok(Outcomes {
            targets: decided.map(|(junction, id)| (junction, id, stubs.contains(&junction))).collect(),
            dropped,
            has_compliance_locks: !self.parts.is_empty() && protection::lock_clock(view)?.compliance > 0,
            gates,
            last_snapshot: self.last_snapshot,
        })
    }
}

impl Outcomes {
    pub(super) fn apply(&self, tx: &mut Tx<'_>, row: &mut TransactionsRow) -> Result<(), Failure> {
        for &(junction, id, has_stub) in &self.targets {
            targets::finish(tx, junction, id, has_stub)?;
        }
        for &(number, id) in &self.dropped {
            spans::drop_part(tx, number, id)?;
        }
        for (junction, mut target) in junctions::targets(tx.view())? {
            let update = self.gates.get(&junction).cloned().unwrap_or_default();
            gates::record(tx, junction, &update, row.gated)?;
            if let Some(number) = update.number {
                target.inherited.former_gates = number;
                tx.put(TargetRow::key(junction), &target)?;
            }
            targets::purge(tx, junction, &target)?;
        }
        (row.has_compliance_locks, row.gated) = (self.has_compliance_locks, self.last_snapshot);
        Ok(())
    }
}
