//! Locates file data, and signs the capabilities to access it.

use std::ops::Range;

use dfs_proto::limits::{LOCATE_EXTENTS_MAX, OPENED_EXTENTS_MAX};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::meta::{Answer, ChunkLocation, FileMap, OpReply, ReplicaAt};
use dfs_proto::{
    Access, Capability, CapabilityKey, ChunkId, ErrorKind, Extent, Grant, InodeId, NodeId, Refusal, Timestamp,
};

use super::{Asker, forbidden_grant};
use crate::machine::chunk_keys::ChunkKeys;
use crate::machine::tx::{Failure, refuse};
use crate::machine::{secrets, tree};
use crate::state::rows::{self, ChunkFileRow, ChunkRow, ChunkState, Content, InodeRow};
use crate::state::view::{Fault, View};

/// Long enough for a slow reader to finish what it has located, and short enough that a client cannot read for long
/// after losing access. A client renews a capability by asking again.
const CAPABILITY_SECS: i64 = 600;

/// A query may name as many chunks as an answer may have extents.
const CHUNKS_MAX: usize = LOCATE_EXTENTS_MAX as usize;

/// Puts append capabilities for the session's open chunks into a `Chunks` reply, and orders the replicas. The leader
/// calls it on every reply that it sends, including stored ones.
pub fn sign_reply(
    view: &dyn View,
    asker: &Asker<'_>,
    reply: &mut OpReply,
    nodes: &dyn Fn(NodeId) -> Liveness,
) -> Result<(), Fault> {
    let OpReply::Chunks(locations) = reply else { return Ok(()) };
    let key = &signing_key(view, asker)?;
    for location in locations {
        location.replicas.sort_by_key(|at| rank(nodes(at.node)));
        let open = rows::chunk(view, location.chunk)?
            .is_some_and(|row| row.state == ChunkState::Open { session: asker.session });
        location.capability = open.then(|| sign(key, asker, location.chunk, Access::Append));
    }
    Ok(())
}

/// The extents of a file that overlap a range, and their chunks. Needs a grant to read.
pub(super) fn locate(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    grant: &Grant,
    offset: u64,
    len: u64,
) -> Result<Answer, Failure> {
    require_grant(view, asker, inode, grant)?;
    locate_granted(view, asker, nodes, inode, offset, len)
}

pub(super) fn require_grant(view: &dyn View, asker: &Asker<'_>, inode: InodeId, grant: &Grant) -> Result<(), Failure> {
    let keys = secrets::grant_keys(view, asker.session)?;
    grant.check(&keys, inode, asker.session, false).map_err(|refusal| forbidden_grant(inode, refusal).into())
}

/// As `locate`, for a caller that is known to be allowed to read the file.
pub(super) fn locate_granted(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    offset: u64,
    len: u64,
) -> Result<Answer, Failure> {
    let row = tree::live_inode(view, inode)?;
    let range = offset..offset.saturating_add(len);
    let map = map_of(view, asker, nodes, inode, &row, range, LOCATE_EXTENTS_MAX)?;
    map.map(Answer::Map).ok_or_else(|| refuse(ErrorKind::InvalidArgument, "not a regular file"))
}

/// What a reader would ask for right after opening the file: the location of its beginning, or of all of a small file.
/// `None` unless it is a regular file.
pub(super) fn front(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    row: &InodeRow,
) -> Result<Option<FileMap>, Failure> {
    map_of(view, asker, nodes, inode, row, 0..u64::MAX, OPENED_EXTENTS_MAX)
}

/// The extents that overlap `range`, `limit` of them at most. The caller may read the file.
fn map_of(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    row: &InodeRow,
    range: Range<u64>,
    limit: u32,
) -> Result<Option<FileMap>, Failure> {
    let Content::File { size_bytes, .. } = row.content else { return Ok(None) };
    let key = signing_key(view, asker)?;
    let mut extents: Vec<Extent> = Vec::new();
    let mut complete_to = range.end;
    rows::extents_past(view, row.span(inode), range.start, &mut |extent| {
        if extent.file_offset >= range.end {
            return false;
        }
        if extents.len() == limit as usize {
            complete_to = extent.file_offset;
            return false;
        }
        extents.push(extent);
        true
    })?;

    let mut chunks = Vec::new();
    for ranges in ranges_of(&extents).chunk_by(|a, b| a.0 == b.0) {
        let chunk = ranges[0].0;
        let found = rows::chunk(view, chunk)?
            .ok_or_else(|| Fault(format!("inode {inode} refers to chunk {chunk}, which does not exist")))?;
        let accesses = match access_to(asker, &found) {
            Some(whole) => vec![whole],
            None => ranges
                .iter()
                .map(|(_, bytes)| Access::Range { offset: bytes.start, len: bytes.end - bytes.start })
                .collect(),
        };
        for access in accesses {
            chunks.push(location(view, nodes, chunk, &found, sign(&key, asker, chunk, access))?);
        }
    }
    Ok(Some(FileMap { version: row.version, size_bytes, extents, chunks, complete_to }))
}

