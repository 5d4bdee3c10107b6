//! Computes the BLAKE3 values that go with a file's commits (`namenode/CONSISTENCY.md`, section 4.2). Does no I/O.

use bytes::Bytes;
use dfs_proto::Attr;
use dfs_proto::content_hash::{self, FileHashes, Span, Subtree};
use dfs_proto::limits::{HASH_BLOCK, SUBTREES_TARGET};
use dfs_rpc::virtual_time::Cost;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(crate) fn hash_zeros(hasher: &mut blake3::Hasher, mut len: u64) {
    while len > 0 {
        let part = len.min(ZEROS.len() as u64);
        hasher.update(&ZEROS[..part as usize]);
        len -= part;
    }
}

/// What the client keeps between two commits of a file.
#[derive(Default)]
pub(crate) struct Hashing {
    known: Option<Known>,
    /// The size that the client is about to give the file.
    pub next_size: Option<u64>,
}

/// What the client knows about the content of one version of a file.
#[derive(Clone)]
struct Known {
    version: u64,
    size_bytes: u64,
    /// All bytes from this offset on are zeros.
    zeros_from: u64,
    /// The block that was written last, if all its bytes up to that write are known.
    block: Option<Box<Block>>,
}

#[derive(Clone)]
struct Block {
    start: u64,
    /// The hasher has received the bytes from `start` to here.
    end: u64,
    hasher: blake3::Hasher,
    /// The span for which a value was sent, unless the block has grown since.
    sent: Option<Span>,
}

/// The hashing of one commit. It changes nothing in `Hashing` until the commit has succeeded.
pub(crate) struct CommitHash {
    /// The file before the commit, except that `block` advances.
    known: Known,
    /// The bytes that remain to be hashed, by file offset.
    pieces: std::vec::IntoIter<(u64, Bytes)>,
    /// Where the last byte of the commit ends.
    written_to: u64,
    /// The file size for which the last block is hashed.
    final_size: u64,
    subtrees: Vec<Subtree>,
}

impl Hashing {
    /// Starts to hash a commit of `pieces`, which are in order and do not overlap, to the file that `attr` describes.
    pub fn begin(&self, attr: &Attr, pieces: Vec<(u64, Bytes)>) -> CommitHash {
        let mut known = self.known.clone().filter(|known| known.describes(attr)).unwrap_or(Known {
            version: attr.version,
            size_bytes: attr.size_bytes,
            zeros_from: if attr.mapped_bytes == 0 { 0 } else { attr.size_bytes },
            block: None,
        });
        known.block.take_if(|block| pieces.first().is_some_and(|(offset, _)| *offset < block.end));
        let written_to = pieces.last().map_or(0, |(offset, bytes)| offset + bytes.len() as u64);
        let hashed_to = known.block.as_ref().map_or(0, |block| block.end).max(written_to);
        let final_size = self.next_size.filter(|size| *size >= hashed_to).unwrap_or(attr.size_bytes.max(written_to));
        CommitHash { known, pieces: pieces.into_iter(), written_to, final_size, subtrees: Vec::new() }
    }

    /// The commit has succeeded, and the file now has these attributes.
    pub fn committed(&mut self, hash: CommitHash, attr: &Attr) {
        let CommitHash { known, written_to, .. } = hash;
        let after = Known {
            version: known.version + 1,
            size_bytes: known.size_bytes.max(written_to),
            zeros_from: known.zeros_from.max(written_to),
            block: known.block,
        };
        // Any other result means that another change came in between.
        self.known = Some(after).filter(|after| after.describes(attr));
    }
}

impl Known {
    fn describes(&self, attr: &Attr) -> bool {
        (self.version, self.size_bytes) == (attr.version, attr.size_bytes)
    }
}

