//! What reads cost while one datanode or all of them are slow. All times are virtual.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::admin::{Coding, Policy};
use dfs_client::{Caller, InodeId, OpenMode};
use dfs_proto::erasure::Scheme;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::bed::{Bed, Hardware};
use crate::commits::mkdir;
use crate::data_path::{noise, simulate};

const ROOT: Caller = Caller::ROOT;
const FILE_BYTES: usize = 8 << 20;
const READ_BYTES: usize = 32 << 10;
const READERS: usize = 16;

struct Scene {
    bed: Bed,
    content: Bytes,
}

impl Scene {
    async fn start(datanodes: u64, scheme: Option<Scheme>) -> Result<Scene> {
        let bed = Bed::start_on(Hardware { datanodes, disks: |_| &[], raft_slowdown: 1 }, 1).await?;
        // The datanodes register meanwhile.
        sleep(Duration::from_secs(5)).await;
        let (dir, content) = (mkdir(&bed.observer, InodeId::ROOT, "dir").await?, noise(FILE_BYTES as u64));
        if let Some(scheme) = scheme {
            let coding = Some(Coding::Erasure { scheme, after_s: 0 });
            bed.observer.admin().set_policy(dir, Policy { coding, ..Policy::default() }).await?;
        }
        // Each writer fills its own chunk, which is sealed when its session ends.
        for path in ["/dir/file", "/dir/other"] {
            let writer = bed.client(4, false, false).await?;
            writer.write_file(&ROOT, path, content.clone()).await?;
            writer.shutdown().await?;
        }
        let start = Instant::now();
        while scheme.is_some() && only_holder(&bed).await?.is_none() {
            ensure!(start.elapsed().as_secs() < 900, "the file is not encoded");
            sleep(Duration::from_secs(1)).await;
        }
        let scene = Scene { bed, content };
        scene.read(10).await?;
        Ok(scene)
    }

    fn delay(&self, node: usize, ms: Range<u64>) {
        let time = Duration::from_millis(ms.start)..Duration::from_millis(ms.end);
        self.bed.fabric.delay(self.bed.nodes[node].ip, self.bed.clients[0].ip, time);
    }

    /// Each reader makes this many reads. Returns their latencies in milliseconds.
    async fn read(&self, rounds: usize) -> Result<Vec<u128>> {
        let number = Cell::new(0);
        let reader = async |_: usize| {
            let mut latencies = Vec::new();
            for _ in 0..rounds {
                // The first read of a handle prefetches nothing.
                let file = self.bed.clients[0].dfs.open_file(&ROOT, "/dir/file", OpenMode::READ).await?;
                let offset = number.replace(number.get() + 1) * 37 * READ_BYTES % FILE_BYTES;
                let start = Instant::now();
                let bytes = file.read(offset as u64, READ_BYTES).await?;
                ensure!(bytes == self.content[offset..][..READ_BYTES], "wrong bytes at {offset}");
                latencies.push(start.elapsed().as_millis());
            }
            Ok(latencies)
        };
        Ok(try_join_all((0..READERS).map(reader)).await?.concat())
    }

    async fn sent_bytes(&self) -> Result<u64> {
        // Heartbeats carry the counters.
        sleep(Duration::from_secs(4)).await;
        let (_, activity) = self.bed.observer.admin().activity().await.swap_remove(0);
        Ok(activity?.datanodes.iter().map(|node| node.load().read_bytes).sum())
    }

    async fn check_traffic_while_all_are_slow(&self, ms: Range<u64>) -> Result<()> {
        let before = self.sent_bytes().await?;
        self.bed.datanodes().into_iter().for_each(|node| self.delay(node, ms.clone()));
        let read_bytes = self.read(25).await?.len() * READ_BYTES;
        self.bed.fabric.delay_as_usual();
        let ratio = (self.sent_bytes().await? - before) as f64 / read_bytes as f64;
        println!("delays of {ms:?} ms: {ratio:.2} bytes sent per byte read");
        ensure!((1.0..=1.15).contains(&ratio), "delays of {ms:?} ms: {ratio} bytes sent per byte read");
        Ok(())
    }

    /// A read that waits for a silent datanode's timeout takes 5 s.
    async fn check_that_no_read_waits_for(&self, node: usize) -> Result<()> {
        self.bed.fabric.cut(self.bed.nodes[node].ip, self.bed.clients[0].ip);
        let slowest = self.read(1).await?.into_iter().max();
        self.bed.fabric.mend_all();
        println!("beside a silent datanode, the slowest read took {slowest:?} ms");
        ensure!(slowest < Some(2000), "a read took {slowest:?} ms");
        Ok(())
    }
}

/// The datanode with the file's first chunk, once each chunk has one replica.
async fn only_holder(bed: &Bed) -> Result<Option<usize>> {
    let inode = bed.observer.resolve(&ROOT, "/dir/file").await?.inode;
    let chunks = bed.observer.admin().file_info(inode).await?.chunks;
    let is_encoded = chunks.iter().all(|chunk| chunk.replicas.len() == 1);
    Ok(bed.datanodes().into_iter().find(|node| is_encoded && bed.nodes[*node].id == chunks[0].replicas[0].0))
}

#[test]
fn erasure_coded_data_is_decoded_for_a_silent_datanode_but_not_when_all_are_slow() {
    simulate(async {
        let scene = Scene::start(4, Some(Scheme { data: 2, parity: 1 })).await?;
        scene.check_traffic_while_all_are_slow(1100..1300).await?;
        sleep(Duration::from_secs(20)).await;
        let holder = only_holder(&scene.bed).await?.expect("the file is encoded");
        scene.check_that_no_read_waits_for(holder).await?;
        scene.bed.stop().await
    });
}

#[test]
fn slow_datanodes_get_few_hedges_and_an_empty_budget_stalls_no_read() {
    simulate(async {
        let scene = Scene::start(3, None).await?;
        for ms in [30..300, 600..900] {
            scene.check_traffic_while_all_are_slow(ms).await?;
        }
        // The client forgets the slow reads, but only reads refill its budget.
        sleep(Duration::from_secs(20)).await;
        scene.check_that_no_read_waits_for(scene.bed.datanodes()[0]).await?;
        scene.bed.stop().await
    });
}

#[test]
fn readers_avoid_one_slow_datanode_although_the_budget_covers_few_of_its_reads() {
    simulate(async {
        let scene = Scene::start(3, None).await?;
        scene.delay(scene.bed.datanodes()[0], 300..300);
        let late = scene.read(50).await?.into_iter().filter(|ms| *ms >= 300).count();
        println!("{late} reads waited for the slow datanode");
        ensure!(late <= 2 * READERS, "{late} of {} reads waited for the slow datanode", 50 * READERS);
        scene.bed.stop().await
    });
}
