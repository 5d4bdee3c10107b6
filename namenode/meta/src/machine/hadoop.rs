//! The calls of Hadoop's clients, which take effect once whichever gateways carry their attempts. `dedup` cannot serve
//! them, because its replies end with the gateway's session. See CONSISTENCY.md, section 2.1.

use dfs_proto::ErrorKind;
use dfs_proto::msg::hadoop::{CallAttempt, Part};
use dfs_proto::msg::meta::{Op, OpReply};

use crate::machine::command::{Command, Reply};
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{CallQueueRow, CallRow, QueuedCallRow};
use crate::state::view::Fault;

/// As in HDFS.
const KEPT_S: i64 = 600;
/// About 200 MB of rows, and 100 s of calls at 10,000 a second. Few in tests.
const CALLS_MAX: u64 = if cfg!(test) { 8 } else { 1_000_000 };
/// For each new call. More than one, so that the table shrinks after a burst.
const EVICTED_MAX: usize = 4;

/// The `Command::Hadoop` that makes the change of a client's command. Any other command stays as it is.
pub fn for_hadoop(command: Command, call: Option<CallAttempt>) -> Command {
    match command {
        Command::Client { id, acked_below, caller, op, placement: _ } => {
            Command::Hadoop { id, acked_below, caller, op, openers: None, call }
        }
        Command::Removal { id, acked_below, caller, op, openers } => {
            Command::Hadoop { id, acked_below, caller, op, openers: Some(openers), call }
        }
        other => other,
    }
}

/// Whether the command is Hadoop's, and the trash treats a file that it replaces like a removed one.
pub(crate) fn keeps_replaced(tx: &Tx<'_>) -> Result<bool, Fault> {
    Ok(tx.for_hadoop && rules::hold(tx.view(), 7)?)
}

/// Runs `operate`, which applies `op`, unless a later attempt at the call has begun.
pub(crate) fn mutate<'v>(
    tx: &mut Tx<'v>,
    op: &Op,
    call: Option<CallAttempt>,
    operate: impl FnOnce(&mut Tx<'v>) -> Result<OpReply, Failure>,
) -> Result<OpReply, Failure> {
    let part = Part::of(op).ok_or_else(|| refuse(ErrorKind::Malformed, "a Hadoop call cannot use this operation"))?;
    match (call, part) {
        (Some(call), Part::Recorded) => record(tx, call, operate),
        (Some(call), Part::Repeatable) => require_latest(tx, call).and_then(|_| operate(tx)),
        (None, _) => operate(tx),
    }
}

/// Runs `operate` unless a later attempt has begun, and records its reply. A repetition with the same reply writes no row.
pub(crate) fn record<'v>(
    tx: &mut Tx<'v>,
    call: CallAttempt,
    operate: impl FnOnce(&mut Tx<'v>) -> Result<OpReply, Failure>,
) -> Result<OpReply, Failure> {
    let earlier = require_latest(tx, call)?;
    let reply = operate(tx)?;
    if earlier.as_ref().is_none_or(|row| row.attempt != call.number || row.reply.as_ref() != Some(&reply)) {
        store(tx, call, Some(reply.clone()), earlier.is_none())?;
    }
    Ok(reply)
}

/// `Command::ResumeCall`.
pub(crate) fn resume(tx: &mut Tx<'_>, call: CallAttempt) -> Result<Reply, Failure> {
    let earlier = require_latest(tx, call)?;
    let (is_new, reply) = (earlier.is_none(), earlier.and_then(|row| row.reply));
    store(tx, call, reply.clone(), is_new)?;
    Ok(reply.map_or(Reply::Done, Reply::Op))
}

fn require_latest(tx: &Tx<'_>, call: CallAttempt) -> Result<Option<CallRow>, Failure> {
    match tx.get(&CallRow::key(call.id))? {
        Some(row) if row.attempt > call.number => {
            Err(refuse(ErrorKind::StaleEpoch, "the client has already retried this call"))
        }
        row => Ok(row),
    }
}

fn store(tx: &mut Tx<'_>, call: CallAttempt, reply: Option<OpReply>, is_new: bool) -> Result<(), Fault> {
    if is_new {
        let mut queue = tx.get(&CallQueueRow::key())?.unwrap_or_default();
        evict(tx, &mut queue)?;
        tx.put(QueuedCallRow::key(queue.end), &QueuedCallRow { id: call.id, created: tx.now })?;
        tx.put(CallQueueRow::key(), &CallQueueRow { end: queue.end + 1, ..queue })?;
    }
    tx.put(CallRow::key(call.id), &CallRow { attempt: call.number, reply })
}

/// Deletes the oldest calls while they have expired or the table is full.
fn evict(tx: &mut Tx<'_>, queue: &mut CallQueueRow) -> Result<(), Fault> {
    for position in (queue.start..queue.end).take(EVICTED_MAX) {
        let oldest = tx.get(&QueuedCallRow::key(position))?;
        let oldest = oldest.ok_or_else(|| Fault(format!("the queue of calls lacks position {position}")))?;
        if queue.end - position < CALLS_MAX && tx.now.secs.saturating_sub(oldest.created.secs) <= KEPT_S {
            break;
        }
        tx.delete(CallRow::key(oldest.id));
        tx.delete(QueuedCallRow::key(position));
        queue.start = position + 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
