//! Assigns inodes to domains and keeps the domains' totals.

use std::collections::BTreeMap;

use dfs_proto::msg::policy::{Policy, Usage};
use dfs_proto::{FileKind, InodeId};

use super::limits::Before;
use super::owners::Charges;
use super::{Check, Pending, WALK_MAX, chain, limits, owner_limits, redirect, retained, settings, trashed};
use crate::machine::ops::{set_attr, trash};
use crate::machine::tx::{Failure, Tx};
use crate::machine::{lifecycle, links, parents, rules, stripes};
use crate::state::rows::owners::{active_domain, charged_in, counts_owners};
use crate::state::rows::retained::{CountedRootRow, TotalRow};
use crate::state::rows::{
    self, Charge, Content, DomainRow, GrownRow, InodeRow, MemberRow, QuotaDomainsRow, RECLAIM_QUEUE, UNDECIDED, WalkRow,
};
use crate::state::view::{Fault, View};

/// Extents that are visited when a file's policy changes. A walk visits the others.
const EXTENTS_AT_ONCE: usize = if cfg!(test) { 2 } else { 16 };

/// The names of a file that are compared with its domain when it loses another.
const NAMES_COMPARED: usize = 16;

/// What an inode adds to its domain.
pub(crate) fn charge_of(member: &MemberRow, row: &InodeRow) -> Charge {
    let one = Usage { files: 1, ..Usage::default() };
    let is_trashed = member.trashed_bytes.is_some_and(|bytes| mapped_bytes(row) <= bytes);
    let usage = match row.content {
        _ if is_trashed || row.orphan == Some(RECLAIM_QUEUE) => Usage::default(),
        Content::File { size_bytes, mapped_bytes, replication } => {
            let stored_bytes = mapped_bytes.saturating_mul(replication.into());
            Usage { bytes: mapped_bytes, size_bytes, stored_bytes, ..one }
        }
        Content::Directory { .. } => Usage { directories: 1, ..one },
        Content::Symlink { .. } | Content::Special { .. } => one,
    };
    match member.domain {
        Some(_) => Charge { usage, members: 1, walks: member.walk.is_some().into() },
        None => Charge::default(),
    }
}

/// The domain and the policy of an inode whose directory has the member row `above`.
pub(crate) fn inherited(
    view: &dyn View,
    above: &MemberRow,
    inode: InodeId,
    kind: FileKind,
) -> Result<(Option<InodeId>, Policy), Fault> {
    let own = if kind == FileKind::Directory { active_domain(view, inode)? } else { None };
    Ok(match own {
        Some(own) => (Some(inode), own.policy.or(&above.policy)),
        None => (above.domain, above.policy.clone()),
    })
}

/// The directory in which an inode's owners are charged, if those of its parent are charged in `above`.
pub(crate) fn inherited_counting(
    view: &dyn View,
    (inode, domain): (InodeId, Option<InodeId>),
    above: Option<InodeId>,
) -> Result<Option<InodeId>, Fault> {
    Ok(if domain == Some(inode) && counts_owners(view, inode)? { domain } else { above })
}

fn mapped_bytes(row: &InodeRow) -> u64 {
    if let Content::File { mapped_bytes, .. } = row.content { mapped_bytes } else { 0 }
}

/// Whether a file counts although it is in the trash.
fn has_grown(member: &MemberRow) -> bool {
    member.trashed_bytes.is_some() && member.charge.usage.files > 0
}

/// The domain and the bytes of an inode that has a name in the trash, and is free of charge there.
pub(crate) fn trash_entry(member: &MemberRow, row: Option<&InodeRow>) -> Option<(InodeId, u64)> {
    let row = row.filter(|row| row.nlink > 0 && member.trashed_bytes.is_some() && !has_grown(member))?;
    Some((member.domain?, mapped_bytes(row)))
}

/// The changes of domains in one operation.
#[derive(Default)]
pub(super) struct Update {
    /// The earlier usage of each domain whose total has changed.
    before: BTreeMap<InodeId, Before>,
    owners: Charges,
    /// The trash has got an entry.
    has_trashed: bool,
    /// Inodes that have lost a name.
    unnamed: Vec<InodeId>,
    /// Walks that have been started and can be continued.
    started: Vec<InodeId>,
    /// Entries and extents.
    visited: usize,
}

