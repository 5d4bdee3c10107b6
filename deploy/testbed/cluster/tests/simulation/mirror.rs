//! Mirrors between two clusters: random trees, a kill at every step, other writers, and restored clusters.

mod conflicts;
mod junctions;
pub mod pair;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Trash;
use dfs_client::{Caller, Dfs, Name, OpenMode, RenameMode, SetAttr, SetTime, XattrMode, XattrName, XattrValue};
use dfs_cluster::Dice;
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::Bucket;
use dfs_trees::mirror::{Kind, Mode};
use tokio::time::sleep;

use self::pair::{Command, Pair, poll_at_most, small_cluster};
use crate::bed::{Bed, download_backup};
use crate::history::{TREE, change_something};

const ROOT: Caller = Caller::ROOT;
const RUN: Command = Command::Mirror(Mode::Run);
const RESET: Command = Command::Mirror(Mode::Reset);
const FAILBACK: Command = Command::Mirror(Mode::Failback);

#[test]
fn random_trees_survive_killed_passes_failovers_and_failbacks() {
    crate::in_virtual_time(Box::pin(random_trees())).unwrap();
}

#[test]
fn a_pass_and_a_promotion_can_be_killed_at_every_step() {
    crate::in_virtual_time(Box::pin(killed_at_steps())).unwrap();
}

#[test]
fn the_id_of_a_hadoop_user_means_the_same_name_at_the_target() {
    crate::in_virtual_time(Box::pin(hadoop_names())).unwrap();
}

#[test]
fn a_write_to_the_target_reaches_no_copy() {
    crate::in_virtual_time(Box::pin(written_during_a_pass(29, &["still", "a/file", "stray"]))).unwrap();
}

#[test]
fn a_write_to_the_target_at_any_step_reaches_no_copy() {
    // The pass rewrites `a/file`, so every single step matters for that file.
    for paths in [&["a/file"][..], &["still", "stray"]] {
        crate::in_virtual_time(Box::pin(written_during_a_pass(1, paths))).unwrap();
    }
}

#[test]
fn a_killed_pass_loses_no_write_from_before_it_closed_the_file() {
    crate::in_virtual_time(Box::pin(written_before_a_kill())).unwrap();
}

#[test]
fn a_change_of_bucket_settings_at_the_target_is_refused() {
    crate::in_virtual_time(Box::pin(settings_changed())).unwrap();
}

#[test]
fn a_rewrite_that_keeps_size_and_time_reaches_no_copy() {
    crate::in_virtual_time(Box::pin(rewritten_with_its_time())).unwrap();
}

#[test]
fn an_unfinished_s3_request_stays_unfinished_at_the_target() {
    crate::in_virtual_time(Box::pin(unfinished_requests())).unwrap();
}

#[test]
fn a_restored_cluster_is_refused_until_a_reset_which_sends_only_differences() {
    crate::in_virtual_time(Box::pin(restored_from_backups())).unwrap();
}

#[test]
fn a_pass_excludes_other_commands_and_discards_a_snapshot_with_a_late_client() {
    crate::in_virtual_time(Box::pin(locked_and_late())).unwrap();
}

async fn start() -> Result<[Bed; 2]> {
    let beds = [small_cluster().await?, small_cluster().await?];
    for bed in &beds {
        bed.observer.admin().set_trash(Trash { keep_s: 20, min_age_s: 0 }).await?;
        bed.observer.mkdir_all(&ROOT, TREE, 0o755).await?;
    }
    Ok(beds)
}

async fn stop([east, west]: [Bed; 2]) -> Result<()> {
    east.stop().await.and(west.stop().await)
}

