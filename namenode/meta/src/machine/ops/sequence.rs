//! Sequence: what a session has done in its private directories, in the order in which it did it. By then its programs
//! have had their answers, so a step that is refused is a step that the session's copy of the rows has wrongly allowed.
//!
//! The last step may commit the bytes of files that were closed during the sequence, so that names never arrive without them.

use dfs_proto::ErrorKind;
use dfs_proto::limits::{GROUPS_MAX, SEQUENCE_MAX};
use dfs_proto::msg::meta::{Op, OpReply, Step};

use crate::machine::apply::{Client, perform};
use crate::machine::domain::{self, Check};
use crate::machine::private::{self, Touched};
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{feed, rules};
use crate::state::rows;

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, steps: &[Step]) -> Result<OpReply, Failure> {
    let commits = matches!(steps.last(), Some(Step { op: Op::Commit { .. } | Op::CommitHashed { .. }, .. }))
        && rules::hold(tx.view(), 2)?;
    let changes = steps.len() - usize::from(commits);
    if changes > SEQUENCE_MAX {
        return Err(refuse(ErrorKind::Malformed, format!("more than {SEQUENCE_MAX} steps in one sequence")));
    }
    let mut grants = Vec::new();
    let guard = Guard::of_session(tx, client.session)?;
    for (index, step) in steps.iter().enumerate() {
        if index < changes && !may_be_step(&step.op) || step.caller.groups.len() > GROUPS_MAX {
            return Err(refuse(ErrorKind::Malformed, "this operation is not allowed in a sequence"));
        }
        let touched = Touched::by_op(&step.op);
        if let Some((inode, other)) = private::in_the_way(tx.view(), client.session, &touched)?.first() {
            return Err(refuse(ErrorKind::Forbidden, format!("directory {inode} is private to session {other}")));
        }
        for (parent, _) in &touched.names {
            if rows::inode(tx.view(), *parent)?.and_then(|row| row.private()) != Some(client.session) {
                let message = format!("directory {parent} is not private to session {}", client.session);
                return Err(refuse(ErrorKind::Forbidden, message));
            }
        }
        let caller = Guard::caller(guard, &step.caller);
        let by = Client {
            session: client.session,
            caller: &caller,
            now: step.at,
            knowledge: None,
            chosen: step.inode,
            qualifier: None,
        };
        let admitted = guard.map_or(Ok(()), |guard| guard.admit_step(tx, &step.op, &grants));
        let check = match guard.is_some() && admitted.is_ok() && domain::admit_move(tx, &step.op)? {
            true => Check::Overdraft(client.session),
            false => Check::of(&step.op, true, client.session, guard.is_some()),
        };
        let performed = admitted.and_then(|()| perform(tx, &by, &step.op, &[]));
        if performed.is_ok() {
            feed::settle(tx)?;
        }
        match performed.and_then(|reply| domain::settle(tx, check).map(|()| reply)) {
            Ok(OpReply::Made { grant: Some(grant), .. } | OpReply::Opened { grant }) => grants.push(grant),
            Ok(OpReply::Committed { files }) => return Ok(OpReply::SequenceCommitted { grants, files }),
            // It changes nothing, and whoever needs the proof asks for it again.
            Err(Failure::Refused(_)) if matches!(step.op, Op::Open { .. }) => {}
            done => drop(done?),
        }
    }
    Ok(OpReply::Sequence { grants })
}

/// Whether a session may do this by itself: all that it reads and changes is in its copy of its private directories.
pub(crate) fn may_be_step(op: &Op) -> bool {
    match op {
        Op::MakeMasked { .. }
        | Op::Open { .. }
        | Op::Link { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. }
        | Op::SetXattr { .. }
        | Op::RemoveXattr { .. }
        | Op::Release { .. }
        | Op::Passed { .. } => true,
        // The extents of its files a session does not have.
        Op::SetAttr { set, grant, .. } => set.size_bytes.is_none() && set.replication.is_none() && grant.is_none(),
        _ => false,
    }
}
