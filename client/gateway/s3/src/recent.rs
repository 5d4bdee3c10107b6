//! A cache of what the gateway has read from the leader within the last second.
//!
//! Nothing invalidates it across gateways, so a removed key or grant works on another gateway for up to that long.
//! Errors are not cached.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// This is also how long a removed key or grant still works on another gateway.
const CACHE_TIME: Duration = Duration::from_secs(1);
/// Clients choose the names. Beyond this many, the gateway asks the leader each time.
const ENTRIES_MAX: usize = 1024;

pub struct Recent<T>(Mutex<HashMap<String, (Instant, T)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(Mutex::default())
    }
}

impl<T: Clone> Recent<T> {
    /// The cached value, or else the result of `read`. An error is not cached.
    pub async fn get<E>(&self, name: &str, read: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let cached = self.0.lock().get(name).filter(|(asked, _)| asked.elapsed() < CACHE_TIME).cloned();
        if let Some((_, value)) = cached {
            return Ok(value);
        }
        let (asked, value) = (Instant::now(), read.await?);
        let mut entries = self.0.lock();
        entries.retain(|_, (asked, _)| asked.elapsed() < CACHE_TIME);
        if entries.len() < ENTRIES_MAX {
            entries.insert(name.to_owned(), (asked, value.clone()));
        }
        Ok(value)
    }

    pub fn forget(&self, name: &str) {
        self.0.lock().remove(name);
    }
}
