//! Snapshots that span groups. `consistency/groups.md`, section 18.9.

use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId};
use serde::{Deserialize, Serialize};

use crate::machine::feed;
use crate::machine::history::Flush;
use crate::machine::ops::snapshot;
use crate::machine::pre_images::coverage;
use crate::machine::transactions;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::access::PartRow;
use crate::state::rows::history::PartialRow;
use crate::state::rows::junctions::{SpanRow, TargetRow, TransactionId};
use crate::state::rows::{self, SnapshotRow};
use crate::state::view::{Fault, View};

/// The list of a group's parts must fit in one reply.
const PARTS_MAX: usize = 8192;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Span {
    pub number: SnapshotId,
    pub row: SpanRow,
}

/// The first number from `first` on that this group can give to such a snapshot.
pub fn free_number(view: &dyn View, first: SnapshotId) -> Result<SnapshotId, Fault> {
    let last = rows::snapshots_row(view)?.map_or(0, |row| row.last.0).max(first.0.saturating_sub(1));
    coverage::free_after(view, SnapshotId(last), |number| number.is_multiple_of(2))
}

impl Span {
    fn record(&self, tx: &mut Tx<'_>) -> Result<SnapshotId, Failure> {
        if free_number(tx.view(), self.number)? != self.number {
            return Err(transactions::overtaken());
        }
        tx.put(SpanRow::key(self.number), &self.row)?;
        Ok(self.number)
    }

    /// Takes the part of a group other than group 0: a partial snapshot whose roots have no names for it.
    pub(crate) fn take_part(&self, tx: &mut Tx<'_>, name: &Name, flush: Flush) -> Result<(), Failure> {
        for junction in &self.row.junctions {
            tx.get(&TargetRow::key(*junction))?.ok_or_else(|| super::targets::missing(*junction))?;
        }
        if rows::junctions::spans(tx.view())?.len() >= PARTS_MAX {
            return Err(refuse(ErrorKind::TooBig, format!("{PARTS_MAX} snapshots span groups; remove one first")));
        }
        snapshot::require_ready(tx, flush.anyway)?;
        let number = self.record(tx)?;
        feed::part_taken(tx, number)?;
        snapshot::record(tx, number, &SnapshotRow { name: name.clone(), taken: tx.now, mark: 0, late: flush.late })?;
        Ok(tx.put(PartialRow::key(number), &PartialRow { roots: 0, creator: None })?)
    }
}

/// The agreed number for a snapshot of this directory, if it has junctions. Without a transaction that has prepared exactly
/// those, the refusal makes the leader start one.
pub(crate) fn claim(tx: &mut Tx<'_>, directory: InodeId) -> Result<Option<SnapshotId>, Failure> {
    let junctions = if tx.has_transactions { super::below(tx.view(), directory)? } else { Vec::new() };
    match tx.span.take() {
        _ if junctions.is_empty() => Ok(None),
        Some(span) if span.row.junctions == junctions => span.record(tx).map(Some),
        _ => Err(refuse(ErrorKind::Delegated, "the snapshot needs the other metadata groups")),
    }
}

pub(crate) fn drop_part(tx: &mut Tx<'_>, number: SnapshotId, transaction: TransactionId) -> Result<(), Failure> {
    if tx.get(&SpanRow::key(number))?.is_none_or(|row| row.transaction != transaction) {
        return Ok(());
    }
    tx.delete(PartialRow::key(number));
    tx.delete_if_present(PartRow::key(number))?;
    snapshot::release(tx, number)
}
