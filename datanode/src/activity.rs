//! Counts the datanode's work, and reports it to each namenode after a heartbeat.
//!
//! At most one report to a namenode is in flight, and a report never delays a heartbeat.

use std::sync::Arc;

use dfs_proto::limits::NODE_NAME_MAX;
use dfs_proto::msg::activity::{DatanodeReport, Load};
use dfs_proto::msg::node::NodeRequest;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::version;
use dfs_rpc::Connection;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::heartbeat::tell;
use crate::node::Node;

/// A report that has not changed is repeated after this many heartbeats, for a namenode that has restarted.
const REPEAT_BEATS: u32 = 10;

#[derive(Default)]
pub struct Meter(Mutex<Load>);

impl Meter {
    pub fn add(&self, load: Load) {
        *self.0.lock() += load;
    }

    /// Records a disk operation that began at `began` and wrote `bytes`.
    pub fn wrote(&self, bytes: u64, began: Instant) {
        self.add(Load { written_bytes: bytes, ..Load::request(began.elapsed()) });
    }
}

fn report(node: &Node) -> DatanodeReport {
    let name = &node.config.name;
    DatanodeReport {
        name: name[..name.floor_char_boundary(NODE_NAME_MAX)].to_owned(),
        version: version::PROGRAM.into(),
        load: *node.meter.0.lock(),
        trash_bytes: node.store.trash_bytes(),
        trash_delay_s: node.config.trash_delay_s,
    }
}

/// Sends the reports to one namenode.
#[derive(Default)]
pub struct Reporter {
    last: Option<DatanodeReport>,
    skipped: u32,
    sending: Option<AbortOnDropHandle<()>>,
}

impl Reporter {
    /// Called after each heartbeat, with its connection if it was answered. Never delays the next one.
    pub fn after_heartbeat(&mut self, node: &Arc<Node>, connection: Option<&Connection>) {
        let Some(connection) = connection else {
            self.last = None;
            return;
        };
        let report = report(node);
        self.skipped += 1;
        let is_due = self.last.as_ref() != Some(&report) || self.skipped >= REPEAT_BEATS;
        if !is_due || self.sending.as_ref().is_some_and(|sending| !sending.is_finished()) {
            return;
        }
        (self.last, self.skipped) = (Some(report.clone()), 0);
        let request = MetaRequest::Node(NodeRequest::Report(report));
        self.sending = Some(AbortOnDropHandle::new(tell(connection, request, "the activity report was not accepted")));
    }
}
