//! Parts of a file's BLAKE3 tree: writers record them, and readers merge them into the hash of the whole file. See
//! `namenode/CONSISTENCY.md`, section 4.2.

use blake3::hazmat::{self, HasherExt, Mode};
use serde::{Deserialize, Serialize};

use crate::limits::{FILE_MAX, HASH_BLOCK};

/// The bytes below one node of a file's BLAKE3 tree.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Span {
    pub offset: u64,
    pub len: u64,
    /// The span is the whole file. BLAKE3 hashes the root differently from all other nodes.
    pub is_root: bool,
}

/// The value of a node. Bytes beyond the end of the file count as zeros.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Subtree {
    pub span: Span,
    /// The file's hash for the root, and the chaining value for any other node.
    pub value: [u8; 32],
}

/// Subtrees of a file, ordered by offset and not overlapping, and the state of the file that they refer to. In a commit,
/// that is the state before the commit, and the values describe the content after it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileHashes {
    pub version: u64,
    pub size_bytes: u64,
    pub subtrees: Vec<Subtree>,
}

impl Span {
    /// The whole of a file of this size.
    pub fn root(size_bytes: u64) -> Span {
        Span { offset: 0, len: size_bytes, is_root: true }
    }

    pub fn end(self) -> u64 {
        self.offset.saturating_add(self.len)
    }

    /// A hasher for the bytes of this span.
    pub fn hasher(self) -> blake3::Hasher {
        let mut hasher = blake3::Hasher::new();
        hasher.set_input_offset(self.offset);
        hasher
    }

    /// The subtree, given a hasher that has received exactly the bytes of this span.
    pub fn finish(self, hasher: &blake3::Hasher) -> Subtree {
        Subtree { span: self, value: if self.is_root { hasher.finalize().into() } else { hasher.finalize_non_root() } }
    }

    /// Whether this is a node in the tree of some file, and starts on a block boundary.
    fn is_valid(self) -> bool {
        let fits = || self.offset == 0 || !self.is_root && self.len <= 1 << self.offset.trailing_zeros();
        self.len > 0 && self.end() <= FILE_MAX && self.offset.is_multiple_of(HASH_BLOCK) && fits()
    }

    /// The two children, each with the subtrees that start in it. `None` if no smaller subtree can be recorded here.
    fn children(self, subtrees: &[Subtree]) -> Option<[(Span, &[Subtree]); 2]> {
        if subtrees.is_empty() || self.len <= HASH_BLOCK {
            return None;
        }
        let left = Span { offset: self.offset, len: hazmat::left_subtree_len(self.len), is_root: false };
        let right = Span { offset: left.end(), len: self.len - left.len, is_root: false };
        let (in_left, in_right) = subtrees.split_at(subtrees.partition_point(|found| found.span.offset < right.offset));
        Some([(left, in_left), (right, in_right)])
    }

    fn value_in(self, subtrees: &[Subtree]) -> Option<[u8; 32]> {
        subtrees.first().filter(|found| found.span == self).map(|found| found.value)
    }
}

/// Whether the subtrees are valid nodes, in order and without overlaps.
pub fn are_valid(subtrees: &[Subtree]) -> bool {
    subtrees.iter().all(|subtree| subtree.span.is_valid())
        && subtrees.windows(2).all(|pair| pair[0].span.end() <= pair[1].span.offset)
}

/// Divides a file into spans, in order, each with its recorded value if there is one.
pub fn spans(size_bytes: u64, recorded: &[Subtree]) -> Vec<(Span, Option<[u8; 32]>)> {
    let (mut found, mut open) = (Vec::new(), vec![(Span::root(size_bytes), recorded)]);
    while let Some((span, subtrees)) = open.pop() {
        match (span.value_in(subtrees), span.children(subtrees)) {
            (None, Some([left, right])) => open.extend([right, left]),
            (value, _) => found.push((span, value)),
        }
    }
    found
}

/// The hash of a file, if the subtrees cover all of it.
pub fn file_hash(size_bytes: u64, subtrees: &[Subtree]) -> Option<[u8; 32]> {
    fn value(span: Span, subtrees: &[Subtree]) -> Option<[u8; 32]> {
        span.value_in(subtrees).or_else(|| {
            let [left, right] = span.children(subtrees)?;
            let (left, right) = (value(left.0, left.1)?, value(right.0, right.1)?);
            Some(match span.is_root {
                true => hazmat::merge_subtrees_root(&left, &right, Mode::Hash).into(),
                false => hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash),
            })
        })
    }
    if size_bytes == 0 { Some(blake3::hash(&[]).into()) } else { value(Span::root(size_bytes), subtrees) }
}

