//! What a default mount has stored when `close`, an unlock or an exclusive creation returns, and what that costs.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Dfs, InodeId, MakeOptions, NewNode, OpenMode, RenameMode};
use futures::FutureExt;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::ROOT;
use super::syncs::{MACHINE, cut_off, require_batched, simulate};
use crate::bed::{Bed, ip};
use crate::commits::{log_index, mkdir, name, open_or_create, read};

/// Enough files for a delegation and a journal.
const WARM_UP: usize = 40;

/// Far above the delay of all other links, so that virtual time counts the mount's round trips.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Makes the calls that the kernel makes for `echo TEXT >NAME`, or for `>>`.
async fn echo(dfs: &Dfs, dir: InodeId, file: &str, mode: OpenMode, text: &str) -> Result<()> {
    dfs.lookup(&ROOT, dir, &name(file)).await.ok();
    let file = open_or_create(dfs, dir, file, mode).await?;
    match mode.append {
        true => file.append_buffered(text.to_owned().into()).await?,
        false if text.is_empty() => {}
        false => file.write(0, text.to_owned().into()).await?,
    }
    file.settle().await?;
    Ok(file.store().await?)
}

async fn warm_up(dfs: &Dfs, dir: InodeId) -> Result<()> {
    for number in 0..WARM_UP {
        echo(dfs, dir, &format!("warm{number}"), OpenMode::WRITE, "warm").await?;
    }
    Ok(())
}

async fn round_trips(bed: &Bed, work: impl Future<Output = Result<()>>) -> Result<f64> {
    for node in &bed.nodes {
        bed.fabric.delay(ip(3, MACHINE), node.ip, ROUND_TRIP..ROUND_TRIP + Duration::from_micros(100));
    }
    let start = Instant::now();
    work.await?;
    bed.fabric.delay_as_usual();
    Ok(start.elapsed().div_duration_f64(ROUND_TRIP))
}

async fn exists(bed: &Bed, dir: InodeId, file: &str) -> bool {
    bed.observer.lookup(&ROOT, dir, &name(file)).await.is_ok()
}

#[test]
fn closed_files_need_one_commit_per_twenty() {
    simulate(1, async |bed, saver| {
        let (dfs, existing) = (&saver.dfs, saver.dir);
        let new = mkdir(dfs, InodeId::ROOT, "new").await?;
        for (what, dir, text) in [("new", new, "text"), ("existing", existing, "text"), ("empty", new, "")] {
            let create = async |number| echo(dfs, dir, &format!("{what}{number}"), OpenMode::WRITE, text).await;
            require_batched(bed, what, create).await?;
        }
        require_batched(bed, "append", async |_| echo(dfs, new, "log", OpenMode::APPEND, "line").await).await
    });
}

#[test]
fn a_close_needs_one_round_trip_and_concurrent_closes_share_it() {
    const FILES: usize = 20;
    simulate(2, async |bed, saver| {
        let (dfs, dir) = (&saver.dfs, mkdir(&saver.dfs, InodeId::ROOT, "new").await?);
        warm_up(dfs, dir).await?;
        // The writers fall into two groups, whose records follow each other.
        for (writers, most) in [(1, 1.5), (8, 2.8)] {
            let writer = async |writer| {
                for number in 0..FILES {
                    echo(dfs, dir, &format!("{writers}-{writer}-{number}"), OpenMode::WRITE, "text").await?;
                }
                anyhow::Ok(())
            };
            let all = try_join_all((0..writers).map(writer)).map(|done| done.map(drop));
            let each = round_trips(bed, all).await? / FILES as f64;
            println!("{writers} writers: {each} round trips for each close");
            ensure!((1.0..most).contains(&each), "{writers} writers: {each} round trips for each close");
        }
        Ok(())
    });
}

