//! What `hflush` costs and guarantees: the HDFS gateway writes a packet under a lease and syncs it.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Dfs, InodeId, LeasedFile, NewFile, OpenMode};
use tokio::time::{Instant, sleep};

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

/// A file of numbered records.
struct Log {
    file: LeasedFile,
    inode: InodeId,
    acknowledged: u64,
}

impl Log {
    /// Writes enough records to get a journal.
    async fn create(gateway: &Dfs, text: &str) -> Result<Log> {
        let new = NewFile { mode: 0o644, umask: 0, replication: None };
        let leased = gateway.create_leased(&ROOT, InodeId::ROOT, &name(text), new, false, "writer").await?;
        let inode = leased.attr.inode;
        let mut log = Log { file: gateway.open_leased(&ROOT, inode, leased.epoch).await?, inode, acknowledged: 0 };
        log.append(40).await.map(|()| log)
    }

    async fn append(&mut self, records: u64) -> Result<()> {
        for _ in 0..records {
            self.file.write(self.acknowledged * 8, self.acknowledged.to_le_bytes().to_vec().into()).await?;
            self.file.sync().await?;
            self.acknowledged += 1;
        }
        Ok(())
    }

    /// Checks a reported size, and the content.
    async fn check(&self, reader: &Dfs, size_bytes: u64) -> Result<()> {
        ensure!(size_bytes >= self.acknowledged * 8, "{size_bytes} bytes for {} records", self.acknowledged);
        let found = reader.open(&ROOT, self.inode, OpenMode::READ).await?.read(0, 1 << 20).await?;
        ensure!(
            found == (0..size_bytes / 8).flat_map(u64::to_le_bytes).collect::<Vec<_>>(),
            "the log has other content"
        );
        Ok(())
    }
}

#[test]
fn hflush_needs_one_entry_per_fifty_calls_and_is_visible_through_every_gateway() {
    let run = async {
        let bed = Bed::start(TWO_MOUNTS).await?;
        // The first leader stores the settings before it answers.
        bed.observer.admin().settings().await?;
        let (gateway, before) = (&bed.observer, log_index(&bed).await?);
        let mut log = Log::create(gateway, "log").await?;
        log.append(1460).await?;
        let entries = log_index(&bed).await? - before;
        println!("{entries} log entries for {} calls", log.acknowledged);
        ensure!(entries <= log.acknowledged / 50, "{entries} log entries for {} calls", log.acknowledged);
        for (number, asked) in [gateway, &bed.clients[1].dfs].into_iter().enumerate() {
            let mut log = Log::create(gateway, &number.to_string()).await?;
            log.check(asked, asked.lease(&ROOT, log.inode).await?.0.size_bytes).await?;
            log.append(40).await?;
            let inode = log.inode;
            let (written, recovered) =
                tokio::join!(log.append(1000), async { asked.recover_lease(&ROOT, inode).await });
            ensure!(written.is_err(), "the writer was not fenced");
            log.check(&bed.clients[2].dfs, recovered?.size_bytes).await?;
        }
        log.append(40).await?;
        log.check(&bed.clients[2].dfs, gateway.release_lease(&ROOT, log.inode, "writer").await?.size_bytes).await?;
        drop(log);
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn recovering_a_lease_from_a_silent_gateway_returns_every_acknowledged_byte() {
    let run = async {
        let bed = Bed::start(TWO_MOUNTS).await?;
        let (gateway, other) = (&bed.clients[1], &bed.observer);
        for case in 0..12 {
            let mut log = Log::create(&gateway.dfs, &case.to_string()).await?;
            let (inode, epoch, start) = (log.inode, log.file.epoch(), Instant::now());
            // The gateway may still reach the datanodes, and go on acknowledging records.
            for node in bed.nodes.iter().filter(|node| case % 2 == 0 || node.is_namenode()) {
                bed.fabric.cut(gateway.ip, node.ip);
                bed.fabric.cut(node.ip, gateway.ip);
            }
            let recover = async {
                let attr = match case % 3 {
                    0 => other.advance_lease(&ROOT, inode, epoch).await?.attr,
                    _ => other.recover_lease(&ROOT, inode).await?,
                };
                ensure!(
                    start.elapsed() < Duration::from_secs(6),
                    "case {case}: the recovery waited for the session's end"
                );
                Ok(attr.size_bytes)
            };
            // The gateway returns before, during or after the revocation.
            let mend = async {
                sleep(Duration::from_millis(if case < 2 { 8000 } else { 800 + 130 * case })).await;
                bed.fabric.mend_all();
            };
            let (written, size_bytes, ()) = tokio::join!(log.append(5000), recover, mend);
            ensure!(written.is_err(), "case {case}: the writer was not fenced");
            sleep(Duration::from_secs(5)).await;
            log.check(other, size_bytes?).await?;
        }
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_reader_does_not_fence_a_gateway_that_waits_for_datanodes() {
    let run = async {
        let bed = Bed::start(TWO_MOUNTS).await?;
        let (gateway, reader) = (&bed.clients[1], &bed.observer);
        let mut log = Log::create(&gateway.dfs, "log").await?;
        let (inode, slow) = (log.inode, Duration::from_secs(3));
        bed.datanodes().into_iter().for_each(|node| bed.fabric.delay(gateway.ip, bed.nodes[node].ip, slow..slow));
        let (written, read) = tokio::join!(log.append(1), async { reader.getattr(&ROOT, inode).await });
        written?;
        ensure!(read?.size_bytes >= 40 * 8, "the reader has missed records");
        bed.fabric.delay_as_usual();
        log.append(40).await?;
        log.check(reader, reader.getattr(&ROOT, inode).await?.size_bytes).await?;
        drop(log);
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}
