//! What a record in one group's feed means for the tree that users see. `dfs changes`, `blame` and `undo --by` share it.
//! See CONSISTENCY.md, section 15.10.

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::ChangeAction;
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{InodeId, Name};

/// The role of a record in a cluster with several groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Meaning<'a> {
    /// An ordinary change.
    Plain,
    /// Group 0 has changed the name of a junction. Users know it by its target's number.
    Stub(JunctionId),
    /// Another group has created or deleted a junction's directory. Users see only the change of the stub.
    Target(JunctionId),
    /// Another group has taken its part of a snapshot. `part_name` gives this name.
    Part(&'a Name),
}

impl<'a> Meaning<'a> {
    /// `group` has the record.
    pub fn of(group: GroupId, inode: InodeId, action: &'a ChangeAction) -> Meaning<'a> {
        match action {
            _ if group.is_first() => JunctionId::of_stub(inode).map_or(Meaning::Plain, Meaning::Stub),
            ChangeAction::Snapshot(name) if inode == InodeId::ROOT => Meaning::Part(name),
            ChangeAction::Created | ChangeAction::Removed => {
                JunctionId::of_target(inode).map_or(Meaning::Plain, Meaning::Target)
            }
            _ => Meaning::Plain,
        }
    }
}

/// What follows `top` in a relative path at or below it: nothing, or a slash and more names.
pub(super) fn rest_below<'a>(top: &[u8], path: &'a [u8]) -> Option<&'a [u8]> {
    path.strip_prefix(top).filter(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
}

/// Splits a path from another group's root into its junction and the rest, as `rest_below` returns it.
pub(super) fn split(path: &[u8]) -> Option<(JunctionId, &[u8])> {
    let (name, rest) = path.split_at(path.iter().position(|byte| *byte == b'/').unwrap_or(path.len()));
    Some((JunctionId::of_target_name(name)?, rest))
}
