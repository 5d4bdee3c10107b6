//! A leader is cut off with proposals in flight. The other namenodes continue for so long that it gets a Raft snapshot
//! instead of the missed entries, and never learns the outcome of its proposals. It then becomes the leader again.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use dfs_client::{Dfs, MakeOptions};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Caller, InodeId, Name};
use tokio::time::timeout;

use crate::bed::{Bed, KEPT_ENTRIES, SNAPSHOT_ENTRIES};
use crate::faults::part;

const ROOT: Caller = Caller::ROOT;

/// More entries than a namenode applies between snapshots and retains after one.
const ENTRIES: u64 = 2 * SNAPSHOT_ENTRIES + KEPT_ENTRIES;

/// The deadline for steps that need at most an election.
const SOON: Duration = Duration::from_secs(30);

pub async fn by_a_snapshot() -> Result<()> {
    let mut bed = Bed::start(1).await?;
    let old = bed.leader().await;
    let (with_it, other) = (bed.clients[1].dfs.clone(), bed.clients[2].dfs.clone());
    make(&with_it, "before").await?;

    part(&bed, &[bed.nodes[old].ip, bed.clients[1].ip], &bed.machines(), true, true);
    // This change is proposed but never committed.
    let under_way = tokio::spawn(async move { make(&with_it, "under way").await });
    for number in 0..ENTRIES {
        make(&other, &format!("meanwhile{number}")).await?;
    }
    bed.make_whole();
    let new = bed.leader().await;
    ensure!(new != old, "nn{} still leads", old + 1);
    // Its session may have ended meanwhile.
    let _ = timeout(2 * SOON, under_way).await.context("the call of the client that was cut off does not end")??;

    bed.hand_over(old).await?;
    timeout(SOON, make(&other, "after")).await.context("nothing is done by the leader that came back")??;
    bed.stop().await
}

pub async fn make(dfs: &Dfs, name: &str) -> Result<()> {
    let folder = Name::new(name).map_err(|error| anyhow!("{name}: {error:?}"))?;
    let made = dfs.make(&ROOT, InodeId::ROOT, &folder, NewNode::Directory, 0o755, MakeOptions::default()).await;
    made.map(drop).map_err(|error| anyhow!("make {name}: {error}"))
}
