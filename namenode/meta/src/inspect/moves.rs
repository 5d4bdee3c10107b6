//! Counts a directory before it moves into a quota. `apply` can count only a small one within the rename.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::msg::owners::Owner;
use dfs_proto::msg::policy::Usage;
use dfs_proto::{FileKind, InodeId, WireError};

use crate::machine::domain::retained::{is_limited, snapshot_bytes};
use crate::machine::domain::{Move, WALK_MAX, describe, owners, refusal};
use crate::state::rows::owners::{active_domain, counts_owners};
use crate::state::rows::retained::CountedRootRow;
use crate::state::rows::{self, Content};
use crate::state::view::{Fault, View};

/// Entries that one step visits.
const STEP: usize = 8 * WALK_MAX;

/// The count of what one rename moves: one tree, or two for an exchange.
pub struct MoveCount {
    trees: Vec<Tree>,
    /// The rename replaces an empty directory.
    replaces: bool,
}

#[derive(Default)]
struct Tree {
    /// The domains with a quota that it enters.
    quotas: Vec<InodeId>,
    /// The directories that remain to be listed, each with the cookie reached.
    open: Vec<(InodeId, u64)>,
    /// The files with several names that have been counted.
    linked: BTreeSet<InodeId>,
    usage: Usage,
    /// The directory that it enters and that counts by owner.
    counting: Option<InodeId>,
    /// Bytes and files, if either tree of the rename enters such a directory.
    by_owner: Option<BTreeMap<Owner, (u64, u64)>>,
}

impl MoveCount {
    /// `None` unless the operation takes a directory into a quota.
    pub fn begin(view: &dyn View, op: &Op) -> Result<Option<MoveCount>, Fault> {
        let Op::Rename { from_parent, to_parent, to_name, mode, .. } = op else { return Ok(None) };
        if from_parent == to_parent || rows::quota_domains(view)?.is_none() {
            return Ok(None);
        }
        let (mut trees, mut is_needed) = (Vec::new(), false);
        let moves = Move::all_of(view, op)?;
        let entered: Vec<_> = moves.iter().map(|moved| moved.entered_counting(view)).collect::<Result<_, _>>()?;
        for (moved, &counting) in moves.iter().zip(&entered) {
            let quotas = moved.entered(view)?.into_iter().map(|(domain, _)| domain).collect();
            let by_owner = entered.iter().any(Option::is_some).then(BTreeMap::new);
            let mut tree = Tree { quotas, counting, by_owner, ..Tree::default() };
            is_needed |= tree.add(view, moved.inode)? == Some(FileKind::Directory)
                && (!tree.quotas.is_empty() || counting.is_some());
            trees.push(tree);
        }
        let replaces = *mode == RenameMode::Replace && rows::dentry(view, *to_parent, to_name)?.is_some();
        Ok(is_needed.then_some(MoveCount { trees, replaces }))
    }

    /// Counts more entries. Returns whether the count suffices for [`MoveCount::check`].
    pub fn step(&mut self, view: &dyn View) -> Result<bool, Fault> {
        let mut left = STEP;
        for tree in &mut self.trees {
            while left > 0
                && let Some((directory, after)) = tree.open.pop()
            {
                let page = rows::list_dir(view, directory, after, left)?;
                tree.open.extend(page.get(left - 1).map(|(cookie, _)| (directory, *cookie)));
                page.iter().try_for_each(|(_, entry)| tree.add(view, entry.inode).map(drop))?;
                left -= page.len().max(1);
            }
        }
        Ok(self.trees.iter().all(|tree| tree.open.is_empty()) || self.trees.len() == 1 && self.check(view)?.is_err())
    }

