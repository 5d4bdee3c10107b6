//! Asks the other namenodes whether their disks are nearly full. Every member stores all metadata, so the fullest disk
//! limits its growth.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

#[derive(Default)]
pub struct PeerSpace;

impl Worker for PeerSpace {
    /// The metadata grows by far less than a disk's headroom in this time.
    const INTERVAL: Duration = Duration::from_secs(1);
    /// A new leader then knows the answers already.
    const RUNS_ON: RunsOn = RunsOn::EveryNamenode;
    const FAILURE: &'static str = "cannot check the disks of the other namenodes";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        namenode.process.reserve.set_short_peer(namenode.consensus.peer_short_of_space().await);
        Ok(Step::Idle)
    }
}
