//! Commit: makes appended bytes part of files, and seals chunks.
//!
//! A commit is atomic, except that it skips files that have been deleted. Deleting one file therefore does not fail the
//! writes of others that share its chunk.

use std::collections::BTreeSet;

use dfs_proto::content_hash::FileHashes;
use dfs_proto::limits::{CHUNK_MAX, COMMIT_CHUNKS_MAX, COMMIT_EXTENTS_MAX, COMMIT_FILES_MAX, FILE_MAX};
use dfs_proto::msg::meta::{ChunkCommit, FileCommit, OpReply};
use dfs_proto::{Attr, ChunkId, ErrorKind, Extent, InodeId, SessionId, Timestamp};

use crate::machine::apply::Client;
use crate::machine::ops::lease;
use crate::machine::permission::without_set_id;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::{Usage, shifted};
use crate::machine::{chunks, grants, hashes, rules, xattrs};
use crate::state::extents;
use crate::state::rows::{self, ChunkRow, ChunkState, Content, FileSpan, InodeRow, NodeChunkRow, RECLAIM_QUEUE};
use crate::state::view::Fault;

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    chunk_commits: &[ChunkCommit],
    file_commits: &[FileCommit],
    file_hashes: &[Option<FileHashes>],
) -> Result<OpReply, Failure> {
    require_bounds(chunk_commits, file_commits)?;
    hashes::require_valid(file_hashes, file_commits.len())?;
    for commit in chunk_commits {
        lengthen(tx, client.session, commit)?;
    }
    let mut changes: Vec<_> = file_commits.iter().map(FileChange::from).collect();
    for (change, hashes) in changes.iter_mut().zip(file_hashes) {
        change.hashes = hashes.as_ref();
    }
    change_files(tx, client, &changes)?;
    // Seal last, when it is known whether the chunk has live bytes.
    for commit in chunk_commits.iter().filter(|commit| commit.seal) {
        let row = open_chunk(tx, client.session, commit.chunk)?;
        chunks::seal(tx, commit.chunk, row, commit.replicas.clone())?;
    }
    let files = file_commits.iter().map(|commit| attr_after(tx, commit.inode)).collect::<Result<_, _>>()?;
    Ok(OpReply::Committed { files })
}

/// The change to one file. The fields are those of a `FileCommit`.
pub(crate) struct FileChange<'a> {
    pub inode: InodeId,
    pub extents: &'a [Extent],
    pub mtime: Option<Timestamp>,
    pub append: bool,
    pub hashes: Option<&'a FileHashes>,
}

impl<'a> From<&'a FileCommit> for FileChange<'a> {
    fn from(commit: &'a FileCommit) -> FileChange<'a> {
        let FileCommit { inode, grant: _, extents, mtime, append } = commit;
        FileChange { inode: *inode, extents, mtime: *mtime, append: *append, hashes: None }
    }
}