/// Each command is first killed at a random point. The direction changes every fourth round.
async fn random_trees() -> Result<()> {
    let (beds, mut dice) = (start().await?, Dice::new(1));
    let mut pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    for round in 0..std::env::var("DFS_MIRROR_ROUNDS").map_or(Ok(8), |text| text.parse())? {
        let dfs = &pair.source.observer;
        // A snapshot between two passes comes and goes, as those of a schedule do.
        for step in 0..30 {
            match step {
                10 => _ = dfs.admin().take_snapshot(&Name::new("between")?).await?,
                20 => dfs.admin().remove_snapshot(&Name::new("between")?).await?,
                _ => change_something(dfs, &mut dice).await?,
            }
        }
        pair.kill_after(RUN, dice.between(1, 250)).await?;
        let mut command = RUN;
        if round % 4 == 3 {
            pair.kill_after(Command::Promote, dice.between(1, 200)).await?;
            let unsent = pair.tree_of(pair.source).await?;
            pair.promote().await?;
            let was_sent = pair.tree_of(pair.target).await? == unsent;
            (pair, command) = (pair.reversed(), FAILBACK);
            for _ in 0..10 {
                change_something(&pair.source.observer, &mut dice).await?;
            }
            pair.kill_after(command, dice.between(1, 250)).await?;
            pair.complete(command).await?;
            ensure!(was_sent || pair.has_in_a_snapshot(&unsent).await?, "round {round}: the unsent changes are lost");
            pair.remove_saved().await?;
        }
        pair.complete(command).await.with_context(|| format!("round {round}"))?;
    }
    stop(beds).await
}

async fn rename(dfs: &Dfs, from: &str, to: &str) -> Result<()> {
    let (from, to) = (dfs.parent_and_name(&ROOT, at(from)).await?, dfs.parent_and_name(&ROOT, at(to)).await?);
    Ok(dfs.rename(&ROOT, from.0, &from.1, to.0, &to.1, RenameMode::Replace).await.map(drop)?)
}

fn at(path: &str) -> String {
    format!("{TREE}/{path}")
}

/// Gives each step of a pass some work, and leaves the same names for the next call.
async fn change_everything(dfs: &Dfs, number: u64) -> Result<()> {
    dfs.mkdir_all(&ROOT, at("a/b"), 0o755).await?;
    let file = dfs.write_file(&ROOT, at("a/file"), format!("{number:09}").into()).await?;
    let owner = SetAttr { uid: Some(number as u32), ..SetAttr::default() };
    dfs.setattr(&ROOT, file.inode, owner, None).await?;
    // The child replaces its parent.
    for (from, to) in [("a/file", "a/b/file"), ("a/b", "b"), ("b", "a")] {
        rename(dfs, from, to).await?;
    }
    dfs.mkdir_all(&ROOT, at("a/b"), 0o750).await?;
    let (new, top) = (dfs.write_file(&ROOT, at("x"), "new".into()).await?, dfs.resolve(&ROOT, TREE).await?);
    dfs.link(&ROOT, new.inode, top.inode, &Name::new("y")?).await?;
    rename(dfs, "x", "first").await?;
    rename(dfs, "y", "second").await
}

/// A step is one poll of the command, which is at most one request of each of its concurrent tasks.
async fn killed_at_steps() -> Result<()> {
    let beds = start().await?;
    let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    change_everything(&pair.source.observer, 0).await?;
    pair.complete(RUN).await?;
    for command in [RUN, Command::Promote] {
        for polls in 1.. {
            change_everything(&if command == RUN { pair.source } else { pair.target }.observer, polls).await?;
            let has_ended = pair.kill_after(command, polls).await.with_context(|| format!("{command:?} {polls}"))?;
            let recovered = match command {
                RUN => pair.complete(RUN).await,
                _ => pair.promote().await.and(pair.complete(RESET).await),
            };
            recovered.with_context(|| format!("after {polls} steps of {command:?}"))?;
            pair.remove_saved().await?;
            if has_ended {
                ensure!(polls > 50, "{command:?} has only {polls} steps");
                println!("{command:?} ended within {polls} steps");
                break;
            }
        }
    }
    stop(beds).await
}

