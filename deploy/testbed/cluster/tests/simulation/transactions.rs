//! Transactions between metadata groups, and how the groups scale.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, OpenMode};
use dfs_proto::SnapshotId;
use dfs_proto::msg::admin::ProblemKind;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::Retention;
use dfs_proto::msg::junctions::{JunctionId, JunctionReply, JunctionRequest, TargetState};
use dfs_rpc::memory::Simulated;
use futures::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::bed::{Bed, download_begun, ip};
use crate::commits::{mkdir, name, open_or_create};
use crate::groups::{leave_safe_mode, run, until};
use crate::sharing::mount;

const ROOT: Caller = Caller::ROOT;

async fn add(dfs: &Dfs, text: &str, group: u64) -> Result<InodeId> {
    let group = GroupId::new(group).context("no such group")?;
    Ok(dfs.admin().add_junction(&ROOT, InodeId::ROOT, &name(text), group, 0o755, 0).await?.inode)
}

/// Returns a directory in each group, `/0` first.
async fn spread(bed: &mut Bed, groups: u64, namenodes: u64) -> Result<Vec<InodeId>> {
    let mut directories = vec![mkdir(&bed.observer, InodeId::ROOT, "0").await?];
    for group in 1..groups {
        bed.add_group(namenodes).await?;
        directories.push(add(&bed.observer, &group.to_string(), group).await?);
    }
    Ok(directories)
}

async fn begin_backup(dfs: &Dfs, text: &str, groups: usize) -> Result<Vec<BackupManifest>> {
    let request = JunctionRequest::BeginBackup { name: text.into(), locations: vec!["memory".into(); groups] };
    match dfs.ask_leader(request).await? {
        JunctionReply::Begun(manifests) => Ok(manifests),
        other => bail!("{other:?}"),
    }
}

/// Waits until group 1 has exactly the targets and the parts of snapshots that group 0 needs. `witness` is a target that all
/// snapshots cover.
async fn require_agreement(bed: &Bed, witness: InodeId) -> Result<()> {
    let (first, second) = (bed.admin(0), bed.admin(1));
    until("the groups agree", async || {
        let reply = second.ask_leader(JunctionRequest::Targets { from: JunctionId(0) }).await?;
        let JunctionReply::Targets { mut list, .. } = reply else { bail!("{reply:?}") };
        list.retain(|target| !matches!(target.state, TargetState::Removed(_)));
        let mut stubs: Vec<_> = first.list_junctions().await?.iter().map(|it| (it.target, TargetState::Open)).collect();
        stubs.retain(|(target, _)| GroupId::of_inode(*target) == GroupId::of_inode(witness));
        stubs.sort_by_key(|(target, _)| *target);
        ensure!(list.iter().map(|target| (target.id.target(), target.state)).eq(stubs), "{list:?}");
        let snapshots = first.list_snapshots(&ROOT, Some(InodeId::ROOT)).await?;
        for id in (1..=32).map(|half| SnapshotId(2 * half)) {
            let error = second.getattr(&ROOT, witness.in_snapshot(id)).await.err().map(|error| error.kind);
            ensure!(error == snapshots.iter().all(|it| it.id != id).then_some(ErrorKind::Stale), "{id}: {error:?}");
        }
        Ok(true)
    })
    .await?;
    for dfs in [first, second] {
        let report = dfs.admin().fsck(InodeId::ROOT).await?;
        ensure!(report.problems.iter().all(|problem| problem.kind != ProblemKind::Inconsistent), "{report:?}");
    }
    Ok(())
}