    /// Refuses the rename if what has been counted exceeds a quota.
    pub fn check(&self, view: &dyn View) -> Result<Result<(), WireError>, Fault> {
        let freed = Usage { files: self.replaces.into(), ..Usage::default() };
        for (position, tree) in self.trees.iter().enumerate() {
            let leaving = self.trees.get(1 - position).map_or(freed, |other| other.usage);
            for domain in &tree.quotas {
                let Some(row) = rows::domain(view, *domain)? else { continue };
                let quota_domain = describe(view, *domain, row)?;
                let bytes = tree.usage.bytes.saturating_sub(leaving.bytes);
                let files = tree.usage.files.saturating_sub(leaving.files);
                let lacks_bytes = quota_domain.free_bytes().is_some_and(|free| bytes > free);
                if lacks_bytes || quota_domain.free_files().is_some_and(|free| files > free) {
                    return Ok(Err(refusal(quota_domain.quota, lacks_bytes, snapshot_bytes(view, *domain)?)));
                }
            }
            let Some(directory) = tree.counting else { continue };
            for (owner, (bytes, files)) in tree.by_owner.iter().flatten() {
                let other = self.trees.get(1 - position).and_then(|other| other.by_owner.as_ref()?.get(owner));
                let (leaving_bytes, leaving_files) = other.copied().unwrap_or((0, freed.files));
                let used = owners::usage_of(view, directory, *owner)?;
                let lacks_bytes = used.free_bytes().is_some_and(|free| bytes.saturating_sub(leaving_bytes) > free);
                if lacks_bytes || used.free_files().is_some_and(|free| files.saturating_sub(leaving_files) > free) {
                    return Ok(Err(owners::refusal(*owner, used.quota, lacks_bytes)));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Whether `apply` will leave a part of the trees to a walk.
    pub fn is_large(&self) -> bool {
        self.trees.iter().any(|tree| !tree.open.is_empty() || tree.usage.files > WALK_MAX as u64 / 2)
    }

    /// Whether the usage of the quotas that the trees enter is complete.
    pub fn are_quotas_counted(&self, view: &dyn View) -> Result<bool, Fault> {
        for domain in self.trees.iter().flat_map(|tree| tree.quotas.iter().chain(&tree.counting)) {
            if rows::domain(view, *domain)?.is_some_and(|row| row.total.walks > 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Tree {
    fn add(&mut self, view: &dyn View, inode: InodeId) -> Result<Option<FileKind>, Fault> {
        let Some(row) = rows::inode(view, inode)? else { return Ok(None) };
        let (bytes, files) = match row.content {
            Content::Directory { .. } => self.add_directory(view, inode)?,
            _ if row.nlink > 1 && !self.linked.insert(inode) => (0, 0),
            Content::File { mapped_bytes, .. } => (mapped_bytes, 1),
            _ => (0, 1),
        };
        self.usage.bytes = self.usage.bytes.saturating_add(bytes);
        self.usage.files += files;
        if let Some(by_owner) = self.by_owner.as_mut().filter(|_| files > 0)
            && !(row.is_directory() && counts_owners(view, inode)?)
        {
            for owner in owners::ownership(&row).owners() {
                let sum = by_owner.entry(owner).or_default();
                *sum = (sum.0.saturating_add(if row.is_directory() { 0 } else { bytes }), sum.1 + 1);
            }
        }
        Ok(Some(row.kind()))
    }

    /// Returns the bytes and files that are known without a listing. A counted domain needs one only for its owners.
    fn add_directory(&mut self, view: &dyn View, directory: InodeId) -> Result<(u64, u64), Fault> {
        if let Some(row) = active_domain(view, directory)?.filter(|row| row.total.walks == 0)
            && (self.by_owner.is_none() || counts_owners(view, directory)?)
        {
            let usage = describe(view, directory, row)?.usage;
            return Ok((usage.bytes, usage.files));
        }
        self.open.push((directory, 0));
        let retained = rows::get(view, &CountedRootRow::key(directory))?.map_or(0, |row| row.bytes);
        Ok((if retained > 0 && is_limited(view)? { retained } else { 0 }, 1))
    }
}
