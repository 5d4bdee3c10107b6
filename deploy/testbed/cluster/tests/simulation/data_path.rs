//! What reads and writes cost, and how much of a fast link they use.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, InodeId, OpenMode, Options, SetAttr};
use dfs_cluster::Dice;
use dfs_rpc::virtual_time::Cost;
use tokio::time::{Instant, sleep};

use crate::bed::{Bed, Hardware};
use crate::commits::teams::subtree_mount;
use crate::commits::{log_index, mkdir};
use crate::reads::requests;

const ROOT: Caller = Caller::ROOT;
const MIB: u64 = 1 << 20;

/// After this time, a client's chunks are sealed on all datanodes.
const SEALED: Duration = Duration::from_secs(20);

pub fn simulate(work: impl Future<Output = Result<()>>) {
    crate::in_virtual_time(Box::pin(work)).unwrap_or_else(|error| panic!("{error:?}"));
}

pub fn noise(len: u64) -> Bytes {
    let mut bytes = vec![0; len as usize];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// The streams and the files that the datanodes have opened since the last call.
fn opened() -> [u64; 2] {
    [Cost::DataStreams, Cost::OpenedFiles].map(Cost::take)
}

#[test]
fn small_random_reads_reuse_streams_and_descriptors_and_are_still_hedged() {
    simulate(async {
        let (bed, content) = (Bed::start(1).await?, noise(32 * MIB));
        bed.observer.write_file(&ROOT, "/large", content.clone()).await?;
        sleep(SEALED).await;
        let file = bed.clients[0].dfs.open_file(&ROOT, "/large", OpenMode::READ).await?;
        let read = async |number: u64| {
            let (offset, len) = ((number + 1) * (7 * MIB + 12_345) % (31 * MIB), 4096 << (number % 5));
            ensure!(file.read(offset, len).await? == content[offset as usize..][..len], "wrong bytes at {offset}");
            Ok(())
        };
        opened();
        for number in 0..500 {
            read(number).await?;
        }
        let counts = opened();
        ensure!(counts.iter().all(|count| (1..=3).contains(count)), "{counts:?} streams and opens for 3 replicas");

        // The late responses of each datanode in turn must not reach later reads.
        let late = Duration::from_millis(300);
        for node in bed.datanodes() {
            bed.fabric.delay(bed.nodes[node].ip, bed.clients[0].ip, late..late);
            for number in 500..510 {
                let start = Instant::now();
                read(number).await?;
                ensure!(start.elapsed() < late, "a read waited for the slow datanode");
            }
            bed.fabric.delay_as_usual();
            sleep(2 * late).await;
            for number in 0..100 {
                read(number).await?;
            }
        }
        drop(file);
        bed.stop().await
    });
}

#[test]
fn a_first_shuffled_pass_over_small_files_reuses_streams_and_descriptors() {
    simulate(async {
        let bed = Bed::start(1).await?;
        let mut files: Vec<_> = (0..200).map(|number| format!("/{number}")).collect();
        // Too large to be prefetched.
        let content = noise(140_000);
        for path in &files {
            bed.observer.write_file(&ROOT, path, content.clone()).await?;
        }
        sleep(SEALED).await;
        Dice::new(1).shuffle(&mut files);
        opened();
        for path in &files {
            let file = bed.clients[0].dfs.open_file(&ROOT, path, OpenMode::READ).await?;
            ensure!(file.read(0, content.len()).await? == content, "{path} has other content");
        }
        let counts = opened();
        ensure!(counts.iter().all(|count| (1..=10).contains(count)), "{counts:?} streams and opens for 200 files");
        bed.stop().await
    });
}

#[test]
fn a_sequential_write_hashes_each_byte_about_three_times() {
    const PIECES: u64 = 64;
    simulate(async {
        let (bed, piece) = (Bed::start(1).await?, noise(MIB));
        // With pauses, the datanodes never have a backlog.
        for pause_ms in [0, 20] {
            let file = bed.clients[1].dfs.create_file(&ROOT, format!("/{pause_ms}")).await?;
            file.write(0, piece.clone()).await?;
            file.sync().await?;
            for number in 1..PIECES {
                file.write(number * MIB, piece.clone()).await?;
                sleep(Duration::from_millis(pause_ms)).await;
            }
            file.sync().await?;
            let ratio = Cost::HashedBytes.take() as f64 / (PIECES * MIB) as f64;
            println!("pauses of {pause_ms} ms: {ratio:.2} bytes hashed per byte");
            ensure!((3.0..=3.2).contains(&ratio), "{ratio} bytes hashed per byte");
        }
        bed.stop().await
    });
}

#[test]
fn small_synced_writes_do_not_wait_for_a_stream_that_has_filled_the_write_buffer() {
    simulate(async {
        let (bed, piece) = (Bed::start(1).await?, noise(MIB));
        let options =
            Options { cache_metadata: true, write_behind: true, dirty_max_bytes: 32 << 20, ..Options::default() };
        let mount = bed.client_with(4, 204, options).await?;
        let (log, stream) = (mount.create_file(&ROOT, "/log").await?, mount.create_file(&ROOT, "/stream").await?);
        let append = async |number: u64| {
            log.write(number * 4096, piece.slice(..4096)).await?;
            log.sync().await
        };
        for number in 0..20 {
            append(number).await?;
        }
        // Only a chain uses the links between datanodes.
        let (slow, nodes) = (Duration::from_millis(200), bed.datanodes());
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to))) {
            bed.fabric.delay(bed.nodes[from].ip, bed.nodes[to].ip, slow..slow);
        }
        let (written, before) = (Cell::new(0), log_index(&bed).await?);
        let streaming = async {
            while written.get() < 48 {
                stream.write(written.get() * MIB, piece.clone()).await?;
                written.set(written.get() + 1);
            }
            anyhow::Ok(stream.sync().await?)
        };
        let syncing = async {
            while written.get() < 31 {
                sleep(Duration::from_millis(1)).await;
            }
            for number in 20..70 {
                append(number).await?;
            }
            ensure!(written.get() == 31, "the stream wrote {} MiB before 50 syncs had ended", written.get());
            let entries = log_index(&bed).await? - before;
            ensure!(entries <= 10, "{entries} log entries for 50 syncs");
            Ok(())
        };
        tokio::try_join!(streaming, syncing)?;
        drop((log, stream));
        mount.shutdown().await?;
        bed.stop().await
    });
}

