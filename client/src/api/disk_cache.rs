//! Gives a client a persistent cache, and describes it to `dfs warmup`.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::api::dfs::Dfs;
use crate::chunk::disk_cache::DiskCache;

/// The virtual extended attribute in which every file of a mount shows the [`Status`]. It is empty without a cache.
pub const STATUS_XATTR: &str = "system.dfs.cache";

/// The state of a client's cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// How much recently used data an eviction leaves.
    pub kept_bytes: u64,
    /// How much data this process has failed to store.
    pub unstored_bytes: u64,
    /// The latest use of any data that this process has evicted.
    pub evicted_up_to: SystemTime,
}

impl Dfs {
    /// Makes the client cache what it reads below `directory`. Only the first call has an effect.
    pub fn enable_disk_cache(&self, directory: &Path, size_bytes: u64) {
        let client = &self.client;
        let key = client.key.is_restricted().then(|| client.key.tls.identity().id);
        let create = || DiskCache::new(directory, size_bytes, client.config.cluster, key);
        client.reads.shared.disk_cache.get_or_init(create);
    }
}

impl Status {
    /// The value of [`STATUS_XATTR`]: the fields in decimal, separated by spaces. The time is in Unix nanoseconds.
    pub fn encoded(dfs: &Dfs) -> Vec<u8> {
        let encode = |cache: &DiskCache| {
            let evicted = cache.evicted_up_to().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
            format!("{} {} {evicted}", cache.kept_bytes(), cache.unstored_bytes()).into_bytes()
        };
        dfs.client.reads.shared.disk_cache.get().map(encode).unwrap_or_default()
    }

    /// `None` if the mount has no cache.
    pub fn decode(value: &[u8]) -> Option<Status> {
        let mut numbers = str::from_utf8(value).ok()?.split(' ').map(|number| number.parse().ok());
        Some(Status {
            kept_bytes: numbers.next()??,
            unstored_bytes: numbers.next()??,
            evicted_up_to: UNIX_EPOCH + Duration::from_nanos(numbers.next()??),
        })
    }
}
