//! The steps of a compaction: allocate the new chunk, point the extents at it, and end.

use std::collections::BTreeMap;

use dfs_proto::limits::{CHUNK_MAX, COMPACTION_PIECES_MAX, COMPACTION_SOURCES_MAX, RANGE_EXTENTS_MAX};
use dfs_proto::msg::node::Piece;
use dfs_proto::{ChunkId, Epoch, ErrorKind, Extent, InodeId, NodeId};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::Usage;
use crate::machine::{chunks, rules, stripes};
use crate::state::extents;
use crate::state::rows::{self, ChunkRow, ChunkState, CompactionRow, Content, ExtentPreImage, ExtentRow};
use crate::state::view::{Fault, View};

const PRE_IMAGE_RULES: u32 = 10;

/// Whether a compaction can move the extents that only snapshots have.
pub fn relocates_pre_images(view: &dyn View) -> Result<bool, Fault> {
    rules::hold(view, PRE_IMAGE_RULES)
}

pub(crate) fn begin(
    tx: &mut Tx<'_>,
    sources: &[(ChunkId, Epoch)],
    pieces: &[Piece],
    nodes: &[NodeId],
) -> Result<(), Failure> {
    let under_way = rows::compactions(tx.view())?;
    let mut found = Vec::with_capacity(sources.len());
    for (i, (chunk, epoch)) in sources.iter().enumerate() {
        found.push(source(tx, *chunk, *epoch)?);
        let taken = |row: &CompactionRow| row.sources.iter().any(|(source, _)| source == chunk);
        if under_way.contains_key(chunk) || under_way.values().any(taken) {
            return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} is already being compacted")));
        }
        if sources[..i].iter().any(|(other, _)| other == chunk) {
            return Err(refuse(ErrorKind::Malformed, format!("chunk {chunk} is listed twice")));
        }
    }
    let rows: Vec<&ChunkRow> = found.iter().collect();
    let len = check(pieces, &rows).map_err(|wrong| refuse(ErrorKind::Malformed, wrong))?;
    // The new chunk must survive as many losses as its sources.
    let (mut target, mut needed) = (1, 1);
    for ((source, _), row) in sources.iter().zip(&rows) {
        let (wanted, replicas) = stripes::as_replicated(tx.view(), *source, row)?;
        (target, needed) = (wanted.max(target), usize::from(replicas).max(needed));
    }
    check_nodes(tx, nodes, target)?;
    if nodes.len() < needed {
        let message = format!("{} nodes were chosen, but the data needs {needed} replicas", nodes.len());
        return Err(refuse(ErrorKind::Unavailable, message));
    }

    let chunk = chunks::create(tx, ChunkState::Compacting, len, target, nodes)?;
    if let Some((first, _)) = sources.first() {
        crate::machine::classes::inherit(tx, *first, chunk)?;
    }
    let compaction = CompactionRow { sources: sources.to_vec(), pieces: pieces.to_vec() };
    Ok(tx.put(CompactionRow::key(chunk), &compaction)?)
}

/// A chunk that can be the source of a compaction.
fn source(tx: &Tx<'_>, chunk: ChunkId, epoch: Epoch) -> Result<ChunkRow, Failure> {
    let row = rows::chunk(tx.view(), chunk)?.filter(|row| row.is_sealed() && row.epoch == epoch);
    let row = row.ok_or_else(|| refuse(ErrorKind::Stale, format!("chunk {chunk} is not sealed at epoch {epoch}")))?;
    if rows::lost_end(tx.view(), chunk)? > 0 {
        return Err(refuse(ErrorKind::NotPermitted, format!("the end of chunk {chunk} is lost")));
    }
    Ok(row)
}

fn check_nodes(tx: &Tx<'_>, nodes: &[NodeId], target: u8) -> Result<(), Failure> {
    let admin_states = rows::admin_states(tx.view())?;
    for (i, node) in nodes.iter().enumerate() {
        if nodes[..i].contains(node) {
            return Err(refuse(ErrorKind::Malformed, format!("node {node} was chosen twice")));
        }
        if admin_states.contains_key(node) || rows::datanode(tx.view(), *node)?.is_none() {
            return Err(refuse(ErrorKind::Unavailable, format!("node {node} is not in service")));
        }
    }
    if nodes.is_empty() || nodes.len() > usize::from(target) {
        return Err(refuse(ErrorKind::Malformed, format!("{} nodes were chosen for {target} replicas", nodes.len())));
    }
    Ok(())
}