#[test]
fn a_stream_keeps_its_queue_short_beside_small_syncs_and_still_fills_the_link() {
    const PIECES: u64 = 128;
    const RECORD: usize = 16 << 10;
    simulate(async {
        let (bed, piece, link) = (Bed::start(1).await?, noise(MIB), 1e9);
        let mount = &bed.clients[0].dfs;
        let (log, stream) = (mount.create_file(&ROOT, "/log").await?, mount.create_file(&ROOT, "/stream").await?);
        let append = async |number: u64| {
            log.write(number * RECORD as u64, piece.slice(..RECORD)).await?;
            log.sync().await
        };
        for number in 0..20 {
            append(number).await?;
        }
        bed.fabric.limit_rate(bed.clients[0].ip, link);
        let (is_done, start) = (Cell::new(false), Instant::now());
        let streaming = async {
            for number in 0..PIECES {
                stream.write(number * MIB, piece.clone()).await?;
            }
            stream.sync().await?;
            is_done.set(true);
            anyhow::Ok((8 * PIECES * MIB) as f64 / start.elapsed().as_secs_f64())
        };
        let syncing = async {
            let mut syncs = 0;
            while !is_done.get() {
                append(20 + syncs).await?;
                syncs += 1;
            }
            Ok(syncs)
        };
        let (rate, syncs) = tokio::try_join!(streaming, syncing)?;
        println!("{syncs} syncs beside {PIECES} MiB, which used {:.2} of the link", rate / link);
        ensure!(syncs >= PIECES / 4, "only {syncs} syncs beside {PIECES} MiB");
        ensure!(rate >= 0.8 * link, "the stream reached only {rate} bit/s");
        drop((log, stream));
        bed.stop().await
    });
}

#[test]
fn a_read_during_a_truncation_does_not_return_overwritten_bytes() {
    simulate(async {
        let bed = Bed::start(1).await?;
        bed.observer.write_file(&ROOT, "/file", "old".into()).await?;
        let file = bed.observer.open_file(&ROOT, "/file", OpenMode { read: true, ..OpenMode::WRITE }).await?;
        ensure!(file.read(0, 3).await? == "old");
        file.write(0, "new".into()).await?;
        let (_, read) = tokio::try_join!(biased; file.set_size(0), file.read(0, 3))?;
        ensure!(read.is_empty() || read == "new", "read {read:?}");
        drop(file);
        bed.stop().await
    });
}

/// The rate of the client's link, in bits per second.
const LINK: f64 = 25e9;