/// The bytes that extents use, by chunk and offset. Ranges that touch are joined.
fn ranges_of(extents: &[Extent]) -> Vec<(ChunkId, Range<u32>)> {
    let mut ranges: Vec<_> =
        extents.iter().map(|extent| (extent.chunk, extent.chunk_offset..extent.chunk_end())).collect();
    ranges.sort_unstable_by_key(|(chunk, bytes)| (*chunk, bytes.start));
    ranges.dedup_by(|(chunk, bytes), (earlier_chunk, earlier)| {
        let touches = chunk == earlier_chunk && bytes.start <= earlier.end;
        if touches {
            earlier.end = earlier.end.max(bytes.end);
        }
        touches
    });
    ranges
}

/// Locates chunks by ID, for a client that knows them from an earlier answer. It gets only its own open chunks and,
/// with a read grant, those that the file uses. Others are left out.
pub(super) fn locate_chunks(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    inode: InodeId,
    grant: &Grant,
    chunks: &[ChunkId],
) -> Result<Answer, Failure> {
    if chunks.len() > CHUNKS_MAX {
        return Err(refuse(ErrorKind::Malformed, format!("more than {CHUNKS_MAX} chunks in one request")));
    }
    let keys = secrets::grant_keys(view, asker.session)?;
    let allows = |write| grant.check(&keys, inode, asker.session, write);
    let may_read = allows(false).is_ok();
    if !may_read {
        allows(true).map_err(|refusal: Refusal| forbidden_grant(inode, refusal))?;
    }

    let (key, mut found) = (signing_key(view, asker)?, Vec::new());
    for chunk in chunks {
        let Some(row) = rows::chunk(view, *chunk)? else { continue };
        let Some(access) = access_to(asker, &row) else { continue };
        let of_this_file = || rows::get(view, &ChunkFileRow::key(*chunk, inode)).map(|row| row.is_some());
        if access == Access::Append || (may_read && of_this_file()?) {
            let capability = sign(&key, asker, *chunk, access);
            found.push(location(view, nodes, *chunk, &row, capability)?);
        }
    }
    Ok(Answer::Chunks(found))
}

/// Locates chunks by ID, for a caller that may read all of them.
pub(super) fn chunks(
    view: &dyn View,
    asker: &Asker<'_>,
    nodes: &dyn Fn(NodeId) -> Liveness,
    chunks: &[ChunkId],
) -> Result<Answer, Failure> {
    let key = signing_key(view, asker)?;
    let mut found = Vec::with_capacity(chunks.len());
    for chunk in chunks.iter().filter(|_| !is_restricted(asker.holder)) {
        let Some(row) = rows::chunk(view, *chunk)? else { continue };
        let capability = sign(&key, asker, *chunk, Access::Read);
        found.push(location(view, nodes, *chunk, &row, capability)?);
    }
    Ok(Answer::Chunks(found))
}

/// The access to the whole chunk. A restricted key has none, unless its own session has written every byte.
fn access_to(asker: &Asker<'_>, row: &ChunkRow) -> Option<Access> {
    match row.state == (ChunkState::Open { session: asker.session }) {
        true => Some(Access::Append),
        false => (!is_restricted(asker.holder)).then_some(Access::Read),
    }
}

fn signing_key(view: &dyn View, asker: &Asker<'_>) -> Result<CapabilityKey, Fault> {
    let keys = ChunkKeys::read(view)?;
    let shared = keys.signing(asker.now).ok_or_else(|| Fault("the capability key is missing".into()))?;
    secrets::key_for(view, asker.holder, shared)
}

fn location(
    view: &dyn View,
    nodes: &dyn Fn(NodeId) -> Liveness,
    chunk: ChunkId,
    row: &ChunkRow,
    capability: Capability,
) -> Result<ChunkLocation, Fault> {
    let mut replicas = Vec::with_capacity(row.replicas.len());
    for node in &row.replicas {
        let known = rows::datanode(view, *node)?
            .ok_or_else(|| Fault(format!("chunk {chunk} has a replica on node {node}, which is not registered")))?;
        replicas.push(ReplicaAt { node: *node, addr: known.addr });
    }
    replicas.sort_by_key(|at| rank(nodes(at.node)));
    Ok(ChunkLocation { chunk, epoch: row.epoch, len: row.len, replicas, capability: Some(capability) })
}

fn sign(key: &CapabilityKey, asker: &Asker<'_>, chunk: ChunkId, access: Access) -> Capability {
    let expires = Timestamp { secs: asker.now.secs.saturating_add(CAPABILITY_SECS), nanos: asker.now.nanos };
    Capability::sign(key, chunk, access, asker.holder, expires)
}

/// The order in which to try datanodes. The sort is stable, so equal ranks keep the order of the write chain.
fn rank(liveness: Liveness) -> u8 {
    match liveness {
        Liveness::Live => 0,
        Liveness::Leaving => 1,
        Liveness::Suspect => 2,
        Liveness::Dead => 3,
    }
}