/// Runs `work`, and stops a group's leader right after the given step. Returns whether there were that many steps.
async fn interrupt(
    bed: &mut Bed,
    (group, step): (usize, usize),
    work: impl Future<Output = Result<()>>,
) -> Result<bool> {
    let others: Vec<IpAddr> = bed.groups[0].nodes.iter().map(|node| node.ip).chain(bed.machines()).collect();
    let (fabric, steps, reached) = (bed.fabric.clone(), AtomicUsize::new(1), Arc::new(Notify::new()));
    let leader = bed.leader_of(group).await?;
    let (victim, network, signal) = (leader.ip, fabric.clone(), reached.clone());
    // The leader is cut off first, so it sends no reply and does not transfer its leadership.
    let after_step = move || {
        if steps.fetch_add(1, Ordering::Relaxed) == step {
            for other in others.iter().chain(&[ip(4, 1)]) {
                network.cut(victim, *other);
                network.cut(*other, victim);
            }
            signal.notify_one();
        }
    };
    Simulated { after_step: Some(Arc::new(after_step)), ..Simulated::default() }.install(&fabric);
    let stop = async {
        let is_reached = timeout(Duration::from_secs(3), reached.notified()).await.is_ok();
        Simulated::default().install(&fabric);
        if is_reached { leader.stop().await.map(|()| true) } else { Ok(false) }
    };
    let (done, stopped) = tokio::join!(work, stop);
    bed.make_whole();
    bed.groups[0].start();
    sleep(Duration::from_secs(3)).await;
    done.and(stopped).with_context(|| format!("the leader of group {group} stopped after step {step}"))
}

/// Interrupts `create` and then `remove` after each step in either group, and checks their numbers of steps.
fn interrupt_each_step(
    steps: [usize; 2],
    create: impl AsyncFn(&[Dfs; 2]) -> Result<()>,
    remove: impl AsyncFn(&[Dfs; 2]) -> Result<()>,
) {
    run(async |bed| {
        let witness = spread(bed, 2, 3).await?[1];
        let admins = [0, 1].map(|group| bed.admin(group).clone());
        for group in 0..2 {
            // The leaders' background work can add steps, so this continues until both operations run uninterrupted.
            for step in 1.. {
                let in_creation = interrupt(bed, (group, step), create(&admins)).await?;
                require_agreement(bed, witness).await?;
                let in_removal = interrupt(bed, (group, step), remove(&admins)).await?;
                require_agreement(bed, witness).await?;
                let is_expected = |reached, steps| if reached { step <= steps + 2 } else { step > steps };
                ensure!(
                    is_expected(in_creation, steps[0]) && is_expected(in_removal, steps[1]),
                    "group {group}, step {step}: {in_creation}, {in_removal}"
                );
                if !in_creation && !in_removal {
                    break;
                }
            }
        }
        Ok(())
    });
}

#[test]
fn a_junction_is_added_and_removed_although_either_leader_stops_after_any_step() {
    let create = async |[dfs, _]: &[Dfs; 2]| {
        let target = add(dfs, "new", 1).await?;
        ensure!(dfs.resolve(&ROOT, "/new").await?.inode == target);
        Ok(())
    };
    interrupt_each_step([4, 4], create, async |[dfs, _]| {
        dfs.rmdir(&ROOT, InodeId::ROOT, &name("new")).await?;
        ensure!(dfs.list_junctions().await?.len() == 1);
        Ok(())
    });
}

#[test]
fn a_snapshot_is_taken_and_removed_although_either_leader_stops_after_any_step() {
    let create = async |[dfs, _]: &[Dfs; 2]| {
        dfs.admin().take_snapshot(&name("s")).await?;
        Ok(dfs.resolve(&ROOT, "/.snapshots/s/1").await.map(drop)?)
    };
    interrupt_each_step([7, 1], create, async |[dfs, _]| Ok(dfs.admin().remove_snapshot(&name("s")).await?));
}

#[test]
fn a_backup_begins_although_either_leader_stops_after_any_step() {
    let create = async |admins: &[Dfs; 2]| {
        for (dfs, manifest) in admins.iter().zip(begin_backup(&admins[0], "b", 2).await?) {
            download_begun(dfs, &manifest).await?;
        }
        Ok(())
    };
    let remove = async |admins: &[Dfs; 2]| {
        Ok(try_join_all(admins.iter().map(|dfs| dfs.admin().remove_backup("b"))).await.map(drop)?)
    };
    interrupt_each_step([5, 0], create, remove);
}