/// A write during a pass reaches no copy. Either the leader refuses it, or the mirror refuses and a reset saves it.
async fn written_during_a_pass(stride: usize, paths: &[&str]) -> Result<()> {
    let beds = start().await?;
    let (pair, dfs) = (Pair { source: &beds[0], target: &beds[1], path: TREE }, &beds[1].observer);
    pair.source.observer.write_file(&ROOT, at("still"), "unchanged".into()).await?;
    change_everything(&pair.source.observer, 0).await?;
    pair.complete(RUN).await?;
    for (polls, path) in (1..).step_by(stride).zip(paths.iter().copied().cycle()) {
        change_everything(&pair.source.observer, polls).await?;
        let known = dfs.resolve(&ROOT, at(path)).await.ok();
        let mut running = Box::pin(pair.run(RUN));
        if poll_at_most(&mut running, polls).await.transpose()?.is_some() {
            break;
        }
        // The requests in flight arrive first.
        sleep(Duration::from_millis(100)).await;
        let opened = match &known {
            Some(attr) => dfs.open(&ROOT, attr.inode, OpenMode::WRITE).await,
            None => dfs.create_file(&ROOT, at(path)).await,
        };
        if is_leased(&opened) {
            running.await?;
            continue;
        }
        let file = opened?;
        let before = file.attr();
        file.write(0, "foreign".into()).await.and(file.close().await)?;
        if path == "still" {
            let mtime = Some(SetTime::At(before.mtime));
            dfs.setattr(&ROOT, before.inode, SetAttr { mtime, ..SetAttr::default() }, None).await?;
        }
        let (first, second) = (running.await, pair.run(RUN).await);
        pair.check_copy().await.with_context(|| format!("`{path}` after {polls} steps"))?;
        let written = pair.tree_of(pair.target).await?;
        let is_kept =
            second.is_err() && dfs.open(&ROOT, before.inode, OpenMode::READ).await?.read(0, 7).await? == "foreign";
        ensure!(is_kept, "`{path}` after {polls} steps: {first:?}, {second:?}");
        pair.complete(RESET).await?;
        ensure!(pair.has_in_a_snapshot(&written).await?, "the reset has lost `{path}`");
        pair.remove_saved().await?;
    }
    stop(beds).await
}

/// Another client writes after each step in turn, and the pass is killed one step later.
async fn written_before_a_kill() -> Result<()> {
    let beds = start().await?;
    let (pair, dfs) = (Pair { source: &beds[0], target: &beds[1], path: TREE }, &beds[1].observer);
    pair.source.observer.write_file(&ROOT, at("file"), "initial".into()).await?;
    pair.complete(RUN).await?;
    for polls in 1.. {
        pair.source.observer.write_file(&ROOT, at("file"), format!("{polls:07}").into()).await?;
        let mut was_open = false;
        let write = async {
            sleep(Duration::from_millis(100)).await;
            let opened = dfs.open_file(&ROOT, at("file"), OpenMode::WRITE).await;
            was_open = !is_leased(&opened);
            if was_open {
                let file = opened?;
                file.write(0, "foreign".into()).await.and(file.close().await)?;
            }
            Ok(1)
        };
        // The pass can notice the write before the kill.
        let _ = pair.run_in_two(RUN, polls, write).await;
        if !was_open {
            ensure!(polls > 10, "the pass closed the file after {polls} steps");
            break;
        }
        let is_refused = pair.run(RUN).await.is_err();
        ensure!(is_refused && dfs.read_file(&ROOT, at("file")).await? == "foreign", "lost after {polls} steps");
        pair.complete(RESET).await?;
        pair.remove_saved().await?;
    }
    // The lease of the killed pass outlasts that of an HDFS client, and ends with the promotion.
    sleep(Duration::from_secs(70)).await;
    ensure!(is_leased(&dfs.open_file(&ROOT, at("file"), OpenMode::WRITE).await));
    pair.promote().await?;
    ensure!(dfs.lease(&ROOT, dfs.resolve(&ROOT, at("file")).await?.inode).await?.1.is_none());
    dfs.write_file(&ROOT, at("file"), "promoted".into()).await?;

    // Nor does the live lease of an HDFS client block a failback.
    let east = &pair.source.observer;
    east.acquire_lease(&ROOT, east.resolve(&ROOT, at("file")).await?.inode, "hadoop").await?;
    pair.reversed().complete(FAILBACK).await?;
    stop(beds).await
}

