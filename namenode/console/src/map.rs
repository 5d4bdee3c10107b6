//! The data of the repair map. Its size depends on the number of datanodes, not on the number of chunks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dfs_proto::NodeId;
use serde::Serialize;
use serde_json::{Value, json};

use crate::estimate::estimate;
use crate::events::Kind;
use crate::jobs::REPAIR;
use crate::record::Record;
use crate::source::{Datanode, Observation, Transfer, admin_state_name, state_name};

const ROUTES_MAX: usize = 1000;
const EVENTS_SHOWN: usize = 6;
const WAITS_SHOWN: usize = 3;
/// An adjusted count is labelled as an estimate once it is this old. A younger one is replaced in a moment.
const ESTIMATE_LABEL_MS: u64 = 2000;

/// The copies from one datanode to another.
#[derive(Default, Serialize)]
struct Route {
    source: Option<NodeId>,
    target: NodeId,
    /// In flight. A route with none has just completed a copy.
    copying: u64,
    bytes: u64,
}

/// Busiest first.
fn routes(transfers: &[Transfer]) -> Vec<Route> {
    let mut routes = BTreeMap::new();
    for &Transfer { source, target, bytes, ended } in transfers {
        let route = routes.entry((source, target)).or_insert_with(|| Route { source, target, ..Route::default() });
        if !ended {
            route.copying += 1;
            route.bytes += bytes;
        }
    }
    let mut routes: Vec<Route> = routes.into_values().collect();
    routes.sort_by_key(|route| Reverse((route.copying, route.bytes)));
    routes
}

pub fn map(seen: &Observation, record: &Record) -> Value {
    let estimate = estimate(seen);
    let mut routes = routes(seen.lead.as_ref().map_or(&[][..], |lead| &lead.transfers));
    let mut incoming = BTreeMap::<NodeId, u64>::new();
    routes.iter().for_each(|route| *incoming.entry(route.target).or_default() += route.copying);
    routes.truncate(ROUTES_MAX);
    let datanode = |node: &Datanode| {
        let chunks = estimate.as_ref().map(|estimate| estimate.by_node.get(&node.node).copied().unwrap_or_default());
        json!({
            "node": node.node, "name": node.name(), "rack": node.rack, "state": state_name(node.liveness),
            "duty": admin_state_name(node.admin_state), "silent_ms": node.silent_ms, "slow": node.slow,
            "failed_disks": node.volumes.iter().filter(|volume| volume.failed.is_some()).count(),
            "replicas": node.replicas(), "bytes": node.held.map(|held| held.bytes), "chunks": chunks,
            "incoming": incoming.get(&node.node).unwrap_or(&0),
        })
    };
    let repair = seen.lead.as_ref().map(|lead| {
        let waits = lead.repair.waits.iter().take(WAITS_SHOWN);
        json!({
            "copying": incoming.values().sum::<u64>(),
            "job": record.jobs.running.iter().find(|job| job.title == REPAIR),
            "waits": waits.map(|(reason, chunks)| json!({"reason": reason, "chunks": chunks})).collect::<Vec<_>>(),
        })
    });
    json!({
        "chunks": estimate.as_ref().map(|estimate| estimate.health),
        "estimated": estimate.as_ref().is_some_and(|now| now.adjusted && now.health.age_ms >= ESTIMATE_LABEL_MS),
        "datanodes": seen.datanodes.iter().map(datanode).collect::<Vec<_>>(),
        "stripes": seen.lead.as_ref().map(|lead| &lead.stripes),
        "routes": routes,
        "repair": repair,
        "events": record.log.oldest_first().rev().filter(|event| !matches!(event.kind, Kind::Quota | Kind::Client))
            .take(EVENTS_SHOWN).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, lead_of};

    #[test]
    fn the_map_of_200_datanodes_and_a_million_chunks_is_small() {
        let mut seen = cluster(200, 15_000);
        let transfer = |number: u64| Transfer {
            source: Some(NodeId(101 + number % 200)),
            target: NodeId(101 + number / 200 % 100),
            bytes: 5,
            ended: number >= 20_001,
        };
        lead_of(&mut seen).transfers = (0..30_000).map(transfer).collect();
        let map = map(&seen, &Record::default());
        assert_eq!((&map["chunks"]["total"], &map["repair"]["copying"]), (&json!(1_000_000), &json!(20_001)));
        assert_eq!(map["routes"][0], json!({"source": 101, "target": 101, "copying": 2, "bytes": 10}));
        assert_eq!(map["datanodes"][1]["incoming"], 200);
        assert!(map.to_string().len() < 128 << 10);
    }
}