impl Update {
    pub fn handle_pending(&mut self, tx: &mut Tx<'_>) -> Result<(), Fault> {
        while !tx.pending.is_empty() {
            for pending in std::mem::take(&mut tx.pending) {
                match pending {
                    Pending::Created { inode, parent } => self.adopt(tx, inode, parent)?,
                    Pending::Named { parent, name } => {
                        if let Some(entry) = rows::dentry(tx.view(), parent, &name)? {
                            self.place(tx, entry.inode, parent)?;
                        }
                    }
                    Pending::Unnamed(inode) => self.unnamed.push(inode),
                    Pending::Inode(inode) => self.recharge(tx, inode)?,
                    Pending::Redirected(inode) => self.redirect(tx, inode)?,
                    Pending::ChunkUsed(chunk, inode) => lifecycle::used(tx, chunk, inode)?,
                    Pending::ChunkLeft(chunk) => lifecycle::left(tx, chunk)?,
                    Pending::SnapshotsLeft(chunk) => lifecycle::snapshots_left(tx, chunk)?,
                }
            }
        }
        Ok(())
    }

    /// Checks the quotas, and deletes the inactive domains that have lost their last member.
    pub fn finish(mut self, tx: &mut Tx<'_>, check: Check) -> Result<(), Failure> {
        self.handle_pending(tx)?;
        for (domain, before) in self.before {
            let Some(row) = rows::domain(tx.view(), domain)? else { continue };
            if retained::delete_if_unused(tx, domain, &row)? {
                continue;
            }
            if self.has_trashed {
                trashed::allow_for_excess(tx, domain, row.quota, before.usage)?;
            }
            limits::enforce(tx, check, domain, row, before)?;
        }
        self.owners.finish(tx, check, self.has_trashed)?;
        if self.unnamed.is_empty() || !rules::hold(tx.view(), 7)? {
            return Ok(());
        }
        // No quota refuses a removal.
        let mut update = Update::default();
        self.unnamed.iter().try_for_each(|inode| update.follow_names(tx, *inode))?;
        update.finish(tx, Check::Never)
    }

    /// A file that has lost its last name in its domain joins that of a remaining name.
    fn follow_names(&mut self, tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
        let member = rows::member(tx.view(), inode)?;
        if !member.ambiguous || member.trashed_bytes.is_some() {
            return Ok(());
        }
        let mut elsewhere = None;
        for parent in links::parents(tx.view(), inode, NAMES_COMPARED)? {
            if trash::is_any_bin(tx, parent)? {
                continue;
            }
            if rows::member(tx.view(), parent)?.domain == member.domain {
                return Ok(());
            }
            elsewhere = Some(parent);
        }
        elsewhere.map_or(Ok(()), |parent| self.place(tx, inode, parent))
    }

    /// Follows a changed redirect. A file's row does not name its parent, so a file keeps its domain if the attribute is removed.
    fn redirect(&mut self, tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
        let Some(row) = rows::inode(tx.view(), inode)? else { return Ok(()) };
        if let Content::Directory { parent, .. } = row.content {
            return if rules::hold(tx.view(), 7)? { self.place(tx, inode, parent) } else { Ok(()) };
        }
        let (old, target) = (rows::member(tx.view(), inode)?, redirect::target(tx.view(), inode, &row, None)?);
        let Some(target) = target.filter(|_| row.nlink > 0 && old.trashed_bytes.is_none()) else { return Ok(()) };
        if target.counted_in.is_some() {
            self.owners.assign(tx, (inode, &row), target.counted_in, old.charge)?;
        }
        let domain = Some(target.domain);
        self.store(tx, inode, &old, MemberRow { domain, ambiguous: true, ..old.clone() }, Some(&row))
    }

    /// A new inode has no entries or chunks, and already has its replication.
    fn adopt(&mut self, tx: &mut Tx<'_>, inode: InodeId, parent: InodeId) -> Result<(), Fault> {
        let MemberRow { domain, policy, .. } = rows::member(tx.view(), parent)?;
        if domain.is_none() {
            return Ok(());
        }
        let Some(row) = rows::inode(tx.view(), inode)? else { return Ok(()) };
        let old = rows::member(tx.view(), inode)?;
        if let Some(directory) = charged_in(tx.view(), parent)? {
            self.owners.assign(tx, (inode, &row), Some(directory), old.charge)?;
        }
        self.store(tx, inode, &old, MemberRow { domain, policy, ..MemberRow::default() }, Some(&row))
    }

