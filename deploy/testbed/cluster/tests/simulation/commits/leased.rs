//! What `hflush` costs: the HDFS gateway writes a packet under a lease and flushes it.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{InodeId, NewFile};
use tokio::time::Instant;

use super::{ROOT, TWO_MOUNTS, log_index, name};
use crate::bed::Bed;

const FLUSHES: u64 = 10;
/// Far above the delay of all other links, so that virtual time counts the writer's round trips.
const ROUND_TRIP: Duration = Duration::from_millis(200);

pub async fn of_small_flushes() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (gateway, new) = (&bed.clients[1], NewFile { mode: 0o644, umask: 0, replication: None });
    let leased = gateway.dfs.create_leased(&ROOT, InodeId::ROOT, &name("log"), new, false, "writer").await?;
    let file = gateway.dfs.open_leased(&ROOT, leased.attr.inode, leased.epoch).await?;
    let append = async |number: u64| {
        file.write(number * 100, vec![1; 100].into()).await?;
        file.flush().await
    };
    // The first flush allocates a chunk.
    append(0).await?;
    for node in &bed.nodes {
        bed.fabric.delay(gateway.ip, node.ip, ROUND_TRIP..ROUND_TRIP + Duration::from_millis(1));
    }
    let before = log_index(&bed).await?;
    for number in 1..=FLUSHES {
        let start = Instant::now();
        append(number).await?;
        let round_trips = start.elapsed().as_millis() / ROUND_TRIP.as_millis();
        ensure!(round_trips == 2, "flush {number} took {round_trips} round trips");
    }
    let commits = log_index(&bed).await? - before;
    // The leader appends one entry of its own every ten seconds, and the client may return a preallocated chunk.
    ensure!((FLUSHES..=FLUSHES + 2).contains(&commits), "{commits} commits for {FLUSHES} flushes");
    bed.fabric.delay_as_usual();
    drop(file);
    bed.stop().await
}
