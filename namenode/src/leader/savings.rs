//! What the datanodes have saved by compression.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::compression::Saving;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A datanode that has missed several reports no longer counts.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);

/// One entry for each datanode that has reported in this term.
#[derive(Default)]
pub struct Savings(Mutex<HashMap<NodeId, (Saving, Instant)>>);

impl Savings {
    pub fn record(&self, node: NodeId, saving: Saving) {
        self.0.lock().insert(node, (saving, Instant::now()));
    }

    pub fn total(&self) -> Saving {
        let mut reports = self.0.lock();
        reports.retain(|_, (_, at)| at.elapsed() < REPORT_LIFETIME);
        reports.values().fold(Saving::default(), |sum, (saving, _)| sum.plus(*saving))
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
