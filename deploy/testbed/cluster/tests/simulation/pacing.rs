//! When background work rests for the clients of datanodes. Only the network takes virtual time here, so a job has
//! a reason to rest only if it reads from another datanode.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use dfs_client::{Caller, Dfs, Fallocate, File, InodeId, OpenMode, Options, SetAttr};
use dfs_proto::msg::admin::{Balance, ChunkInfo};
use dfs_proto::settings::Setting;
use dfs_rpc::virtual_time::Cost;
use tokio::time::sleep;

use crate::bed::{Bed, Hardware};
use crate::data_path::{noise, simulate};
use crate::disk::simulate_with_disks;

const ROOT: Caller = Caller::ROOT;
const MIB: u64 = 1 << 20;

/// After this time, a client's chunks are sealed, and a datanode that was started is in service.
const SETTLED: Duration = Duration::from_secs(20);
const STEP: Duration = Duration::from_millis(100);

#[test]
fn compaction_rests_only_while_clients_read_and_repair_never_does() {
    simulate(async {
        let mut bed = Bed::start(1).await?;
        sleep(SETTLED).await;
        let (first, second) = (scatter(&mut bed, "/first").await?, scatter(&mut bed, "/second").await?);
        let (reader, files) = open_for_reading(&bed, &file_on_each_datanode(&bed).await?).await?;
        delay_datanodes(&bed, 5);

        let rests = count(Cost::Rests, &[], compact(&bed, first)).await?;
        ensure!(rests == 0, "a compaction rested {rests} times without clients");
        let rests = count(Cost::Rests, &files, compact(&bed, second)).await?;
        ensure!(rests > 0, "a compaction did not rest beside a reader");
        let rests = count(Cost::Rests, &files, replicate(&bed, &[files[0].inode()], 3)).await?;
        ensure!(rests == 0, "a repair rested {rests} times");

        drop(files);
        reader.shutdown().await?;
        bed.stop().await
    });
}

#[test]
fn compaction_does_not_rest_on_nearly_full_disks() {
    simulate_with_disks("pacing::compaction_does_not_rest_on_nearly_full_disks", async {
        let mut bed = Bed::start_on(Hardware { datanodes: 4, disks: |_| &["hdd"], raft_slowdown: 2 }, 1).await?;
        sleep(SETTLED).await;
        let scattered = scatter(&mut bed, "/scattered").await?;
        let (reader, files) = open_for_reading(&bed, &file_on_each_datanode(&bed).await?).await?;
        delay_datanodes(&bed, 5);
        bed.observer.admin().set_balance(Balance { on: false, ..Balance::default() }).await?;
        // This leaves less than 128 MiB on each disk.
        bed.nodes.iter().flat_map(|node| &node.disks).try_for_each(|disk| disk.crowd(35))?;
        sleep(Duration::from_secs(5)).await;

        let rests = count(Cost::Rests, &files, compact(&bed, scattered)).await?;
        ensure!(rests == 0, "a compaction rested {rests} times");

        drop(files);
        reader.shutdown().await?;
        bed.stop().await
    });
}

#[test]
fn balancing_waits_only_while_clients_read_and_repair_never_does() {
    simulate_with_disks("pacing::balancing_waits_only_while_clients_read_and_repair_never_does", async {
        let [moves, repairs] = Box::pin(balance_and_repair(false)).await?;
        ensure!(moves + repairs == 0, "copies were deferred {} times without clients", moves + repairs);
        let [moves, repairs] = Box::pin(balance_and_repair(true)).await?;
        ensure!(moves > 0, "no move was deferred beside a reader");
        ensure!(repairs == 0, "repairs were deferred {repairs} times");
        Ok(())
    });
}

/// Moves five chunks from a crowded datanode to a new one, and then gives each a second replica. Returns how often the
/// leader has deferred a copy in each phase.
async fn balance_and_repair(has_clients: bool) -> Result<[u64; 2]> {
    let mut bed = Bed::start_on(Hardware { datanodes: 1, disks: |_| &["hdd"], raft_slowdown: 2 }, 1).await?;
    bed.observer.admin().set_setting(Setting::MinCopies, 1).await?;
    bed.observer.admin().set_setting(Setting::Replication, 1).await?;
    sleep(Duration::from_secs(5)).await;
    let mut inodes = Vec::new();
    for number in 0..5 {
        // Each writer fills its own chunk, which is sealed when its session ends.
        let writer = bed.client(4, false, false).await?;
        let file = writer.create_file(&ROOT, format!("/{number}")).await?;
        inodes.push(file.inode());
        file.write(0, noise(3 * MIB)).await?;
        file.sync().await?;
        file.close().await?;
        writer.shutdown().await?;
    }
    let first = bed.datanodes()[0];
    bed.nodes[first].disks[0].crowd(15)?;
    sleep(SETTLED).await;
    let (reader, files) = open_for_reading(&bed, if has_clients { &inodes[..] } else { &[] }).await?;
    bed.add_datanode()?;
    // A rest then outlasts several passes of the leader.
    delay_datanodes(&bed, 50);

    let balance = async {
        for inode in &inodes {
            let is_on_first = |chunk: &ChunkInfo| chunk.replicas.iter().any(|(node, _)| *node == bed.nodes[first].id);
            while bed.observer.admin().file_info(*inode).await?.chunks.iter().any(is_on_first) {
                sleep(STEP).await;
            }
        }
        anyhow::Ok(())
    };
    let moves = count(Cost::DeferredMoves, &files, balance).await?;
    let repairs = count(Cost::DeferredMoves, &files, replicate(&bed, &inodes, 2)).await?;

    drop(files);
    reader.shutdown().await?;
    bed.stop().await?;
    Ok([moves, repairs])
}

