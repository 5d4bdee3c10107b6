//! Decides which operations a quota refuses.

use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::msg::policy::{ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, Quota, Usage};
use dfs_proto::{ErrorKind, FileKind, InodeId, SessionId, WireError, refusals};

use super::retained::snapshot_bytes;
use crate::machine::history::mounts::is_mount;
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::owners::counted_in;
use crate::state::rows::{self, DomainRow, Overdraft};
use crate::state::view::{Fault, View};

/// What a session of a restricted key can add beyond a quota. A client that keeps to its allowances needs half of it.
const OVERDRAFT_BYTES_MAX: u64 = if cfg!(test) { 100 } else { 2 * ALLOWANCE_BYTES_MAX };
const OVERDRAFT_FILES_MAX: u64 = if cfg!(test) { 2 } else { 2 * ALLOWANCE_FILES_MAX };

/// From these rules on, only a mount can commit data beyond a quota's tolerance.
const TOLERANCE_RULES: u32 = 10;

/// The tolerance is a tenth of the limit. Within it, clients that raced for the last bytes keep what they have written.
const TOLERANCE_DIVISOR: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    Never,
    /// The application is waiting for the result.
    Strict,
    /// As `Strict`, without what snapshots retain. Otherwise the snapshot that has a removed file could prevent its restore.
    Restoring,
    /// The client may have acknowledged the change, but its key is restricted, so the leader does not trust it.
    Overdraft(SessionId),
    /// A commit that must stay within the tolerance. With the session of a restricted key, `Overdraft` applies too.
    Tolerance(Option<SessionId>),
}

impl Check {
    /// `is_step` says that the operation is part of a batch.
    pub fn of(op: &Op, is_step: bool, session: SessionId, is_restricted: bool) -> Check {
        let buffered = if is_restricted { Check::Overdraft(session) } else { Check::Never };
        match op {
            Op::Commit { .. } => buffered,
            Op::MakeMasked { .. } if is_step => buffered,
            Op::SetAttr { set, .. } if is_step && (set.uid.is_some() || set.gid.is_some()) => buffered,
            _ if is_step => Check::Never,
            Op::CloneRange { source, .. } if source.snapshot().is_some() => Check::Restoring,
            // The data is already stored, and the quota may have been filled while it did not count.
            Op::SetXattr { name, .. } if name.as_bytes() == super::redirect::ATTRIBUTE => Check::Never,
            _ => Check::Strict,
        }
    }

    /// Adds the tolerance to the check of a commit whose writer can still fail. The programs on a mount may have ended,
    /// and a journal has made its data durable already.
    pub fn with_tolerance(self, tx: &Tx<'_>, op: &Op, session: SessionId) -> Result<Check, Fault> {
        let Op::Commit { files, .. } = op else { return Ok(self) };
        if !tx.has_domains || !rules::hold(tx.view(), TOLERANCE_RULES)? || is_mount(tx.view(), session)? {
            return Ok(self);
        }
        for file in files {
            if rows::journal(tx.view(), file.inode)?.is_some_and(|row| row.chunk.is_some()) {
                return Ok(self);
            }
        }
        Ok(Check::Tolerance((self == Check::Overdraft(session)).then_some(session)))
    }
}

/// The state of a domain when an operation began.
#[derive(Clone, Copy, Default)]
pub(super) struct Before {
    /// Without snapshots.
    pub usage: Usage,
    /// The bytes of snapshots that the operation has moved into the domain. It wraps for those moved out.
    pub moved_bytes: u64,
}

/// The error for a change that exceeds the limit on bytes, or else that on files.
pub(crate) fn refusal(quota: Quota, lacks_bytes: bool, snapshot_bytes: u64) -> WireError {
    let (bytes, files) = (quota.bytes.unwrap_or(0), quota.files.unwrap_or(0));
    let message = match (lacks_bytes, snapshot_bytes) {
        (true, 0) => format!("disk quota exceeded: the limit is {bytes} bytes"),
        (true, held) => format!("disk quota exceeded: the limit is {bytes} bytes, and snapshots hold {held}"),
        (false, _) => return refusals::file_quota(files),
    };
    WireError::new(ErrorKind::QuotaExceeded, message)
}