    fn recharge(&mut self, tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
        let Some(old) = tx.get(&MemberRow::key(inode))? else { return Ok(()) };
        let Some(row) = rows::inode(tx.view(), inode)? else {
            if old.domain == Some(inode) {
                deactivate(tx, inode)?;
            }
            return self.store(tx, inode, &old, MemberRow::default(), None);
        };
        // A file that grows in the trash counts again, or its writer would escape the quota. Before rules 6 that was final.
        let is_final = old.trashed_bytes.is_some_and(|bytes| mapped_bytes(&row) > bytes) && !rules::hold(tx.view(), 6)?;
        // A file that has left the trash counts like any other removed file that is still open.
        let is_held = old.trashed_bytes.is_some()
            && row.orphan.is_some_and(|holder| ![RECLAIM_QUEUE, UNDECIDED].contains(&holder))
            && rules::hold(tx.view(), 7)?;
        // A removed file that no session is known to have open is free in the same way. After an election, the leader can
        // need a whole lease to be certain.
        let is_unused = row.orphan == Some(UNDECIDED) && rules::hold(tx.view(), 7)?;
        let trashed_bytes =
            old.trashed_bytes.filter(|_| !is_final && !is_held).or(is_unused.then(|| mapped_bytes(&row)));
        self.store(tx, inode, &old, MemberRow { trashed_bytes, ..old.clone() }, Some(&row))
    }

    /// `DomainCommand::Uncharge`. The file may have been restored or deleted since the leader looked.
    pub fn uncharge(&mut self, tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
        let old = rows::member(tx.view(), inode)?;
        let Some(row) = rows::inode(tx.view(), inode)?.filter(|_| has_grown(&old)) else { return Ok(()) };
        self.store(tx, inode, &old, MemberRow { trashed_bytes: Some(mapped_bytes(&row)), ..old.clone() }, Some(&row))
    }

    /// `place` for a directory, which knows its parent.
    pub fn place_directory(&mut self, tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
        match parents::above(tx.view(), directory, rows::inode(tx.view(), directory)?)? {
            Some(parent) => self.place(tx, directory, parent),
            None => Ok(()),
        }
    }

    /// Gives an inode the domain and the policy that follow from its name in `parent`.
    fn place(&mut self, tx: &mut Tx<'_>, inode: InodeId, parent: InodeId) -> Result<(), Fault> {
        let is_trash = tx.trash.is_some_and(|row| row.directory == Some(inode));
        let Some(mut row) = rows::inode(tx.view(), inode)?.filter(|_| !is_trash) else { return Ok(()) };
        let old = rows::member(tx.view(), inode)?;
        if old.domain.is_some() && trash::is_any_bin(tx, parent)? {
            let new = MemberRow { trashed_bytes: Some(mapped_bytes(&row)), ..old.clone() };
            return self.store(tx, inode, &old, new, Some(&row));
        }
        let above = if inode == InodeId::ROOT { MemberRow::default() } else { rows::member(tx.view(), parent)? };
        let redirected = redirect::target(tx.view(), inode, &row, Some(parent))?;
        let above = MemberRow { domain: redirected.map(|target| target.domain).or(above.domain), ..above };
        let (domain, policy) = inherited(tx.view(), &above, inode, row.kind())?;
        let outer =
            if above.domain.is_some() && inode != InodeId::ROOT { charged_in(tx.view(), parent)? } else { None };
        let outer = redirected.and_then(|target| target.counted_in).or(outer);
        let counted_in = inherited_counting(tx.view(), (inode, domain), outer)?;
        let is_reassigned =
            domain.or(old.domain).is_some() && self.owners.assign(tx, (inode, &row), counted_in, old.charge)?;
        let moves = is_reassigned || (domain, &policy) != (old.domain, &old.policy);
        let ambiguous = redirected.is_some() || (!row.is_directory() && row.nlink > 1 && (moves || old.ambiguous));
        let mut new = MemberRow { domain, policy, trashed_bytes: None, ambiguous, ..old.clone() };
        if row.is_directory() {
            let is_nested = domain != Some(inode) || self.nest(tx, inode, above.domain)?;
            if moves || !is_nested {
                new.walk = Some(0);
                self.started.push(inode);
            }
        } else if new.policy != old.policy
            && let Content::File { replication, .. } = &mut row.content
        {
            let wanted = new.policy.replication.filter(|_| new.policy.replication != old.policy.replication);
            if let Some(wanted) = wanted.filter(|wanted| *wanted != *replication) {
                *replication = wanted;
                tx.put(InodeRow::key(inode), &row)?;
            }
            new.walk = self.schedule_chunks(tx, inode, &row, 0, EXTENTS_AT_ONCE)?;
        }
        self.store(tx, inode, &old, new, Some(&row))
    }

