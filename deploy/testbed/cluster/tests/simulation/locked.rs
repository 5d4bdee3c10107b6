//! Locked S3 versions under mirrors and concurrent writes, and what locks cost other data.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Setting;
use dfs_client::{Caller, Dfs, InodeId, RenameMode};
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::Bucket;
use dfs_trees::mirror::Mode;
use tokio::time::sleep;

use crate::bed::Bed;
use crate::buckets::on_a_cluster;
use crate::commits::{create, log_index, name, read};
use crate::mirror::pair::{Command, Pair, poll_at_most, small_cluster};
use crate::reads::requests;
use crate::recovery::DEFAULT_RETENTION;

const ROOT: Caller = Caller::ROOT;
const RUN: Command = Command::Mirror(Mode::Run);
const FAILBACK: Command = Command::Mirror(Mode::Failback);

fn bucket(bed: &Bed) -> Bucket {
    Bucket::new(bed.observer.clone(), vec![name("top")], "vault", ROOT)
}

async fn versioned(bed: &Bed) -> Result<Bucket> {
    bed.observer.admin().set_setting(Setting::S3ObjectLock, 1).await?;
    bed.observer.mkdir_all(&ROOT, "/top/vault", 0o755).await?;
    bucket(bed).set_versioning(true).await?;
    Ok(bucket(bed))
}

async fn vault(bed: &Bed) -> Result<Bucket> {
    versioned(bed).await?.set_object_lock(DEFAULT_RETENTION).await?;
    Ok(bucket(bed))
}

/// The content of all versions, sorted.
async fn contents(bed: &Bed) -> Result<Vec<String>> {
    let range = KeyRange { prefix: String::new(), delimiter: String::new(), marker: String::new() };
    let mut all = Vec::new();
    for version in bucket(bed).versions(range, 100).await? {
        all.push(String::from_utf8(bucket(bed).get(&version.key, version.id.as_deref()).await?.into())?);
    }
    all.sort();
    Ok(all)
}

