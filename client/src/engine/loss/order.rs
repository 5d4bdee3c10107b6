//! Decides where a replay stores the data of a file among the steps. Does no I/O.
//!
//! A write has no position in the queue. It may follow any step, such as a change of permissions that protects it, so data
//! goes last unless a step must not overtake it.

use std::collections::HashMap;

use dfs_proto::InodeId;
use dfs_proto::msg::meta::Op;

use crate::engine::delegated::Unsent;

/// For each file whose data a step must follow, the index of the first such step. That is the step after the file's last
/// close, if `is_deferred` says that the close has returned and covers all its data.
pub(super) fn first_dependents(steps: &[Unsent], is_deferred: impl Fn(InodeId) -> bool) -> HashMap<InodeId, usize> {
    let closes =
        steps.iter().enumerate().flat_map(|(index, step)| step.closes.iter().map(move |close| (close.inode, index)));
    // A later entry replaces an earlier one.
    closes.filter(|(inode, _)| is_deferred(*inode)).collect()
}

/// The same for a recovery folder that does not say when its files were closed. Every step may depend on the data, except
/// those up to the file's creation or truncation.
pub(super) fn first_possible_dependent(steps: &[Unsent], file: InodeId) -> usize {
    let empties = |Unsent { step, .. }: &Unsent| match &step.op {
        Op::MakeMasked { .. } => step.inode == Some(file),
        op => truncated_by(op) == Some(file),
    };
    steps.iter().rposition(empties).map_or(0, |index| index + 1)
}

pub(super) fn truncated_by(op: &Op) -> Option<InodeId> {
    if let Op::SetAttr { inode, set, .. } = op { set.size_bytes.map(|_| *inode) } else { None }
}
