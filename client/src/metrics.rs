//! Hits and misses of the client's caches. They are recorded only in a process that serves metrics, which is a mount.

use std::sync::LazyLock;

use dfs_metrics::{Counter, counter};

pub(crate) struct Cache {
    hits: Counter,
    misses: Counter,
}

pub(crate) static NAMES: LazyLock<Cache> = LazyLock::new(|| Cache::new("names"));
pub(crate) static ATTRIBUTES: LazyLock<Cache> = LazyLock::new(|| Cache::new("attributes"));
pub(crate) static DISK: LazyLock<Cache> = LazyLock::new(|| Cache::new("disk"));
pub(crate) static PREFETCH: LazyLock<Cache> = LazyLock::new(|| Cache::new("prefetch"));

impl Cache {
    fn new(name: &str) -> Cache {
        let labels = [("cache", name)];
        Cache {
            hits: counter("dfs_mount_cache_hits_total", "Lookups that a cache of the mount answered.", &labels),
            misses: counter(
                "dfs_mount_cache_misses_total",
                "Lookups that a cache of the mount could not answer.",
                &labels,
            ),
        }
    }

    pub fn count(&self, hit: bool) {
        let counter = if hit { &self.hits } else { &self.misses };
        counter.increment(1);
    }
}