impl CommitHash {
    /// Hashes the next piece and returns its length; `None` when no piece is left.
    pub fn step(&mut self) -> Option<usize> {
        let (mut offset, bytes) = self.pieces.next()?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (part, behind) = rest.split_at(rest.len().min((HASH_BLOCK - offset % HASH_BLOCK) as usize));
            self.feed(offset, part);
            (offset, rest) = (offset + part.len() as u64, behind);
        }
        Some(bytes.len())
    }

    pub fn bytes_left(&self) -> u64 {
        self.pieces.as_slice().iter().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Divides the remaining work at the file offsets that are multiples of `part_blocks` blocks. The parts can be hashed
    /// independently, and nothing changes here until they are passed to `join`.
    pub fn split(&self, part_blocks: u64) -> Vec<CommitHash> {
        let part_len = part_blocks * HASH_BLOCK;
        let mut groups: Vec<Vec<(u64, Bytes)>> = Vec::new();
        for (mut offset, mut rest) in self.pieces.clone() {
            while !rest.is_empty() {
                let len = rest.len().min((part_len - offset % part_len) as usize);
                let piece = (offset, rest.split_to(len));
                match groups.last_mut() {
                    Some(group) if group[0].0 / part_len == offset / part_len => group.push(piece),
                    _ => groups.push(vec![piece]),
                }
                offset += len as u64;
            }
        }
        // Only the first part can continue the current block.
        let mut block = self.known.block.clone();
        let part = |pieces: Vec<(u64, Bytes)>| CommitHash {
            known: Known { block: block.take(), ..self.known },
            pieces: pieces.into_iter(),
            written_to: self.written_to,
            final_size: self.final_size,
            subtrees: Vec::new(),
        };
        groups.into_iter().map(part).collect()
    }

    /// Takes over the results of all the parts from `split`, in their order.
    pub fn join(&mut self, parts: impl Iterator<Item = CommitHash>) {
        self.pieces = Vec::new().into_iter();
        for (number, part) in parts.enumerate() {
            assert_eq!(part.bytes_left(), 0, "a part has not been hashed");
            if number > 0 {
                self.record_block();
            }
            self.subtrees.extend(part.subtrees);
            self.known.block = part.known.block;
        }
    }

    /// The values to send with the commit, if there are any. May be called again for a retry.
    pub fn finish(&mut self) -> Option<FileHashes> {
        while self.step().is_some() {}
        self.record_block();
        content_hash::coarsen(&mut self.subtrees, SUBTREES_TARGET);
        let Known { version, size_bytes, .. } = self.known;
        // An append can reach past the largest file size. The namenode must refuse it for that, and not for its hashes.
        let is_useful = !self.subtrees.is_empty() && content_hash::are_valid(&self.subtrees);
        is_useful.then(|| FileHashes { version, size_bytes, subtrees: self.subtrees.clone() })
    }

    /// Takes bytes that lie within one block.
    fn feed(&mut self, offset: u64, bytes: &[u8]) {
        let start = offset - offset % HASH_BLOCK;
        if self.known.block.as_ref().is_none_or(|block| block.start != start) {
            self.record_block();
            let is_known = offset == start || start >= self.known.zeros_from;
            let hasher = || Span { offset: start, len: HASH_BLOCK, is_root: false }.hasher();
            self.known.block = is_known.then(|| Box::new(Block { start, end: start, hasher: hasher(), sent: None }));
        }
        self.known.block.take_if(|block| block.end < offset && block.end < self.known.zeros_from);
        if let Some(block) = &mut self.known.block {
            hash_zeros(&mut block.hasher, offset - block.end);
            block.hasher.update(bytes);
            Cost::HashedBytes.add(bytes.len() as u64);
            (block.end, block.sent) = (offset + bytes.len() as u64, None);
        }
    }

    /// Adds the value of the current block, if the rest of the block is zeros or beyond the end of the file.
    fn record_block(&mut self) {
        let Some(block) = &mut self.known.block else { return };
        let len = (self.final_size - block.start).min(HASH_BLOCK);
        let span = Span { offset: block.start, len, is_root: self.final_size <= HASH_BLOCK };
        if block.sent == Some(span) || block.end < span.end().min(self.known.zeros_from) {
            return;
        }
        let mut hasher = block.hasher.clone();
        hash_zeros(&mut hasher, span.end() - block.end);
        self.subtrees.push(span.finish(&hasher));
        block.sent = Some(span);
    }
}

#[cfg(test)]
mod tests;
