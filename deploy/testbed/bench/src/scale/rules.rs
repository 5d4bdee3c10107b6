//! The comparison of the placement rules, on a model without any process.

use dfs_planner::placement::{Trial, compare};
use serde_json::{Value, json};

use super::Size;

/// The comparison takes time in proportion to both, and some seconds at these limits.
const NODES_MAX: usize = 100;
const CHUNKS_MAX: u64 = 100_000;

/// Prints a table, and returns the same as JSON.
pub fn run(size: Size) -> Value {
    let size = Size { nodes: size.nodes.min(NODES_MAX), chunks: size.chunks.min(CHUNKS_MAX) };
    let trial = Trial { nodes: size.nodes, racks: size.racks(), chunks: size.chunks as usize, copies: 3, seed: 1 };
    println!("\nplacement rules: {} datanodes in {} racks, {} chunks", trial.nodes, trial.racks, trial.chunks);
    println!(
        "{:<12} {:>14} {:>15} {:>17} {:>15}",
        "rule", "fullest/mean", "emptiest/mean", "GiB moved, join", "an equal share"
    );
    let mut rules = Vec::new();
    for result in compare(&trial) {
        let (rule, fullest, emptiest) = (result.rule.to_string(), result.fullest_over_mean, result.emptiest_over_mean);
        let (moved, ideal) = (result.moved_bytes >> 30, result.ideal_moved_bytes >> 30);
        println!("{rule:<12} {fullest:>14.3} {emptiest:>15.3} {moved:>17} {ideal:>15}");
        rules.push(json!({
            "rule": rule,
            "fullest_over_mean": fullest,
            "emptiest_over_mean": emptiest,
            "stored_bytes": result.stored_bytes,
            "moved_bytes": result.moved_bytes,
            "ideal_moved_bytes": result.ideal_moved_bytes,
        }));
    }
    json!({ "datanodes": trial.nodes, "racks": trial.racks, "chunks": trial.chunks, "rules": rules })
}
