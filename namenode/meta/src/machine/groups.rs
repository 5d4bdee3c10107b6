//! The list of metadata groups, and the number ranges of this group. `consistency/groups.md`, section 18.1.

pub mod removal;

use dfs_proto::msg::groups::{GROUP_INODES, GROUPS_MAX, GroupEntry, GroupId};
use dfs_proto::{ErrorKind, InodeId, NodeId, WireError};
use serde::{Deserialize, Serialize};

use crate::machine::command::Command;
use crate::machine::history::protection;
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse, settle};
use crate::state::rows::groups::{GroupsRow, list, removed};
use crate::state::rows::{LeaseHolderRow, Totals, get};
use crate::state::view::{Fault, View};

/// Clients get no numbers from the end of a range, so that the trash can always create its directories.
const INODES_HELD_BACK: u64 = 1 << 36;

/// Below this counter, the restore of a backup from before the first group also stays in group 0's range.
const FIRST_GROUP_INODES_MAX: u64 = GROUP_INODES / 2 - 2 * INODES_HELD_BACK;

/// Programs such as cpio keep 32 bits of an inode number, so each group starts in its own part of those.
const LOW_BITS_STEP: u64 = (1 << 32) / GROUPS_MAX as u64;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum GroupsCommand {
    /// Before genesis: starts the counters in the ranges of this namenode's group.
    Assign(NodeId),
    /// Records a group, or its current namenodes.
    Put(GroupEntry),
    /// Takes a group off the list. If it is lost, group 0 also removes the stubs of its junctions.
    Remove { group: u8, is_lost: bool },
}

impl From<GroupsCommand> for Command {
    fn from(command: GroupsCommand) -> Command {
        Command::Groups(command)
    }
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &GroupsCommand) -> Result<(), Failure> {
    match command {
        GroupsCommand::Assign(_) if tx.config.is_some() => {
            return Err(refuse(ErrorKind::Exists, "the group is already initialised"));
        }
        GroupsCommand::Assign(node) => tx.totals = first_totals(GroupId::of_namenode(*node)),
        GroupsCommand::Put(entry) => put(tx, entry)?,
        GroupsCommand::Remove { group, is_lost } => removal::apply(tx, *group, *is_lost)?,
    }
    Ok(())
}

fn put(tx: &mut Tx<'_>, entry: &GroupEntry) -> Result<(), Failure> {
    if !entry.is_valid() {
        return Err(refuse(ErrorKind::InvalidArgument, "the namenodes must belong to one group other than group 0"));
    }
    let (mut groups, group) = (list(tx.view())?, entry.group());
    if removed(tx.view())?.contains(&(group.index() as u8)) {
        return Err(refuse(ErrorKind::Exists, format!("group {group} was removed, and its number is not used again")));
    }
    if is_alone(tx)? && tx.totals.next_inode.0 > FIRST_GROUP_INODES_MAX {
        return Err(refuse(ErrorKind::NotSupported, "group 0 has used too many inode numbers to share their range"));
    }
    match groups.binary_search_by_key(&group, GroupEntry::group) {
        Ok(at) if groups[at].formed != entry.formed => return Err(formed_again(group).into()),
        Ok(at) => groups[at] = entry.clone(),
        Err(at) => groups.insert(at, entry.clone()),
    }
    Ok(tx.put(GroupsRow::key(), &GroupsRow(groups))?)
}

pub fn formed_again(group: GroupId) -> WireError {
    let text = format!("group {group} was formed a second time; empty its namenodes and restore its backup");
    WireError::new(ErrorKind::Exists, text)
}

/// The group whose state this is.
pub fn group_of(totals: &Totals) -> GroupId {
    GroupId::of_chunk(totals.next_chunk)
}

pub(crate) fn first_totals(group: GroupId) -> Totals {
    let mut totals = Totals::default();
    totals.next_inode.0 += group.inode_base();
    totals.next_chunk.0 += group.counter_base();
    totals.next_session.0 += group.counter_base();
    totals
}

