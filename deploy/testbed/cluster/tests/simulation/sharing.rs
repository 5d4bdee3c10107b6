//! Several mounts in one file or directory: what they see, how many commits they need, and whether each gets its share.

mod closes;
mod crowds;
mod idle;
pub mod registers;
pub mod saver;
mod syncs;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::api::tokens::{KernelFiles, Use};
use dfs_client::{
    Caller, Chance, Dfs, ErrorKind, File, InodeId, LockClaim, LockMode, LockOwner, LockRange, LockSpace, OpenMode,
    Options, RenameMode,
};
use futures::future::{BoxFuture, try_join_all};
use tokio::time::{Instant, sleep};

use crate::bed::Bed;
use crate::commits::{create, log_index, mkdir, name, open_or_create, read};
use crate::in_virtual_time;
use registers::Registers;

const ROOT: Caller = Caller::ROOT;
/// The resolution of virtual time. A program makes a fixed number of calls in each.
const TICK: Duration = Duration::from_millis(1);
/// Enough for about six turns of each mount.
const TIME_EACH: Duration = Duration::from_millis(600);
/// The turns vary at random, and six are a small sample. While the shares are uneven, a test measures up to this many
/// periods, and judges their sum.
const PERIODS_MAX: usize = 4;

/// A simulated mount has no pages to drop, and no size to raise.
pub struct NoKernel;

