//! The two-phase commit between metadata groups. `consistency/groups.md`, section 18.8.

pub mod outcomes;

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::policy::Policy;
use dfs_proto::{ErrorKind, InodeId, Name, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use self::outcomes::Outcomes;
use crate::machine::apply::administer;
use crate::machine::command::Command;
use crate::machine::history::{Flush, schedules};
use crate::machine::junctions::spans::Span;
use crate::machine::junctions::stubs::JunctionChange;
use crate::machine::junctions::targets::{self, Prepare};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::junctions::{TransactionId, TransactionsRow, transactions};
use crate::state::view::{Fault, View};

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum TransactionCommand {
    /// Group 0 records its intent, which aborts any earlier transaction and uses up the junction's serial number.
    Begin(TransactionId, Option<JunctionId>),
    /// Another group votes for a change of a junction.
    Prepare(TransactionId, Prepare),
    /// Any group starts to watch for changes by clients.
    Pause(TransactionId),
    /// Another group takes its part of a snapshot.
    TakePart {
        span: Span,
        name: Name,
        flush: Flush,
    },
    /// Another group votes for a snapshot or a backup, unless a client has changed anything since `Pause`.
    Resume(TransactionId),
    /// Group 0 decides, and makes its own change.
    Commit(TransactionId, Decision),
    Abort(TransactionId),
    /// Another group applies the decisions.
    Finish(Outcomes),
    /// Takes the due snapshot of a schedule above a junction. It is the command of a `Decision::Snapshot`.
    TakeScheduled {
        directory: InodeId,
        name: Name,
        flush: Flush,
    },
    /// Another group copies the policy of a junction's parent.
    Inherit(JunctionId, Policy),
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum Decision {
    Junction {
        change: JunctionChange,
        prepared: Box<Prepare>,
        owner: u32,
    },
    Snapshot {
        span: Span,
        command: Box<Command>,
    },
    Backup,
    /// From rules 8 on, it replaces `Junction`, so that the change feed records the key.
    AuthoredJunction {
        change: JunctionChange,
        prepared: Box<Prepare>,
        owner: u32,
        key: NodeId,
    },
}

impl From<TransactionCommand> for Command {
    fn from(command: TransactionCommand) -> Command {
        Command::Transaction(Box::new(command))
    }
}

pub fn next_id(view: &dyn View, after: TransactionId, now: Timestamp) -> Result<TransactionId, Fault> {
    Ok(TransactionId(
        (transactions(view)?.unwrap_or_default().last.max(after).0 + 1).max(now.as_millis().max(0) as u64),
    ))
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &TransactionCommand) -> Result<(), Failure> {
    let old = transactions(tx.view())?;
    let mut row = old.clone().unwrap_or_default();
    let require = |holds: bool| if holds { Ok(()) } else { Err(overtaken()) };
    match command {
        TransactionCommand::Begin(id, junction) => {
            require(*id > row.last)?;
            (row.last, row.is_undecided) = (*id, true);
            row.serial = row.serial.max(junction.map_or(0, |junction| junction.0 as u32));
        }
        TransactionCommand::Prepare(id, prepare) => prepare.apply(tx, *id)?,
        TransactionCommand::Pause(id) => row.paused = Some(*id),
        TransactionCommand::TakePart { span, name, flush } => {
            require(row.paused == Some(span.row.transaction))?;
            span.take_part(tx, name, *flush)?;
        }
        TransactionCommand::Resume(id) => require(row.paused.take() == Some(*id))?,
        TransactionCommand::Commit(id, decision) => {
            let is_unchanged = row.paused.take() == Some(*id);
            let is_junction = matches!(decision, Decision::Junction { .. } | Decision::AuthoredJunction { .. });
            require(row.undecided() == Some(*id) && (is_unchanged || is_junction))?;
            row.is_undecided = false;
            commit(tx, decision)?;
        }
        TransactionCommand::Abort(id) => row.is_undecided &= row.last != *id,
        TransactionCommand::Inherit(junction, policy) => targets::inherit(tx, *junction, policy)?,
        TransactionCommand::Finish(outcomes) => outcomes.apply(tx, &mut row)?,
        TransactionCommand::TakeScheduled { directory, name, flush } => {
            return schedules::take_due(tx, Some(*directory), name, *flush);
        }
    }
    if old.as_ref() != Some(&row) {
        tx.put(TransactionsRow::key(), &row)?;
        tx.has_transactions = true;
        tx.may_be_paused |= row.paused.is_some();
    }
    Ok(())
}

fn commit(tx: &mut Tx<'_>, decision: &Decision) -> Result<(), Failure> {
    match decision {
        Decision::Junction { change, prepared, owner } => change.commit(tx, prepared, *owner),
        Decision::AuthoredJunction { change, prepared, owner, key } => {
            tx.requester = Some(*key);
            change.commit(tx, prepared, *owner)
        }
        Decision::Snapshot { span, command } => {
            tx.span = Some(span.clone());
            let taken = administer(tx, tx.now, command);
            tx.span = None;
            taken.map(drop)
        }
        Decision::Backup => Ok(()),
    }
}

/// The client repeats its request, which starts another transaction.
pub(crate) fn overtaken() -> Failure {
    refuse(ErrorKind::Unavailable, "a concurrent change aborted the transaction between the metadata groups")
}

/// Whether a command stores what a client has done.
pub fn is_client_change(command: &Command) -> bool {
    command.request().is_some() || matches!(command, Command::RollForward { .. } | Command::ReplaySession(_))
}

/// Precedes every command. A client's change is never refused; it ends the pause, and so aborts the transaction.
pub(crate) fn record_command(tx: &mut Tx<'_>, command: &Command) -> Result<(), Fault> {
    if tx.may_be_paused && is_client_change(command) {
        tx.may_be_paused = false;
        if let Some(row) = transactions(tx.view())?.filter(|row| row.paused.is_some()) {
            tx.put(TransactionsRow::key(), &TransactionsRow { paused: None, ..row })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
