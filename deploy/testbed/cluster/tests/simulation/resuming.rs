//! Long operations continue after an interruption.

use std::fs;
use std::io::{Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::Dfs;
use dfs_client::admin::BackupCursor;
use dfs_client::api::check::Check;
use dfs_namenode::backup::{self, Writer};
use dfs_proto::version::STATE_VERSION;
use dfs_proto::{Caller, InodeId};
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::faults::part;
use crate::groups::until;
use crate::in_virtual_time;
use crate::returning::make;

fn run(scenario: impl AsyncFnOnce(&mut Bed) -> Result<()>) {
    let whole = async {
        let mut bed = Bed::start(1).await?;
        make(&bed.observer, "before").await?;
        scenario(&mut bed).await?;
        bed.stop().await
    };
    in_virtual_time(Box::pin(whole)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_restarted_follower_installs_the_files_that_it_received_before() {
    run(async |bed| {
        let follower = (bed.leader().await + 1) % 3;
        bed.stop_node(follower).await;
        for round in 0..3 {
            // The network limits the rate only of large packets.
            let mut dice = dfs_cluster::Dice::new(round);
            for _ in 0..20 {
                make(&bed.observer, &[(); 15].map(|()| format!("{:016x}", dice.throw())).concat()).await?;
            }
            bed.observer.admin().purge_log().await?;
        }
        let (machine, dir) = (bed.nodes[follower].ip, bed.keys_directory().join(&bed.nodes[follower].name));
        let kept = || -> Vec<PathBuf> {
            fs::read_dir(dir.join("incoming/kept")).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
        };
        bed.fabric.limit_rate(machine, 2e6);
        bed.start_node(follower);
        timeout(Duration::from_secs(60), async {
            while kept().len() < 3 {
                sleep(Duration::from_millis(1)).await;
            }
        })
        .await?;
        part(bed, &[machine], &bed.machines(), true, true);
        bed.stop_node(follower).await;
        let received = kept().into_iter().map(fs::File::open).collect::<Result<Vec<_>, _>>()?;
        ensure!(received.len() >= 3, "the transfer was not interrupted");

        bed.fabric.limit_rate(machine, 1e9);
        bed.make_whole();
        bed.hand_over(follower).await?;
        ensure!(kept().is_empty());
        for file in received {
            ensure!(file.metadata()?.nlink() > 0, "a file was sent twice");
        }
        make(&bed.observer, "after").await
    });
}

async fn download(dfs: &Dfs, mut writer: Writer<impl Write>, from: BackupCursor) -> Result<()> {
    let mut next = Some(from);
    while let Some(from) = next {
        let page;
        (page, next) = dfs.admin().backup_page("backup", &from).await?;
        writer.page(&page)?;
    }
    Ok(writer.finish()?.flush()?)
}

#[test]
fn a_backup_continues_from_a_torn_file_under_each_new_leader() {
    run(async |bed| {
        let (dfs, mut file) = (bed.observer.clone(), tempfile::tempfile()?);
        let manifest = dfs.admin().begin_backup("backup", "memory").await?;
        download(&dfs, Writer::new(&file, &manifest, STATE_VERSION)?, BackupCursor::default()).await?;
        let first = bed.leader().await;
        bed.stop_node(first).await;
        for step in [1, 2] {
            make(&dfs, &step.to_string()).await?;
            bed.hand_over((first + step) % 3).await?;
            // The leader looks for abandoned backups meanwhile.
            sleep(Duration::from_secs(11)).await;
            file.set_len(file.metadata()?.len() * step as u64 / 3)?;
            let (writer, _, next) = backup::resume(&file, None)?;
            ensure!(next > BackupCursor::default());
            download(&dfs, writer, next).await?;
            file.rewind()?;
            ensure!(backup::verify(&file)? == manifest);
        }
        dfs.admin().finish_backup("backup").await?;
        ensure!(dfs.admin().backups().await?.list[0].complete);
        Ok(())
    });
}

#[test]
fn a_check_keeps_its_findings_and_repeats_no_step_across_elections() {
    run(async |bed| {
        let (dfs, writer) = (bed.observer.clone(), bed.client(7, false, false).await?);
        writer.write_file(&Caller::ROOT, "/file", "data".into()).await?;
        writer.shutdown().await?;
        for at in bed.datanodes() {
            bed.stop_node(at).await;
        }
        until("the file is missing", async || Ok(dfs.admin().fsck(InodeId::ROOT).await?.chunks.missing == 1)).await?;
        let (mut check, mut requests) = (Check::default(), 1);
        while check.advance(&dfs, 0).await? {
            requests += 1;
            check = serde_json::from_slice(&serde_json::to_vec(&check)?)?;
            if requests % 4 == 0 {
                bed.hand_over((bed.leader().await + 1) % 3).await?;
            }
        }
        let whole = dfs.admin().fsck(InodeId::ROOT).await?;
        ensure!(requests == check.steps && requests > 10 && whole.problems_total > 0);
        ensure!(serde_json::json!(check.report) == serde_json::json!(whole), "{:?} is not {whole:?}", check.report);
        Ok(())
    });
}