/// Runs `observe` while a mount raises a synced counter in each directory in turn. A counter is the number of bytes in its
/// directory. Appends use the file's journal, and new files the session's.
async fn while_counting<T>(
    bed: &Bed,
    (directories, appends): (&[InodeId], bool),
    observe: impl Future<Output = Result<T>>,
) -> Result<T> {
    const WARM_UP: u64 = 80;
    let (dfs, is_done, warm) = (mount(bed, 9).await?, Cell::new(false), Notify::new());
    let count = async {
        let mut logs = Vec::new();
        for directory in directories.iter().filter(|_| appends) {
            logs.push(open_or_create(&dfs, *directory, "log", OpenMode::WRITE).await?);
        }
        for value in (0..).take_while(|_| !is_done.get()) {
            for log in &logs {
                log.write(value, "1".into()).await?;
                log.sync().await?;
            }
            for directory in directories.iter().filter(|_| !appends) {
                dfs.lookup(&ROOT, *directory, &name(&value.to_string())).await.ok();
                let file = open_or_create(&dfs, *directory, &value.to_string(), OpenMode::WRITE).await?;
                file.write(0, "1".into()).await?;
                file.sync().await?;
            }
            if value == WARM_UP {
                warm.notify_one();
            }
        }
        Ok(())
    };
    let observe = async {
        warm.notified().await;
        observe.await.inspect(|_| is_done.set(true))
    };
    let ((), observed) = tokio::try_join!(count, observe)?;
    dfs.shutdown().await?;
    Ok(observed)
}

/// Fails unless the counters below `top` are those of one instant, and returns the first.
async fn counter_at(dfs: &Dfs, top: &str) -> Result<u64> {
    let mut counters = [0; 3];
    for (group, counter) in counters.iter_mut().enumerate() {
        let directory = dfs.resolve(&ROOT, format!("{top}/{group}")).await?.inode;
        *counter = dfs.summarize(&ROOT, directory, u64::MAX).await?.size_bytes;
    }
    ensure!(counters.iter().rev().is_sorted() && counters[0] - counters[2] <= 1, "`{top}` has {counters:?}");
    Ok(counters[0])
}

/// The writer can then sync many times between the steps of group 1 and those of group 2.
fn delay_steps_of_group_2(bed: &Bed) {
    for node in bed.nodes.iter().filter(|node| node.is_namenode()) {
        bed.fabric.delay(node.ip, bed.groups[1].nodes[0].ip, Duration::from_millis(80)..Duration::from_millis(120));
    }
}

#[test]
fn a_snapshot_of_three_groups_shows_one_instant() {
    for appends in [true, false] {
        run(async |bed| {
            let directories = spread(bed, 3, 1).await?;
            delay_steps_of_group_2(bed);
            while_counting(bed, (&directories, appends), async {
                let mut last = 0;
                for text in ["a", "b", "c", "d"] {
                    ensure!(bed.observer.admin().take_snapshot(&name(text)).await? == 0, "the mount was late");
                    let counter = counter_at(&bed.observer, &format!("/.snapshots/{text}")).await?;
                    ensure!(counter > std::mem::replace(&mut last, counter), "the writer has stalled");
                }
                Ok(())
            })
            .await
        });
    }
}

#[test]
fn the_backups_of_three_groups_restore_one_instant() {
    run(async |bed| {
        let directories = spread(bed, 3, 1).await?;
        bed.observer.admin().take_snapshot(&name("empty")).await?;
        delay_steps_of_group_2(bed);
        let manifests = while_counting(bed, (&directories, true), begin_backup(&bed.observer, "b", 3)).await?;
        let backups = try_join_all((0..3).map(|group| download_begun(bed.admin(group), &manifests[group]))).await?;
        let last = counter_at(&bed.observer, "").await?;
        bed.restore(&backups[0]).await?;
        for (group, backup) in bed.groups.iter_mut().zip(&backups[1..]) {
            dfs_namenode::backup::restore(&group.wipe().await?, &backup[..], false, None, None)?;
            group.start();
        }
        try_join_all((0..3).map(|group| leave_safe_mode(bed.admin(group)))).await?;
        ensure!((1..last).contains(&counter_at(&bed.observer, "").await?));
        add(&bed.observer, "later", 1).await?;
        ensure!(counter_at(&bed.observer, "/.snapshots/empty").await? == 0);
        require_agreement(bed, directories[1]).await
    });
}