/// Merges siblings, the smallest first, until at most `target` subtrees are left or no siblings are. The last subtree is
/// never merged, because its writer may still be filling it.
pub fn coarsen(subtrees: &mut Vec<Subtree>, target: usize) {
    let mut excess = subtrees.len().saturating_sub(target);
    let Some(last) = subtrees.pop() else { return };
    let mut len = HASH_BLOCK;
    while excess > 0 && len < last.span.offset {
        subtrees.dedup_by(|right, left| {
            let siblings = (left.span.len, right.span.len) == (len, len)
                && left.span.end() == right.span.offset
                && left.span.offset.is_multiple_of(2 * len)
                && !left.span.is_root;
            let merges = siblings && excess > 0;
            if merges {
                left.value = hazmat::merge_subtrees_non_root(&left.value, &right.value, Mode::Hash);
                left.span.len *= 2;
                excess -= 1;
            }
            merges
        });
        len *= 2;
    }
    subtrees.push(last);
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = HASH_BLOCK as usize;

    fn content(len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    fn hashed(span: Span, bytes: &[u8]) -> Subtree {
        span.finish(span.hasher().update(&bytes[span.offset as usize..span.end() as usize]))
    }

    fn blocks(bytes: &[u8]) -> Vec<Subtree> {
        let span = |at: usize| Span {
            offset: at as u64,
            len: (bytes.len() - at).min(BLOCK) as u64,
            is_root: bytes.len() <= BLOCK,
        };
        (0..bytes.len()).step_by(BLOCK).map(|at| hashed(span(at), bytes)).collect()
    }

    #[test]
    fn merged_blocks_give_the_standard_hash_however_far_they_are_coarsened() {
        let all = content(17 * BLOCK + 1);
        let edges = [1, 2, 3, 4, 7, 8, 16, 17].into_iter().flat_map(|n| [n * BLOCK - 1, n * BLOCK, n * BLOCK + 1]);
        for len in [0, 1, 1024, 1025].into_iter().chain(edges) {
            let (mut subtrees, expected) = (blocks(&all[..len]), Some(blake3::hash(&all[..len]).into()));
            for target in [64, 6, 0] {
                coarsen(&mut subtrees, target);
                assert!(are_valid(&subtrees) && subtrees.len() <= target.max(5), "{len}");
                assert_eq!(file_hash(len as u64, &subtrees), expected, "{len} in {target}");
            }
        }
    }

    #[test]
    fn only_the_spans_without_a_value_have_to_be_read() {
        let bytes = content(11 * BLOCK + 5);
        let mut recorded = blocks(&bytes);
        recorded.retain(|subtree| ![2, 3, 4, 11].contains(&(subtree.span.offset / HASH_BLOCK)));
        assert_eq!(file_hash(bytes.len() as u64, &recorded), None);
        let spans = spans(bytes.len() as u64, &recorded);
        let missing: u64 = spans.iter().filter(|(_, value)| value.is_none()).map(|(span, _)| span.len).sum();
        assert_eq!(missing, 3 * HASH_BLOCK + 5);
        let complete = |(span, value): (Span, Option<_>)| {
            value.map_or_else(|| hashed(span, &bytes), |value| Subtree { span, value })
        };
        let subtrees: Vec<_> = spans.into_iter().map(complete).collect();
        assert_eq!(file_hash(bytes.len() as u64, &subtrees), Some(blake3::hash(&bytes).into()));
    }

    #[test]
    fn a_span_that_is_not_a_node_is_invalid() {
        let valid = |offset, len, is_root| Span { offset, len, is_root }.is_valid();
        assert!(valid(0, 5, true) && valid(2 * HASH_BLOCK, 2 * HASH_BLOCK, false));
        assert!(!valid(0, 0, true) && !valid(1024, 1024, false) && !valid(HASH_BLOCK, 1, true));
        assert!(!valid(HASH_BLOCK, HASH_BLOCK + 1, false) && !valid(0, u64::MAX, false));
    }
}
