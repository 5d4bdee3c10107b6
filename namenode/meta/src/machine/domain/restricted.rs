//! Bounds what a restricted key can add to a quota in ways that the leader counts only later: moves and journals.

use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::{ErrorKind, InodeId, SessionId};

use super::limits::is_beyond_margin;
use super::{chain, owners};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{removal, rules};
use crate::state::rows::owners::counted_in;
use crate::state::rows::{self, DomainRow};
use crate::state::view::{Fault, View};

/// The journals that a key can have when it begins one under a quota. Each can add one chunk. A mount uses up to 16.
const JOURNALS_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Refuses a journal under a quota that is used up, or to a key that has many. The leader cannot refuse a journal's data
/// later, when it replays the journal of an ended session. Without a journal, the client commits at each sync.
pub(crate) fn admit_journal(tx: &Tx<'_>, op: &Op, session: SessionId) -> Result<(), Failure> {
    let Op::BeginJournal { inode, chunk, .. } = op else { return Ok(()) };
    if !tx.has_domains || chunk.is_none() {
        return Ok(());
    }
    let Some((_, free)) = owners::allowance(tx.view(), *inode, None)?.all.bytes else { return Ok(()) };
    if free == 0 || rules::hold(tx.view(), 6)? && journals_of_key(tx.view(), session)? >= JOURNALS_MAX {
        return Err(refuse(ErrorKind::QuotaExceeded, "disk quota exceeded: no space is left for a journal"));
    }
    Ok(())
}

/// The key of an ended session is unknown, so its journals count for every key until they have been replayed.
fn journals_of_key(view: &dyn View, session: SessionId) -> Result<usize, Fault> {
    let key = rows::session(view, session)?.map(|row| row.holder);
    let mut count = 0;
    for (_, journal) in rows::journals(view)?.into_iter().filter(|(_, row)| row.chunk.is_some()) {
        count += usize::from(rows::session(view, journal.session)?.is_none_or(|row| Some(row.holder) == key));
    }
    Ok(count)
}

/// Returns whether a rename or link takes an inode into a quota. The size of a directory or of a file with a journal is
/// known only later, so these cannot enter a quota whose margin is used up.
pub(crate) fn admit_move(tx: &Tx<'_>, op: &Op) -> Result<bool, Failure> {
    let view = tx.view();
    if !tx.has_domains || !matches!(op, Op::Rename { .. } | Op::Link { .. }) || !rules::hold(view, 6)? {
        return Ok(false);
    }
    let mut enters = false;
    for moved in Move::all_of(view, op)? {
        let quotas = moved.entered(view)?;
        let counting = moved.entered_counting(view)?;
        let is_over = quotas.iter().any(|(_, row)| is_beyond_margin(row.quota, row.total.usage))
            || counting.map_or(Ok(false), |directory| owners::is_beyond_margin(view, directory, moved.inode))?;
        if is_over && moved.has_unknown_size(view)? {
            return Err(refuse(ErrorKind::QuotaExceeded, "disk quota exceeded: the destination is over its limit"));
        }
        enters |= !quotas.is_empty() || counting.is_some();
    }
    Ok(enters)
}

pub(crate) struct Move {
    pub inode: InodeId,
    /// `None` for a link.
    from: Option<InodeId>,
    to: InodeId,
}

impl Move {
    pub fn all_of(view: &dyn View, op: &Op) -> Result<Vec<Move>, Fault> {
        let named = |from, name, to| -> Result<Option<Move>, Fault> {
            Ok(rows::dentry(view, from, name)?.map(|entry| Move { inode: entry.inode, from: Some(from), to }))
        };
        let mut moves = Vec::new();
        match op {
            Op::Link { inode, parent, .. } => moves.push(Move { inode: *inode, from: None, to: *parent }),
            Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } => {
                moves.extend(named(*from_parent, from_name, *to_parent)?);
                if *mode == RenameMode::Exchange {
                    moves.extend(named(*to_parent, to_name, *from_parent)?);
                }
            }
            _ => {}
        }
        Ok(moves)
    }

    /// The domains with a quota in which the inode will count and does not yet.
    pub fn entered(&self, view: &dyn View) -> Result<Vec<(InodeId, DomainRow)>, Fault> {
        let member = rows::member(view, self.inode)?;
        let counted = quotas_from(view, member.domain.filter(|_| member.trashed_bytes.is_none()))?;
        let mut entered = Vec::new();
        for (domain, row) in quotas_from(view, rows::member(view, self.to)?.domain)? {
            if counted.iter().any(|(other, _)| *other == domain) {
                continue;
            }
            // While a walk is pending, member rows can differ although both directories lie under the same quotas.
            let is_inside = |directory| removal::lies_in(view, directory, &[domain]);
            match self.from.filter(|_| !member.ambiguous) {
                Some(from) if is_inside(from)? || !is_inside(self.to)? => {}
                _ => entered.push((domain, row)),
            }
        }
        Ok(entered)
    }

    /// The directory in which the inode will count for its owners, and does not yet.
    pub fn entered_counting(&self, view: &dyn View) -> Result<Option<InodeId>, Fault> {
        let Some(directory) = counted_in(view, self.to)? else { return Ok(None) };
        let member = rows::member(view, self.inode)?;
        let is_inside = match (counted_in(view, self.inode)?, self.from) {
            _ if member.trashed_bytes.is_some() => false,
            (Some(present), _) => present == directory || present == self.inode,
            // A pending walk has yet to reach the inode.
            (None, Some(from)) if !member.ambiguous => {
                directory == InodeId::ROOT || removal::lies_in(view, from, &[directory])?
            }
            (None, _) => false,
        };
        Ok((!is_inside).then_some(directory))
    }

    fn has_unknown_size(&self, view: &dyn View) -> Result<bool, Fault> {
        Ok(rows::inode(view, self.inode)?.is_some_and(|row| row.is_directory())
            || rows::journal(view, self.inode)?.is_some_and(|row| row.chunk.is_some()))
    }
}

/// The domains with a quota, from `nearest` upwards.
fn quotas_from(view: &dyn View, nearest: Option<InodeId>) -> Result<Vec<(InodeId, DomainRow)>, Fault> {
    let mut quotas: Vec<_> = chain(view, nearest).collect::<Result<_, _>>()?;
    quotas.retain(|(_, row)| row.quota.is_set());
    Ok(quotas)
}
