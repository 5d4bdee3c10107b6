//! Kills SQLite, or the mount below it, in the middle of its work.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Place;
use super::restarts::{Restart, clear_sync_error, kill_worker};
use super::run::{kill_group, run};

/// The number of kills in each check.
const ROUNDS: u64 = 3;

/// The number of rows that are acknowledged before each kill.
const ROWS: u64 = 25;

/// Enough for the rounds to take several seconds.
const ROWS_UNDER_HAND_OVERS: u64 = 200;

/// The cluster's own mount, which can be killed and restarted.
const MOUNT: &str = "m1";

/// The deadline for one row, and for a check. It is far longer than either takes.
const DEADLINE: Duration = Duration::from_secs(60);

/// What is killed just before the program.
#[derive(Clone, Copy)]
enum Victim {
    Nothing,
    /// The cluster's own mount.
    Mount,
    Worker,
}

pub fn rollback_journal(place: &Place) -> Result<String> {
    killed_in_mid_write(place, "DELETE")
}

/// WAL mode maps shared memory beside the database, which works on a single mount.
pub fn write_ahead_log(place: &Place) -> Result<String> {
    killed_in_mid_write(place, "WAL")
}

fn killed_in_mid_write(place: &Place, mode: &str) -> Result<String> {
    let victim = if place.options.restart == Some(Restart::Kill) { Victim::Worker } else { Victim::Nothing };
    let rows = killed_again_and_again(place, &place.dir, mode, victim)?;
    if place.options.restart.is_some() {
        return Ok(format!("{rows} rows, {ROUNDS} kills"));
    }
    let dir = place.cluster.mount(0).join(format!("sqlite-{mode}"));
    fs::create_dir(&dir)?;
    let below = killed_again_and_again(place, &dir, mode, Victim::Mount)?;
    Ok(format!("{} rows, {} kills", rows + below, 2 * ROUNDS))
}

/// Checks after each SIGKILL that the database is intact and has every acknowledged row. Returns the number of rows.
fn killed_again_and_again(place: &Place, dir: &Path, mode: &str, victim: Victim) -> Result<u64> {
    let database = dir.join("test.db");
    let mut acknowledged = 0;
    for round in 0..ROUNDS {
        acknowledged = insert_until_killed(place, &database, mode, acknowledged + 1, victim)
            .with_context(|| format!("round {round} of journal mode {mode}"))?;
        match victim {
            Victim::Nothing => {}
            Victim::Mount => place.cluster.start(MOUNT)?,
            Victim::Worker => {
                clear_sync_error(place)?;
                // The supervisor gives up on workers that keep dying within a second.
                std::thread::sleep(Duration::from_secs(1));
            }
        }
        let mut check = Command::new("sqlite3");
        check.arg(&database).arg("PRAGMA journal_mode; PRAGMA integrity_check; SELECT max(n), count(*) FROM t;");
        let said = run(&format!("sqlite-{mode}-{round}"), &place.logs, &mut check, DEADLINE)?;
        let lines: Vec<&str> = said.lines().collect();
        ensure!(lines.len() == 3 && lines[0].eq_ignore_ascii_case(mode) && lines[1] == "ok", "sqlite3 says:\n{said}");
        let numbers = lines[2].split_once('|').context("two numbers")?;
        let (last, rows): (u64, u64) = (numbers.0.parse()?, numbers.1.parse()?);
        ensure!(last == rows, "{rows} rows up to number {last}: one in between is missing");
        ensure!(last >= acknowledged, "{acknowledged} rows were acknowledged and {last} are there");
        // The row in flight may have been committed.
        acknowledged = last;
    }
    Ok(acknowledged)
}

/// Inserts rows from number `first` on, and then kills the victim and the program while a row is in flight. Returns the
/// last acknowledged number.
fn insert_until_killed(place: &Place, database: &Path, mode: &str, first: u64, victim: Victim) -> Result<u64> {
    let mut command = Command::new("stdbuf");
    // Without line buffering, the acknowledgements would arrive in blocks of 4 KiB.
    command.args(["--output=L", "sqlite3", "-bail"]).arg(database).process_group(0);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("stdbuf and sqlite3")?;
    let mut statements = child.stdin.take().context("its input")?;
    let lines = BufReader::new(child.stdout.take().context("its output")?).lines();
    let (heard, answers) = mpsc::sync_channel(64);
    let listener = std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            if heard.send(line).is_err() {
                return;
            }
        }
    });
    let rows = if place.options.restart == Some(Restart::HandOver) { ROWS_UNDER_HAND_OVERS } else { ROWS };
    let worked = insert(&mut statements, &answers, mode, first, rows);
    // Send one more row without waiting for it.
    let under_way = worked.as_ref().map(|last| writeln!(statements, "{}", row(last + 1)));
    let killed = match victim {
        Victim::Nothing => Ok(()),
        Victim::Mount => place.cluster.kill(MOUNT),
        Victim::Worker => kill_worker(place),
    };
    let killed = killed.and(kill_group(&mut child));
    // Ignore a broken pipe on the last write, because it adds nothing to the program's replies.
    drop(under_way);
    drop(answers);
    let _ = listener.join();
    killed?;
    worked
}

fn insert(
    statements: &mut ChildStdin,
    answers: &mpsc::Receiver<String>,
    mode: &str,
    first: u64,
    rows: u64,
) -> Result<u64> {
    writeln!(statements, "PRAGMA journal_mode={mode}; PRAGMA synchronous=EXTRA;")?;
    writeln!(statements, "CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, v BLOB);")?;
    let last = first + rows - 1;
    for number in first..=last {
        writeln!(statements, "{}", row(number))?;
        wait_for(answers, &format!("stored {number}"))?;
    }
    Ok(last)
}

fn row(number: u64) -> String {
    format!("INSERT INTO t VALUES({number}, randomblob(6000)); SELECT 'stored {number}';")
}

fn wait_for(answers: &mpsc::Receiver<String>, wanted: &str) -> Result<()> {
    let end = Instant::now() + DEADLINE;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        let line = answers.recv_timeout(left).with_context(|| format!("sqlite3 did not say `{wanted}`"))?;
        if line == wanted {
            return Ok(());
        }
    }
}
