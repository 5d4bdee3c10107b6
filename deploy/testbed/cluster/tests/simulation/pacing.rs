//! When the background work of datanodes rests for their clients. Only the network takes virtual time here, so a job has
//! a reason to rest only if it reads from another datanode.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use dfs_client::{Caller, Fallocate, File, InodeId, OpenMode, Options, SetAttr};
use dfs_rpc::internal::Cost;
use tokio::time::sleep;

use crate::bed::Bed;
use crate::data_path::{noise, simulate};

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
        let reader = bed.client_with(5, 205, Options { readahead_max_bytes: 0, ..Options::default() }).await?;
        let mut files = Vec::new();
        for inode in file_on_each_datanode(&bed).await? {
            files.push(reader.open(&ROOT, inode, OpenMode::READ).await?);
        }
        let (delay, nodes) = (Duration::from_millis(5), bed.datanodes());
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to))) {
            bed.fabric.delay(bed.nodes[from].ip, bed.nodes[to].ip, delay..delay);
        }

        let rests = count_rests(&[], compact(&bed, first)).await?;
        ensure!(rests == 0, "a compaction rested {rests} times without clients");
        let rests = count_rests(&files, compact(&bed, second)).await?;
        ensure!(rests > 0, "a compaction did not rest beside a reader");
        let rests = count_rests(&files, replicate(&bed, files[0].inode())).await?;
        ensure!(rests == 0, "a repair rested {rests} times");

        drop(files);
        reader.shutdown().await?;
        bed.stop().await
    });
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
        files.insert(bed.observer.file_info(inode).await?.chunks[0].replicas[0].0, inode);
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
    while bed.observer.file_info(inode).await?.chunks.len() > 1 {
        sleep(STEP).await;
    }
    Ok(())
}

/// Waits until repair has made two more replicas of a file that has one.
async fn replicate(bed: &Bed, inode: InodeId) -> Result<()> {
    set_replication(bed, inode, 3).await?;
    while bed.observer.file_info(inode).await?.chunks.iter().any(|chunk| chunk.replicas.len() < 3) {
        sleep(STEP).await;
    }
    Ok(())
}

/// The rests of all datanodes during `work`, while a client keeps reading these files.
async fn count_rests(files: &[File], work: impl Future<Output = Result<()>>) -> Result<u64> {
    let read = async {
        for number in 0..600 {
            for file in files {
                file.read(number * 37 % 700 * 4096, 4096).await?;
            }
            sleep(STEP).await;
        }
        anyhow::Ok(())
    };
    Cost::Rests.take();
    tokio::select! {
        done = work => done.map(|()| Cost::Rests.take()),
        read = read => {
            read?;
            bail!("the background work has not finished")
        }
    }
}
