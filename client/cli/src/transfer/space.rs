//! A local destination that is full. Once a file has not fitted, the copy tries only smaller ones.

use std::collections::HashMap;

use dfs_proto::ErrorKind;
use parking_lot::Mutex;

use super::work::Item;
use crate::error::{Failure, Result};

pub fn full(path: impl std::fmt::Display) -> Failure {
    let failure = Failure::of(ErrorKind::NoSpace, "no space left on device").at(path);
    failure.hint("free some space; `dfs sync` then copies only what is missing")
}

pub fn is_full(failure: &Failure) -> bool {
    failure.wire_kind() == Some(ErrorKind::NoSpace)
}

/// For each device, the size of the smallest file that did not fit while the copy wrote no other file.
#[derive(Default)]
pub struct Space(Mutex<HashMap<u64, u64>>);

fn device(item: &Item<'_>) -> Option<u64> {
    item.dir.target().map(|dir| dir.meta.id.0)
}

impl Space {
    pub fn require(&self, item: &Item<'_>) -> Result {
        match device(item).and_then(|device| self.0.lock().get(&device).copied()) {
            Some(too_large) if item.entry.meta.data_bytes >= too_large => Err(full(item.target_path().display())),
            _ => Ok(()),
        }
    }

    pub fn note_too_large(&self, item: &Item<'_>) {
        let (Some(device), bytes) = (device(item), item.entry.meta.data_bytes) else { return };
        self.0.lock().entry(device).and_modify(|too_large| *too_large = bytes.min(*too_large)).or_insert(bytes);
    }
}
