//! Words for the replicas that the leader counts as bad. It does not distinguish missing ones from damaged ones.

use dfs_cli::text::plural;
use dfs_proto::msg::admin::Status;

/// The datanodes count the damage that they find. If they have found none and a volume has failed, the replicas are
/// missing with that volume, and may be intact.
pub fn bad_replicas(count: u64, status: &Status) -> String {
    let has_failed_volume =
        status.datanodes.iter().flat_map(|node| &node.volumes).any(|volume| volume.failed.is_some());
    let found_damage = status.datanodes.iter().filter_map(|node| node.scrub).any(|scrub| scrub.damaged > 0);
    let noun = match (has_failed_volume, found_damage) {
        (true, false) => "missing replica",
        (false, true) => "damaged replica",
        _ => "missing or damaged replica",
    };
    plural(count, noun)
}
