//! Quotas and policies. A *domain* is a directory that has either or counts by owner, and its *members* are the inodes
//! for which it is the nearest such directory. See CONSISTENCY.md, "Quotas and policies".
//!
//! Operations do not maintain domains themselves. `Tx` notes what they change, and [`settle`] then updates the members and
//! the totals, and checks the quotas. Nothing is noted in a cluster that has never had a domain.

mod allowance;
mod limits;
mod members;
pub(crate) mod owner_history;
pub mod owner_limits;
pub(crate) mod owners;
pub mod redirect;
mod restricted;
pub mod retained;
pub mod settings;
pub mod snapshots;
#[cfg(test)]
mod tests;
pub mod trashed;

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::policy::{Policy, QUOTA_DOMAINS_MAX, Quota};
use dfs_proto::{ChunkId, ErrorKind, FileKind, InodeId, Name};
use serde::{Deserialize, Serialize};

pub use self::allowance::policy_of;
pub(crate) use self::allowance::{allowance, describe, describe_chain, existing_member, files_of_client};
pub(crate) use self::limits::{Check, refusal, require_one_quota};
use self::members::Update;
pub(crate) use self::members::{charge_of, inherited, inherited_counting, trash_entry};
pub(crate) use self::restricted::{Move, admit_journal, admit_move};
use crate::machine::lifecycle::{self, Reviewed};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{delegated, junctions, removal, rules, tree};
use crate::state::rows::owners::is_active;
use crate::state::rows::{self, DomainRow, QuotaDomainsRow};
use crate::state::view::{Fault, Table, View};

/// Entries and extents that one command visits. All other commands wait meanwhile.
pub const WALK_MAX: usize = if cfg!(test) { 4 } else { 1024 };

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DomainCommand {
    /// From now on, clients are told to ask for allowances.
    Enable,
    SetQuota {
        directory: InodeId,
        quota: Quota,
    },
    SetPolicy {
        directory: InodeId,
        policy: Policy,
    },
    /// Continues the walks of these members, up to [`WALK_MAX`] entries in all.
    Walk {
        inodes: Vec<InodeId>,
    },
    /// Records the lifecycle worker's reviews.
    Reviewed(Vec<Reviewed>),
    /// These files have grown in the trash, and no session has them open any more. They stop counting.
    Uncharge {
        inodes: Vec<InodeId>,
    },
}

/// A change that [`settle`] has yet to handle. It may have been rolled back since.
pub(crate) enum Pending {
    Created {
        inode: InodeId,
        parent: InodeId,
    },
    Named {
        parent: InodeId,
        name: Name,
    },
    /// The inode has lost a name.
    Unnamed(InodeId),
    Inode(InodeId),
    /// The attribute of a [`redirect`] has changed.
    Redirected(InodeId),
    ChunkUsed(ChunkId, InodeId),
    ChunkLeft(ChunkId),
    SnapshotsLeft(ChunkId),
}

impl Pending {
    /// What the write or removal of a row means for domains.
    pub fn of_row(table: Table, key: &[u8], is_removed: bool) -> Option<Pending> {
        let number = |at: usize| Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?));
        match (table, is_removed) {
            (Table::Inodes, _) => Some(Pending::Inode(InodeId(number(0)?))),
            (Table::Dentries, false) => {
                Some(Pending::Named { parent: InodeId(number(0)?), name: Name::new(key.get(8..)?).ok()? })
            }
            (Table::Xattrs, _) if key.get(8..)? == redirect::ATTRIBUTE => {
                Some(Pending::Redirected(InodeId(number(0)?)))
            }
            (Table::ChunkFiles, false) => Some(Pending::ChunkUsed(ChunkId(number(0)?), InodeId(number(8)?))),
            (Table::ChunkFiles | Table::Chunks, true) => Some(Pending::ChunkLeft(ChunkId(number(0)?))),
            (Table::Kept, true) => Some(Pending::SnapshotsLeft(ChunkId(number(0)?))),
            _ => None,
        }
    }
}

/// Brings the domains up to date with an operation, and refuses it if `check` says that it exceeds a quota.
pub(crate) fn settle(tx: &mut Tx<'_>, check: Check) -> Result<(), Failure> {
    if tx.pending.is_empty() {
        return Ok(());
    }
    let is_redirected =
        tx.pending.iter().any(|pending| matches!(pending, Pending::Redirected(_))) && rules::hold(tx.view(), 7)?;
    let mut update = Update::default();
    update.handle_pending(tx)?;
    if is_redirected || matches!(check, Check::Strict | Check::Restoring) {
        // A small directory that is moved or redirected is counted before the next check of the quota.
        update.walk(tx, &[])?;
    }
    update.finish(tx, check)
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &DomainCommand) -> Result<(), Failure> {
    tx.config()?;
    match command {
        DomainCommand::Enable => _ = enable(tx)?,
        DomainCommand::SetQuota { directory, quota } => change(tx, *directory, |row| row.quota = *quota)?,
        DomainCommand::SetPolicy { directory, policy } => {
            policy.validate().map_err(|reason| refuse(ErrorKind::InvalidArgument, reason))?;
            change(tx, *directory, |row| row.policy = policy.clone())?;
        }
        DomainCommand::Walk { inodes } => {
            let mut update = Update::default();
            update.walk(tx, inodes)?;
            update.finish(tx, Check::Never)?;
        }
        DomainCommand::Reviewed(reviews) => lifecycle::record(tx, reviews)?,
        DomainCommand::Uncharge { inodes } => {
            let mut update = Update::default();
            inodes.iter().try_for_each(|inode| update.uncharge(tx, *inode))?;
            update.finish(tx, Check::Never)?;
        }
    }
    Ok(())
}