pub(crate) fn relocate(tx: &mut Tx<'_>, chunk: ChunkId, extents: &[(InodeId, u64)]) -> Result<(), Failure> {
    relocate_each(tx, chunk, extents, |tx, usage, moves, len, &(inode, end)| {
        let Some((extent, moved)) = moved(tx, moves, inode, end)? else { return Ok(false) };
        if moved.iter().any(|extent| extent.chunk_end() > len) {
            return Ok(false);
        }
        relocate_one(tx, usage, inode, &extent, &moved)?;
        Ok(true)
    })
}

pub(crate) fn relocate_pre_images(
    tx: &mut Tx<'_>,
    chunk: ChunkId,
    pre_images: &[ExtentPreImage],
) -> Result<(), Failure> {
    rules::require(tx, PRE_IMAGE_RULES)?;
    relocate_each(tx, chunk, pre_images, |tx, usage, moves, len, &pre_image| {
        let Some(row) = tx.get(&pre_image.key())? else { return Ok(false) };
        let Some(extent) = pre_image.extent(row)? else { return Ok(false) };
        let Some(moved) = moves.moved_whole(&extent).filter(|moved| moved.chunk_end() <= len) else { return Ok(false) };
        // The file may be gone, so the source's replication stands for it. It may have risen since the compaction began.
        let source = rows::chunk(tx.view(), extent.chunk)?
            .ok_or_else(|| Fault(format!("a snapshot refers to chunk {}, which does not exist", extent.chunk)))?;
        let replication = stripes::replication(tx.view(), extent.chunk, &source)?;
        usage.relocate_pre_image(tx, pre_image, replication, &extent, &moved)?;
        Ok(true)
    })
}

/// Seals the new chunk if necessary, and calls `relocate` for each item, which returns whether it has moved the item. It
/// gets the length of the new chunk, because that may have been truncated since it was sealed.
fn relocate_each<T>(
    tx: &mut Tx<'_>,
    chunk: ChunkId,
    items: &[T],
    relocate: impl Fn(&mut Tx<'_>, &mut Usage, &Moves, u32, &T) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    if items.len() > RANGE_EXTENTS_MAX {
        return Err(refuse(ErrorKind::Malformed, "too many extents in one command"));
    }
    let over = || refuse(ErrorKind::Stale, format!("chunk {chunk} is not a compaction target"));
    let compaction = rows::compaction(tx.view(), chunk)?.ok_or_else(over)?;
    let row = rows::chunk(tx.view(), chunk)?.ok_or_else(over)?;
    let len = row.len;
    if row.state == ChunkState::Compacting {
        chunks::compacted(tx, chunk, row)?;
        stripes::inherit(tx, &compaction.sources, chunk)?;
    }
    let moves = Moves::of(chunk, &compaction);
    let mut usage = Usage::default();
    let mut has_moved = false;
    for item in items {
        has_moved |= relocate(tx, &mut usage, &moves, len, item)?;
    }
    if !has_moved {
        return Err(refuse(ErrorKind::Stale, "none of the extents refers to the compacted data"));
    }
    usage.ignore_losses();
    Ok(usage.settle(tx)?)
}

/// The file's extent that ends at `end`, and the extents with the same bytes in the new chunk.
fn moved(tx: &Tx<'_>, moves: &Moves, inode: InodeId, end: u64) -> Result<Option<(Extent, Vec<Extent>)>, Fault> {
    let Some(row) = tx.get(&ExtentRow::key_at(inode, end))? else { return Ok(None) };
    let extent = row.extent(end)?;
    Ok(moves.moved(&extent).map(|moved| (extent, moved)))
}

