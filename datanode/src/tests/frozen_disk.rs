//! A datanode with two disks, one of which is frozen.

use dfs_proto::msg::node::VolumeProblem;

use super::*;
use crate::scratch::{self, Disk};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root; `cargo xtask test` runs it"]
async fn a_frozen_disk_is_named_and_holds_up_only_its_own_chunks() {
    let folder = scratch::folder();
    let point = folder.path().join("disk");
    let Some(disk) = Disk::formatted(&point, "ext4", 512 << 20) else { return };
    let rig = Rig::start(1).await;
    let path = point.display().to_string();
    rig.manage(Role::Admin, 1, Manage::AddVolume { path: path.clone() }).await.unwrap();
    let is_on_disk = |chunk: &ChunkId| point.join(format!("chunks/{0:02x}/{0:016x}.chunk", chunk.0)).exists();
    let chunks: Vec<_> = (1..=24).map(ChunkId).collect();
    for &chunk in &chunks {
        rig.write_chunk(chunk, &[1], &frames(chunk, &[1000])).await;
    }
    let frozen: Vec<_> = chunks.iter().copied().filter(is_on_disk).collect();
    assert!((5..20).contains(&frozen.len()), "the seals of {frozen:?} must be able to block every worker");

    disk.freeze();
    rig.order_each(1, chunks.iter().map(|&chunk| Order::Seal { chunk, epoch: SECOND, len: 1000 }).collect());
    let problems = rig.volume_problems().await;
    assert!(matches!(&problems[..], [(named, VolumeProblem::Unresponsive { .. })] if *named == path), "{problems:?}");
    rig.heard(1, |heartbeat| heartbeat.open.iter().all(|open| frozen.contains(&open.chunk))).await;
    for chunk in (100..110).map(ChunkId) {
        rig.write_chunk(chunk, &[1], &frames(chunk, &[1000])).await;
    }
    assert_eq!(rig.read(1, frozen[0], FIRST, 0, 1000).await.unwrap(), frames(frozen[0], &[1000]));

    disk.thaw();
    let last = rig.heard(1, |heartbeat| heartbeat.open.iter().all(|open| !chunks.contains(&open.chunk))).await;
    assert!(last.volumes.iter().all(|volume| volume.failed.is_none()));
    assert!(chunks.iter().all(|&chunk| last.digests[chunk.0 as usize] == replica_digest(chunk, SECOND, 1000)));
    rig.stop().await;
}
