//! The latency of a quiet client beside a greedy one. Commands and disks take virtual time; links are unlimited.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, InodeId, OpenMode, Options};
use dfs_rpc::fair_queue::FairQueue;
use dfs_rpc::memory::Simulated;
use dfs_rpc::virtual_time::Cost;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use crate::bed::{Bed, Hardware};
use crate::commits::mkdir;
use crate::data_path::simulate;

const ROOT: Caller = Caller::ROOT;
const MIB: usize = 1 << 20;
const SAMPLES: u64 = 100;

async fn start(costs: Simulated) -> Result<Bed> {
    let mut bed = Bed::start_on(Hardware { datanodes: 1, disks: |_| &[], raft_slowdown: 1 }, 1).await?;
    bed.observer.admin().set_setting(dfs_client::admin::Setting::MinCopies, 1).await?;
    bed.observer.admin().set_setting(dfs_client::admin::Setting::Replication, 1).await?;
    costs.install(&bed.fabric);
    for node in 0..bed.nodes.len() {
        bed.stop_node(node).await;
        bed.start_node(node);
    }
    sleep(Duration::from_secs(10)).await;
    Ok(bed)
}

/// Compares the 99th percentile of `quiet` alone and beside the streams. Returns the greedy calls per second.
async fn compare(
    quiet: impl AsyncFn(u64) -> Result<()>,
    streams: usize,
    greedy: impl AsyncFn(usize, u64) -> Result<()>,
) -> Result<f64> {
    let percentile = async |first: u64| {
        let sample = async |number: u64| {
            let began = Instant::now();
            quiet(number).await?;
            anyhow::Ok(began.elapsed())
        };
        let mut times = Vec::new();
        for number in (first..first + SAMPLES).step_by(2) {
            times.extend(try_join_all([sample(number), sample(number + 1)]).await?);
        }
        times.sort();
        anyhow::Ok(times[times.len() * 99 / 100 - 1])
    };
    quiet(0).await?;
    let idle = percentile(1).await?;
    ensure!(Cost::QueuedRequests.take() == 0, "a request has waited in an idle cluster");
    let (is_over, calls, began) = (Cell::new(false), Cell::new(0), Instant::now());
    let load = try_join_all((0..streams).map(async |stream| {
        while !is_over.get() {
            greedy(stream, calls.replace(calls.get() + 1)).await?;
        }
        anyhow::Ok(())
    }));
    let (_, busy) = tokio::try_join!(load, percentile(1 + SAMPLES).inspect(|_| is_over.set(true)))?;
    let rate = calls.get() as f64 / began.elapsed().as_secs_f64();
    println!("99th percentile: {idle:?} idle, {busy:?} beside {rate:.0} greedy calls per second");
    ensure!(busy <= 3 * idle, "{busy:?} under load, and {idle:?} without");
    Ok(rate)
}

#[test]
fn a_storm_of_creates_at_most_triples_the_latency_of_a_quiet_client() {
    simulate(async {
        let bed = start(Simulated { command_cost: Duration::from_micros(150), ..Simulated::default() }).await?;
        let (quiet, greedy) = (&bed.observer, &bed.clients[1].dfs);
        let (home, scratch) = (mkdir(quiet, InodeId::ROOT, "home").await?, mkdir(greedy, InodeId::ROOT, "tmp").await?);
        let rate = compare(
            async |number| mkdir(quiet, home, &number.to_string()).await.map(drop),
            250,
            async |_, number| mkdir(greedy, scratch, &number.to_string()).await.map(drop),
        );
        ensure!(rate.await? > 3000.0, "the storm is starved");
        bed.stop().await
    });
}

#[test]
fn greedy_streams_at_most_triple_the_latency_of_a_quiet_reader() {
    for writes in [false, true] {
        simulate(async {
            let bed = start(Simulated { disk_cost: Duration::from_millis(2), ..Simulated::default() }).await?;
            let (quiet, block) = (&bed.observer, Bytes::from(vec![7; MIB]));
            quiet.write_file(&ROOT, "/data", vec![7; 32 * MIB].into()).await?;
            let greedy = bed.client_with(5, 205, Options { readahead_max_bytes: 0, ..Options::default() }).await?;
            let mut files = Vec::new();
            for stream in 0..64 {
                files.push(match writes {
                    true => greedy.create_file(&ROOT, &format!("/{stream}")).await?,
                    false => greedy.open_file(&ROOT, "/data", OpenMode::READ).await?,
                });
            }
            let file = quiet.open_file(&ROOT, "/data", OpenMode::READ).await?;
            let offset = |number: u64| (number + 1) * 13 % 32 * MIB as u64;
            // A shorter read would come from the page cache.
            let read = async |number| Ok(file.read(offset(number) + 4096, 260 << 10).await.map(drop)?);
            let transfer = async |stream: usize, number| {
                if !writes {
                    return Ok(files[stream].read(offset(number), MIB).await.map(drop)?);
                }
                files[stream].write(0, block.clone()).await?;
                Ok(files[stream].flush().await?)
            };
            Cost::QueuedRequests.take();
            ensure!(compare(read, 64, transfer).await? > 350.0, "the streams leave the disk idle");
            drop((file, files));
            greedy.shutdown().await?;
            bed.stop().await
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_serves_clients_in_turn_and_forgets_cancelled_requests() {
    let (queue, order) = (FairQueue::new(1, 1), RefCell::new(String::new()));
    let requests = "aaaaabbc".chars().map(async |client| {
        let _permit = queue.acquire(client, 1).await;
        assert!(queue.acquire('x', 1).now_or_never().is_none());
        order.borrow_mut().push(client);
        sleep(Duration::from_millis(1)).await;
    });
    join_all(requests).await;
    assert_eq!((order.take().as_str(), queue.used()), ("aabcabaa", 0));
}

#[tokio::test(start_paused = true)]
async fn a_client_exceeds_its_share_only_while_no_other_arrives() {
    let queue = FairQueue::new(16, 2);
    let available = || std::iter::from_fn(|| queue.acquire('a', 1).now_or_never()).collect::<Vec<_>>();
    assert_eq!(available().len(), 14);
    queue.acquire('b', 1).await;
    assert_eq!(available().len(), 2);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(available().len(), 14);
}
