//! Files whose data is only on datanodes that are down. A copy takes all other files first, and then waits once for those
//! datanodes, instead of giving each read a deadline of its own.

use std::path::Path;
use std::time::Duration;

use dfs_client::File;
use parking_lot::Mutex;

use super::work::Item;
use crate::error::{Exit, Failure};

/// How long a copy waits for the datanodes: as long as one read does.
pub const WAIT: Duration = Duration::from_secs(30);

/// The pause between two attempts at the postponed files.
pub const PAUSE: Duration = Duration::from_secs(2);

/// A read that takes longer is a reason to ask for the state of its datanodes. Decoding one byte takes far less.
pub const STALL: Duration = Duration::from_secs(2);

/// Postponed files, in about 200 MiB. Further ones fail without the wait.
const FILES_MAX: usize = 500_000;

const KIND: &str = "datanodes_down";

pub fn unreachable(path: &Path) -> Failure {
    Failure::new(Exit::Temporary, KIND, "not copied, because the datanodes that store it are down").at(path.display())
}

pub fn is_unreachable(failure: &Failure) -> bool {
    failure.kind() == KIND
}

/// Whether a part of the file from `offset` on cannot be read now. Erasure-coded data needs no live replica, so a short
/// read decides. After any error the answer is no, and the copy's own read reports the cause.
pub async fn lacks_data(file: &File, offset: u64) -> bool {
    let ranges = file.locations(offset, u64::MAX).await.unwrap_or_default();
    match ranges.iter().find(|range| !range.replicas.iter().any(|replica| replica.live)) {
        Some(range) => tokio::time::timeout(STALL, file.read_front(range.offset, 1)).await.is_err(),
        None => false,
    }
}

#[derive(Default)]
pub struct Postponed<'a>(Mutex<Vec<Item<'a>>>);

impl<'a> Postponed<'a> {
    /// Returns the item if too many are waiting.
    pub fn offer(&self, item: Item<'a>) -> Option<Item<'a>> {
        let mut items = self.0.lock();
        if items.len() >= FILES_MAX {
            return Some(item);
        }
        items.push(item);
        None
    }

    pub fn take(&self) -> Vec<Item<'a>> {
        std::mem::take(&mut self.0.lock())
    }
}
