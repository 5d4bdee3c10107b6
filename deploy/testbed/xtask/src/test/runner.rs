//! Runs checks side by side, each as a process with its own log, and skips those that have passed with the same inputs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::records::Records;
use super::report::{self, Outcome, Verdict};
use crate::programs::run::wait;

/// Names the file to which a test adds a line if it cannot run on this machine. See `skip_test` in dfs-rpc.
pub const SKIPPED_TESTS_VARIABLE: &str = "DFS_TEST_SKIPPED";

/// How much of a failed check's log is printed.
const LOG_LINES: usize = 120;

pub struct Check {
    pub suite: &'static str,
    /// Unique in the suite.
    pub name: String,
    pub command: Command,
    /// The files that decide its result.
    pub inputs: Vec<PathBuf>,
}

#[derive(Clone, Copy)]
pub struct Rules {
    /// Skip the checks that have passed with the same inputs.
    pub trusts_records: bool,
    /// Start further checks after a failure.
    pub keeps_going: bool,
    /// Let a check pass although some of its tests cannot run on this machine.
    pub allows_skips: bool,
    /// For one check.
    pub deadline: Duration,
}

pub struct Runner {
    records: Records,
    rules: Rules,
    logs: PathBuf,
    start: Instant,
    has_stopped: AtomicBool,
    outcomes: Mutex<Vec<Outcome>>,
}

impl Runner {
    pub fn new(records: Records, rules: Rules, logs: &Path) -> Result<Runner> {
        fs::create_dir_all(logs).with_context(|| logs.display().to_string())?;
        Ok(Runner {
            records,
            rules,
            logs: logs.to_owned(),
            start: Instant::now(),
            has_stopped: AtomicBool::new(false),
            outcomes: Mutex::default(),
        })
    }

