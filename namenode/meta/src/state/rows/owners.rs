//! The usage and the limits of users and groups. See CONSISTENCY.md, section 14.3.

use dfs_proto::InodeId;
use dfs_proto::msg::owners::{Owner, Ownership, Subject};
use dfs_proto::msg::policy::{Quota, Usage};
use serde::{Deserialize, Serialize};

use super::retained::TrashMarginRow;
use super::{
    DomainRow, Key, Overdraft, Row, collect_range, collect_rows, for_each, get, number_at, prefix_end, try_scan_prefix,
};
use crate::state::view::{Fault, Table, View};

/// The first byte of these keys in `Table::Domains`. A kind and an inode follow.
const OWNERS: u8 = 13;
const COUNTING: u8 = 0;
const LIMIT: u8 = 1;
const USAGE: u8 = 2;
const CHARGED: u8 = 3;
const TRASH_START: u8 = 4;
const TRASH_MARGIN: u8 = 5;

fn key_of(kind: u8, inode: InodeId, owner: Option<Owner>) -> Vec<u8> {
    let owner = owner.map(|owner| (u64::from(matches!(owner, Owner::Group(_))) << 32) | u64::from(owner.id()));
    [OWNERS, kind].into_iter().chain([inode.0].into_iter().chain(owner).flat_map(u64::to_be_bytes)).collect()
}

fn owner_in(key: &[u8]) -> Result<Owner, Fault> {
    let number = number_at(Table::Domains, key, 10)?;
    Ok(if number >> 32 == 0 { Owner::User(number as u32) } else { Owner::Group(number as u32) })
}

/// A directory that counts by owner.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct CountingRow {
    pub each_user: Quota,
    pub each_group: Quota,
    /// The number of its `LimitRow`s.
    pub limits: u32,
}

impl Row for CountingRow {
    const TABLE: Table = Table::Domains;
}

impl CountingRow {
    pub fn key(directory: InodeId) -> Key<CountingRow> {
        Key::new(key_of(COUNTING, directory, None))
    }
}

/// A part that is `None` follows the directory's default.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct LimitRow(pub Quota);

impl Row for LimitRow {
    const TABLE: Table = Table::Domains;
}

impl LimitRow {
    pub fn key(directory: InodeId, owner: Owner) -> Key<LimitRow> {
        Key::new(key_of(LIMIT, directory, Some(owner)))
    }
}

/// It exists while the owner uses anything.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct UsageRow {
    pub bytes: u64,
    pub files: u64,
    pub overdraft: Option<Overdraft>,
}

impl Row for UsageRow {
    const TABLE: Table = Table::Domains;
}

impl UsageRow {
    pub fn key(directory: InodeId, owner: Owner) -> Key<UsageRow> {
        Key::new(key_of(USAGE, directory, Some(owner)))
    }

    pub fn usage(&self) -> Usage {
        Usage { bytes: self.bytes, files: self.files, ..Usage::default() }
    }
}

/// Names the usage rows that contain the charge of an inode's `MemberRow`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChargedRow {
    pub directory: InodeId,
    pub ownership: Ownership,
}

impl Row for ChargedRow {
    const TABLE: Table = Table::Domains;
}

impl ChargedRow {
    pub fn key(inode: InodeId) -> Key<ChargedRow> {
        Key::new(key_of(CHARGED, inode, None))
    }
}

/// The number of the first `TrashedRow` to which the limits of a directory's owners apply.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct TrashStartRow(pub u64);

impl Row for TrashStartRow {
    const TABLE: Table = Table::Domains;
}

impl TrashStartRow {
    pub fn key(directory: InodeId) -> Key<TrashStartRow> {
        Key::new(key_of(TRASH_START, directory, None))
    }
}

pub(crate) fn margin_key(directory: InodeId, owner: Owner) -> Key<TrashMarginRow> {
    Key::new(key_of(TRASH_MARGIN, directory, Some(owner)))
}

pub(crate) fn margins(view: &dyn View, directory: InodeId) -> Result<Vec<(Owner, TrashMarginRow)>, Fault> {
    page(view, TRASH_MARGIN, (directory, Owner::FIRST), usize::MAX)
}

pub fn counts_owners(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    Ok(get(view, &CountingRow::key(directory))?.is_some())
}

/// Whether a domain has a quota or a policy, or counts by owner.
pub fn is_active(view: &dyn View, directory: InodeId, row: &DomainRow) -> Result<bool, Fault> {
    Ok(row.is_active() || counts_owners(view, directory)?)
}

pub fn active_domain(view: &dyn View, directory: InodeId) -> Result<Option<DomainRow>, Fault> {
    let Some(row) = super::domain(view, directory)? else { return Ok(None) };
    Ok(is_active(view, directory, &row)?.then_some(row))
}

/// The directory in which the inode's owners are charged. It may have stopped counting since.
pub fn charged_in(view: &dyn View, inode: InodeId) -> Result<Option<InodeId>, Fault> {
    Ok(get(view, &ChargedRow::key(inode))?.map(|row| row.directory))
}

/// As `charged_in`, if that directory still counts by owner.
pub fn counted_in(view: &dyn View, inode: InodeId) -> Result<Option<InodeId>, Fault> {
    let Some(directory) = charged_in(view, inode)? else { return Ok(None) };
    Ok(counts_owners(view, directory)?.then_some(directory))
}

pub fn counting_directories(view: &dyn View) -> Result<Vec<(InodeId, CountingRow)>, Fault> {
    collect_rows(view, &[OWNERS, COUNTING], usize::MAX, |directory, row| (InodeId(directory), row))
}

fn page<R: Row>(view: &dyn View, kind: u8, from: (InodeId, Owner), max: usize) -> Result<Vec<(Owner, R)>, Fault> {
    let (start, end) = (key_of(kind, from.0, Some(from.1)), prefix_end(&key_of(kind, from.0, None)));
    collect_range(view, &start, &end, max, |key, row| Ok((owner_in(key)?, row)))
}

pub fn limits(view: &dyn View, from: (InodeId, Owner), max: usize) -> Result<Vec<(Owner, LimitRow)>, Fault> {
    page(view, LIMIT, from, max)
}

pub fn usages(view: &dyn View, from: (InodeId, Owner), max: usize) -> Result<Vec<(Owner, UsageRow)>, Fault> {
    page(view, USAGE, from, max)
}

/// The two defaults and the limits of single owners. Empty unless the directory counts by owner.
pub fn all_limits(view: &dyn View, directory: InodeId) -> Result<Vec<(Subject, Quota)>, Fault> {
    let Some(row) = get(view, &CountingRow::key(directory))? else { return Ok(Vec::new()) };
    let single = limits(view, (directory, Owner::FIRST), usize::MAX)?.into_iter();
    let defaults = [(Subject::EachUser, row.each_user), (Subject::EachGroup, row.each_group)];
    Ok(single.map(|(owner, LimitRow(quota))| (Subject::One(owner), quota)).chain(defaults).collect())
}

/// For `fsck`.
pub fn all_usages(view: &dyn View, mut visit: impl FnMut(InodeId, Owner, UsageRow)) -> Result<(), Fault> {
    try_scan_prefix(view, &[OWNERS, USAGE], &mut |key, row| {
        visit(InodeId(number_at(Table::Domains, key, 2)?), owner_in(key)?, row);
        Ok(())
    })
}

/// For `fsck`.
pub fn all_charged(view: &dyn View, visit: impl FnMut(InodeId, ChargedRow) -> Result<(), Fault>) -> Result<(), Fault> {
    for_each(view, &[OWNERS, CHARGED], InodeId, visit)
}