#[test]
fn a_silent_group_fails_only_the_snapshots_and_schedules_above_its_junctions() {
    run(async |bed| {
        let (directories, dfs) = (spread(bed, 2, 1).await?, bed.observer.clone());
        bed.groups[0].stop().await?;
        let error = dfs.admin().take_snapshot(&name("s")).await.err().context("the snapshot lacks a group")?;
        ensure!(error.kind == ErrorKind::WouldBlock && error.to_string().contains("group 1"), "{error}");
        for directory in [InodeId::ROOT, directories[0]] {
            dfs.set_schedule(&ROOT, directory, Retention { weekly: 2, ..Retention::default() }).await?;
        }
        let has_snapshot = async |directory| anyhow::Ok(!dfs.list_snapshots(&ROOT, Some(directory)).await?.is_empty());
        until("the schedule in group 0 has run", async || has_snapshot(directories[0]).await).await?;
        ensure!(!has_snapshot(InodeId::ROOT).await?);
        bed.groups[0].start();
        until("the schedule of both groups has run", async || has_snapshot(InodeId::ROOT).await).await?;
        require_agreement(bed, directories[1]).await
    });
}

async fn log_length(dfs: &Dfs) -> Result<u64> {
    let status = dfs.admin().status_any().await?;
    status.namenodes.iter().map(|node| node.last_log_index).max().context("no namenode answers")
}

#[test]
fn work_in_one_group_adds_nothing_to_the_log_of_another() {
    run(async |bed| {
        spread(bed, 2, 1).await?;
        for (busy, idle) in [(1, 0), (0, 1)] {
            let dfs = bed.client(9, true, false).await?;
            // This opens the sessions.
            dfs.resolve(&ROOT, "/1").await?;
            sleep(Duration::from_secs(5)).await;
            let before = [log_length(bed.admin(busy)).await?, log_length(bed.admin(idle)).await?];
            for number in 0..20 {
                let directory = dfs.mkdir_all(&ROOT, format!("/{busy}/{number}"), 0o755).await?.inode;
                dfs.write_file(&ROOT, format!("/{busy}/{number}/f"), "data".into()).await?;
                dfs.snapshot_directory(&ROOT, directory, &name("s")).await?;
            }
            sleep(Duration::from_secs(2)).await;
            let added =
                [log_length(bed.admin(busy)).await? - before[0], log_length(bed.admin(idle)).await? - before[1]];
            ensure!(added[0] >= 60 && added[1] == 0, "work in group {busy} added {added:?} entries");
            dfs.shutdown().await?;
        }
        Ok(())
    });
}

/// Returns how many directories per virtual second 96 tasks create by path, when they are spread over this many groups.
async fn creation_rate(dfs: &Dfs, groups: usize) -> Result<f64> {
    const TASKS: usize = 96;
    const EACH: usize = 20;
    let began = Instant::now();
    try_join_all((0..TASKS).map(async |task| {
        for number in 0..EACH {
            let parent = dfs.resolve(&ROOT, format!("/{}", task % groups)).await?.inode;
            mkdir(dfs, parent, &format!("{groups}-{task}-{number}")).await?;
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok((TASKS * EACH) as f64 / began.elapsed().as_secs_f64())
}

#[test]
fn three_groups_reach_two_and_a_half_times_the_rate_of_one_in_virtual_time() {
    run(async |bed| {
        Simulated { command_cost: Duration::from_millis(4), ..Simulated::default() }.install(&bed.fabric);
        for node in 0..3 {
            bed.stop_node(node).await;
            bed.start_node(node);
        }
        spread(bed, 3, 3).await?;
        let (one, three) = (creation_rate(&bed.observer, 1).await?, creation_rate(&bed.observer, 3).await?);
        println!("simulated creates per second: {one:.0} in one group, {three:.0} in three ({:.2} times)", three / one);
        // The first bound shows that the cost of the commands limits one group.
        ensure!((200.0..=250.0).contains(&one) && three >= 2.5 * one, "{one} and {three} per second");
        Ok(())
    });
}
