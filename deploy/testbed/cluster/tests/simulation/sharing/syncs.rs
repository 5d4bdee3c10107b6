//! The session's journal: how many commits small synced changes need, and that they survive.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{ErrorKind, InodeId, MountInfo};
use dfs_proto::msg::admin::ProblemKind;
use dfs_proto::msg::policy::Quota;
use tokio::time::sleep;

use super::saver::Saver;
use super::{ROOT, mount};
use crate::bed::{Bed, ip};
use crate::commits::{log_index, mkdir, read};
use crate::faults::part;
use crate::in_virtual_time;

pub const MACHINE: u64 = 9;
/// Enough changes for a delegation and a journal.
const WARM_UP: usize = 80;

pub fn simulate(seed: u64, check: impl AsyncFnOnce(&mut Bed, Saver) -> Result<()>) {
    let run = async {
        let mut bed = Bed::start(seed).await?;
        let (dfs, dir) = (mount(&bed, MACHINE).await?, mkdir(&bed.observer, InodeId::ROOT, "saved").await?);

        dfs.serve_mount(MountInfo {
            root: InodeId::ROOT,
            mountpoint: "/mnt".into(),
            recovery: None,
            lock_owners: None,
        });
        check(&mut bed, Saver::new(dfs, dir, seed)).await?;
        let report = bed.observer.admin().fsck(InodeId::ROOT).await?;
        ensure!(report.problems.iter().all(|problem| problem.kind != ProblemKind::Inconsistent), "{report:?}");
        bed.stop().await
    };
    in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
}

pub fn cut_off(bed: &Bed) {
    part(bed, &[ip(3, MACHINE)], &bed.machines(), true, true);
}

/// Leaves synced changes that only the journal has.
async fn fill_journal(bed: &Bed, saver: &mut Saver) -> Result<()> {
    saver.random_changes(WARM_UP).await?;
    for _ in 0..WARM_UP {
        let before = log_index(bed).await?;
        saver.write_and_sync("last").await?;
        saver.rewrite("last").await?;
        if log_index(bed).await? == before {
            return Ok(());
        }
    }
    anyhow::bail!("the session has no journal")
}

pub async fn require_batched(bed: &Bed, what: &str, mut work: impl AsyncFnMut(usize) -> Result<()>) -> Result<()> {
    const CALLS: usize = 240;
    let mut before = 0;
    // The mount has then returned the directory and ended its journal.
    sleep(Duration::from_secs(8)).await;
    for number in 0..WARM_UP + CALLS {
        if number == WARM_UP {
            before = log_index(bed).await?;
        }
        work(number).await?;
    }
    let commits = log_index(bed).await? - before;
    println!("{what}: {commits} commits for {CALLS} calls");
    ensure!(commits as usize * 20 <= CALLS, "{what}: {commits} commits for {CALLS} calls");
    Ok(())
}

#[test]
fn synced_creates_rewrites_and_transactions_need_one_commit_per_twenty() {
    simulate(1, async |bed, mut saver| {
        require_batched(bed, "create", async |number| saver.write_and_sync(&number.to_string()).await).await?;
        require_batched(bed, "rewrite", async |number| saver.rewrite(&(number % 50).to_string()).await).await?;
        let database = saver.open("database").await?;
        let transaction = async |_| {
            saver.write_and_sync("journal").await?;
            saver.dfs.sync_names().await?;
            database.write(0, "page".into()).await?;
            database.sync().await?;
            saver.remove("journal").await
        };
        require_batched(bed, "transaction", transaction).await?;
        drop(database);
        saver.remove("database").await?;
        fill_journal(bed, &mut saver).await?;
        saver.dfs.clone().shutdown().await?;
        saver.check(&bed.observer).await
    });
}

#[test]
fn journaled_changes_survive_the_loss_of_the_mount_the_leader_and_a_datanode() {
    for seed in 1..=3 {
        simulate(seed, async |bed, mut saver| {
            fill_journal(bed, &mut saver).await?;
            cut_off(bed);
            for node in [bed.leader().await, bed.datanodes()[seed as usize]] {
                bed.stop_node(node).await;
            }
            saver.check(&bed.observer).await
        });
    }
}

#[test]
fn journaled_changes_continue_while_nodes_are_cut_off_and_another_client_reads() {
    simulate(4, async |bed, mut saver| {
        for victims in [vec![3], vec![bed.leader().await], vec![4, 5], vec![6]] {
            saver.random_changes(WARM_UP).await?;
            let victims: Vec<_> = victims.into_iter().map(|node| bed.nodes[node].ip).collect();
            part(bed, &victims, &[bed.machines(), vec![ip(3, MACHINE)]].concat(), true, true);
            saver.random_changes(10).await?;
            bed.make_whole();
            saver.check(&bed.observer).await?;
            // The backoff from that recall ends.
            sleep(Duration::from_secs(12)).await;
        }
        Ok(())
    });
}

#[test]
fn an_unfinished_rewrite_leaves_the_old_content_until_the_mount_returns() {
    simulate(5, async |bed, mut saver| {
        fill_journal(bed, &mut saver).await?;
        let file = saver.open("last").await?;
        cut_off(bed);
        file.set_size(0).await?;
        file.write(0, "new".into()).await?;
        saver.check(&bed.observer).await?;
        bed.make_whole();
        file.close().await?;
        ensure!(read(&bed.observer, saver.dir, "last").await? == "new" && saver.dfs.loss_summary().is_none());
        Ok(())
    });
}

#[test]
fn a_snapshot_has_what_a_dead_mount_has_journaled() {
    simulate(6, async |bed, mut saver| {
        fill_journal(bed, &mut saver).await?;
        cut_off(bed);
        bed.observer.admin().take_snapshot(&crate::commits::name("late")).await?;
        ensure!(bed.observer.read_file(&ROOT, "/.snapshots/late/saved/last").await? == saver.files["last"].0);
        Ok(())
    });
}

#[test]
fn journaled_data_counts_against_a_quota() {
    const LIMIT: usize = 600_000;
    simulate(7, async |bed, mut saver| {
        bed.observer.admin().set_quota(saver.dir, Quota { bytes: Some(LIMIT as u64), files: None }).await?;
        sleep(Duration::from_secs(6)).await;
        let mut outcome = Ok(());
        while outcome.is_ok() && saver.files.len() < 1000 {
            outcome = saver.write_and_sync(&saver.files.len().to_string()).await;
        }
        let kind = outcome.err().and_then(|error| Some(error.downcast::<dfs_client::Error>().ok()?.kind));
        let bytes: usize = saver.files.values().map(|(content, _)| content.len()).sum();
        ensure!(
            kind == Some(ErrorKind::QuotaExceeded) && (LIMIT - 2400..=LIMIT).contains(&bytes),
            "{kind:?} after {bytes} bytes"
        );
        Ok(())
    });
}