fn enable(tx: &mut Tx<'_>) -> Result<QuotaDomainsRow, Fault> {
    if let Some(row) = rows::quota_domains(tx.view())? {
        return Ok(row);
    }
    let row = QuotaDomainsRow { since: tx.now, first_session: tx.totals.next_session, domains: 0, walks: 0 };
    tx.put(QuotaDomainsRow::key(), &row)?;
    tx.has_domains = true;
    Ok(row)
}

fn change(tx: &mut Tx<'_>, directory: InodeId, edit: impl FnOnce(&mut DomainRow)) -> Result<(), Failure> {
    require_can_be_domain(tx.view(), directory)?;
    let mut new = rows::domain(tx.view(), directory)?.unwrap_or_default();
    let was_active = new.is_active();
    let mut target = rows::junctions::target(tx.view(), directory)?;
    if let Some(target) = &target {
        new.policy = target.own_policy.clone();
    }
    edit(&mut new);
    if let Some(target) = &mut target {
        target.own_policy = new.policy.clone();
        new.policy = new.policy.or(&target.inherited.policy);
    }
    if was_active || new.is_active() {
        reconfigure(tx, directory, |_, row| {
            *row = new;
            Ok(())
        })?;
    }
    // `reconfigure` has saved the target's old policy for snapshots.
    if let Some((junction, row)) = JunctionId::of_target(directory).zip(target) {
        tx.put(rows::junctions::TargetRow::key(junction), &row)?;
    }
    Ok(())
}

/// Changes the settings of a governable directory, and starts the walk that applies them to its tree.
fn reconfigure<'v>(
    tx: &mut Tx<'v>,
    directory: InodeId,
    edit: impl FnOnce(&mut Tx<'v>, &mut DomainRow) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // A client learns that a directory is a domain only with its delegation.
    delegated::require_undelegated(tx.view(), directory)?;
    let mut row = rows::domain(tx.view(), directory)?.unwrap_or_default();
    let (was_active, old_quota) = (is_active(tx.view(), directory, &row)?, row.quota);
    settings::save(tx, directory)?;
    edit(tx, &mut row)?;
    if tx.has_transactions && (row.quota.is_set() || rows::owners::counts_owners(tx.view(), directory)?) {
        junctions::require_countable(tx.view(), directory)?;
    }
    let mut quota_domain = enable(tx)?;
    quota_domain.domains =
        quota_domain.domains.saturating_sub(was_active.into()) + u32::from(is_active(tx.view(), directory, &row)?);
    if quota_domain.domains > QUOTA_DOMAINS_MAX {
        let message = format!("at most {QUOTA_DOMAINS_MAX} directories can have a quota or a policy");
        return Err(refuse(ErrorKind::TooBig, message));
    }
    tx.put(QuotaDomainsRow::key(), &quota_domain)?;
    trashed::allow_for_limit(tx, directory, &row, old_quota)?;
    tx.put(DomainRow::key(directory), &DomainRow { overdraft: None, ..row })?;
    let mut update = Update::default();
    update.place_directory(tx, directory)?;
    update.walk(tx, &[])?;
    update.finish(tx, Check::Never)
}

/// Whether the directory can have a quota or a policy.
pub fn check_can_be_domain(view: &dyn View, directory: InodeId) -> Result<Result<(), dfs_proto::WireError>, Fault> {
    crate::machine::tx::settle(require_can_be_domain(view, directory))
}

fn require_can_be_domain(view: &dyn View, directory: InodeId) -> Result<(), Failure> {
    if directory.snapshot().is_some() || rows::snapshots_row(view)?.is_some_and(|row| row.directory == directory) {
        return Err(refuse(ErrorKind::ReadOnly, "snapshots are read-only"));
    }
    if tree::live_inode(view, directory)?.kind() != FileKind::Directory {
        return Err(refuse(ErrorKind::NotADirectory, "only a directory can have a quota or a policy"));
    }
    removal::require_attached(view, [directory])?;
    junctions::require_no_stub(view, directory)?;
    let trash = rows::trash(view)?.and_then(|row| row.directory);
    match removal::lies_in(view, directory, trash.as_slice())? {
        true => Err(refuse(ErrorKind::NotPermitted, "the trash cannot have a quota or a policy")),
        false => Ok(()),
    }
}

/// A domain and the domains above it. The iterator ends after a fault.
pub(crate) fn chain(
    view: &dyn View,
    mut next: Option<InodeId>,
) -> impl Iterator<Item = Result<(InodeId, DomainRow), Fault>> {
    let mut seen = std::collections::BTreeSet::new();
    std::iter::from_fn(move || {
        let domain = next.take()?;
        Some(rows::domain(view, domain).and_then(|row| {
            let row = row.filter(|_| seen.insert(domain));
            let row = row.ok_or_else(|| Fault(format!("domain {domain} is missing or lies within itself")))?;
            next = row.parent;
            Ok((domain, row))
        }))
    })
}

/// The first domain from `nearest` upwards for which `is_wanted` holds.
pub(crate) fn find_upwards(
    view: &dyn View,
    nearest: Option<InodeId>,
    is_wanted: impl Fn(InodeId, &DomainRow) -> Result<bool, Fault>,
) -> Result<Option<InodeId>, Fault> {
    for above in chain(view, nearest) {
        let (domain, row) = above?;
        if is_wanted(domain, &row)? {
            return Ok(Some(domain));
        }
    }
    Ok(None)
}

/// Whether `nearest` is the domain `outer`, or lies below it.
pub(crate) fn is_within(view: &dyn View, nearest: Option<InodeId>, outer: InodeId) -> Result<bool, Fault> {
    Ok(find_upwards(view, nearest, |domain, _| Ok(domain == outer))?.is_some())
}