    /// Whether a failure has ended the run. Checks that were running then still finish, so that they clean up.
    pub fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Relaxed)
    }

    /// Runs work that checks depend on, such as a build. Returns `None` if it fails, or if the run has stopped.
    pub fn prepare<T>(&self, name: &str, work: impl FnOnce() -> Result<T>) -> Option<T> {
        if self.has_stopped() {
            return None;
        }
        let start = Instant::now();
        let result = work();
        let verdict = result.as_ref().map_or_else(|error| Verdict::Failed(format!("{error:#}")), |_| Verdict::Passed);
        self.report(Outcome { suite: "prepare", name: name.to_owned(), time: start.elapsed(), verdict }, None);
        result.ok()
    }

    /// Reports a check that cannot run on this machine.
    pub fn skip(&self, check: Check, reason: &anyhow::Error) {
        let verdict = self.incomplete(format!("{reason:#}"));
        self.report(Outcome { suite: check.suite, name: check.name, time: Duration::ZERO, verdict }, None);
    }

    /// Prints which step of the run begins.
    pub fn announce(&self, (step, steps): (usize, usize), title: &str) {
        if !self.has_stopped() {
            eprintln!("\n{} step {step} of {steps}: {title}", report::clock(self.start.elapsed()));
        }
    }

    /// Runs the checks side by side.
    ///
    /// One thread in five takes checks from the front, and the others from the back. If the checks that compute
    /// come first, they thus run beside those that mostly wait. The longest checks belong at the two ends.
    pub fn run(&self, checks: Vec<Check>, at_once: usize) {
        let left = AtomicUsize::new(checks.len());
        let queue = Mutex::new(checks.into_iter());
        let next = |thread| {
            let mut queue = queue.lock().expect("taking a check does not panic");
            if thread % 5 == 0 { queue.next() } else { queue.next_back() }
        };
        std::thread::scope(|scope| {
            for thread in 0..at_once {
                let left = &left;
                scope.spawn(move || {
                    while let Some(check) = next(thread).filter(|_| !self.has_stopped()) {
                        let outcome = self.outcome_of(check);
                        self.report(outcome, Some(left.fetch_sub(1, Ordering::Relaxed) - 1));
                    }
                });
            }
        });
    }

    /// Runs `work`, and beside it the checks that it sends, `at_once` at a time. Returns when all have ended.
    pub fn run_beside<T>(&self, at_once: usize, work: impl FnOnce(&dyn Fn(Check)) -> T) -> T {
        let (sender, checks) = mpsc::channel();
        let checks = Mutex::new(checks);
        let next = || checks.lock().expect("taking a check does not panic").recv().ok();
        std::thread::scope(|scope| {
            for _ in 0..at_once {
                let checks = std::iter::from_fn(next).filter(|_| !self.has_stopped());
                scope.spawn(|| checks.for_each(|check| self.report(self.outcome_of(check), None)));
            }
            work(&move |check| sender.send(check).expect("the receiver outlives the work"))
        })
    }

    /// Returns the outcomes since the last call.
    pub fn take_outcomes(&self) -> Vec<Outcome> {
        std::mem::take(&mut self.outcomes.lock().expect("reporting does not panic"))
    }

    fn report(&self, outcome: Outcome, left: Option<usize>) {
        if outcome.verdict != Verdict::Unchanged {
            eprintln!("{}", report::progress(self.start.elapsed(), left, &outcome));
        }
        self.has_stopped.fetch_or(outcome.has_failed() && !self.rules.keeps_going, Ordering::Relaxed);
        self.outcomes.lock().expect("reporting does not panic").push(outcome);
    }

    fn incomplete(&self, reasons: String) -> Verdict {
        match self.rules.allows_skips {
            true => Verdict::Incomplete(reasons),
            false => Verdict::Failed(format!("--all must run every test, but these cannot run here:\n{reasons}")),
        }
    }

    fn outcome_of(&self, mut check: Check) -> Outcome {
        let start = Instant::now();
        let verdict = self.judge(&mut check).unwrap_or_else(|error| Verdict::Failed(format!("{error:#}")));
        Outcome { suite: check.suite, name: check.name, time: start.elapsed(), verdict }
    }

    fn judge(&self, check: &mut Check) -> Result<Verdict> {
        let id = format!("{}-{}", check.suite, check.name).replace("::", ".").replace([' ', '/'], "-");
        let [log, skipped] = ["log", "skipped"].map(|extension| self.logs.join(format!("{id}.{extension}")));
        check.command.env(SKIPPED_TESTS_VARIABLE, &skipped);
        let key = self.records.key(&check.command, &check.inputs)?;
        if self.rules.trusts_records && self.records.has_passed(&id, key) {
            return Ok(Verdict::Unchanged);
        }
        self.records.remove(&id)?;
        fs::write(&skipped, "")?;
        let ended = self.execute(&mut check.command, &log);
        let reasons = fs::read_to_string(&skipped)?;
        fs::remove_file(&skipped)?;
        if let Err(error) = ended {
            eprintln!("{}", tail(&String::from_utf8_lossy(&fs::read(&log)?), LOG_LINES));
            bail!("{error:#}; see {}", log.display());
        }
        // An input that changed during the check may have been read in either state.
        if reasons.is_empty() && self.records.key(&check.command, &check.inputs)? == key {
            self.records.add(&id, key)?;
        }
        Ok(if reasons.is_empty() { Verdict::Passed } else { self.incomplete(reasons) })
    }

    fn execute(&self, command: &mut Command, log: &Path) -> Result<()> {
        let log = File::create(log)?;
        let mut child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let Some(status) = wait(&mut child, Instant::now() + self.rules.deadline)? else {
            child.kill()?;
            child.wait()?;
            bail!("killed after {} s", self.rules.deadline.as_secs());
        };
        ensure!(status.success(), "{status}");
        Ok(())
    }
}

