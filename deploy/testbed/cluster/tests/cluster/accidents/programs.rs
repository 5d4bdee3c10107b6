//! Runs the programs of `accidents.py` on the first mount, and checks their work on the second.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::bed::Bed;
use crate::mounting::wait_until;

const SCRIPT: &str = include_str!("../accidents.py");
const PROGRAMS: [&str; 5] = ["saver", "logger", "locker", "sqlite", "idle-sqlite"];

/// Enough for the mount to get its delegations.
const STEPS: usize = 10;

pub struct Programs<'a> {
    bed: &'a Bed,
    name: &'a str,
    records: PathBuf,
    children: Vec<Child>,
}

fn python() -> Command {
    let mut python = Command::new("python3");
    python.args(["-S", "-c", SCRIPT]).stdin(Stdio::null());
    python
}

impl<'a> Programs<'a> {
    /// Returns when all programs are at work in a new directory with this name.
    pub fn start(bed: &'a Bed, name: &'a str) -> Programs<'a> {
        let (directory, records) = (bed.mount().join(name), bed.dir.path().join(name));
        [&directory, &records].into_iter().for_each(|new| fs::create_dir(new).unwrap());
        let spawn = |program| python().args(["run", program]).args([&directory, &records]).spawn().unwrap();
        let children = PROGRAMS.map(spawn).into();
        let programs = Programs { bed, name, records, children };
        let is_working = |program: &str| programs.steps(program) >= if program == "idle-sqlite" { 1 } else { STEPS };
        wait_until("the programs start", || PROGRAMS.into_iter().all(is_working));
        programs
    }

    fn record(&self, program: &str) -> String {
        fs::read_to_string(self.records.join(program)).unwrap_or_default()
    }

    fn steps(&self, program: &str) -> usize {
        self.record(program).lines().count()
    }

    /// Lets each program do some more steps, and requires that none has had an error, except in the call that the
    /// accident has interrupted.
    pub fn expect_to_continue(&mut self) {
        self.expect_to_continue_except(&[]);
    }

    pub fn expect_to_continue_except(&mut self, failing: &[&str]) {
        fs::write(self.records.join("after"), "").unwrap();
        for (index, program) in PROGRAMS.into_iter().enumerate().filter(|(_, program)| !failing.contains(program)) {
            let wanted = self.steps(program) + STEPS;
            let what = format!("{program} continues");
            wait_until(&what, || self.steps(program) >= wanted || self.children[index].try_wait().unwrap().is_some());
            let record = self.record(program);
            let errors: Vec<_> = record.lines().filter(|line| line.starts_with("error")).collect();
            assert!(errors.len() <= 1, "{program}: {errors:?}");
            assert_eq!(self.children[index].try_wait().unwrap(), None, "{program}");
        }
    }

    /// Requires that the programs continue, keep their lock and have lost nothing.
    pub fn expect_to_survive(mut self) {
        self.expect_to_continue();
        let locked = File::open(self.bed.cluster.mount(1).join(self.name).join("locked")).unwrap();
        assert!(matches!(locked.try_lock(), Err(fs::TryLockError::WouldBlock)), "the lock is gone");
        self.stop();
        self.expect_no_loss();
    }

    pub fn stop(&mut self) {
        ["stop", "after"].into_iter().for_each(|file| fs::write(self.records.join(file), "").unwrap());
        for child in &mut self.children {
            wait_until("a program ends", || child.try_wait().unwrap().is_some());
        }
    }

    /// Copies the records for `expect_synced_steps`, and then syncs the whole mount.
    pub fn sync(&self) {
        let synced = self.records.join("synced");
        fs::create_dir(&synced).unwrap();
        PROGRAMS.into_iter().for_each(|program| fs::write(synced.join(program), self.record(program)).unwrap());
        File::open(self.bed.mount()).unwrap().sync_all().unwrap();
    }

    /// Requires the steps from before `sync`, and those that SQLite has synced since.
    pub fn expect_synced_steps(&self) {
        let (synced, record) = (self.records.join("synced"), self.record("sqlite"));
        fs::write(synced.join("idle-sqlite"), self.record("idle-sqlite")).unwrap();
        // With a rollback journal, SQLite commits by removing the journal, and only its next transaction syncs that.
        let mut commits: Vec<_> = record.lines().filter(|line| !line.starts_with("error")).collect();
        commits.pop();
        fs::write(synced.join("sqlite"), commits.join("\n")).unwrap();
        assert_eq!(self.check(&synced), "", "synced steps are missing");
    }

    /// Describes the recorded successes that the second mount does not find. It is empty if there are none.
    pub fn missing(&self) -> String {
        self.check(&self.records)
    }

    /// Panics if a database is damaged.
    fn check(&self, records: &Path) -> String {
        let directory = self.bed.cluster.mount(1).join(self.name);
        let output = python().arg("check").arg(directory).arg(records).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{said}");
        said
    }

    /// Requires that every recorded success is there, and that the cluster warns of no loss.
    pub fn expect_no_loss(&self) {
        assert_eq!(self.missing(), "");
        let warnings = || self.bed.cluster.status().unwrap()["lost_changes"].as_array().unwrap().clone();
        assert!(warnings().iter().all(|mount| mount["count"] == 0), "{:?}", warnings());
        wait_until("the mount settles its expired session", || warnings().is_empty());
    }
}

impl Drop for Programs<'_> {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill().and_then(|()| child.wait());
        }
        if std::thread::panicking() {
            eprintln!("{}", self.bed.cluster.log_tail("m1", 40));
            // The next case must not fail for the same loss.
            let _ = self.bed.cluster.output(["clients", "--clear-losses"]);
        }
    }
}
