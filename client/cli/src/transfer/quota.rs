//! Repeats an entry that a quota or a full local disk has refused while the copy had other temporary files.
//!
//! A replacement counts twice until its rename, and the workers together hold hundreds of temporary files. The second
//! attempt runs alone, so a copy needs spare quota for only one file.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dfs_proto::ErrorKind;
use parking_lot::RwLock;

use super::engine::Engine;
use super::space;
use super::tree::Access;
use super::work::Item;
use crate::error::Result;

#[derive(Default)]
pub struct Turns {
    /// Held while a worker has temporary files.
    lock: RwLock<()>,
    entries: AtomicUsize,
    has_replacements: AtomicBool,
}

impl Turns {
    /// Must precede the first attempt at an entry.
    pub fn note(&self, item: &Item<'_>) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.has_replacements.fetch_or(item.there.is_some(), Ordering::Relaxed);
    }

    pub fn together<T>(&self, attempt: impl FnOnce() -> T) -> T {
        let _shared = self.lock.read();
        attempt()
    }

    /// Whether an attempt that runs alone may succeed. A pipe cannot be read twice.
    pub fn should_repeat<T>(&self, engine: &Engine, item: &Item<'_>, outcome: &Result<T>) -> bool {
        let Err(failure) = outcome else { return false };
        let may_fit = match space::is_full(failure) {
            true => !engine.target.is_cluster() && !item.is_streamed(engine) && engine.space.require(item).is_ok(),
            false => {
                failure.wire_kind() == Some(ErrorKind::QuotaExceeded) && self.has_replacements.load(Ordering::Relaxed)
            }
        };
        may_fit
            && matches!(item.entry.meta.access, Access::Direct | Access::Followed)
            && self.entries.load(Ordering::Relaxed) > 1
    }

    pub fn alone<T>(&self, engine: &Engine, attempt: impl FnOnce() -> T) -> T {
        let _exclusive = self.lock.write();
        engine.target.free_quota();
        attempt()
    }
}
