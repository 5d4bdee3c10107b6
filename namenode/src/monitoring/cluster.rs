//! The state of the whole cluster, which only the leader knows and exports.

use dfs_metrics::Sample;
use dfs_proto::msg::admin::{AdminState, DatanodeStatus, Liveness, Status};
use dfs_proto::msg::stripes::StripeStatus;

pub fn sample(status: &Status, sample: &Sample) {
    let Status { counts, chunks, repair, balance, compaction, .. } = status;
    for (name, help, value) in [
        ("dfs_cluster_files", "Regular files.", counts.files),
        ("dfs_cluster_directories", "Directories.", counts.directories),
        ("dfs_cluster_file_bytes", "Bytes of file data, before replication.", counts.mapped_bytes),
        ("dfs_cluster_sessions", "Client sessions.", counts.sessions),
        ("dfs_cluster_snapshots", "Snapshots of the file tree.", status.snapshots.into()),
        ("dfs_cluster_chunks", "Chunks.", counts.chunks),
        ("dfs_cluster_open_chunks", "Chunks that clients can append to.", chunks.open),
        (
            "dfs_cluster_under_replicated_chunks",
            "Chunks with too few live replicas, including lost members of stripes that can be decoded.",
            chunks.under_replicated,
        ),
        (
            "dfs_cluster_single_replica_chunks",
            "Under-replicated chunks that cannot survive another loss.",
            chunks.one_copy,
        ),
        ("dfs_cluster_missing_chunks", "Chunks that have no live replica and cannot be decoded.", chunks.missing),
        ("dfs_cluster_truncated_chunks", "Chunks whose last bytes are on no disk.", chunks.lost_ends),
        ("dfs_cluster_reclaimable_bytes", "Bytes in chunks that no file uses, before replication.", chunks.dead_bytes),
        ("dfs_repair_queued_chunks", "Chunks that wait for a copy.", repair.queued),
        ("dfs_repair_running_copies", "Repair copies in progress.", repair.copying.len() as u64),
        ("dfs_repair_damaged_replicas", "Damaged replicas that are not replaced yet.", repair.damaged),
        (
            "dfs_balance_remaining_bytes",
            "Estimated bytes to move until the datanodes are balanced.",
            balance.left_bytes,
        ),
    ] {
        sample.level(name, help, value);
    }
    for (name, help, value) in [
        ("dfs_repair_copied_chunks_total", "Replicas created by repair under this leader.", repair.copied_chunks),
        ("dfs_repair_copied_bytes_total", "Bytes copied by repair under this leader.", repair.copied_bytes),
        ("dfs_balance_moved_bytes_total", "Bytes moved by balancing under this leader.", balance.moved_bytes),
        ("dfs_compaction_freed_bytes_total", "Bytes freed by compaction under this leader.", compaction.freed_bytes),
    ] {
        sample.counter(name, help, &[], value);
    }
    status.datanodes.iter().for_each(|node| datanode(node, sample));
}

pub fn stripes(status: &StripeStatus, sample: &Sample) {
    let counts = status.counts;
    for (name, help, value) in [
        ("dfs_cluster_stripes", "Erasure-coded stripes with complete parity.", counts.coded + counts.dissolving),
        ("dfs_cluster_stripe_data_bytes", "Bytes in the data chunks of those stripes.", counts.data_bytes),
        ("dfs_cluster_stripe_parity_bytes", "Bytes in their parity chunks.", counts.parity_bytes),
        ("dfs_cluster_degraded_chunks", "Lost members of stripes that can be decoded.", status.degraded_chunks),
        ("dfs_cluster_encoding_due_bytes", "Bytes in chunks that wait for a stripe.", counts.due_bytes),
    ] {
        sample.level(name, help, value);
    }
}

fn datanode(node: &DatanodeStatus, sample: &Sample) {
    let (id, addr) = (node.node.to_string(), node.addr.to_string());
    let labels = [("datanode", id.as_str()), ("addr", addr.as_str()), ("rack", node.rack.as_str())];
    let flag = |is: bool| f64::from(u8::from(is));
    let expected = matches!(node.admin_state, AdminState::Serving | AdminState::Decommissioning { .. });
    for (name, help, value) in [
        (
            "dfs_cluster_datanode_live",
            "1 if the leader receives the datanode's heartbeats.",
            flag(node.liveness == Liveness::Live),
        ),
        ("dfs_cluster_datanode_expected", "0 in maintenance and after decommissioning, otherwise 1.", flag(expected)),
        ("dfs_cluster_datanode_replicas", "Replicas that the leader counts on the datanode.", node.replicas as f64),
        (
            "dfs_cluster_datanode_clock_skew_seconds",
            "The datanode's clock minus the leader's.",
            node.skew_ms as f64 / 1e3,
        ),
    ] {
        sample.gauge(name, help, &labels, value);
    }
}
