//! What a group other than group 0 stores in order to check confined keys. `consistency/groups.md`, section 18.12.

use std::collections::BTreeMap;

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{InodeId, NodeId, SnapshotId};
use serde::{Deserialize, Serialize};

use super::history::all;
use super::junctions::Gate;
use super::row;
use crate::state::view::{Fault, View};

/// The first byte of a key in `Table::Keys`.
const ANCESTORS: u8 = 18;
const PART: u8 = 19;
const COPIED_SUBTREE: u8 = 20;

/// The path of a directory of group 0, from the root down to the directory itself. It has only the root, the subtrees of
/// keys, and the directories that some users may not search.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct AncestorsRow(pub Vec<(InodeId, Option<Gate>)>);

row!(AncestorsRow in Keys, key(directory: InodeId) = [ANCESTORS, directory]);

/// Group 0's side of a snapshot that spans groups.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct PartRow {
    /// The snapshot's directory. `None` for a snapshot of the whole tree.
    pub directory: Option<InodeId>,
    /// The gates from there to each junction, as the snapshot has them.
    pub gates: BTreeMap<JunctionId, Vec<Gate>>,
}

row!(PartRow in Keys, key(snapshot: SnapshotId) = [PART, snapshot]);

/// The subtree that group 0 last sent for a key. The key's record differs after a restore in this group has moved the key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CopiedSubtreeRow(pub InodeId);

row!(CopiedSubtreeRow in Keys, key(id: NodeId) = [COPIED_SUBTREE, id]);

pub fn all_ancestors(view: &dyn View) -> Result<Vec<(InodeId, AncestorsRow)>, Fault> {
    all(view, ANCESTORS, InodeId)
}

pub fn copied_subtrees(view: &dyn View) -> Result<Vec<(NodeId, CopiedSubtreeRow)>, Fault> {
    all(view, COPIED_SUBTREE, NodeId)
}