fn tail(text: &str, count: usize) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENIENT: Rules =
        Rules { trusts_records: false, keeps_going: true, allows_skips: true, deadline: Duration::from_secs(600) };

    struct Bed(tempfile::TempDir);

    fn words(runner: Runner) -> Vec<&'static str> {
        runner.take_outcomes().iter().map(|outcome| outcome.verdict.word()).collect()
    }

    impl Bed {
        fn new() -> Bed {
            let bed = Bed(tempfile::tempdir().unwrap());
            ["a", "b"].into_iter().for_each(|name| bed.write(name, "true"));
            bed
        }

        fn write(&self, name: &str, script: &str) {
            // A rename makes the change visible even within one tick of the file system's clock.
            fs::write(self.0.path().join("new"), script).unwrap();
            fs::rename(self.0.path().join("new"), self.0.path().join(name)).unwrap();
        }

        fn check(&self, script: &str) -> Check {
            let mut command = Command::new("sh");
            command.arg(script).current_dir(self.0.path());
            Check { suite: "suite", name: script.to_owned(), command, inputs: vec![self.0.path().join(script)] }
        }

        fn runner(&self, rules: Rules) -> Runner {
            let records = Records::open(&self.0.path().join("records"), String::new()).unwrap();
            Runner::new(records, rules, &self.0.path().join("logs")).unwrap()
        }

        /// Runs the scripts `a` and `b` as checks, and returns the first words of their verdicts.
        fn run_by(&self, rules: Rules) -> Vec<&'static str> {
            let runner = self.runner(rules);
            runner.run(vec![self.check("a"), self.check("b")], 1);
            words(runner)
        }

        fn run(&self, trusts_records: bool) -> Vec<&'static str> {
            self.run_by(Rules { trusts_records, ..LENIENT })
        }
    }

    #[test]
    fn nothing_starts_after_a_failure_unless_the_run_keeps_going() {
        let bed = Bed::new();
        bed.write("a", "false");
        let runner = bed.runner(Rules { keeps_going: false, ..LENIENT });
        runner.run(vec![bed.check("a"), bed.check("b")], 1);
        runner.run_beside(1, |send| send(bed.check("b")));
        assert_eq!(runner.prepare("a build", || Ok(())), None);
        assert_eq!(words(runner), ["FAILED"]);
    }

    #[test]
    fn a_test_that_cannot_run_fails_a_run_that_allows_no_skips() {
        let bed = Bed::new();
        bed.write("a", "echo 'no IPv6' >>\"$DFS_TEST_SKIPPED\"");
        for (allows_skips, word) in [(true, "skipped"), (false, "FAILED")] {
            let runner = bed.runner(Rules { allows_skips, ..LENIENT });
            runner.run(vec![bed.check("a")], 1);
            runner.skip(bed.check("b"), &anyhow::anyhow!("it needs root"));
            assert_eq!(words(runner), [word, word]);
        }
    }

    #[test]
    fn a_run_continues_after_a_failure_and_the_next_repeats_only_what_failed_or_changed() {
        let bed = Bed::new();
        bed.write("a", "test -e repaired");
        assert_eq!(bed.run(true), ["FAILED", "ok"]);
        bed.write("repaired", "");
        assert_eq!(bed.run(true), ["ok", "unchanged"]);
        bed.write("b", "true # edited");
        assert_eq!(bed.run(true), ["unchanged", "ok"]);
    }

    #[test]
    fn a_run_that_trusts_no_record_repeats_everything_and_its_failure_ends_the_record() {
        let bed = Bed::new();
        bed.write("a", "test ! -e broken");
        assert_eq!(bed.run(true), ["ok", "ok"]);
        bed.write("broken", "");
        assert_eq!(bed.run(false), ["FAILED", "ok"]);
        assert_eq!(bed.run(true), ["FAILED", "unchanged"]);
    }

    #[test]
    fn a_check_is_not_recorded_if_it_skipped_a_test_or_its_input_changed_meanwhile() {
        let (bed, edits_itself) = (Bed::new(), "echo true >other; mv other b");
        bed.write("a", "echo 'no IPv6' >>\"$DFS_TEST_SKIPPED\"");
        for _ in 0..2 {
            bed.write("b", edits_itself);
            assert_eq!(bed.run(true), ["skipped", "ok"]);
        }
    }

    #[test]
    fn a_check_runs_while_the_work_that_sent_it_continues() {
        let bed = Bed::new();
        bed.write("a", "touch ran");
        let runner = bed.runner(LENIENT);
        runner.run_beside(1, |send| {
            send(bed.check("a"));
            let has_run = || Ok(bed.0.path().join("ran").exists());
            dfs_cluster::fault::poll_until(Duration::from_secs(600), "the check has run", has_run).unwrap();
            send(bed.check("b"));
        });
        assert_eq!(words(runner), ["ok", "ok"]);
    }

    #[test]
    fn a_check_that_hangs_is_killed() {
        let bed = Bed::new();
        ["a", "b"].into_iter().for_each(|name| bed.write(name, "exec sleep 1000"));
        assert_eq!(bed.run_by(Rules { deadline: Duration::from_millis(50), ..LENIENT }), ["FAILED", "FAILED"]);
    }
}