    /// Makes `parent` the parent of a domain. While walks are pending, outdated rows can show `parent` below the domain.
    /// The domain then has no parent for the time being, and the result is false.
    fn nest(&mut self, tx: &mut Tx<'_>, domain: InodeId, parent: Option<InodeId>) -> Result<bool, Fault> {
        let Some(row) = rows::domain(tx.view(), domain)?.filter(|row| row.parent != parent) else { return Ok(true) };
        let is_possible = !super::is_within(tx.view(), parent, domain)?;
        let parent = parent.filter(|_| is_possible);
        self.add(tx, row.parent, Charge::default().minus(row.total))?;
        self.add(tx, parent, row.total)?;
        let total = rows::retained::total(tx.view(), domain)?;
        self.move_retained(tx, (row.parent, parent), total)?;
        tx.put(DomainRow::key(domain), &DomainRow { parent, ..row })?;
        Ok(is_possible)
    }

    /// Replaces a member row. `row` is `None` for an inode that has been deleted.
    fn store(
        &mut self,
        tx: &mut Tx<'_>,
        inode: InodeId,
        old: &MemberRow,
        mut new: MemberRow,
        row: Option<&InodeRow>,
    ) -> Result<(), Fault> {
        new.charge = row.map_or_else(Charge::default, |row| charge_of(&new, row));
        if old.trashed_bytes.is_some() || new.trashed_bytes.is_some() {
            let is_new = trashed::track(tx, inode, trash_entry(&new, row))?;
            // A file that has grown in the trash is no removal, and must not widen the margin.
            let was_there = has_grown(old) && rules::hold(tx.view(), 8)?;
            self.has_trashed |= is_new && !was_there;
        }
        if new.domain.or(old.domain).is_some() {
            self.owners.update(tx, (inode, row), (old.charge, new.charge))?;
        }
        if new == *old {
            return Ok(());
        }
        // Snapshots move with their directory, and stay in its last domain after its deletion.
        if new.domain != old.domain
            && tx.snapshots.is_some()
            && row.is_some_and(InodeRow::is_directory)
            && let Some(root) = tx.get(&CountedRootRow::key(inode))?
        {
            tx.put(CountedRootRow::key(inode), &CountedRootRow { domain: new.domain, ..root })?;
            self.move_retained(tx, (root.domain, new.domain), root.total())?;
        }
        if new.domain == old.domain {
            self.add(tx, new.domain, new.charge.minus(old.charge))?;
        } else {
            self.add(tx, old.domain, Charge::default().minus(old.charge))?;
            self.add(tx, new.domain, new.charge)?;
        }
        if has_grown(old) != has_grown(&new) {
            tx.put_or_delete(GrownRow::key(inode), has_grown(&new).then_some(&GrownRow))?;
        }
        if old.walk.is_some() != new.walk.is_some() {
            queue_walk(tx, inode, new.walk.is_some())?;
        }
        tx.put_or_delete(MemberRow::key(inode), (new != MemberRow::default()).then_some(&new))
    }

    /// Adds to the total of a domain and of the domains above it.
    fn add(&mut self, tx: &mut Tx<'_>, domain: Option<InodeId>, charge: Charge) -> Result<(), Fault> {
        let domains: Vec<_> =
            chain(tx.view(), domain.filter(|_| charge != Charge::default())).collect::<Result<_, _>>()?;
        for (domain, row) in domains {
            self.touch(domain, &row);
            tx.put(DomainRow::key(domain), &DomainRow { total: row.total.plus(charge), ..row })?;
        }
        Ok(())
    }

    fn move_retained(
        &mut self,
        tx: &mut Tx<'_>,
        (from, to): (Option<InodeId>, Option<InodeId>),
        total: TotalRow,
    ) -> Result<(), Fault> {
        for (nearest, change) in [(from, total.negated()), (to, total)] {
            for domain in retained::add(tx, nearest, change)? {
                let before = self.touch(domain, &rows::domain(tx.view(), domain)?.unwrap_or_default());
                before.moved_bytes = before.moved_bytes.wrapping_add(change.snapshot_bytes);
            }
        }
        Ok(())
    }