fn is_leased<T>(opened: &dfs_client::Result<T>) -> bool {
    opened.as_ref().is_err_and(|error| error.message.contains("is being written by"))
}

/// The change comes before a pass, or after some of its steps.
async fn settings_changed() -> Result<()> {
    let beds = start().await?;
    let (pair, dfs) = (Pair { source: &beds[0], target: &beds[1], path: TREE }, &beds[1].observer);
    pair.source.observer.mkdir_all(&ROOT, at("bucket"), 0o755).await?;
    pair.source.observer.write_file(&ROOT, at("bucket/key"), "private".into()).await?;
    pair.complete(RUN).await?;
    let (name, value) = (XattrName::new("trusted.dfs.s3.acl")?, XattrValue::new(r#""public-read""#)?);
    for (polls, path) in (1..).step_by(5).zip(["bucket", "bucket/key"].into_iter().cycle()) {
        let (mut running, inode) = (Box::pin(pair.run(RUN)), dfs.resolve(&ROOT, at(path)).await?.inode);
        if poll_at_most(&mut running, polls).await.transpose()?.is_some() {
            break;
        }
        dfs.set_xattr(&ROOT, inode, &name, value.clone(), XattrMode::Set).await?;
        let _ = running.await;
        ensure!(pair.run(RUN).await.is_err(), "the mirror missed the change of `{path}` after {polls} steps");
        pair.complete(RESET).await?;
        ensure!(dfs.get_xattr(&ROOT, inode, &name).await.is_err(), "the reset has left the setting");
        pair.remove_saved().await?;
    }
    stop(beds).await
}

/// Another client rewrites a new or an updated file as soon as the pass has finished it.
async fn rewritten_with_its_time() -> Result<()> {
    let beds = start().await?;
    let (pair, dfs) = (Pair { source: &beds[0], target: &beds[1], path: TREE }, &beds[1].observer);
    pair.complete(RUN).await?;
    for (content, size_bytes) in [("created", 7), ("updated", 7), ("sparse", 1 << 40)] {
        let inode = pair.source.observer.write_file(&ROOT, at("file"), content.into()).await?.inode;
        let size = SetAttr { size_bytes: Some(size_bytes), ..SetAttr::default() };
        let sent = pair.source.observer.setattr(&ROOT, inode, size, None).await?;
        let mut running = Box::pin(pair.run(RUN));
        while !dfs.resolve(&ROOT, at("file")).await.is_ok_and(|it| (it.mode, it.mtime) == (sent.mode, sent.mtime)) {
            ensure!(poll_at_most(&mut running, 1).await.is_none(), "the pass has ended");
            sleep(Duration::from_millis(100)).await;
        }
        let rewrite = async |text: &'static str| {
            let file = dfs.open_file(&ROOT, at("file"), OpenMode::WRITE).await?;
            let (inode, mtime) = (file.inode(), Some(SetTime::At(sent.mtime)));
            file.write(0, text.into()).await.and(file.close().await)?;
            dfs.setattr(&ROOT, inode, SetAttr { mtime, ..SetAttr::default() }, None).await
        };
        rewrite("other").await?;
        ensure!(running.await.is_err(), "the pass missed the rewrite of the {content} file");
        ensure!(pair.run(RUN).await.is_err(), "the repeated pass missed the rewrite of the {content} file");
        rewrite(content).await?;
        pair.run(RUN).await?;
    }
    stop(beds).await
}

/// Each key's delete stops after another number of steps, so some have prepared entries that must not count.
async fn unfinished_requests() -> Result<()> {
    let beds = start().await?;
    let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    let all = Name::new("all")?;
    let [source, target] =
        beds.each_ref().map(|bed| Bucket::new(bed.observer.clone(), vec![all.clone()], "tree", ROOT));
    source.set_versioning(true).await?;
    for polls in 1.. {
        let key = format!("key-{polls}");
        source.put(&key, "content".into()).await?;
        if poll_at_most(&mut Box::pin(source.delete(&key, None)), polls).await.is_some() {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    pair.complete(RUN).await?;
    let (found, expected) =
        (target.versions(KeyRange::default(), 1000).await?, source.versions(KeyRange::default(), 1000).await?);
    ensure!(expected.len() > 10 && found == expected, "the target has {found:?} instead of {expected:?}");
    stop(beds).await
}

/// First the source returns to a pass that the target still has, and then the target to one that the source has removed.
async fn restored_from_backups() -> Result<()> {
    let mut beds = start().await?;
    beds[0].observer.write_file(&ROOT, at("large"), vec![7; 100_000].into()).await?;
    for restored in 0..2 {
        let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
        pair.complete(RUN).await?;
        let backup = download_backup(&beds[restored].observer, "backup").await?;
        change_everything(&pair.source.observer, 1).await?;
        pair.complete(RUN).await?;
        beds[restored].restore(&backup).await?;
        sleep(Duration::from_secs(30)).await;
        beds[restored].observer.admin().leave_safe_mode().await?;

        let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
        let before = pair.tree_of(pair.target).await?;
        let refusal = format!("{:?}", pair.run(RUN).await);
        ensure!(refusal.contains("lacks the snapshot") && pair.tree_of(pair.target).await? == before, "{refusal}");
        let sent_bytes = pair.complete(RESET).await?;
        ensure!(sent_bytes == [0, 12][restored], "the reset sent {sent_bytes} bytes");
        pair.complete(RUN).await?;
        ensure!(pair.records(pair.target).await?.of_kind(Kind::Saved).count() == 1);
        ensure!(pair.has_in_a_snapshot(&before).await?, "the reset has lost the target's tree");
        pair.remove_saved().await?;
    }
    stop(beds).await
}

async fn locked_and_late() -> Result<()> {
    let beds = start().await?;
    let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    let mount = pair.source.client(7, true, true).await?;
    change_everything(&mount, 0).await?;
    pair.complete(RUN).await?;

    mount.mkdir_all(&ROOT, at("delegated/below"), 0o755).await?;
    pair.source.nodes.iter().for_each(|node| pair.source.fabric.cut([10, 0, 3, 7].into(), node.ip));
    pair.run(RUN).await?;
    ensure!(pair.records(pair.source).await?.of_kind(Kind::Sent).map(|sent| sent.snapshot.late).eq([0]));

    let mut running = Box::pin(pair.run(RUN));
    while pair.records(pair.target).await?.markers().next().is_none() {
        ensure!(poll_at_most(&mut running, 1).await.is_none(), "the pass took no marker");
    }
    let refusal = format!("{:?}", pair.run(Command::Promote).await);
    ensure!(refusal.contains("another mirror command"), "{refusal}");
    drop(running);
    stop(beds).await
}

async fn hadoop_names() -> Result<()> {
    let beds = start().await?;
    let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    let (source, target) = (&beds[0].observer, &beds[1].observer);
    for (dfs, id, name) in
        [(source, "70000", "first"), (source, "70001", "owner"), (source, "70005", "east"), (target, "70005", "west")]
    {
        let (names, link) =
            (dfs.mkdir_all(&ROOT, "/.hdfs-names", 0o755).await?, dfs_client::NewNode::Symlink(name.into()));
        dfs.make(&ROOT, names.inode, &Name::new(id)?, link, 0o755, Default::default()).await?;
    }
    change_everything(source, 70001).await?;
    pair.complete(RUN).await?;
    for (path, name) in [("/.hdfs-names/70000", "first"), ("/.hdfs-names/70001", "owner")] {
        ensure!(target.readlink(&ROOT, target.resolve_nofollow(&ROOT, path).await?.inode).await? == name.as_bytes());
    }

    let before = pair.tree_of(pair.target).await?;
    change_everything(source, 70005).await?;
    let refusal = format!("{:?}", pair.run(RUN).await);
    ensure!(refusal.contains("`west` at the target") && pair.tree_of(pair.target).await? == before, "{refusal}");
    change_everything(source, 1000).await?;
    pair.complete(RUN).await?;
    stop(beds).await
}