/// `test` gets a mirror from east to west that has not run yet.
fn on_two_sites(test: impl AsyncFnOnce(&Pair<'_>) -> Result<()>) {
    on_a_cluster(async |east| {
        let west = small_cluster().await?;
        west.observer.admin().set_setting(Setting::S3ObjectLock, 1).await?;
        west.observer.mkdir_all(&ROOT, "/top", 0o755).await?;
        Box::pin(test(&Pair { source: east, target: &west, path: "/top" })).await?;
        west.stop().await
    });
}

async fn ends_within(pair: &Pair<'_>, command: Command, polls: u64) -> Result<bool> {
    let outcome = pair.run_in_two(command, polls, async { Ok(0) }).await;
    Ok(outcome.with_context(|| format!("{command:?} for {polls} polls"))?.is_some())
}

/// Kills the command later each time, until it ends.
async fn run_with_kills(pair: &Pair<'_>, command: Command) -> Result<()> {
    let mut polls = 20;
    while !ends_within(pair, command, polls).await? {
        polls += polls / 5;
    }
    Ok(())
}

#[test]
fn a_failback_keeps_unsent_locked_versions_and_the_next_one_sends_them() {
    on_two_sites(async |pair| {
        let (east, west, back) = (pair.source, pair.target, pair.reversed());
        // Long keys have directories in the history.
        let [shared, own] = ["s", "o"].map(|letter| letter.repeat(250));
        vault(east).await?.put("k", "a".into()).await?;
        pair.run(RUN).await?;
        for (key, content) in [("k", "b"), (&shared, "c"), (&own, "d")] {
            bucket(east).put(key, content.into()).await?;
        }
        pair.run(Command::Promote).await?;
        bucket(west).put(&shared, "e".into()).await?;
        run_with_kills(&back, FAILBACK).await?;
        ensure!(bucket(east).get("k", None).await? == "a");
        bucket(west).put("k", "f".into()).await?;
        back.run(RUN).await?;
        assert_eq!(contents(east).await?.concat(), "abcdef");
        assert_eq!(contents(west).await?.concat(), "aef");

        run_with_kills(&back, Command::Promote).await?;
        pair.run(FAILBACK).await?;
        for site in [east, west] {
            assert_eq!(contents(site).await?.concat(), "abcdef");
            ensure!(bucket(site).get("k", None).await? == "f");
        }
        Ok(())
    });
}

#[test]
fn a_kept_version_is_removed_with_its_bucket_after_its_lock() {
    on_two_sites(async |pair| {
        let (east, west, back, key) = (pair.source, pair.target, pair.reversed(), "k".repeat(250));
        let vault = vault(east).await?;
        pair.run(RUN).await?;
        let id = vault.put(&key, "unsent".into()).await?;
        pair.run(Command::Promote).await?;
        back.run(FAILBACK).await?;
        let top = west.observer.resolve(&ROOT, "/top").await?.inode;
        west.observer.rename(&ROOT, top, &name("vault"), InodeId::ROOT, &name("gone"), RenameMode::NoReplace).await?;
        require_refusal(&back, RUN).await?;
        vault.unlock(&key, &id).await?;
        back.complete(RUN).await?;
        back.promote().await
    });
}

#[test]
fn a_failback_changes_nothing_if_it_cannot_keep_a_version() {
    for has_object_lock in [false, true] {
        on_two_sites(async |pair| {
            let (east, west) = (versioned(pair.source).await?, bucket(pair.target));
            east.put("k", "a".into()).await?;
            if has_object_lock {
                east.set_object_lock(DEFAULT_RETENTION).await?;
            }
            pair.run(RUN).await?;
            east.set_object_lock(DEFAULT_RETENTION).await?;
            east.hold("k").await?;
            pair.run(Command::Promote).await?;
            if has_object_lock {
                // Both histories now have an entry for the first version.
                west.put("k", "b".into()).await?;
            }
            require_refusal(&pair.reversed(), FAILBACK).await
        });
    }
}

async fn require_refusal(pair: &Pair<'_>, command: Command) -> Result<()> {
    let error = pair.run(command).await.err().context("the command succeeded")?;
    ensure!(error.to_string().contains("would change or remove locked data"), "{error}");
    ensure!(pair.records(pair.target).await?.markers().count() == 0, "the command has begun");
    Ok(())
}

#[test]
fn a_legal_hold_succeeds_at_whichever_step_another_client_writes_the_file() {
    on_a_cluster(async |bed| {
        let (vault, writer) = (vault(bed).await?, bed.client(10, false, false).await?);
        for polls in 1.. {
            let (key, path) = (polls.to_string(), format!("/top/vault/{polls}"));
            writer.write_file(&ROOT, &path, "first".into()).await?;
            let mut hold = Box::pin(vault.hold(&key));
            if poll_at_most(&mut hold, polls).await.transpose()?.is_some() {
                ensure!(polls > 10, "the request had only {polls} steps");
                break;
            }
            writer.write_file(&ROOT, &path, "second".into()).await?;
            hold.await.with_context(|| format!("step {polls}"))?;
        }
        Ok(writer.shutdown().await?)
    });
}

#[test]
fn a_lock_costs_other_files_no_request_and_no_commit() {
    const FILES: usize = 40;
    on_a_cluster(async |bed| {
        let vault = vault(bed).await?;
        let (direct, mount) = (bed.client(10, false, false).await?, bed.client(11, true, true).await?);
        let cost = async |dfs: &Dfs, path: &str| {
            let dir = bed.observer.mkdir_all(&ROOT, path, 0o755).await?.inode;
            // The mount returns its delegations.
            sleep(Duration::from_secs(10)).await;
            let before = (requests(bed).await, log_index(bed).await?);
            for file in (0..FILES).map(|number| number.to_string()) {
                create(dfs, dir, &file).await?;
                read(dfs, dir, &file).await?;
                dfs.rename(&ROOT, dir, &name(&file), dir, &name("moved"), RenameMode::NoReplace).await?;
                dfs.unlink(&ROOT, dir, &name("moved")).await?;
            }
            dfs.store_all().await?;
            anyhow::Ok([requests(bed).await - before.0, (log_index(bed).await? - before.1) as usize])
        };
        // The first directory is above the locked file, and the second beside it.
        let costs = async || anyhow::Ok([cost(&direct, "/top").await?, cost(&mount, "/top/work").await?].concat());
        let without = costs().await?;
        vault.put("k", "locked".into()).await?;
        let with = costs().await?;
        // Periodic requests and entries can fall into either run.
        let is_equal = with.iter().zip(&without).all(|(with, without)| *with <= without + FILES / 10);
        ensure!(is_equal && without[0] >= FILES, "{with:?} requests and commits with a lock, and {without:?} without");
        Ok(direct.shutdown().await.and(mount.shutdown().await)?)
    });
}
