//! Batch: the changes that a session has made in its delegated directories, in their original order. Its
//! programs already have their results, so a refused step means that the session's copy of the rows wrongly allowed it.
//!
//! The last step may commit the bytes of files that were closed during the batch, so that names never arrive without
//! their data.

use dfs_proto::limits::{BATCH_STEPS_MAX, GROUPS_MAX};
use dfs_proto::msg::meta::{Op, OpReply, Step};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{ErrorKind, InodeId, SetAttr};

use crate::machine::apply::{Client, perform};
use crate::machine::delegated::{self, Touched};
use crate::machine::domain::{self, Check};
use crate::machine::effects::Effects;
use crate::machine::ops::commit;
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{feed, hashes, rules, tree};
use crate::state::rows::session_journals::SessionJournalRow;
use crate::state::rows::{self, InodeRow};

/// The largest file that a step can truncate. This bounds the extents that the step removes.
pub const TRUNCATED_BYTES_MAX: u64 = 256 << 10;

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, steps: &[Step]) -> Result<OpReply, Failure> {
    let commits = matches!(steps.last(), Some(Step { op: Op::Commit { .. }, .. })) && rules::hold(tx.view(), 2)?;
    let changes = steps.len() - usize::from(commits);
    if changes > BATCH_STEPS_MAX {
        return Err(refuse(ErrorKind::Malformed, format!("more than {BATCH_STEPS_MAX} steps in one sequence")));
    }
    let mut grants = Vec::new();
    let guard = Guard::of_session(tx, client.session)?;
    let (may_truncate, is_journaled) = (guard.is_none() && rules::hold(tx.view(), 7)?, client.qualifier.is_some());
    if let Some(&Qualifier::Journaled { chunk, next }) = client.qualifier {
        if guard.is_some() {
            return Err(refuse(ErrorKind::NotSupported, "a restricted key cannot have a session journal"));
        }
        commit::open_chunk(tx, client.session, chunk)?;
        tx.put(SessionJournalRow::key(client.session), &SessionJournalRow { chunk, next, is_ending: false })?;
    }
    for (index, step) in steps.iter().enumerate() {
        let truncated = truncated_by(&step.op).filter(|_| may_truncate);
        let is_added = truncated.is_some() || is_journaled && matches!(step.op, Op::Commit { hashes: Some(_), .. });
        if index < changes && !may_be_step(&step.op) && !is_added || step.caller.encoded_groups().len() > GROUPS_MAX {
            return Err(refuse(ErrorKind::Malformed, "this operation is not allowed in a sequence"));
        }
        let touched = Effects::of(&step.op).touched;
        if let Some((inode, other)) = delegated::in_the_way(tx.view(), client.session, &touched)?.first() {
            return Err(refuse(ErrorKind::Forbidden, format!("directory {inode} is private to session {other}")));
        }
        for (parent, _) in &touched.names {
            if rows::inode(tx.view(), *parent)?.and_then(|row| row.delegated_to()) != Some(client.session) {
                let message = format!("directory {parent} is not private to session {}", client.session);
                return Err(refuse(ErrorKind::Forbidden, message));
            }
        }
        let caller = Guard::caller(guard.as_ref(), &step.caller);
        let by = Client {
            session: client.session,
            caller: &caller,
            now: step.at,
            knowledge: None,
            chosen: step.inode,
            qualifier: None,
        };
        let admitted = guard.as_ref().map_or(Ok(()), |guard| guard.admit_step(tx, &step.op, &touched, &grants));
        let check = match guard.is_some() && admitted.is_ok() && domain::admit_move(tx, &step.op)? {
            true => Check::Overdraft(client.session),
            false => Check::of(&step.op, true, client.session, guard.is_some()),
        };
        let check = if is_journaled { check } else { check.with_tolerance(tx, &step.op, client.session)? };
        let performed = admitted.and_then(|()| match truncated {
            Some(file) => truncate(tx, &by, file, &step.op, &touched),
            None => perform(tx, &by, &step.op, &touched, &[]),
        });
        if performed.is_ok() {
            feed::settle(tx)?;
        }
        match performed.and_then(|reply| domain::settle(tx, check).map(|()| reply)) {
            Ok(OpReply::Made { grant: Some(grant), .. } | OpReply::Opened { grant }) => grants.push(grant),
            Ok(OpReply::Committed { files }) if !is_journaled => {
                return Ok(OpReply::BatchCommitted { grants, files });
            }
            // A refused open changes nothing, and a client that needs the grant asks again.
            Err(Failure::Refused(_)) if matches!(step.op, Op::Open { .. }) => {}
            done => drop(done?),
        }
    }
    Ok(OpReply::Batch { grants })
}

/// The file that `op` empties, if it does nothing else.
fn truncated_by(op: &Op) -> Option<InodeId> {
    let Op::SetAttr { inode, set, grant: None } = op else { return None };
    (*set == SetAttr { size_bytes: Some(0), ..SetAttr::default() }).then_some(*inode)
}

/// Raises the version by at most one however many extents the file has, as the session has done in its copy.
fn truncate(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    file: InodeId,
    op: &Op,
    touched: &Touched<'_>,
) -> Result<OpReply, Failure> {
    let before = tree::live_inode(tx.view(), file)?.attr(file);
    if before.size_bytes > TRUNCATED_BYTES_MAX {
        return Err(refuse(ErrorKind::Malformed, format!("inode {file} is too large to be truncated in a sequence")));
    }
    while matches!(perform(tx, client, op, touched, &[])?, OpReply::Attr(attr) if attr.size_bytes > 0) {}
    let row = tree::live_inode(tx.view(), file)?;
    if row.version > before.version + 1 {
        hashes::forget(tx, file)?;
        tx.delete(rows::truncations::TruncationRow::key(file));
        tx.put(InodeRow::key(file), &InodeRow { version: before.version + 1, ..row })?;
    }
    Ok(OpReply::Done)
}

/// Whether a session may perform this locally, because its copy of its delegated directories has every row that the
/// operation reads and changes.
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
        | Op::Elided { .. } => true,
        // A session does not have the extents of its files.
        Op::SetAttr { set, grant, .. } => set.size_bytes.is_none() && set.replication.is_none() && grant.is_none(),
        _ => false,
    }
}
