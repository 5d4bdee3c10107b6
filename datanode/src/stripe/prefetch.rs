//! Ranges of lost chunks that were decoded before a client asked for them.
//!
//! The k members that decode a range of one lost member decode that range of the other lost members too. A sequential
//! reader asks for those soon afterwards, and the datanode then need not fetch the k members again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::ChunkId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The k decoding datanodes share the ranges, so one reader of a 6+3 stripe needs at most 22 MiB on each.
const BYTES_MAX: usize = 64 << 20;

/// A reader of 20 MB/s passes through five chunks in about half of this.
const LIFETIME: Duration = Duration::from_secs(30);

/// Shorter reads are rarely sequential.
const SEQUENTIAL_MIN: u32 = 256 << 10;

/// The least that a range counts for, which bounds the number of ranges.
const WEIGHT_MIN: usize = 64 << 10;

#[derive(Default)]
pub struct Prefetched(Arc<Mutex<Ranges>>);

#[derive(Default)]
struct Ranges {
    /// By chunk and offset, with the time at which each expires.
    ranges: BTreeMap<(ChunkId, u32), (Bytes, Instant)>,
    weight: usize,
    has_sweeper: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Lookup {
    /// The first bytes of the range.
    Found(Bytes),
    /// This many bytes at the start of the range must be decoded.
    Missing(u32),
}

impl Prefetched {
    /// Whether a read of `len` bytes should also decode the other lost members.
    pub fn wants(&self, len: u32) -> bool {
        len >= SEQUENTIAL_MIN && self.0.lock().weight + len as usize <= BYTES_MAX
    }

    /// A full cache refuses the range, because the reader needs the older ones first.
    pub fn insert(&self, chunk: ChunkId, offset: u32, bytes: Bytes) {
        let mut cache = self.0.lock();
        if bytes.is_empty() || cache.weight + weight(&bytes) > BYTES_MAX {
            return;
        }
        cache.remove((chunk, offset));
        cache.weight += weight(&bytes);
        cache.ranges.insert((chunk, offset), (bytes, Instant::now() + LIFETIME));
        if !std::mem::replace(&mut cache.has_sweeper, true) {
            tokio::spawn(sweep(Arc::downgrade(&self.0)));
        }
    }

    /// Looks for the start of a range that is not empty. A cached range serves one read, and is then removed.
    pub fn take(&self, chunk: ChunkId, offset: u32, len: u32) -> Lookup {
        let mut cache = self.0.lock();
        let before = cache.ranges.range((chunk, 0)..=(chunk, offset)).next_back();
        let covering =
            before.filter(|((_, start), (bytes, _))| start + bytes.len() as u32 > offset).map(|(key, _)| *key);
        if let Some(key) = covering
            && let Some(bytes) = cache.remove(key)
        {
            let skip = (offset - key.1) as usize;
            return Lookup::Found(bytes.slice(skip..bytes.len().min(skip + len as usize)));
        }
        let next = cache.ranges.range((chunk, offset)..(chunk, offset + len)).next();
        Lookup::Missing(next.map_or(len, |((_, start), _)| start - offset))
    }
}

impl Ranges {
    fn remove(&mut self, key: (ChunkId, u32)) -> Option<Bytes> {
        let (bytes, _) = self.ranges.remove(&key)?;
        self.weight -= weight(&bytes);
        Some(bytes)
    }
}

fn weight(bytes: &Bytes) -> usize {
    bytes.len().max(WEIGHT_MIN)
}

/// Removes the expired ranges until none is left.
async fn sweep(cache: Weak<Mutex<Ranges>>) {
    loop {
        tokio::time::sleep(LIFETIME / 6).await;
        let Some(cache) = cache.upgrade() else { return };
        let (mut cache, now) = (cache.lock(), Instant::now());
        cache.ranges.retain(|_, (_, expires)| now < *expires);
        cache.weight = cache.ranges.values().map(|(bytes, _)| weight(bytes)).sum();
        cache.has_sweeper = !cache.ranges.is_empty();
        if !cache.has_sweeper {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: ChunkId = ChunkId(7);

    #[tokio::test]
    async fn a_range_serves_one_read_of_its_own_chunk() {
        let cache = Prefetched::default();
        let found = |bytes: &'static [u8]| Lookup::Found(Bytes::from_static(bytes));
        for (offset, len, expected) in [
            (10, 9, found(b"abcde")),
            (11, 2, found(b"bc")),
            (14, 2, found(b"e")),
            (15, 2, Lookup::Missing(2)),
            (4, 20, Lookup::Missing(6)),
            (4, 3, Lookup::Missing(3)),
        ] {
            cache.insert(CHUNK, 10, Bytes::from_static(b"abcde"));
            for other in [ChunkId(6), ChunkId(8)] {
                assert_eq!(cache.take(other, offset, len), Lookup::Missing(len));
            }
            assert_eq!(cache.take(CHUNK, offset, len), expected);
        }
        assert_eq!([cache.take(CHUNK, 10, 1), cache.take(CHUNK, 10, 1)], [found(b"a"), Lookup::Missing(1)]);
        assert_eq!(cache.0.lock().weight, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_cache_refuses_ranges_until_the_old_ones_expire() {
        let (cache, len) = (Prefetched::default(), 1_u32 << 20);
        let bytes = Bytes::from(vec![0; len as usize]);
        assert!(!cache.wants(4096));
        for _ in 0..2 {
            assert!(cache.wants(len));
            (0..70).for_each(|chunk| cache.insert(ChunkId(chunk), 0, bytes.clone()));
            assert_eq!((cache.wants(len), cache.0.lock().ranges.len()), (false, 64));
            assert_eq!(cache.take(ChunkId(64), 0, len), Lookup::Missing(len));
            tokio::time::sleep(2 * LIFETIME).await;
            assert_eq!(cache.take(CHUNK, 0, len), Lookup::Missing(len));
        }
    }
}
