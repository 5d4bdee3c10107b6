//! Which datanodes store a range of a file, for schedulers. The answer gives no access to the data.

use dfs_proto::limits::LOCATIONS_MAX;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::gateway::{RangeLocation, ReplicaLocation};
use dfs_proto::msg::meta::Answer;
use dfs_proto::{ChunkId, ErrorKind, FileKind, InodeId, NodeId};

use super::Asker;
use crate::machine::permission::{self, READ};
use crate::machine::tx::{Failure, refuse};
use crate::machine::{pre_images, tree};
use crate::state::rows;
use crate::state::view::{Fault, View};

/// Racks are soft state, which the leader fills in.
pub(super) fn answer(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    offset: u64,
    len: u64,
) -> Result<Answer, Failure> {
    let (end, mut extents) = (offset.saturating_add(len), Vec::new());
    pre_images::within(view, inode, |view, inode| {
        let row = tree::live_inode(view, inode)?;
        if row.kind() != FileKind::File {
            return Err(refuse(ErrorKind::InvalidArgument, "not a regular file"));
        }
        permission::require(view, inode, &row, asker.caller, READ)?;
        Ok(rows::extents_past(view, row.span(inode), offset, &mut |extent| {
            extents.extend(extent.clip(offset, end));
            extent.file_end() < end && extents.len() <= LOCATIONS_MAX
        })?)
    })?;
    let next = extents.get(LOCATIONS_MAX).map(|extent| extent.file_offset);
    let mut ranges = Vec::new();
    for extent in extents.iter().take(LOCATIONS_MAX) {
        let replicas = replicas(view, nodes, extent.chunk)?;
        ranges.push(RangeLocation { offset: extent.file_offset, len: extent.len.into(), replicas });
    }
    Ok(Answer::Locations { ranges, next })
}

fn replicas(
    view: &dyn View,
    nodes: &dyn Fn(NodeId) -> Liveness,
    chunk: ChunkId,
) -> Result<Vec<ReplicaLocation>, Fault> {
    let mut replicas = Vec::new();
    for node in rows::chunk(view, chunk)?.into_iter().flat_map(|row| row.replicas) {
        let live = nodes(node) == Liveness::Live;
        let known = rows::datanode(view, node)?;
        replicas.extend(known.map(|known| ReplicaLocation { node, addr: known.addr, rack: String::new(), live }));
    }
    replicas.sort_by_key(|replica| !replica.live);
    Ok(replicas)
}