/// Checks a domain whose usage has changed.
pub(super) fn enforce(
    tx: &mut Tx<'_>,
    check: Check,
    domain: InodeId,
    mut row: DomainRow,
    Before { usage: mut before, moved_bytes }: Before,
) -> Result<(), Failure> {
    let (quota, mut after) = (row.quota, row.total.usage);
    let held = if quota.bytes.is_some() && check != Check::Restoring { snapshot_bytes(tx.view(), domain)? } else { 0 };
    if held > 0 {
        before.bytes = before.bytes.saturating_add(held.wrapping_sub(moved_bytes));
        after.bytes = after.bytes.saturating_add(held);
    }
    let judged = judge(tx, check, quota, (before, after), &mut row.overdraft);
    if judged.map_err(|excess| refusal(quota, excess.lacks_bytes, held))? {
        tx.put(DomainRow::key(domain), &row)?;
    }
    Ok(())
}

pub(super) struct Excess {
    /// Otherwise the limit on files is exceeded.
    pub lacks_bytes: bool,
}

/// Checks a change of the usage of a domain or an owner. Returns whether it has changed the overdraft.
pub(super) fn judge(
    tx: &Tx<'_>,
    check: Check,
    quota: Quota,
    (before, after): (Usage, Usage),
    overdraft: &mut Option<Overdraft>,
) -> Result<bool, Excess> {
    let excess =
        |limit: Option<u64>, before: u64, after: u64| limit.map_or(0, |limit| after.saturating_sub(before.max(limit)));
    let (bytes, files) =
        (excess(quota.bytes, before.bytes, after.bytes), excess(quota.files, before.files, after.files));
    let exceeded = || Excess { lacks_bytes: bytes > 0 };
    let tolerated = quota.bytes.map(|limit| limit.saturating_add(limit / TOLERANCE_DIVISOR));
    match check {
        Check::Strict | Check::Restoring if bytes > 0 || files > 0 => return Err(exceeded()),
        Check::Tolerance(_) if excess(tolerated, before.bytes, after.bytes) > 0 => return Err(exceeded()),
        Check::Overdraft(session) | Check::Tolerance(Some(session)) if bytes > 0 || files > 0 => {
            let new = Overdraft { first_late: tx.totals.next_session, sessions: Vec::new() };
            let overdraft = overdraft.get_or_insert(new);
            let session = session.min(overdraft.first_late);
            let earlier = overdraft.sessions.extract_if(.., |(other, ..)| *other == session).last();
            let (_, earlier_bytes, earlier_files) = earlier.unwrap_or((session, 0, 0));
            let (bytes, files) = (bytes.saturating_add(earlier_bytes), files.saturating_add(earlier_files));
            if bytes > OVERDRAFT_BYTES_MAX || files > OVERDRAFT_FILES_MAX {
                return Err(exceeded());
            }
            overdraft.sessions.push((session, bytes, files));
        }
        _ if overdraft.is_some()
            && excess(quota.bytes, 0, after.bytes) == 0
            && excess(quota.files, 0, after.files) == 0 =>
        {
            *overdraft = None;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Whether a usage exceeds its quota by more than one session may add.
pub(super) fn is_beyond_margin(quota: Quota, usage: Usage) -> bool {
    let is_beyond =
        |limit: Option<u64>, used: u64, margin| limit.is_some_and(|limit| used.saturating_sub(limit) > margin);
    is_beyond(quota.bytes, usage.bytes, OVERDRAFT_BYTES_MAX) || is_beyond(quota.files, usage.files, OVERDRAFT_FILES_MAX)
}

/// Refuses a link or a rename that would give one file names under different quotas.
pub(crate) fn require_one_quota(tx: &Tx<'_>, op: &Op) -> Result<(), Failure> {
    if !tx.has_domains {
        return Ok(());
    }
    let view = tx.view();
    let has_other_names = |parent: &InodeId, name| -> Result<bool, Fault> {
        let file = rows::dentry(view, *parent, name)?.filter(|entry| entry.kind != FileKind::Directory);
        let row = file.map(|entry| rows::inode(view, entry.inode)).transpose()?.flatten();
        Ok(row.is_some_and(|row| row.nlink > 1))
    };
    let (from, to) = match op {
        Op::Link { inode, parent, .. } => (*inode, *parent),
        Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. }
            if from_parent != to_parent
                && (has_other_names(from_parent, from_name)?
                    || *mode == RenameMode::Exchange && has_other_names(to_parent, to_name)?) =>
        {
            (*from_parent, *to_parent)
        }
        _ => return Ok(()),
    };
    match nearest_quota(view, from)? == nearest_quota(view, to)? && counted_in(view, from)? == counted_in(view, to)? {
        true => Ok(()),
        false => Err(refuse(ErrorKind::CrossQuota, "a file cannot have hard links under different quotas")),
    }
}

fn nearest_quota(view: &dyn View, inode: InodeId) -> Result<Option<InodeId>, Fault> {
    super::find_upwards(view, rows::member(view, inode)?.domain, |_, row| Ok(row.quota.is_set()))
}