impl KernelFiles for NoKernel {
    fn drop_pages(&self, _: InodeId, _: Range<u64>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn refresh_size(&self, _: InodeId) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// A client with the options and the tokens of a default mount.
pub async fn mount(bed: &Bed, machine: u64) -> Result<Dfs> {
    let options = Options { cache_metadata: true, write_behind: true, sync_on_close: true, ..Options::default() };
    let dfs = bed.client_with(machine, 200 + machine, options).await?;
    dfs.declare_mount(true);
    dfs.ready().await?;
    dfs.use_tokens(Arc::new(NoKernel));
    Ok(dfs)
}

struct Team {
    bed: Bed,
    dir: InodeId,
    /// Each mount, with one file that all have open.
    members: Vec<(Dfs, File)>,
}

impl Team {
    async fn start(mounts: u64) -> Result<Team> {
        let (bed, mut members) = (Bed::start(1).await?, Vec::new());
        let dir = mkdir(&bed.observer, InodeId::ROOT, "shared").await?;
        for machine in 1..=mounts {
            let dfs = mount(&bed, machine).await?;
            members.push((dfs.clone(), open_or_create(&dfs, InodeId::ROOT, "file", OpenMode::READ_WRITE).await?));
        }
        Ok(Team { bed, dir, members })
    }

    /// Calls `work` on all mounts, once per tick, with a different number each time. Returns the calls after a warm-up per
    /// commit, and the number of all calls.
    async fn compete(&self, work: impl AsyncFn(&Dfs, &File, u64) -> Result<()>) -> Result<(f64, u64)> {
        let (mounts, all) = (self.members.len() as u64, std::cell::Cell::new(0));
        let run = async |time: Duration| {
            let end = Instant::now() + time;
            try_join_all(self.members.iter().map(async |(dfs, file)| {
                let mut calls = 0;
                while Instant::now() < end {
                    work(dfs, file, all.replace(all.get() + 1)).await?;
                    calls += 1;
                    sleep(TICK).await;
                }
                anyhow::Ok(calls)
            }))
            .await
        };
        run(TIME_EACH * mounts as u32 / 2).await?;
        let before = log_index(&self.bed).await?;
        let is_fair = |calls: &[u64]| calls.iter().all(|own| 2 * own * mounts >= calls.iter().sum::<u64>());
        let mut calls = vec![0; self.members.len()];
        for _ in 0..PERIODS_MAX {
            calls.iter_mut().zip(run(TIME_EACH * mounts as u32).await?).for_each(|(sum, more)| *sum += more);
            if is_fair(&calls) {
                break;
            }
        }
        let (commits, sum) = (log_index(&self.bed).await? - before, calls.iter().sum::<u64>());
        println!("{commits} commits for the calls {calls:?}");
        ensure!(is_fair(&calls), "a mount got under half of its share: {calls:?}");
        Ok((sum as f64 / commits as f64, all.get()))
    }

    async fn content(&self) -> Result<Bytes> {
        let (dfs, file) = &self.members[0];
        let _pinned = dfs.pin_token(file.inode(), Use::READ_ALL).await?;
        Ok(file.read(0, 4 << 20).await?)
    }

    async fn stop(self) -> Result<()> {
        try_join_all(self.members.into_iter().map(|(dfs, _)| dfs.shutdown())).await?;
        self.bed.stop().await
    }
}

fn with_mounts<T>(mounts: u64, check: impl AsyncFnOnce(&Team) -> Result<T>) -> T {
    let run = async {
        let team = Team::start(mounts).await?;
        let result = check(&team).await?;
        team.stop().await.map(|()| result)
    };
    in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{mounts} mounts: {error:?}"))
}

fn with_two_and_eight_mounts(check: impl AsyncFn(&Team) -> Result<()>) {
    for mounts in [2, 8] {
        with_mounts(mounts, &check);
    }
}

#[test]
fn contended_appends_need_one_commit_per_fifty() {
    const PER_TICK: u64 = 10;
    with_two_and_eight_mounts(async |team| {
        let append = async |dfs: &Dfs, file: &File, call| {
            for record in call * PER_TICK..(call + 1) * PER_TICK {
                let _pinned = dfs.pin_token(file.inode(), Use::Append).await?;
                file.append_buffered(u64::to_le_bytes(record).to_vec().into()).await?;
            }
            Ok(())
        };
        let (per_commit, calls) = team.compete(append).await?;
        let mut records: Vec<_> = team.content().await?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        records.sort_unstable();
        ensure!(records.into_iter().eq(0..calls * PER_TICK), "records are missing or repeated");
        ensure!(per_commit * PER_TICK as f64 >= 50.0, "{per_commit} calls per commit");
        Ok(())
    });
}

fn counter(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

async fn increment_under_lock(dfs: &Dfs, file: &File) -> Result<()> {
    let owner = LockOwner { space: LockSpace::Whole, number: 1 };
    let claim = LockClaim { owner, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };
    let (session, inode) = (dfs.lock_session().await?, file.inode());
    loop {
        let chance = dfs.await_lock(session, inode, claim, false).await?;
        if chance == Chance::NotYet {
            continue;
        }
        match dfs.lock_in_turn(session, inode, claim, chance).await {
            Err(error) if error.kind == ErrorKind::WouldBlock => {}
            Ok(true) if chance == Chance::Now => break dfs.stop_waiting(session, inode, claim),
            locked => break locked.map(drop)?,
        }
    }
    let pinned = dfs.pin_token(inode, Use::Read(0, 8)).await?;
    let next = counter(&file.read(0, 8).await?) + 1;
    drop(pinned);
    let pinned = dfs.pin_token(inode, Use::Write(0, 8)).await?;
    file.write(0, next.to_le_bytes().to_vec().into()).await?;
    drop(pinned);
    dfs.sync_changes(|_| true).await?;
    Ok(dfs.unlock(session, inode, owner, claim.range).await?)
}

#[test]
fn contended_updates_under_a_lock_need_less_than_two_commits_each() {
    with_two_and_eight_mounts(async |team| {
        let (per_commit, calls) = team.compete(async |dfs, file, _| increment_under_lock(dfs, file).await).await?;
        ensure!(counter(&team.content().await?) == calls, "updates were lost");
        // Each unlock stores the update. Without turns, each lock and each unlock would commit too.
        ensure!(per_commit > 0.5, "{per_commit} updates per commit");
        Ok(())
    });
}

#[test]
fn contended_updates_that_reopen_the_file_need_less_than_two_commits_each() {
    with_two_and_eight_mounts(async |team| {
        let update = async |dfs: &Dfs, _: &File, _| {
            // The kernel's calls for the path.
            sleep(2 * TICK).await;
            let inode = dfs.lookup(&ROOT, InodeId::ROOT, &name("file")).await?.inode;
            let file = dfs.open(&ROOT, inode, OpenMode::READ_WRITE).await?;
            increment_under_lock(dfs, &file).await?;
            Ok(file.settle().await?)
        };
        let (per_commit, calls) = team.compete(update).await?;
        ensure!(counter(&team.content().await?) == calls, "updates were lost");
        // Each close commits. Without turns, so would each lock and each unlock.
        ensure!(per_commit > 0.5, "{per_commit} updates per commit");
        Ok(())
    });
}

#[test]
fn passing_a_file_on_needs_one_commit_per_step_and_no_timer() {
    const FILES: u32 = 200;
    let run = async {
        let team = Team::start(2).await?;
        let (producer, consumer, dir) = (&team.members[0].0, &team.members[1].0, team.dir);
        let (before, mut longest) = (log_index(&team.bed).await?, Duration::ZERO);
        for number in 0..FILES {
            let (text, begun) = (number.to_string(), Instant::now());
            let file = open_or_create(producer, dir, "new", OpenMode::READ_WRITE).await?;
            file.write(0, text.clone().into()).await?;
            file.settle().await?;
            drop(file);
            producer.rename(&ROOT, dir, &name("new"), dir, &name(&text), RenameMode::Replace).await?;
            ensure!(read(consumer, dir, &text).await? == text, "file {number} differs");
            consumer.unlink(&ROOT, dir, &name(&text)).await?;
            // The first file waits for the datanodes to register.
            if number > 0 {
                longest = longest.max(begun.elapsed());
            }
        }
        let commits = log_index(&team.bed).await? - before;
        println!("{commits} commits; the longest pass took {longest:?}");
        // The create, the data, the rename and the removal, and occasionally the return of a delegation.
        ensure!(commits as f64 <= 4.3 * f64::from(FILES), "{commits} commits");
        // Virtual time. The shortest timer on this path repeats a recall.
        ensure!(longest < Duration::from_millis(100), "a pass took {longest:?}");
        team.stop().await
    };
    in_virtual_time(Box::pin(run)).unwrap();
}

#[test]
fn changes_of_different_names_by_two_mounts_need_one_commit_per_three() {
    with_mounts(2, async |team| {
        let change = async |dfs: &Dfs, _: &File, call| {
            for number in 0..2 {
                let (first, second) = (format!("{call}-{number}"), name(&format!("{call}+{number}")));
                create(dfs, team.dir, &first).await?;
                dfs.rename(&ROOT, team.dir, &name(&first), team.dir, &second, RenameMode::NoReplace).await?;
                dfs.unlink(&ROOT, team.dir, &second).await?;
            }
            Ok(())
        };
        let (per_commit, _) = team.compete(change).await?;
        ensure!(team.bed.observer.read_dir(&ROOT, team.dir, 0, 1, false).await?.entries.is_empty(), "a name is left");
        // A call has six changes. The exclusive ones and the closes wait, mostly for the journal.
        ensure!(per_commit * 6.0 >= 3.0, "{per_commit} calls per commit");
        Ok(())
    });
}

/// Cuts the leader off and restarts it, three times. Returns the violations.
fn under_leader_kills(recalls: bool) -> Vec<String> {
    let run = async {
        let mut bed = Bed::start(1).await?;
        let registers = Registers::start(&bed, 1, Duration::from_millis(60), recalls).await?;
        for _ in 0..3 {
            sleep(Duration::from_secs(2)).await;
            let leader = bed.leader().await;
            for machine in bed.machines() {
                bed.fabric.cut(bed.nodes[leader].ip, machine);
                bed.fabric.cut(machine, bed.nodes[leader].ip);
            }
            sleep(Duration::from_secs(3)).await;
            bed.stop_node(leader).await;
            bed.make_whole();
        }
        let (calls, violations) = registers.finish().await?;
        ensure!(calls > 300, "only {calls} calls succeeded");
        bed.stop().await.map(|()| violations)
    };
    in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"))
}

#[test]
fn open_files_are_linearizable_under_leader_kills() {
    assert_eq!(under_leader_kills(true), [""; 0]);
}

#[test]
fn open_files_are_not_linearizable_without_recalls() {
    assert_ne!(under_leader_kills(false), [""; 0]);
}

#[test]
fn a_new_leader_waits_for_the_writes_of_a_mount_that_is_cut_off() {
    let run = async {
        let mut bed = Bed::start(1).await?;
        let (writer, reader) = (mount(&bed, 8).await?, mount(&bed, 9).await?);
        sleep(Duration::from_secs(1)).await;
        let file = open_or_create(&writer, InodeId::ROOT, "file", OpenMode::WRITE).await?;
        let pinned = writer.pin_token(file.inode(), Use::WRITE_ALL).await?;
        file.write(0, "buffered".into()).await?;
        drop(pinned);
        crate::faults::part(&bed, &[crate::bed::ip(3, 8)], &bed.machines(), true, true);
        bed.stop_node(bed.leader().await).await;
        let read = async {
            let open = reader.open(&ROOT, file.inode(), OpenMode::READ).await?;
            let _pinned = reader.pin_token(file.inode(), Use::READ_ALL).await?;
            open.read(0, 100).await
        };
        let mend = async {
            sleep(Duration::from_secs(7)).await;
            bed.fabric.mend_all();
        };
        ensure!(tokio::join!(read, mend).0? == "buffered");
        bed.stop().await
    };
    in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}