/// The rates at which one client writes and syncs a file, and another reads it. Processors and disks take no time.
async fn rates(datanodes: u64, replicas: u8, datanode_link: f64, round_trip_ms: u64) -> Result<[f64; 2]> {
    const PIECES: u64 = 512;
    let bed = Bed::start_on(Hardware { datanodes, disks: |_| &[], raft_slowdown: 1 }, 1).await?;
    for from in bed.machines() {
        bed.fabric.limit_rate(from, if bed.nodes.iter().any(|node| node.ip == from) { datanode_link } else { LINK });
        for to in bed.machines() {
            // Timers count whole milliseconds, so one direction has all of the delay.
            let delay = Duration::from_millis(if from < to { round_trip_ms } else { 0 });
            bed.fabric.delay(from, to, delay..delay);
        }
    }
    let (writer, reader, content) = (&bed.clients[0].dfs, &bed.clients[1].dfs, noise(MIB + PIECES));
    let piece = |number: u64| content.slice(number as usize..(number + MIB) as usize);
    let rate = |start: Instant| (8 * PIECES * MIB) as f64 / start.elapsed().as_secs_f64();
    // The datanodes register meanwhile.
    sleep(Duration::from_secs(5)).await;
    let inode = bed.observer.create_file(&ROOT, "/large").await?.inode();
    bed.observer.setattr(&ROOT, inode, SetAttr { replication: Some(replicas), ..SetAttr::default() }, None).await?;
    let (file, start) = (writer.open(&ROOT, inode, OpenMode::WRITE).await?, Instant::now());
    for number in 0..PIECES {
        file.write(number * MIB, piece(number)).await?;
    }
    file.sync().await?;
    let written = rate(start);
    drop(file);
    let (file, start) = (reader.open_file(&ROOT, "/large", OpenMode::READ).await?, Instant::now());
    for number in 0..PIECES {
        ensure!(file.read(number * MIB, MIB as usize).await? == piece(number), "wrong bytes in MiB {number}");
    }
    let rates = [written, rate(start)];
    println!(
        "{datanodes} datanodes, {round_trip_ms} ms: write and read at {:.1?} Gbit/s",
        rates.map(|rate| rate / 1e9)
    );
    drop(file);
    bed.stop().await.map(|()| rates)
}

#[test]
fn one_writer_and_one_reader_each_fill_80_percent_of_25_gbit_at_1_ms() {
    simulate(async {
        let rates = rates(6, 3, LINK, 1).await?;
        ensure!(rates.iter().all(|rate| (0.8 * LINK..=LINK).contains(rate)), "{rates:?}");
        Ok(())
    });
}

#[test]
fn a_fast_writer_fills_chunks_on_several_datanodes_at_once() {
    simulate(async {
        let datanode_link = 5e9;
        // With three replicas, most chains of a small cluster share a datanode.
        let [written, _] = rates(12, 1, datanode_link, 1).await?;
        ensure!(written > datanode_link, "written at {written}");
        Ok(())
    });
}

#[test]
fn a_reader_has_more_than_8_mib_in_flight_on_a_long_link() {
    simulate(async {
        let round_trip_ms = 8;
        let [_, read] = rates(3, 1, LINK, round_trip_ms).await?;
        ensure!(read > (8 * 8 * MIB * 1000 / round_trip_ms) as f64, "read at {read}");
        Ok(())
    });
}

#[test]
fn readers_of_a_fragmented_file_share_their_requests_for_locations() {
    const PAGE: usize = 4096;
    const PAGES: usize = 1000;
    /// After this time, the capabilities that a client has cached have expired.
    const EXPIRED: Duration = Duration::from_secs(700);
    simulate(async {
        let bed = Bed::start(1).await?;
        let dir = mkdir(&bed.observer, InodeId::ROOT, "volume").await?;
        let mut content = noise((PAGES * PAGE) as u64).to_vec();
        bed.observer.write_file(&ROOT, "/volume/image", content.clone().into()).await?;
        let file = bed.observer.open_file(&ROOT, "/volume/image", OpenMode::WRITE).await?;
        for (number, page) in content.chunks_mut(PAGE).enumerate().step_by(2) {
            page.reverse();
            file.write((number * PAGE) as u64, page.to_vec().into()).await?;
        }
        file.flush().await?;
        drop(file);
        let restricted = subtree_mount(&bed, 3, dir, "/volume").await?;
        let file = restricted.open_file(&ROOT, "/image", OpenMode::READ).await?;
        // This locates the rest of the file.
        file.read(MIB, PAGE).await?;
        sleep(EXPIRED).await;
        let (before, half) = (requests(&bed).await, content.len() / 2);
        ensure!(file.read(half as u64, half).await? == content[half..], "wrong bytes");
        let needed = requests(&bed).await - before;
        ensure!(needed <= 20, "{needed} requests to the leader for {} extents", PAGES / 2);
        drop(file);
        restricted.shutdown().await?;
        bed.stop().await
    });
}
