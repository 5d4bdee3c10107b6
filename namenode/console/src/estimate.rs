//! Brings the last count of the chunks up to date without reading a chunk.
//!
//! When datanodes go down, the leader needs some seconds to recount their chunks in a large cluster. Meanwhile the
//! chunks that it has not reached count as under-replicated, and each completed copy repairs its share of them. Only a
//! count ever shows that nothing is left. Chunks for which too few replicas remain in total count as missing at once.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::NodeId;
use dfs_proto::msg::admin::ChunkHealth;
use dfs_proto::msg::stripes::StripeCounts;

use crate::source::{Count, Datanode, Observation, Tally};

#[derive(Debug)]
pub struct Estimate {
    pub health: ChunkHealth,
    pub by_node: BTreeMap<NodeId, Tally>,
    pub bytes_to_copy: u64,
    /// Whether it differs from the count.
    pub adjusted: bool,
}

/// `value * part / whole`, rounded up.
fn share(value: u64, part: u64, whole: u64) -> u64 {
    (u128::from(value) * u128::from(part.min(whole))).div_ceil(u128::from(whole.max(1))) as u64
}

/// The replicas of chunks that count as healthy, on datanodes that have gone down since the count.
fn lost_replicas(count: &Count, is_live: &dyn Fn(NodeId) -> bool) -> u64 {
    let gone = count.by_node.iter().filter(|(node, _)| !count.down.contains(node) && !is_live(**node));
    gone.map(|(_, tally)| tally.healthy).sum()
}

/// The part of `chunks` that the copies since the count have not repaired, if `lost` more copies are needed.
fn unrepaired(count: &Count, lost: u64, chunks: u64) -> u64 {
    let needed = count.needed.0 + lost;
    share(chunks, needed.saturating_sub(count.copied_since.0).max(1), needed)
}

/// How many of the healthy chunks have certainly lost their last live replica. The number is exact at replication 1.
fn newly_missing(count: &Count, is_live: &dyn Fn(NodeId) -> bool, lost: u64) -> u64 {
    let replicas: u64 = count.by_node.iter().filter(|(node, _)| is_live(**node)).map(|(_, tally)| tally.healthy).sum();
    count.health.healthy.saturating_sub(replicas).min(lost)
}

/// The health of all chunks now, as `dfs status` and the console show it.
pub fn estimate_health(count: &Count, stripes: &StripeCounts, is_live: &dyn Fn(NodeId) -> bool) -> ChunkHealth {
    let (lost, counted) = (lost_replicas(count, is_live), count.health);
    // The member of a stripe has one replica too, but can be decoded.
    let missing = if stripes.coded + stripes.dissolving == 0 { newly_missing(count, is_live, lost) } else { 0 };
    let (lost, sealed) = (lost - missing, counted.healthy + counted.under_replicated - missing);
    let under_replicated = unrepaired(count, lost, (counted.under_replicated + lost).min(sealed));
    let (one_copy, missing) = (unrepaired(count, lost, counted.one_copy), counted.missing + missing);
    ChunkHealth { healthy: sealed - under_replicated, under_replicated, one_copy, missing, ..counted }
}

