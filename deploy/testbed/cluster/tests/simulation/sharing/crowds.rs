//! Many mounts in one directory or behind one lock: the messages that their work costs, and the order of their turns.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Dfs, ErrorKind, File, InodeId, OpenMode, RenameMode};
use dfs_proto::limits::LOCK_WAIT_MAX_MS;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{ROOT, TICK, Team, counter, increment_under_lock, mount, with_mounts};
use crate::bed::{Bed, ip};
use crate::commits::{create, mkdir, name, open_or_create};
use crate::{heap, in_virtual_time};

/// Long enough for the mounts to give up their turns.
const WARM_UP: Duration = Duration::from_secs(1);

fn machines(mounts: usize) -> impl Iterator<Item = IpAddr> {
    (1..=mounts as u64).map(|machine| ip(3, machine))
}

/// The messages between these machines and the namenodes.
fn traffic(bed: &Bed, machines: impl Iterator<Item = IpAddr>) -> u64 {
    let namenodes = || bed.nodes.iter().filter(|node| node.is_namenode()).map(|node| node.ip);
    machines.flat_map(|machine| namenodes().map(move |namenode| bed.fabric.messages(machine, namenode))).sum()
}

/// The kernel's permission check.
async fn check(dfs: &Dfs, directory: InodeId) -> Result<()> {
    if dfs.cached_permissions(directory).is_none() {
        dfs.getattr(&ROOT, directory).await?;
    }
    Ok(())
}

/// The kernel's step from one directory of a path to the next.
async fn enter(dfs: &Dfs, parent: InodeId, text: &str) -> Result<InodeId> {
    check(dfs, parent).await?;
    Ok(match dfs.cached_subdirectory(parent, &name(text)) {
        Some(attr) => attr.inode,
        None => dfs.lookup(&ROOT, parent, &name(text)).await?.inode,
    })
}

/// Creates, renames and removes a file in `/shared`, as the kernel does. Returns the number of changes.
async fn change_names(dfs: &Dfs, call: u64, lists: bool) -> Result<u64> {
    let (first, second) = (format!("{call}-"), name(&format!("{call}+")));
    let directory = async || {
        let dir = enter(dfs, InodeId::ROOT, "shared").await?;
        check(dfs, dir).await.map(|()| dir)
    };
    create(dfs, directory().await?, &first).await?;
    let dir = directory().await?;
    dfs.lookup(&ROOT, dir, &name(&first)).await?;
    ensure!(dfs.lookup(&ROOT, dir, &second).await.is_err_and(|error| error.kind == ErrorKind::NotFound));
    dfs.rename(&ROOT, dir, &name(&first), dir, &second, RenameMode::NoReplace).await?;
    if lists {
        let page = dfs.read_dir(&ROOT, directory().await?, 0, 1000, true).await?;
        ensure!(page.entries.iter().any(|entry| entry.name == second), "a listing lacks the mount's own file");
    }
    dfs.lookup(&ROOT, directory().await?, &second).await?;
    dfs.unlink(&ROOT, dir, &second).await?;
    Ok(3)
}