/// The only group of a cluster has all inode numbers.
fn is_alone(tx: &Tx<'_>) -> Result<bool, Fault> {
    Ok(group_of(&tx.totals).is_first() && list(tx.view())?.is_empty() && removed(tx.view())?.is_empty())
}

fn inodes_left(totals: &Totals) -> u64 {
    (GROUP_INODES - INODES_HELD_BACK).saturating_sub(totals.next_inode.0 % GROUP_INODES)
}

/// Allocates consecutive inode numbers for a client, and returns the first.
pub(crate) fn take_inodes(tx: &mut Tx<'_>, count: u64) -> Result<InodeId, Failure> {
    let (mut first, group) = (tx.totals.next_inode, group_of(&tx.totals));
    let start = InodeId(group.inode_base() + group.index() as u64 * LOW_BITS_STEP);
    if first < start && rules::hold(tx.view(), 8)? {
        first = start;
    }
    let end = InodeId(first.0 + count);
    if end > InodeId::LAST || (count > inodes_left(&tx.totals) && !is_alone(tx)?) {
        return Err(refuse(ErrorKind::NoSpace, "the cluster has run out of inode numbers"));
    }
    tx.totals.next_inode = end;
    Ok(first)
}

/// Skips the numbers that lost namenodes may have used, but at most half of what is left of the group's range.
pub(crate) fn skip_inodes(tx: &mut Tx<'_>, count: u64) -> Result<(), Fault> {
    let count = if is_alone(tx)? { count } else { count.min(inodes_left(&tx.totals) / 2) };
    tx.totals.next_inode.0 += count;
    Ok(())
}

pub fn has_leases(view: &dyn View, holder: &str) -> Result<bool, Fault> {
    Ok(get(view, &LeaseHolderRow::key(holder))?.is_some())
}

pub fn may_revoke(view: &dyn View, node: NodeId) -> Result<Result<(), WireError>, Fault> {
    settle(protection::require_revocable(view, node))
}

#[cfg(test)]
mod tests {
    use dfs_proto::Timestamp;
    use dfs_proto::msg::groups::Contact;

    use super::*;
    use crate::MemoryView;

    fn entry(formed_s: i64) -> GroupEntry {
        let node = GroupId::new(1).unwrap().namenode(1);
        let namenodes = vec![Contact { node, name: "nn1-g1".into(), addr: ([10, 0, 0, 1], 1).into() }];
        GroupEntry { formed: Timestamp { secs: formed_s, nanos: 0 }, namenodes }
    }

    #[test]
    fn allocations_and_skips_stay_in_the_range_of_the_group() {
        let view = MemoryView::new();
        for group in GroupId::all() {
            let mut tx = Tx::open(&view).unwrap();
            apply(&mut tx, &GroupsCommand::Assign(group.namenode(1))).unwrap();
            put(&mut tx, &entry(1)).unwrap();
            (0..100).for_each(|_| skip_inodes(&mut tx, 1 << 40).unwrap());
            assert_eq!(take_inodes(&mut tx, 1).unwrap().0 / GROUP_INODES, group.index() as u64);
            assert!(take_inodes(&mut tx, 1).is_err());
        }
    }

    #[test]
    fn a_single_group_can_use_all_numbers_and_then_gets_no_second_group() {
        let view = MemoryView::new();
        let mut tx = Tx::open(&view).unwrap();
        take_inodes(&mut tx, 3 * GROUP_INODES).unwrap();
        assert!(put(&mut tx, &entry(1)).is_err());
    }

    #[test]
    fn a_group_has_one_genesis() {
        let view = MemoryView::new();
        let mut tx = Tx::open(&view).unwrap();
        assert_eq!([1, 1, 2].map(|formed_s| put(&mut tx, &entry(formed_s)).is_ok()), [true, true, false]);
    }
}
