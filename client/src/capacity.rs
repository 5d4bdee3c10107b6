//! Lets tests shrink the caches, so that a short run overflows them.

use std::sync::LazyLock;

static TEST_ENTRIES: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("DFS_TEST_CACHE_ENTRIES").ok()?.parse().ok());

/// The number of entries that a cache may have.
pub fn capacity(usual: usize) -> usize {
    TEST_ENTRIES.map_or(usual, |entries| entries.clamp(1, usual))
}