/// `None` unless the namenode leads and has counted.
pub fn estimate(seen: &Observation) -> Option<Estimate> {
    let lead = seen.lead.as_ref()?;
    let count = lead.count.as_ref()?;
    let healthy_on = |node| count.by_node.get(&node).map_or(0, |tally| tally.healthy);
    let (mut lost_bytes, mut surviving) = (0, 0);
    for node in seen.datanodes.iter().filter(|node| !count.down.contains(&node.node)) {
        if node.is_live() {
            surviving += healthy_on(node.node);
        } else {
            lost_bytes += node.held.map_or(0, |held| held.bytes);
        }
    }
    let down: BTreeSet<NodeId> = seen.datanodes.iter().filter(|node| !node.is_live()).map(|node| node.node).collect();
    let is_live = |node: NodeId| !down.contains(&node);
    let (lost, health) = (lost_replicas(count, &is_live), estimate_health(count, &lead.stripes.counts, &is_live));
    let remaining = |chunks| unrepaired(count, lost, chunks);

    // The loss of a stripe's member affects no replica elsewhere, so only the share of replicated chunks counts.
    let replicas: u64 = seen.datanodes.iter().map(Datanode::replicas).sum();
    let elsewhere = share(lost * u64::from(seen.replication), replicas.saturating_sub(count.health.total), replicas);

    let mut by_node = count.by_node.clone();
    for node in &seen.datanodes {
        let Some(tally) = by_node.get_mut(&node.node) else { continue };
        let hit = match (count.down.contains(&node.node), node.is_live()) {
            (true, _) => 0,
            (false, false) => tally.healthy,
            // The other replicas of the lost chunks are taken to be spread evenly.
            (false, true) => share(tally.healthy, elsewhere, surviving),
        };
        let sealed = tally.healthy + tally.under_replicated + tally.one_copy;
        tally.under_replicated = remaining(tally.under_replicated + hit);
        tally.one_copy = remaining(tally.one_copy);
        tally.healthy = sealed - tally.under_replicated - tally.one_copy;
    }
    let bytes = (count.needed.1 + lost_bytes).saturating_sub(count.copied_since.1);
    Some(Estimate {
        health,
        by_node,
        bytes_to_copy: if health.under_replicated > 0 { bytes.max(1) } else { 0 },
        adjusted: (health.under_replicated, health.missing) != (count.health.under_replicated, count.health.missing),
    })
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::admin::Liveness;

    use super::*;
    use crate::testing::{CHUNK_BYTES, cluster, count_of, lead_of};

    #[test]
    fn a_death_and_the_repair_show_before_the_next_count() {
        let mut seen = cluster(200, 15_000);
        let counted = estimate(&seen).unwrap();
        assert_eq!((counted.health.healthy, counted.bytes_to_copy, counted.adjusted), (1_000_000, 0, false));

        seen.datanodes[0].liveness = Liveness::Dead;
        let after = |seen: &Observation| {
            let now = estimate(seen).unwrap();
            let on = |node| now.by_node[&NodeId(node)].under_replicated;
            (now.health.under_replicated, on(101), on(102), now.bytes_to_copy)
        };
        assert_eq!(after(&seen), (15_000, 15_000, 151, 15_000 * CHUNK_BYTES));
        count_of(&mut seen).copied_since = (10_000, 10_000 * CHUNK_BYTES);
        assert_eq!(after(&seen), (5000, 5000, 51, 5000 * CHUNK_BYTES));
        count_of(&mut seen).copied_since = (20_000, 20_000 * CHUNK_BYTES);
        assert_eq!(after(&seen), (1, 1, 1, 1), "only a count declares the repair finished");
    }

    #[test]
    fn the_loss_of_stripe_members_leaves_the_chunks_of_other_datanodes_healthy() {
        let mut seen = cluster(9, 10);
        count_of(&mut seen).health = ChunkHealth { total: 90, healthy: 90, ..ChunkHealth::default() };
        lead_of(&mut seen).stripes.counts.coded = 10;
        seen.datanodes[0].liveness = Liveness::Dead;
        let now = estimate(&seen).unwrap();
        assert_eq!([101, 102].map(|node| now.by_node[&NodeId(node)].under_replicated), [10, 0]);
        assert_eq!((now.health.under_replicated, now.health.missing), (10, 0));
    }

    #[test]
    fn at_replication_1_the_chunks_of_a_dead_datanode_are_missing_before_the_next_count() {
        let mut seen = cluster(3, 297);
        count_of(&mut seen).health = ChunkHealth { total: 891, healthy: 891, ..ChunkHealth::default() };
        seen.datanodes[0].liveness = Liveness::Dead;
        let Estimate { health, bytes_to_copy, .. } = estimate(&seen).unwrap();
        assert_eq!((health.healthy, health.under_replicated, health.missing, bytes_to_copy), (594, 0, 297, 0));
    }

    #[test]
    fn a_datanode_that_was_down_at_the_count_is_not_subtracted_again() {
        let mut seen = cluster(4, 30);
        seen.datanodes[0].liveness = Liveness::Dead;
        count_of(&mut seen).down.insert(NodeId(101));
        assert_eq!(estimate(&seen).unwrap().health.under_replicated, 0);
    }
}