    fn touch(&mut self, domain: InodeId, row: &DomainRow) -> &mut Before {
        self.before.entry(domain).or_insert(Before { usage: row.total.usage, moved_bytes: 0 })
    }

    /// Continues the walks that this update has started, and then those of `queued`, until `WALK_MAX` is reached.
    pub fn walk(&mut self, tx: &mut Tx<'_>, queued: &[InodeId]) -> Result<(), Fault> {
        let mut queued = queued.iter().copied();
        while self.visited < WALK_MAX
            && let Some(inode) = self.started.pop().or_else(|| queued.next())
        {
            self.continue_walk(tx, inode, WALK_MAX - self.visited)?;
            self.visited += 1;
        }
        Ok(())
    }

    fn continue_walk(&mut self, tx: &mut Tx<'_>, inode: InodeId, limit: usize) -> Result<(), Fault> {
        let old = rows::member(tx.view(), inode)?;
        let (Some(after), Some(row)) = (old.walk, rows::inode(tx.view(), inode)?) else { return Ok(()) };
        let walk = if row.is_directory() {
            let page = rows::list_dir(tx.view(), inode, after, limit)?;
            for (_, entry) in &page {
                self.place(tx, entry.inode, inode)?;
            }
            self.visited += page.len();
            page.get(limit - 1).map(|(cookie, _)| *cookie)
        } else {
            self.schedule_chunks(tx, inode, &row, after, limit)?
        };
        self.store(tx, inode, &old, MemberRow { walk, ..old.clone() }, Some(&row))?;
        if walk.is_none() && old.domain == Some(inode) {
            // If `nest` still fails, the walk starts again, in a later command.
            let started = self.started.len();
            self.place_directory(tx, inode)?;
            self.started.truncate(started);
        }
        Ok(())
    }

    /// Schedules reviews for the chunks of up to `limit` extents behind `offset`. Returns the offset at which to continue.
    fn schedule_chunks(
        &mut self,
        tx: &mut Tx<'_>,
        inode: InodeId,
        row: &InodeRow,
        offset: u64,
        limit: usize,
    ) -> Result<Option<u64>, Fault> {
        let mut extents = Vec::new();
        rows::extents_past(tx.view(), row.span(inode), offset, &mut |extent| {
            extents.push(extent);
            extents.len() < limit
        })?;
        self.visited += extents.len();
        let next = extents.get(limit - 1).map(|extent| extent.file_end());
        extents.dedup_by_key(|extent| extent.chunk);
        let replication = row.attr(inode).replication;
        for extent in extents {
            // Lowering a target means reading all files of the chunk, so the review does that.
            if let Some(chunk) = rows::chunk(tx.view(), extent.chunk)?
                && stripes::replication(tx.view(), extent.chunk, &chunk)? < replication
                && let Err(Failure::Fault(fault)) = set_attr::retarget(tx, extent.chunk, replication)
            {
                return Err(fault);
            }
            lifecycle::schedule(tx, extent.chunk, row.mtime)?;
        }
        Ok(next)
    }
}

/// Adds a walk to the queue, or removes it.
fn queue_walk(tx: &mut Tx<'_>, inode: InodeId, is_pending: bool) -> Result<(), Fault> {
    tx.put_or_delete(WalkRow::key(inode), is_pending.then_some(&WalkRow))?;
    let Some(row) = rows::quota_domains(tx.view())? else { return Ok(()) };
    let walks = row.walks.saturating_add_signed(if is_pending { 1 } else { -1 });
    tx.put(QuotaDomainsRow::key(), &QuotaDomainsRow { walks, ..row })
}

/// A domain's directory has been deleted. The row stays while removed files are its members.
fn deactivate(tx: &mut Tx<'_>, domain: InodeId) -> Result<(), Fault> {
    let Some(row) = active_domain(tx.view(), domain)? else { return Ok(()) };
    settings::save(tx, domain)?;
    owner_limits::remove_all(tx, domain)?;
    if let Some(domains_row) = rows::quota_domains(tx.view())? {
        tx.put(
            QuotaDomainsRow::key(),
            &QuotaDomainsRow { domains: domains_row.domains.saturating_sub(1), ..domains_row },
        )?;
    }
    tx.put(DomainRow::key(domain), &DomainRow { parent: row.parent, total: row.total, ..DomainRow::default() })
}
