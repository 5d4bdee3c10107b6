//! Records the time of the last full restore in the cluster's directory, and refuses older metadata backups.
//!
//! The datanodes know that time too, but they report it only after a restore has replaced the metadata.

use dfs_proto::Timestamp;
use serde::{Deserialize, Serialize};

use crate::durable;
use crate::error::{Failure, Result};
use crate::local::layout::Layout;

const FILE: &str = "last-full-restore.json";

#[derive(Serialize, Deserialize)]
struct LastFull {
    time_ms: u64,
}

pub fn record(layout: &Layout, time_ms: u64) -> Result {
    durable::save(&layout.dir.join(FILE), &LastFull { time_ms })
}

pub fn require_before(layout: &Layout, taken: Timestamp) -> Result {
    let last: Option<LastFull> = durable::load(&layout.dir.join(FILE))?;
    if last.is_none_or(|last| last.time_ms <= u64::try_from(taken.as_millis()).unwrap_or(0)) {
        return Ok(());
    }
    Err(Failure::failed("the backup predates a full restore, so its files may be incomplete")
        .cause("it lacks all data written since that restore")
        .hint("use a later metadata backup or a full backup; if you have neither, pass --before-full-restore"))
}
