//! For each directory, a cookie below which it has no entries. Cookies only count up, so such a bound stays true.

use std::collections::HashMap;

use dfs_proto::InodeId;
use parking_lot::Mutex;

/// A full table starts again empty.
const DIRECTORIES_MAX: usize = 16 << 10;
/// The new entries between two searches for a directory's oldest one.
const SEARCH_EVERY: u64 = 32;

#[derive(Default)]
pub struct FirstCookies(Mutex<HashMap<InodeId, Bound>>);

#[derive(Default)]
struct Bound {
    first: u64,
    /// The directory's next cookie at the last search.
    searched_at: u64,
}

impl FirstCookies {
    pub fn get(&self, directory: InodeId) -> u64 {
        self.0.lock().get(&directory).map_or(0, |bound| bound.first)
    }

    /// Whether the caller should search for the oldest entry now.
    pub fn begin_search(&self, directory: InodeId, next_cookie: u64) -> bool {
        let mut bounds = self.0.lock();
        if bounds.len() >= DIRECTORIES_MAX {
            bounds.clear();
        }
        let bound = bounds.entry(directory).or_default();
        let is_due = next_cookie >= bound.searched_at + SEARCH_EVERY;
        if is_due {
            bound.searched_at = next_cookie;
        }
        is_due
    }

    pub fn raise(&self, directory: InodeId, first: u64) {
        self.0.lock().entry(directory).and_modify(|bound| bound.first = bound.first.max(first));
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
