//! Sends the changed ranges of a file to the other cluster, with checkpoints. See MIRROR.md, section 3.2.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use blake3::Hasher;
use dfs_client::{Dfs, Error, Fallocate, File, OpenMode, Result, Tolerate};
use dfs_proto::ranges::RangeSet;
use dfs_proto::{Attr, ErrorKind, XattrMode, XattrName, XattrValue};
use futures::future::try_join_all;
use tokio::sync::Semaphore;

use super::ROOT;
use crate::diff::readable_xattrs;
use crate::ranges::changed_ranges;

const CHECKPOINT_XATTR: &str = "trusted.dfs-mirror";
const CHECKPOINT_BYTES: u64 = 32 << 20;
const PIECE_BYTES: u64 = 1 << 20;

/// The pieces of one file that are read at the same time.
const BATCH: usize = 32;

/// The bytes of all files that are being read: one batch can arrive while another is written.
const BUFFER_BYTES: usize = 2 * BATCH * PIECE_BYTES as usize;

pub(super) struct Transfer<'a> {
    source: &'a Dfs,
    target: &'a Dfs,
    sent_bytes: &'a AtomicU64,
    buffer: Semaphore,
}

/// The pieces that the target has.
struct Checkpoint {
    pieces: usize,
    hasher: Hasher,
}

impl Checkpoint {
    /// The inode number includes the snapshot's, so the checkpoint of another pass never matches.
    fn new(want: &Attr) -> Checkpoint {
        Checkpoint { pieces: 0, hasher: Hasher::new().update(&want.inode.0.to_be_bytes()).clone() }
    }

    fn add(&mut self, offset: u64, bytes: &[u8]) {
        self.pieces += 1;
        self.hasher.update(&offset.to_be_bytes()).update(bytes);
    }

    fn encode(&self) -> Vec<u8> {
        [&(self.pieces as u64).to_be_bytes()[..], self.hasher.finalize().as_bytes()].concat()
    }
}