/// The file's content stays the same, so its row does not change, and in particular its version does not.
fn relocate_one(
    tx: &mut Tx<'_>,
    usage: &mut Usage,
    inode: InodeId,
    extent: &Extent,
    moved: &[Extent],
) -> Result<(), Failure> {
    let row = rows::inode(tx.view(), inode)?
        .ok_or_else(|| Fault(format!("an extent belongs to inode {inode}, which does not exist")))?;
    let Content::File { replication, .. } = row.content else {
        return Err(Fault(format!("inode {inode} has extents but is not a regular file")).into());
    };
    // Do not merge it with its neighbours, because a snapshot may share the extent and have other neighbours.
    if let ([moved], true) = (moved, tx.snapshots.is_some_and(|row| row.count > 0)) {
        return Ok(usage.relocate(tx, inode, replication, extent, moved)?);
    }
    for new in moved {
        let grown = usage.write(tx, row.span(inode), replication, new, false)?;
        if grown != 0 {
            return Err(Fault(format!("relocating {extent:?} changed the content of inode {inode}")).into());
        }
    }
    Ok(())
}

pub(crate) fn end(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Failure> {
    if let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|row| row.state == ChunkState::Compacting) {
        chunks::forget(tx, chunk, &row)?;
    }
    tx.delete_if_present(CompactionRow::key(chunk))?;
    Ok(())
}

/// Maps the bytes of the sources to their offsets in the new chunk.
pub struct Moves {
    to: ChunkId,
    /// The length and the offset in the new chunk, by source and offset in the source.
    places: BTreeMap<(ChunkId, u32), (u32, u32)>,
}

impl Moves {
    pub fn of(to: ChunkId, row: &CompactionRow) -> Moves {
        let mut places = BTreeMap::new();
        let mut at = 0;
        for piece in &row.pieces {
            if let Some((source, _)) = row.sources.get(usize::from(piece.source)) {
                places.insert((*source, piece.offset), (piece.len, at));
            }
            at += piece.len;
        }
        Moves { to, places }
    }

    /// The extents with the same bytes in the new chunk; `None` if that lacks any of them.
    pub fn moved(&self, extent: &Extent) -> Option<Vec<Extent>> {
        let mut found = Vec::new();
        let mut at = extent.chunk_offset;
        while at < extent.chunk_end() {
            let ((source, start), (len, new)) = self.places.range(..=(extent.chunk, at)).next_back()?;
            let end = extent.chunk_end().min(start + len);
            if *source != extent.chunk || end <= at {
                return None;
            }
            found.push(Extent {
                file_offset: extent.file_offset + u64::from(at - extent.chunk_offset),
                chunk: self.to,
                chunk_offset: new + (at - start),
                len: end - at,
            });
            at = end;
        }
        Some(extents::coalesce(found))
    }

    /// As [`Moves::moved`], but `None` unless the bytes are contiguous in the new chunk. A pre-image cannot be split,
    /// because the keys of its parts could belong to other pre-images or to current extents.
    pub fn moved_whole(&self, extent: &Extent) -> Option<Extent> {
        self.moved(extent).filter(|moved| moved.len() == 1)?.pop()
    }
}

/// Validates a plan whose sources have these rows.
pub(crate) fn check(pieces: &[Piece], sources: &[&ChunkRow]) -> Result<u32, String> {
    if sources.is_empty()
        || sources.len() > COMPACTION_SOURCES_MAX
        || pieces.is_empty()
        || pieces.len() > COMPACTION_PIECES_MAX
    {
        return Err(format!("a compaction cannot have {} sources and {} pieces", sources.len(), pieces.len()));
    }
    let mut len = 0_u32;
    for piece in pieces {
        let inside = |row: &&&ChunkRow| piece.offset.checked_add(piece.len).is_some_and(|end| end <= row.len);
        if piece.len == 0 || sources.get(usize::from(piece.source)).filter(inside).is_none() {
            return Err(format!("{piece:?} is outside its source chunk"));
        }
        len = len
            .checked_add(piece.len)
            .filter(|len| *len <= CHUNK_MAX)
            .ok_or("the pieces exceed the maximum chunk size")?;
    }
    Ok(len)
}
