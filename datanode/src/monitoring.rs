//! The datanode's readiness, and the state that it reports at each scrape.
//!
//! A datanode is ready if it has scanned its volumes, has a usable one, hears from the leader of group 0 and is not
//! stopping.

pub mod events;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dfs_metrics::{Probe, Sample};
use dfs_proto::msg::groups::GroupId;

use crate::clock;
use crate::node::{APPEND_STREAMS_MAX, Node};

/// A datanode is not ready when the leader has answered none of this many heartbeats.
const MISSED_HEARTBEATS: u64 = 5;

pub struct Monitor(pub Arc<Node>);

impl Probe for Monitor {
    const ROLE: &'static str = "datanode";

    async fn ready(&self) -> Result<(), String> {
        let node = &self.0;
        let silence = Duration::from_millis(MISSED_HEARTBEATS * node.config.heartbeat_interval_ms.max(1000));
        let problems = [
            (node.leaving.is_cancelled(), "the datanode is stopping"),
            (!node.store.is_scanned(), "the volumes have not been scanned yet"),
            (node.store.usable_volumes().is_empty(), "no volume is usable"),
            (node.is_unled_for(GroupId::FIRST, silence), "no leader answers this datanode's heartbeats"),
        ];
        problems.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason.to_owned()))
    }

    async fn sample(&self, sample: &Sample) {
        let node = &self.0;
        // An idle datanode exports these too, as zeros.
        LazyLock::force(&events::TOTALS);
        for volume in node.store.volume_status() {
            for (name, help, value) in [
                ("dfs_volume_size_bytes", "Size of the volume's file system.", volume.total_bytes),
                ("dfs_volume_free_bytes", "Space that the volume has for new chunks.", volume.free_bytes),
                ("dfs_volume_replicas", "Replicas on the volume.", volume.chunks),
                ("dfs_volume_failed", "1 if the volume has failed.", volume.failed.is_some().into()),
            ] {
                sample.gauge(name, help, &[("volume", &volume.path)], value as f64);
            }
        }
        let scrub = node.scrub.status();
        let age_s = if scrub.oldest_s == 0 { 0 } else { clock::now_s().saturating_sub(scrub.oldest_s) };
        let streams = APPEND_STREAMS_MAX - node.append_streams.available_permits();
        for (name, help, value) in [
            ("dfs_scrub_period_seconds", "How often every replica is to be verified.", scrub.period_s),
            ("dfs_scrub_oldest_age_seconds", "Time since the least recently verified replica was verified.", age_s),
            ("dfs_scrub_remaining_bytes", "Bytes that a requested scrub still has to verify.", scrub.left_bytes),
            ("dfs_datanode_append_streams", "Open append streams.", streams as u64),
            ("dfs_datanode_pending_orders", "Orders of the leader that wait or run.", node.orders.pending() as u64),
        ] {
            sample.level(name, help, value);
        }
        let help = "Replicas found damaged by a scrub or a read.";
        sample.counter("dfs_datanode_damaged_replicas_total", help, &[], scrub.damaged);
    }
}
