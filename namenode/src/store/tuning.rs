//! The memory and threads of the state database. Their defaults follow the machine.

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache};

/// The default cache is this fraction of the namenode's memory. The page cache, which holds the compressed table files,
/// gets the rest.
const CACHE_SHARE: u64 = 8;
/// A smaller value is most likely a mistake in the unit.
pub const CACHE_BYTES_MIN: u64 = 16 << 20;
/// About the size of the state of 200 million files.
const DEFAULT_CACHE_BYTES_MAX: u64 = 32 << 30;
/// One thread flushes while another compacts.
pub const THREADS_MIN: u32 = 2;
pub const THREADS_MAX: u32 = 64;
const DEFAULT_THREADS_MAX: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tuning {
    pub cache_bytes: u64,
    pub threads: u32,
}

/// For commands that open a store briefly.
impl Default for Tuning {
    fn default() -> Tuning {
        Tuning { cache_bytes: 128 << 20, threads: THREADS_MIN }
    }
}

impl Tuning {
    /// The defaults for one of `namenodes` that share this machine.
    pub fn of_machine(namenodes: usize) -> Tuning {
        Tuning::of(dfs_metrics::memory_limit(), crate::cores::count(), namenodes)
    }

    fn of(memory_bytes: u64, cores: usize, namenodes: usize) -> Tuning {
        let namenodes = namenodes.max(1);
        Tuning {
            cache_bytes: (memory_bytes / CACHE_SHARE / namenodes as u64)
                .clamp(CACHE_BYTES_MIN, DEFAULT_CACHE_BYTES_MAX),
            threads: u32::try_from(cores / 2 / namenodes).unwrap_or(u32::MAX).clamp(THREADS_MIN, DEFAULT_THREADS_MAX),
        }
    }
}

/// The settings that all generations of one state share.
pub(super) struct Resources {
    cache: Cache,
    threads: u32,
}

impl Resources {
    pub fn new(tuning: Tuning) -> Resources {
        let cache = Cache::new_lru_cache(usize::try_from(tuning.cache_bytes).unwrap_or(usize::MAX));
        Resources { cache, threads: tuning.threads }
    }

    pub fn background_jobs(&self) -> i32 {
        self.threads.min(THREADS_MAX) as i32
    }

    /// Indexes and filters count against the cache, so memory does not grow with the state. They are partitioned, so a
    /// miss reads one small block instead of the index of a whole table file.
    pub fn block_options(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_bloom_filter(10.0, false);
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
        blocks.set_pin_top_level_index_and_filter(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn defaults_follow_the_machine_and_are_divided_among_its_namenodes() {
        assert_eq!(Tuning::of(64 * GIB, 16, 1), Tuning { cache_bytes: 8 * GIB, threads: 8 });
        assert_eq!(Tuning::of(24 * GIB, 12, 3), Tuning { cache_bytes: GIB, threads: 2 });
        assert_eq!(Tuning::of(GIB / 16, 1, 0), Tuning { cache_bytes: CACHE_BYTES_MIN, threads: 2 });
        assert_eq!(Tuning::of(4096 * GIB, 256, 1), Tuning { cache_bytes: 32 * GIB, threads: 16 });
    }
}