/// Repeats `work` on all mounts for `time`. Returns the sum of its results, and the slowest call.
async fn repeat(
    team: &Team,
    time: Duration,
    work: impl AsyncFn(usize, &Dfs, &File) -> Result<u64>,
) -> Result<(u64, Duration)> {
    let (end, sum, slowest) = (Instant::now() + time, Cell::new(0), Cell::new(Duration::ZERO));
    try_join_all(team.members.iter().enumerate().map(async |(member, (dfs, file))| {
        while Instant::now() < end {
            let began = Instant::now();
            let count = work(member, dfs, file).await?;
            sum.set(sum.get() + count);
            slowest.set(slowest.get().max(began.elapsed()));
            sleep(TICK).await;
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok((sum.get(), slowest.get()))
}

#[test]
fn a_change_of_a_name_costs_32_mounts_as_many_messages_as_8_and_waits_for_no_lease() {
    for lists in [false, true] {
        let [few, many] = [8, 32].map(|mounts| {
            with_mounts(mounts, async |team| {
                let calls = Cell::new(0);
                let work =
                    async |_, dfs: &Dfs, _: &File| change_names(dfs, calls.replace(calls.get() + 1), lists).await;
                repeat(team, WARM_UP, work).await?;
                let before = traffic(&team.bed, machines(team.members.len()));
                let (changes, slowest) = repeat(team, Duration::from_secs(1), work).await?;
                ensure!(slowest < Duration::from_millis(300), "three changes took {slowest:?}");
                Ok((traffic(&team.bed, machines(team.members.len())) - before) as f64 / changes as f64)
            })
        });
        println!("listings: {lists}; messages per change: {few:.1} with 8 mounts, {many:.1} with 32");
        assert!(many <= 1.5 * few && many <= 9.0, "{few} and {many} messages per change");
    }
}

#[test]
fn changes_send_nothing_to_mounts_that_only_pass_through_their_directory_or_have_stopped_polling() {
    const CHANGES: u64 = 100;
    with_mounts(32, async |team| {
        let (writer, others) = (&team.members[0].0, || machines(32).skip(1));
        let below = mkdir(&team.bed.observer, team.dir, "below").await?;
        let pass_through = async |dfs: &Dfs| {
            let dir = enter(dfs, InodeId::ROOT, "shared").await?;
            check(dfs, enter(dfs, dir, "below").await?).await
        };
        let replace = async |times| {
            for _ in 0..times {
                create(&team.bed.observer, team.dir, "new").await?;
                writer.rename(&ROOT, team.dir, &name("new"), team.dir, &name("polled"), RenameMode::Replace).await?;
            }
            anyhow::Ok(())
        };
        replace(1).await?;
        for (dfs, _) in &team.members[1..] {
            pass_through(dfs).await?;
            crate::commits::read(dfs, team.dir, "polled").await?;
        }
        replace(2).await?;
        sleep(Duration::from_secs(5)).await;
        let (before, start) = (traffic(&team.bed, others()), Instant::now());
        let passing = async {
            loop {
                try_join_all(team.members[1..].iter().map(|(dfs, _)| pass_through(dfs))).await?;
                sleep(5 * TICK).await;
            }
        };
        tokio::select! {
            replaced = replace(CHANGES / 2) => replaced?,
            failed = passing => return failed,
        }
        let per_second = (traffic(&team.bed, others()) - before) as f64 / 31.0 / start.elapsed().as_secs_f64();
        println!("{per_second:.1} messages per mount and second, during {CHANGES} changes in {:?}", start.elapsed());
        // These messages are the renewals of the cache lease and the leader's keep-alives.
        ensure!(per_second <= 15.0, "{per_second} messages per mount and second");
        ensure!(enter(writer, team.dir, "below").await? == below);
        Ok(())
    });
}

#[test]
fn one_query_finds_all_missing_names_of_a_small_directory_until_another_mount_adds_one() {
    with_mounts(2, async |team| {
        let (dfs, other, dir) = (&team.members[0].0, &team.bed.observer, team.dir);
        let is_missing = async |number: u64| {
            dfs.lookup(&ROOT, dir, &name(&number.to_string()))
                .await
                .is_err_and(|error| error.kind == ErrorKind::NotFound)
        };
        // The directory is a queue of three entries at first. It then grows beyond the names that one answer has.
        let (mut oldest, mut messages) = (0, 0);
        for newest in 0..180 {
            mkdir(other, dir, &newest.to_string()).await?;
            if (3..100).contains(&newest) {
                other.rmdir(&ROOT, dir, &name(&oldest.to_string())).await?;
                oldest += 1;
            }
            let before = traffic(&team.bed, machines(1));
            for missing in newest + 1..newest + 6 {
                ensure!(is_missing(missing).await, "{missing} exists too early");
            }
            messages += (traffic(&team.bed, machines(1)) - before) * u64::from(newest < 100);
            ensure!(!is_missing(oldest).await && !is_missing(newest).await, "{oldest} or {newest} is missing");
        }
        ensure!(messages <= 300, "500 look-ups after 100 changes took {messages} messages");
        Ok(())
    });
}

/// Without a watch on the directory's contents, the mount would acknowledge the subdirectory's move before the TTL has ended.
#[test]
fn a_listed_subdirectory_gets_a_ttl_only_while_the_mount_caches_the_contents_of_its_parent() {
    const TTL: Duration = Duration::from_millis(100);
    with_mounts(1, async |team| {
        let (dfs, other, dir, below) = (&team.members[0].0, &team.bed.observer, team.dir, name("below"));
        mkdir(other, dir, "below").await?;
        dfs.set_invalidator(Box::new(|_| true));
        // The first query opens the watch stream.
        dfs.getattr(&ROOT, dir).await?;
        sleep(WARM_UP).await;
        // Listed names get a TTL only while a program looks up many names.
        let attr = dfs.lookup(&ROOT, dir, &below).await?;
        for _ in 0..16 {
            dfs.lease_name(dir, &below, &attr, Duration::ZERO);
        }

        mkdir(other, dir, "another").await?;
        ensure!(dfs.cached_subdirectory(dir, &below).is_some(), "the mount has dropped the subdirectory's name");
        ensure!(dfs.lease_listed_name(dir, &below, &attr, TTL).is_zero(), "the name can outlast a rename");

        dfs.read_dir(&ROOT, dir, 0, 1000, true).await?;
        ensure!(!dfs.lease_listed_name(dir, &below, &attr, TTL).is_zero(), "a watched name got no TTL");
        Ok(())
    });
}

#[test]
fn waiters_for_a_lock_are_served_in_order_and_wait_for_one_turn_of_each_other_mount() {
    with_mounts(32, async |team| {
        let holders = RefCell::new(Vec::new());
        let update = async |member, dfs: &Dfs, file: &File| {
            increment_under_lock(dfs, file).await?;
            holders.borrow_mut().push(member);
            Ok(1)
        };
        // The first write waits for the datanodes to register.
        update(0, &team.members[0].0, &team.members[0].1).await?;
        let time = Duration::from_secs(8);
        let (calls, slowest) = repeat(team, time, update).await?;
        ensure!(counter(&team.content().await?) == calls + 1, "updates were lost");
        let mut turns = holders.take().split_off(1);
        turns.dedup();
        println!("{calls} updates in {} turns; the slowest took {slowest:?}", turns.len());
        ensure!(turns.len() > 96, "only {} turns", turns.len());
        let order = &turns[..32];
        ensure!((0..32).all(|member| order.contains(&member)), "a mount was overtaken: {turns:?}");
        // Mounts leave at the end.
        let steady = &turns[..turns.len() - 32];
        ensure!(
            steady.iter().enumerate().all(|(turn, member)| *member == order[turn % 32]),
            "the order changed: {turns:?}"
        );
        let round = time * 32 / (turns.len() as u32 - 32);
        ensure!(slowest < 2 * round, "an update took {slowest:?}, and a round {round:?}");
        Ok(())
    });
}

/// What a mount costs the namenodes, in messages and in memory.
#[derive(Debug)]
struct Costs {
    /// Without the messages that depend on time: those of an idle mount, and those that renew a place in the lock's queue.
    per_job: f64,
    per_idle_second: f64,
    kib: f64,
}

/// Ends the mounts without notice. Returns the memory that the servers free when their sessions and connections expire.
async fn memory_for(bed: &Bed, members: Vec<Dfs>) -> usize {
    let nodes: Vec<_> = bed.nodes.iter().map(|node| node.ip).collect();
    crate::faults::part(bed, &machines(members.len()).collect::<Vec<_>>(), &nodes, true, true);
    drop(members);
    sleep(Duration::from_secs(1)).await;
    let before = heap::bytes();
    sleep(Duration::from_secs(60)).await;
    before.saturating_sub(heap::bytes())
}

/// Each job loads the environment, writes into its own directory, changes the shared one and takes the lock. The leader fails
/// during the second job, and a tenth of the mounts die during the third.
async fn fleet(mounts: usize) -> Result<Costs> {
    let mut bed = Bed::start(1).await?;
    let environment = mkdir(&bed.observer, InodeId::ROOT, "environment").await?;
    let work = mkdir(&bed.observer, InodeId::ROOT, "work").await?;
    mkdir(&bed.observer, InodeId::ROOT, "shared").await?;
    for library in 0..10 {
        create(&bed.observer, environment, &library.to_string()).await?;
    }
    let members = try_join_all((1..=mounts as u64).map(|machine| mount(&bed, machine))).await?;
    let renewals = Cell::new(0);
    let job = async |member: usize, round: usize| {
        let (dfs, call) = (&members[member], round * mounts + member);
        for library in 0..10 {
            crate::commits::read(dfs, enter(dfs, InodeId::ROOT, "environment").await?, &library.to_string()).await?;
        }
        let own = mkdir(dfs, work, &call.to_string()).await?;
        for file in 0..5 {
            create(dfs, own, &file.to_string()).await?;
        }
        change_names(dfs, call as u64, false).await?;
        let file = open_or_create(dfs, InodeId::ROOT, "counter", OpenMode::READ_WRITE).await?;
        let began = Instant::now();
        increment_under_lock(dfs, &file).await?;
        // A request and its reply.
        renewals.set(renewals.get() + 2 * (began.elapsed().as_millis() as u64 / LOCK_WAIT_MAX_MS));
        anyhow::Ok(file.settle().await?)
    };
    // As many jobs run at a time as a lock that takes 20 ms can serve within the clients' deadline.
    let round = async |round: usize, members: std::ops::Range<usize>| {
        let start = |member: usize| async move {
            sleep(10 * TICK * member as u32).await;
            job(member, round).await
        };
        try_join_all(members.map(start)).await.map(drop)
    };
    let (before, start) = (traffic(&bed, machines(mounts)), Instant::now());
    round(0, 0..mounts).await?;
    try_join_all(members.iter().map(Dfs::store_all)).await?;
    let (busy, busy_time) = (traffic(&bed, machines(mounts)) - before, start.elapsed());
    sleep(Duration::from_secs(8)).await;
    let before = traffic(&bed, machines(mounts));
    sleep(Duration::from_secs(10)).await;
    let per_idle_second = (traffic(&bed, machines(mounts)) - before) as f64 / 10.0 / mounts as f64;
    let renewals_per_job = renewals.get() as f64 / mounts as f64;
    let per_job = busy as f64 / mounts as f64 - per_idle_second * busy_time.as_secs_f64() - renewals_per_job;
    println!(
        "{mounts} jobs took {busy_time:.1?}, each with {per_job:.1} messages and {renewals_per_job:.1} for renewals"
    );

    let leader = bed.leader().await;
    let election = async {
        sleep(5 * TICK * mounts as u32).await;
        bed.stop_node(leader).await;
    };
    tokio::join!(round(1, 0..mounts), election).0?;
    bed.make_whole();
    let (survivors, nodes) = (mounts - mounts / 10, bed.nodes.iter().map(|node| node.ip).collect::<Vec<_>>());
    crate::faults::part(&bed, &machines(mounts).skip(survivors).collect::<Vec<_>>(), &nodes, true, true);
    round(2, 0..survivors).await?;
    let count =
        counter(&open_or_create(&bed.observer, InodeId::ROOT, "counter", OpenMode::READ).await?.read(0, 8).await?);
    ensure!(count == (2 * mounts + survivors) as u64, "the counter is {count}");
    let kib = memory_for(&bed, members).await as f64 / 1024.0 / survivors as f64;
    bed.stop().await?;
    Ok(Costs { per_job, per_idle_second, kib })
}

fn compare_fleets(mounts: usize) {
    let [few, many] = [20, mounts].map(|mounts| in_virtual_time(Box::pin(fleet(mounts))).unwrap());
    println!("20 mounts: {few:.1?}; {mounts} mounts: {many:.1?}");
    assert!(many.per_job <= 1.5 * few.per_job && many.per_idle_second <= 1.5 * few.per_idle_second);
    assert!(many.kib > 0.0 && many.kib <= 1.5 * few.kib);
}

#[test]
fn a_job_costs_100_mounts_as_many_messages_as_20_and_survives_an_election_and_dead_mounts() {
    compare_fleets(100);
}

#[test]
fn a_job_costs_1000_mounts_as_many_messages_as_20_and_survives_an_election_and_dead_mounts() {
    compare_fleets(1000);
}
