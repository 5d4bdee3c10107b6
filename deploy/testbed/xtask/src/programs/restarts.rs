//! Runs a program while the mount's worker is replaced again and again.

use std::fs::{self, File};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::worker_of;
use rustix::process::{Signal, kill_process, test_kill_process};

use super::run::Output;
use super::{Check, Place};

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restart {
    /// A hand-over every second; no program may fail
    HandOver,
    /// SIGKILL every few seconds; a program may fail, but must not hang or read wrong data
    Kill,
}

pub const PROGRAMS: [&str; 5] = ["git", "sqlite-delete", "sqlite-wal", "fio", "fsx"];

const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

const EXIT_WAIT: Duration = Duration::from_secs(30);

/// One run of the program for each. The supervisor gives up on workers that keep dying within a second.
const KILL_EVERY_MS: [u64; 3] = [1200, 2000, 3500];

/// How the programs report a failed call, and how they report a hang or wrong data.
const ERRORS: [&str; 6] = ["Input/output error", "value: EIO", "Stale file handle", "SIGBUS", "signal=7", "signal 7"];
const VIOLATIONS: [&str; 6] =
    ["did not end in time", "cannot be killed", "miscompare", "Size error", "verify failed", "verify: bad"];

pub(super) fn run(name: &str, check: Check, place: &Place) -> Result<String> {
    match place.options.restart {
        Some(Restart::HandOver) => {
            let dir = place.mounted.dir.to_str().context("the mount point is not UTF-8")?;
            let hand_over = || place.cluster.run(["mount", "--hand-over", dir]).map(drop);
            let (said, count) = repeating(HAND_OVER_EVERY, hand_over, || check(place))?;
            Ok(format!("{}, {count} hand-overs", said?))
        }
        // The SQLite checks kill the worker themselves, and then verify the database.
        Some(Restart::Kill) if !name.starts_with("sqlite") => under_kills(check, place),
        _ => check(place),
    }
}

fn under_kills(check: Check, place: &Place) -> Result<String> {
    let (mut kills, mut failures) = (0, 0);
    for every_ms in KILL_EVERY_MS {
        let round = Place {
            dir: place.dir.join(every_ms.to_string()),
            local: place.local.clone(),
            logs: place.logs.clone(),
            ..*place
        };
        fs::create_dir(&round.dir)?;
        let before = losses(place)?;
        let kill = || kill_worker(place).and_then(|()| losses(place)).map(drop);
        let (result, count) = repeating(Duration::from_millis(every_ms), kill, || check(&round))?;
        kills += count;
        if let Err(error) = result {
            // A program that cannot find a lost file reports that with its own message.
            let is_reported = says(&error, &ERRORS) || losses(place)? != before;
            if says(&error, &VIOLATIONS) || !is_reported {
                return Err(error);
            }
            failures += 1;
        }
        clear_sync_error(place)?;
    }
    Ok(format!("{kills} kills, {failures} of {} runs got an error", KILL_EVERY_MS.len()))
}

/// Searches the whole output, because fio prints its errors before pages of statistics.
fn says(error: &anyhow::Error, words: &[&str]) -> bool {
    let text = format!("{error:#}\n{}", error.downcast_ref::<Output>().map_or("", |output| &output.0));
    words.iter().any(|word| text.contains(word))
}

/// Runs `work`, and meanwhile `disturb` after each pause. Also returns how often it did.
fn repeating<T>(
    pause: Duration,
    disturb: impl Fn() -> Result<()> + Send,
    work: impl FnOnce() -> T,
) -> Result<(T, u32)> {
    std::thread::scope(|scope| {
        let (working, ended) = channel::<()>();
        let disturbing = scope.spawn(move || -> Result<u32> {
            let mut count = 0;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                disturb()?;
                count += 1;
            }
            Ok(count)
        });
        let result = work();
        drop(working);
        Ok((result, disturbing.join().expect("the thread does not panic")?))
    })
}

/// Waits until the worker is gone, because the kernel fails a request that a dying worker still takes.
pub(super) fn kill_worker(place: &Place) -> Result<()> {
    let worker = place.mounted.supervisor.and_then(worker_of).context("the mount has no worker")?;
    kill_process(worker, Signal::KILL)?;
    let start = Instant::now();
    while test_kill_process(worker).is_ok() {
        ensure!(start.elapsed() < EXIT_WAIT, "the killed worker did not end in time");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// After a loss, the next sync of the mount, and that of each affected file and directory, fails once.
pub(super) fn clear_sync_error(place: &Place) -> Result<()> {
    let entries = fs::read_dir(&place.dir)?.flatten().map(|entry| entry.path());
    for path in [place.mounted.dir.clone(), place.dir.clone()].into_iter().chain(entries) {
        let file = File::open(&path)?;
        // If the kernel could not write back a mapping, it first reports its own error without asking the mount.
        let attempts = if path.is_dir() { 2 } else { 3 };
        ensure!((0..attempts).any(|_| file.sync_all().is_ok()), "syncs of {} keep failing", path.display());
    }
    Ok(())
}

/// Also waits until a worker serves.
fn losses(place: &Place) -> Result<Vec<u8>> {
    let mut value = [0; 4096];
    let len = rustix::fs::getxattr(&place.mounted.dir, "system.dfs.losses", &mut value[..])
        .context("read the mount's losses")?;
    Ok(value[..len].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_found_above_the_lines_that_the_error_shows() {
        let output = Output(format!("verify failed\n{}", "statistics\n".repeat(100)));
        let error = anyhow::anyhow!(output).context("fio ended").context("on the mount");
        assert!(!format!("{error:#}").contains("verify failed"));
        assert!(says(&error, &VIOLATIONS) && !says(&error, &ERRORS));
    }
}