impl<'a> Transfer<'a> {
    pub fn new(source: &'a Dfs, target: &'a Dfs, sent_bytes: &'a AtomicU64) -> Transfer<'a> {
        Transfer { source, target, sent_bytes, buffer: Semaphore::new(BUFFER_BYTES) }
    }

    /// Gives `file` the data of `want`, whatever it has now. `before` is one content in the source and in the target.
    pub async fn send(&self, file: &File, want: &Attr, before: Option<(&Attr, &Attr)>) -> Result<()> {
        let size_bytes = file.attr().size_bytes;
        if size_bytes > want.size_bytes || (size_bytes < want.size_bytes && want.mapped_bytes < want.size_bytes) {
            file.set_size(want.size_bytes).await?;
        }
        let (data, current) = (mapped(self.source, want).await?, file.attr());
        // The second list has what was written to the target since, normally by an interrupted pass.
        let changed = match before {
            None => [data.clone(), mapped(self.target, &current).await?],
            Some((old, base)) => [
                changed_ranges(self.source, old, want).await?,
                changed_ranges(self.target, base, &Attr { size_bytes: want.size_bytes, ..current }).await?,
            ],
        };
        let (pieces, holes) = split(&changed.concat(), &data);
        for (start, end) in holes.iter() {
            file.fallocate(&ROOT, start, end - start, Fallocate { zero: true, keep_size: true }).await?;
        }
        let foreign_changes = file.foreign_changes();
        if !pieces.is_empty() {
            Box::pin(self.send_pieces(file, want, &pieces)).await?;
        }
        if file.foreign_changes() == foreign_changes { Ok(()) } else { Err(concurrent_write()) }
    }

    async fn send_pieces(&self, file: &File, want: &Attr, pieces: &[(u64, usize)]) -> Result<()> {
        let (name, source) =
            (XattrName::new(CHECKPOINT_XATTR)?, self.source.open(&ROOT, want.inode, OpenMode::READ).await?);
        let (mut done, mut unsaved_bytes) = (self.resume(file, want, &name, pieces).await?, 0);
        for batch in pieces[done.pieces..].chunks(BATCH) {
            if unsaved_bytes >= CHECKPOINT_BYTES {
                file.flush().await?;
                let value = XattrValue::new(done.encode())?;
                let set = self.target.set_xattr(&ROOT, file.inode(), &name, value, XattrMode::Set).await;
                // The file's own attributes may leave no space for a checkpoint.
                set.tolerate(&[ErrorKind::TooBig, ErrorKind::NoSpace])?;
                unsaved_bytes = 0;
            }
            let batch_bytes: usize = batch.iter().map(|(_, len)| len).sum();
            let _buffer = self.buffer.acquire_many(batch_bytes as u32).await.expect("the semaphore stays open");
            let read = try_join_all(batch.iter().map(|(offset, len)| Box::pin(source.read(*offset, *len)))).await;
            let read = read.map_err(|error| error.context("cannot read the source"))?;
            self.sent_bytes.fetch_add(batch_bytes as u64, Ordering::Relaxed);
            for ((offset, len), bytes) in batch.iter().zip(read) {
                if bytes.len() != *len {
                    return Err(Error::new(ErrorKind::Stale, "the file in the source's snapshot has become shorter"));
                }
                done.add(*offset, &bytes);
                file.write(*offset, bytes).await?;
            }
            unsaved_bytes += batch_bytes as u64;
        }
        file.flush().await
    }

    /// Returns the file's checkpoint if its data agrees with it, and otherwise the start.
    async fn resume(&self, file: &File, want: &Attr, name: &XattrName, pieces: &[(u64, usize)]) -> Result<Checkpoint> {
        let mut found = Checkpoint::new(want);
        if pieces.len() <= BATCH {
            return Ok(found);
        }
        let Some(stored) = readable_xattrs(self.target, &ROOT, &file.attr()).await?.remove(name) else {
            return Ok(found);
        };
        let count = stored.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        for (offset, len) in pieces.iter().take(count as usize) {
            found.add(*offset, &file.read(*offset, *len).await?);
        }
        Ok(if found.encode() == stored.as_bytes() { found } else { Checkpoint::new(want) })
    }
}

fn concurrent_write() -> Error {
    Error::new(ErrorKind::Unavailable, "the file changed at the target while the mirror was writing it")
        .with_hint("stop the programs that write there, and repeat the command")
}

/// Compares two files of the same size.
pub(crate) async fn has_same_data((source, want): (&Dfs, &Attr), (target, have): (&Dfs, &Attr)) -> Result<bool> {
    // A hash is usually recorded. It covers the holes too, which can be far larger than the data.
    if want.mapped_bytes >= want.size_bytes / 2 {
        return Ok(source.content_hash(&ROOT, want.inode).await? == target.content_hash(&ROOT, have.inode).await?);
    }
    let data = [mapped(source, want).await?, mapped(target, have).await?].concat();
    let original = source.open(&ROOT, want.inode, OpenMode::READ).await?;
    let copy = target.open(&ROOT, have.inode, OpenMode::READ).await?;
    for (offset, len) in split(&data, &data).0 {
        if original.read(offset, len).await? != copy.read(offset, len).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The ranges of a file that are not holes.
async fn mapped(dfs: &Dfs, attr: &Attr) -> Result<Vec<Range<u64>>> {
    if attr.mapped_bytes == 0 || attr.mapped_bytes == attr.size_bytes {
        return Ok(std::iter::once(0..attr.mapped_bytes).collect());
    }
    let info = dfs.admin().file_info(attr.inode).await?;
    Ok(info.extents.iter().map(|extent| extent.file_offset..extent.file_end()).collect())
}

/// Divides the changed ranges into pieces of data, each an offset and a length, and holes.
fn split(changed: &[Range<u64>], data: &[Range<u64>]) -> (Vec<(u64, usize)>, RangeSet) {
    let mut wanted = RangeSet::default();
    changed.iter().for_each(|range| wanted.insert(range.start, range.end));
    let mut holes = wanted.clone();
    data.iter().for_each(|range| holes.remove(range.start, range.end));
    holes.iter().for_each(|(start, end)| wanted.remove(start, end));
    let cut = |(start, end): (u64, u64)| {
        (start..end).step_by(PIECE_BYTES as usize).map(move |at| (at, (end - at).min(PIECE_BYTES) as usize))
    };
    (wanted.iter().flat_map(cut).collect(), holes)
}