/// Adds committed bytes of this session's open chunks to files. Skips files that have been deleted.
pub(crate) fn change_files(tx: &mut Tx<'_>, client: &Client<'_>, changes: &[FileChange<'_>]) -> Result<(), Failure> {
    let mut usage = Usage::default();
    for change in changes {
        change_file(tx, client, change, &mut usage)?;
    }
    Ok(usage.settle(tx)?)
}

fn require_bounds(chunk_commits: &[ChunkCommit], file_commits: &[FileCommit]) -> Result<(), Failure> {
    let extents: usize = file_commits.iter().map(|commit| commit.extents.len()).sum();
    if chunk_commits.len() > COMMIT_CHUNKS_MAX || file_commits.len() > COMMIT_FILES_MAX || extents > COMMIT_EXTENTS_MAX
    {
        return Err(refuse(ErrorKind::Malformed, "too many chunks, files or extents in one commit"));
    }
    let chunks: BTreeSet<ChunkId> = chunk_commits.iter().map(|commit| commit.chunk).collect();
    if chunks.len() != chunk_commits.len() {
        return Err(refuse(ErrorKind::Malformed, "the commit lists a chunk twice"));
    }
    Ok(())
}

/// Advances the committed length.
fn lengthen(tx: &mut Tx<'_>, session: SessionId, commit: &ChunkCommit) -> Result<(), Failure> {
    let mut row = open_chunk(tx, session, commit.chunk)?;
    let chunk = commit.chunk;
    if row.epoch != commit.epoch {
        let message = format!("chunk {chunk} is at epoch {}, not {}", row.epoch, commit.epoch);
        return Err(refuse(ErrorKind::StaleEpoch, message));
    }
    if commit.len < row.len || commit.len > CHUNK_MAX {
        let message =
            format!("the committed length of chunk {chunk} cannot change from {} to {} bytes", row.len, commit.len);
        return Err(refuse(ErrorKind::Malformed, message));
    }
    let named: BTreeSet<_> = commit.replicas.iter().collect();
    if named.is_empty()
        || named.len() != commit.replicas.len()
        || commit.replicas.iter().any(|node| !row.replicas.contains(node))
    {
        return Err(refuse(ErrorKind::Malformed, format!("the commit lists invalid replicas for chunk {chunk}")));
    }
    // The client may already have acknowledged the bytes to an application, relying on this many replicas.
    let required = usize::from(tx.config()?.min_copies).min(row.replicas.len());
    // An older session may have written these bytes before it learned that `min_copies` was raised.
    if named.len() < required && named.len() < usize::from(rows::min_copies_of(tx.view(), session)?) {
        let message = format!("chunk {chunk} would have {} replicas but needs {required}", named.len());
        return Err(refuse(ErrorKind::Malformed, message));
    }
    // Unlisted replicas stop counting; a seal records that itself. They stay on their disks until the others are
    // sealed.
    if !commit.seal {
        for node in row.replicas.extract_if(.., |node| !named.contains(node)) {
            tx.delete(NodeChunkRow::key(node, chunk));
        }
    }
    row.len = commit.len;
    tx.put(ChunkRow::key(chunk), &row)?;
    Ok(())
}

/// A chunk that this session may append to.
pub(crate) fn open_chunk(tx: &Tx<'_>, session: SessionId, chunk: ChunkId) -> Result<ChunkRow, Failure> {
    match rows::chunk(tx.view(), chunk)? {
        Some(row) if row.state == ChunkState::Open { session } => Ok(row),
        _ => Err(refuse(ErrorKind::StaleEpoch, format!("chunk {chunk} is not open for this session"))),
    }
}

fn change_file(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    change: &FileChange<'_>,
    usage: &mut Usage,
) -> Result<(), Failure> {
    let inode = change.inode;
    let Some(mut row) = committable(tx, inode)? else { return Ok(()) };
    let Content::File { mut size_bytes, mut mapped_bytes, replication } = row.content else {
        return Err(refuse(ErrorKind::InvalidArgument, format!("inode {inode} is not a regular file")));
    };

    lease::require_unfenced(tx.view(), client.session, inode)?;
    let version_before = row.version;
    // The writer may have hashed bytes outside this commit, so its values hold only for the file as the writer knew it.
    let hashed = change.hashes.filter(|hashes| (hashes.version, hashes.size_bytes) == (version_before, size_bytes));
    let extents = placed(tx, client.session, change, size_bytes)?;
    let grown = usage.write_all(tx, FileSpan { inode, size_bytes }, replication, &extents, mapped_bytes == 0)?;
    mapped_bytes = shifted(mapped_bytes, grown, "mapped bytes of a file")?;
    size_bytes = extents.last().map_or(size_bytes, |last| size_bytes.max(last.file_end()));

    row.content = Content::File { size_bytes, mapped_bytes, replication };
    if !change.extents.is_empty() {
        row.version += 1;
        grants::content_changed(tx, inode, &mut row)?;
        if client.caller.uid != 0 {
            row.mode = without_set_id(row.mode);
        }
        xattrs::drop_capability(tx, inode, &mut row)?;
    }
    let ranges: Vec<_> = extents.iter().map(|extent| extent.file_offset..extent.file_end()).collect();
    let subtrees = hashed.map_or(&[][..], |hashes| &hashes.subtrees);
    hashes::Change { inode, version_before, version_after: row.version, ranges: &ranges, subtrees }.apply(tx)?;
    row.mtime = change.mtime.unwrap_or(row.mtime);
    row.ctime = if rules::hold(tx.view(), 2)? { ctime_after(row.ctime, change.mtime, client.now) } else { client.now };
    tx.put(InodeRow::key(inode), &row)?;
    Ok(())
}

/// A write time that is further ahead of the cluster's time comes from a wrong clock.
const WRITE_AHEAD_MAX_MS: i64 = 60_000;

/// The client has shown the time of the write as the file's ctime since the write returned, so the commit must not move it.
/// Without a write time, the client has set the times since, and with them the ctime.
fn ctime_after(ctime: Timestamp, written: Option<Timestamp>, now: Timestamp) -> Timestamp {
    match written {
        Some(written) if written.as_millis() > now.as_millis().saturating_add(WRITE_AHEAD_MAX_MS) => ctime.max(now),
        Some(written) => ctime.max(written),
        None => ctime,
    }
}

/// Validates the extents of one file, and returns them in order at their offsets in the file.
fn placed(tx: &Tx<'_>, session: SessionId, change: &FileChange<'_>, size_bytes: u64) -> Result<Vec<Extent>, Failure> {
    let base = if change.append { size_bytes } else { 0 };
    let mut found = Vec::with_capacity(change.extents.len());
    let mut known: Option<(ChunkId, u32)> = None;
    for extent in change.extents {
        let end = extent.file_offset.checked_add(base).and_then(|start| start.checked_add(u64::from(extent.len)));
        if end.is_none_or(|end| end > FILE_MAX) {
            return Err(refuse(ErrorKind::FileTooLarge, format!("file too large: the limit is {FILE_MAX} bytes")));
        }
        let extent = Extent { file_offset: base + extent.file_offset, ..*extent };
        // The extents of one file mostly lie in one chunk.
        let committed = match known.filter(|(chunk, _)| *chunk == extent.chunk) {
            Some((_, len)) => len,
            None => open_chunk(tx, session, extent.chunk)?.len,
        };
        known = Some((extent.chunk, committed));
        if !extent.is_sound() || extent.chunk_end() > committed {
            return Err(refuse(ErrorKind::Malformed, format!("{extent:?} is outside the committed part of its chunk")));
        }
        found.push(extent);
    }
    found.sort_by_key(|extent| extent.file_offset);
    if found.windows(2).any(|pair| pair[0].file_end() > pair[1].file_offset) {
        return Err(refuse(ErrorKind::Malformed, format!("extents of inode {} overlap", change.inode)));
    }
    Ok(extents::coalesce(found))
}

/// The file's row, unless the file is deleted. An unlinked file that a session holds open still exists.
fn committable(tx: &Tx<'_>, inode: InodeId) -> Result<Option<InodeRow>, Fault> {
    Ok(rows::inode(tx.view(), inode)?.filter(|row| row.orphan != Some(RECLAIM_QUEUE)))
}

/// The attributes for the reply. A deleted file shows no links and no bytes.
fn attr_after(tx: &Tx<'_>, inode: InodeId) -> Result<Attr, Fault> {
    Ok(committable(tx, inode)?.map_or_else(|| vanished(inode), |row| row.attr(inode)))
}

fn vanished(inode: InodeId) -> Attr {
    let content = Content::File { size_bytes: 0, mapped_bytes: 0, replication: 0 };
    InodeRow { nlink: 0, version: 0, ..InodeRow::new(content, 0, 0, Timestamp::default()) }.attr(inode)
}

#[cfg(test)]
mod tests;
