//! The results of a test run, as text.

use std::fmt;
use std::time::Duration;

#[derive(PartialEq)]
pub enum Verdict {
    Passed,
    /// The check did not run, because it has passed with the same inputs.
    Unchanged,
    /// No test failed, but some cannot run on this machine. Has a line for each of those.
    Incomplete(String),
    Failed(String),
}

impl Verdict {
    pub fn word(&self) -> &'static str {
        match self {
            Verdict::Passed => "ok",
            Verdict::Unchanged => "unchanged",
            Verdict::Incomplete(_) => "skipped",
            Verdict::Failed(_) => "FAILED",
        }
    }
}

pub struct Outcome {
    pub suite: &'static str,
    pub name: String,
    pub time: Duration,
    pub verdict: Verdict,
}

impl Outcome {
    pub fn has_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Failed(_))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<7} {:>6.1} s  {}: {}", self.verdict.word(), self.time.as_secs_f64(), self.suite, self.name)?;
        match &self.verdict {
            Verdict::Incomplete(reasons) | Verdict::Failed(reasons) => {
                reasons.lines().try_for_each(|reason| write!(f, "\n        {reason}"))
            }
            Verdict::Passed | Verdict::Unchanged => Ok(()),
        }
    }
}

/// The time since the start of the run, as minutes and seconds.
pub fn clock(elapsed: Duration) -> String {
    format!("{:>3}:{:02}", elapsed.as_secs() / 60, elapsed.as_secs() % 60)
}

/// The line for a check that has just ended. `left` counts the unfinished checks of its step, if they are known.
pub fn progress(elapsed: Duration, left: Option<usize>, outcome: &Outcome) -> String {
    format!("{} {:>8}  {outcome}", clock(elapsed), left.map_or(String::new(), |left| format!("{left} left")))
}

/// A row for each suite, and then the checks that failed or skipped tests.
pub fn summary(outcomes: &[Outcome], elapsed: Duration) -> String {
    let mut suites: Vec<_> = outcomes.iter().map(|outcome| outcome.suite).collect();
    suites.sort_unstable();
    suites.dedup();
    let mut lines = vec![format!(
        "\n{:<12}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "suite", "ok", "unchanged", "skipped", "failed", "seconds"
    )];
    for suite in suites {
        let own = || outcomes.iter().filter(|outcome| outcome.suite == suite);
        let counts = ["ok", "unchanged", "skipped", "FAILED"]
            .map(|word| format!("{:>10}", own().filter(|outcome| outcome.verdict.word() == word).count()));
        let seconds = own().map(|outcome| outcome.time).sum::<Duration>().as_secs_f64();
        lines.push(format!("{suite:<12}{}{seconds:>10.0}", counts.concat()));
    }
    lines
        .push(format!("The run took {:.0} s. Checks run side by side, so their times overlap.", elapsed.as_secs_f64()));
    let is_notable = |outcome: &&Outcome| matches!(outcome.verdict, Verdict::Incomplete(_) | Verdict::Failed(_));
    lines.extend(outcomes.iter().filter(is_notable).map(Outcome::to_string));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_has_the_time_of_the_run_and_the_number_of_checks_left() {
        let outcome = Outcome { suite: "unit", name: "a".to_owned(), time: Duration::ZERO, verdict: Verdict::Passed };
        assert_eq!(
            progress(Duration::from_secs(605), Some(42), &outcome),
            " 10:05  42 left  ok         0.0 s  unit: a"
        );
    }

    #[test]
    fn the_summary_has_the_counts_and_time_of_each_suite_and_every_failure() {
        let outcome = |suite, name: &str, seconds, verdict| Outcome {
            suite,
            name: name.to_owned(),
            time: Duration::from_secs(seconds),
            verdict,
        };
        let outcomes = [
            outcome("unit", "a", 2, Verdict::Passed),
            outcome("cluster", "b", 0, Verdict::Unchanged),
            outcome("unit", "c", 3, Verdict::Failed("see c.log".to_owned())),
        ];
        let expected = "
suite               ok unchanged   skipped    failed   seconds
cluster              0         1         0         0         0
unit                 1         0         0         1         5
The run took 4 s. Checks run side by side, so their times overlap.
FAILED     3.0 s  unit: c
        see c.log";
        assert_eq!(summary(&outcomes, Duration::from_secs(4)), expected);
    }
}
