use dfs_proto::InodeId;
use proptest::prelude::*;

use super::*;
use crate::inode::test_attr;

/// A quarter of a block, so that writes often meet block boundaries.
const UNIT: usize = HASH_BLOCK as usize / 4;

fn write(content: &mut Vec<u8>, attr: &mut Attr, pieces: &[(u64, Bytes)]) {
    for (offset, bytes) in pieces {
        let end = *offset as usize + bytes.len();
        content.resize(content.len().max(end), 0);
        content[*offset as usize..end].copy_from_slice(bytes);
    }
    (attr.version, attr.size_bytes, attr.mapped_bytes) = (attr.version + 1, content.len() as u64, 1);
}

fn expected(span: Span, content: &[u8]) -> Subtree {
    let bytes = &content[span.offset as usize..content.len().min(span.end() as usize)];
    let mut hasher = span.hasher();
    hasher.update(bytes).update(&vec![0; span.len as usize - bytes.len()]);
    span.finish(&hasher)
}

fn any_len() -> impl Strategy<Value = usize> {
    prop_oneof![3 => Just(0), 2 => (0usize..6).prop_map(|units| units * UNIT), 1 => 0usize..3, 1 => 0..2 * UNIT]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_value_that_is_sent_is_that_of_the_content(
        preallocated in any_len(),
        part_blocks in 1u64..3,
        commits in prop::collection::vec((0u8..10, any_len(), prop::collection::vec((any_len(), any_len()), 1..4)), 1..8),
    ) {
        let mut attr = Attr { size_bytes: preallocated as u64, ..test_attr(InodeId(2)) };
        let (mut hashing, mut content, mut at) = (Hashing::default(), vec![0; preallocated], 0);
        for (fill, (event, place, layout)) in (1u8..).zip(commits) {
            if event == 0 {
                at = place;
            }
            let mut pieces = Vec::new();
            for (gap, len) in layout {
                pieces.push(((at + gap) as u64, Bytes::from(vec![fill; len.max(1)])));
                at += gap + len.max(1);
            }
            hashing.next_size = (event == 1).then_some((at + place).saturating_sub(UNIT) as u64);
            let mut hash = hashing.begin(&attr, pieces.clone());
            let mut parts = hash.split(part_blocks);
            for part in &mut parts {
                while part.step().is_some() {}
            }
            let sent = hashing.begin(&attr, pieces.clone()).finish();
            // Every other commit continues from a state that was joined.
            if fill % 2 == 1 {
                hash.join(parts.into_iter());
            }
            for _attempt in 0..2 {
                prop_assert_eq!(&hash.finish(), &sent);
            }
            match event {
                // The commit is refused.
                2 => continue,
                // Another client writes first, and the namenode ignores the values.
                3 => write(&mut content, &mut attr, &[(at.saturating_sub(place) as u64, Bytes::from_static(&[255]))]),
                _ => {}
            }
            let accepted = sent.filter(|sent| sent.version == attr.version);
            write(&mut content, &mut attr, &pieces);
            hashing.committed(hash, &attr);
            let subtrees = accepted.map_or(Vec::new(), |sent| sent.subtrees);
            prop_assert!(content_hash::are_valid(&subtrees));
            for subtree in subtrees {
                prop_assert_eq!(subtree, expected(subtree.span, &content));
            }
        }
    }
}