#[test]
fn a_closed_file_below_one_mebibyte_needs_one_commit() {
    const FILES: u64 = 20;
    simulate(3, async |bed, saver| {
        let (dfs, dir, text) = (&saver.dfs, mkdir(&saver.dfs, InodeId::ROOT, "new").await?, "x".repeat(900_000));
        echo(dfs, dir, "first", OpenMode::WRITE, &text).await?;
        let before = log_index(bed).await?;
        for number in 0..FILES {
            echo(dfs, dir, &number.to_string(), OpenMode::WRITE, &text).await?;
        }
        let commits = log_index(bed).await? - before;
        ensure!((FILES..FILES * 3 / 2).contains(&commits), "{commits} commits for {FILES} files");
        ensure!(bed.observer.read_file(&ROOT, "/new/7").await? == text, "the file has other content");
        Ok(())
    });
}

#[test]
fn a_close_without_changes_waits_for_nothing() {
    simulate(4, async |_, saver| {
        let (dfs, dir) = (&saver.dfs, mkdir(&saver.dfs, InodeId::ROOT, "new").await?);
        let file = open_or_create(dfs, dir, "file", OpenMode::READ_WRITE).await?;
        file.write(0, "text".into()).await?;
        file.settle().await?;
        let other = dfs.open(&ROOT, file.inode(), OpenMode::WRITE).await?;
        mkdir(dfs, dir, "pending").await?;
        for handle in [file, other] {
            ensure!(handle.settle().now_or_never().is_some_and(|closed| closed.is_ok()), "the close has waited");
        }
        Ok(())
    });
}

#[test]
fn a_dead_mount_has_stored_its_closed_files_and_all_earlier_names() {
    for (seed, has_journal, mode) in [
        (5, false, OpenMode::WRITE),
        (6, true, OpenMode::WRITE),
        (7, true, OpenMode::APPEND),
        (8, false, OpenMode::READ),
    ] {
        simulate(seed, async |bed, saver| {
            let (dfs, dir) = (&saver.dfs, mkdir(&saver.dfs, InodeId::ROOT, "new").await?);
            if has_journal {
                warm_up(dfs, dir).await?;
            }
            let text = if mode.write { "text" } else { "" };
            mkdir(dfs, dir, "earlier").await?;
            echo(dfs, dir, "closed", mode, text).await?;
            cut_off(bed);
            ensure!(read(&bed.observer, dir, "closed").await? == text && exists(bed, dir, "earlier").await);
            Ok(())
        });
    }
}

#[test]
fn a_dead_mount_has_stored_what_preceded_an_unlock_or_a_pause_of_a_tenth_of_a_second() {
    for (seed, unlocks) in [(9, false), (10, true)] {
        simulate(seed, async |bed, saver| {
            let (dfs, dir) = (&saver.dfs, mkdir(&saver.dfs, InodeId::ROOT, "new").await?);
            echo(dfs, dir, "old", OpenMode::WRITE, "old").await?;
            let open = open_or_create(dfs, dir, "old", OpenMode::WRITE).await?;
            open.write(0, "new".into()).await?;
            dfs.rename(&ROOT, dir, &name("old"), dir, &name("moved"), RenameMode::Replace).await?;
            match unlocks {
                true => dfs.sync_changes(|_| true).await?,
                false => sleep(Duration::from_millis(100)).await,
            }
            cut_off(bed);
            ensure!(read(&bed.observer, dir, "moved").await? == if unlocks { "new" } else { "old" });
            Ok(())
        });
    }
}

#[test]
fn an_exclusive_creation_in_an_existing_directory_has_one_winner_across_an_outage() {
    simulate(11, async |bed, saver| {
        let (dfs, dir) = (&saver.dfs, saver.dir);
        warm_up(dfs, dir).await?;
        let take = async |dfs: &Dfs| {
            let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
            dfs.make(&ROOT, dir, &name("lock"), NewNode::File, 0o644, options).await.is_ok()
        };
        cut_off(bed);
        let other = async {
            let has_won = take(&bed.observer).await;
            bed.make_whole();
            has_won
        };
        let winners = tokio::join!(take(dfs), other);
        ensure!(winners == (false, true), "{winners:?}");
        Ok(())
    });
}