/// A new client that does not read ahead, and its handles for these files.
async fn open_for_reading(bed: &Bed, inodes: &[InodeId]) -> Result<(Dfs, Vec<File>)> {
    let reader = bed.client_with(5, 205, Options { readahead_max_bytes: 0, ..Options::default() }).await?;
    let mut files = Vec::new();
    for inode in inodes {
        files.push(reader.open(&ROOT, *inode, OpenMode::READ).await?);
    }
    Ok((reader, files))
}

fn delay_datanodes(bed: &Bed, delay_ms: u64) {
    let (delay, nodes) = (Duration::from_millis(delay_ms), bed.datanodes());
    for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to))) {
        bed.fabric.delay(bed.nodes[from].ip, bed.nodes[to].ip, delay..delay);
    }
}

/// Writes two chunks of 4 MiB while different datanodes are down. Of any three datanodes, one then lacks a chunk.
async fn scatter(bed: &mut Bed, path: &str) -> Result<InodeId> {
    let inode = bed.observer.create_file(&ROOT, path).await?.inode();
    for half in 0..2 {
        let node = bed.datanodes()[half];
        bed.stop_node(node).await;
        let file = bed.clients[1 + half].dfs.open(&ROOT, inode, OpenMode::WRITE).await?;
        file.write(half as u64 * 4 * MIB, noise(4 * MIB)).await?;
        file.sync().await?;
        file.close().await?;
        sleep(SETTLED).await;
        bed.start_node(node);
        sleep(SETTLED).await;
    }
    Ok(inode)
}

/// Writes files of 3 MiB with one replica until each datanode has one.
async fn file_on_each_datanode(bed: &Bed) -> Result<Vec<InodeId>> {
    let mut files = BTreeMap::new();
    for number in 0..100 {
        let file = bed.observer.create_file(&ROOT, format!("/{number}")).await?;
        let inode = file.inode();
        file.close().await?;
        set_replication(bed, inode, 1).await?;
        let file = bed.observer.open(&ROOT, inode, OpenMode::WRITE).await?;
        file.write(0, noise(3 * MIB)).await?;
        file.sync().await?;
        file.close().await?;
        sleep(SETTLED).await;
        files.insert(bed.observer.admin().file_info(inode).await?.chunks[0].replicas[0].0, inode);
        if files.len() == bed.datanodes().len() {
            return Ok(files.into_values().collect());
        }
    }
    bail!("only {} datanodes have received a file", files.len())
}

async fn set_replication(bed: &Bed, inode: InodeId, replicas: u8) -> Result<()> {
    bed.observer.setattr(&ROOT, inode, SetAttr { replication: Some(replicas), ..SetAttr::default() }, None).await?;
    Ok(())
}

/// Discards most of both chunks of a scattered file, and waits until the rest is in one chunk.
async fn compact(bed: &Bed, inode: InodeId) -> Result<()> {
    let file = bed.observer.open(&ROOT, inode, OpenMode::WRITE).await?;
    file.fallocate(&ROOT, MIB, 6 * MIB, Fallocate { zero: true, keep_size: true }).await?;
    file.close().await?;
    while bed.observer.admin().file_info(inode).await?.chunks.len() > 1 {
        sleep(STEP).await;
    }
    Ok(())
}

/// Raises the replication of these files, and waits until repair has made the replicas.
async fn replicate(bed: &Bed, inodes: &[InodeId], replicas: u8) -> Result<()> {
    for inode in inodes {
        set_replication(bed, *inode, replicas).await?;
    }
    let is_short = |chunk: &ChunkInfo| chunk.replicas.len() < usize::from(replicas);
    for inode in inodes {
        while bed.observer.admin().file_info(*inode).await?.chunks.iter().any(is_short) {
            sleep(STEP).await;
        }
    }
    Ok(())
}

/// The `cost` of all nodes during `work`, while a client keeps reading these files.
async fn count(cost: Cost, files: &[File], work: impl Future<Output = Result<()>>) -> Result<u64> {
    let read = async {
        for number in 0..600 {
            for file in files {
                file.read(number * 37 % 700 * 4096, 4096).await?;
            }
            sleep(STEP).await;
        }
        anyhow::Ok(())
    };
    cost.take();
    tokio::select! {
        done = work => done.map(|()| cost.take()),
        read = read => {
            read?;
            bail!("the background work has not finished")
        }
    }
}
