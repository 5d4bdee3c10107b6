//! The rows of quotas and policies. `crate::machine::domain` and `crate::machine::lifecycle` explain them.

use dfs_proto::msg::policy::{Policy, Quota, Usage};
use dfs_proto::{ChunkId, InodeId, SessionId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{collect_from, for_each, get, number_at, row, scan};
use crate::state::view::{Fault, Table, View};

/// The first byte of a key in `Table::Domains`.
const DOMAIN: u8 = 0;
const WALK: u8 = 1;

/// The first byte of a key in `Table::Lifecycle`.
const CHUNK: u8 = 0;
const DUE: u8 = 1;

/// Exists once the cluster has had a quota or a policy.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QuotaDomainsRow {
    pub since: Timestamp,
    /// Sessions with lower IDs are older than this row, and learn of it when they renew their lease.
    pub first_session: SessionId,
    /// The number of active domains.
    pub domains: u32,
    /// The number of pending walks. It spares the leader a search through deleted rows.
    pub walks: u64,
}

row!(QuotaDomainsRow in Counters, key() = [b"governed"]);

/// What a member adds to its domain and to the domains above that.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Charge {
    pub usage: Usage,
    /// Members, including those that use nothing because they were removed.
    pub members: u64,
    /// Members whose walk has not ended.
    pub walks: u64,
}

impl Charge {
    /// The sums wrap, because the sizes of sparse files can add up to more than 64 bits.
    pub fn plus(self, other: Charge) -> Charge {
        self.combine(other, u64::wrapping_add)
    }

    pub fn minus(self, other: Charge) -> Charge {
        self.combine(other, u64::wrapping_sub)
    }

    fn combine(self, other: Charge, by: fn(u64, u64) -> u64) -> Charge {
        let (a, b) = (self.usage, other.usage);
        let usage = Usage {
            bytes: by(a.bytes, b.bytes),
            files: by(a.files, b.files),
            directories: by(a.directories, b.directories),
            size_bytes: by(a.size_bytes, b.size_bytes),
            stored_bytes: by(a.stored_bytes, b.stored_bytes),
        };
        Charge { usage, members: by(self.members, other.members), walks: by(self.walks, other.walks) }
    }
}

/// A directory that has a quota or a policy, or had one and still has members.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DomainRow {
    pub quota: Quota,
    pub policy: Policy,
    pub parent: Option<InodeId>,
    /// The sum over the members of this domain and of the domains below it.
    pub total: Charge,
    /// Set while the usage exceeds the quota.
    pub overdraft: Option<Overdraft>,
}

/// What sessions of restricted keys have added to a domain beyond its quota.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Overdraft {
    /// Sessions from this one on were opened after the quota was exceeded. They share its entry.
    pub first_late: SessionId,
    /// Bytes and inodes, by session.
    pub sessions: Vec<(SessionId, u64, u64)>,
}

row!(DomainRow in Domains, key(directory: InodeId) = [DOMAIN, directory]);

impl DomainRow {
    pub fn is_active(&self) -> bool {
        self.quota.is_set() || self.policy.is_set()
    }
}

/// An inode's domain. An inode without a row has the default value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct MemberRow {
    pub domain: Option<InodeId>,
    /// The policy with its inherited parts.
    pub policy: Policy,
    /// What the domain's total contains for this inode.
    pub charge: Charge,
    /// Set while the inode's entries or chunks have yet to follow it: the cookie or file offset reached so far.
    pub walk: Option<u64>,
    /// Set in the trash, and while only `UNDECIDED` holds the inode: it is free of charge while it has no more data than this.
    pub trashed_bytes: Option<u64>,
    /// The file changed its domain or policy while it had several names, so these may disagree about it. Also set for
    /// an inode that counts in another directory's domain.
    pub ambiguous: bool,
}

row!(MemberRow in Members, key(inode: InodeId) = [inode]);

/// The index of the members whose `walk` is set.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WalkRow;

row!(WalkRow in Domains, key(inode: InodeId) = [WALK, inode]);

/// A chunk that a file with a policy uses. Times are seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LifecycleRow {
    /// When the chunk's data was last written.
    pub written_s: u64,
    /// When the leader reviews the chunk next.
    pub due_s: Option<u64>,
    /// Rises with every reason for a review.
    pub version: u64,
}

row!(LifecycleRow in Lifecycle, key(chunk: ChunkId) = [CHUNK, chunk]);

/// The index of `LifecycleRow::due_s`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DueRow;

row!(DueRow in Lifecycle, key(due_s: u64, chunk: ChunkId) = [DUE, due_s, chunk]);

pub fn quota_domains(view: &dyn View) -> Result<Option<QuotaDomainsRow>, Fault> {
    get(view, &QuotaDomainsRow::key())
}

pub fn domain(view: &dyn View, directory: InodeId) -> Result<Option<DomainRow>, Fault> {
    get(view, &DomainRow::key(directory))
}

pub fn member(view: &dyn View, inode: InodeId) -> Result<MemberRow, Fault> {
    Ok(get(view, &MemberRow::key(inode))?.unwrap_or_default())
}

/// Visits the domains from `first` on, until `visit` returns false.
pub fn domains_from(
    view: &dyn View,
    first: InodeId,
    visit: &mut dyn FnMut(InodeId, DomainRow) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    scan(view, DomainRow::key(first).bytes(), &[DOMAIN + 1], |key, row| {
        visit(InodeId(number_at(Table::Domains, key, 1)?), row)
    })
}

/// Visits the members with a pending walk from `first` on, until `visit` returns false.
pub fn walks_from(
    view: &dyn View,
    first: InodeId,
    visit: &mut dyn FnMut(InodeId) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    scan(view, WalkRow::key(first).bytes(), &[WALK + 1], |key, WalkRow| {
        visit(InodeId(number_at(Table::Domains, key, 1)?))
    })
}

/// Visits the scheduled reviews in the order of their times from `first_s` on, until `visit` returns false.
pub fn reviews_from(
    view: &dyn View,
    first_s: u64,
    visit: &mut dyn FnMut(u64, ChunkId) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    scan(view, &[&[DUE][..], &first_s.to_be_bytes()].concat(), &[DUE + 1], |key, DueRow| {
        visit(number_at(Table::Lifecycle, key, 1)?, ChunkId(number_at(Table::Lifecycle, key, 9)?))
    })
}

/// The first chunk from `first` on that has a `LifecycleRow`.
pub fn next_chunk_with_policy(view: &dyn View, first: ChunkId) -> Result<Option<ChunkId>, Fault> {
    Ok(collect_from(view, &[CHUNK], first.0, 1, |chunk, _: LifecycleRow| ChunkId(chunk))?.pop())
}

/// Visits every `LifecycleRow`, for `fsck`.
pub(crate) fn all_lifecycles(
    view: &dyn View,
    visit: &mut dyn FnMut(ChunkId, LifecycleRow) -> Result<(), Fault>,
) -> Result<(), Fault> {
    for_each(view, &[CHUNK], ChunkId, visit)
}
