//! Times the steps of a test run and collects their failures.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

pub struct Steps {
    /// Whether the run continues after a failed check.
    keep_going: bool,
    times: Vec<(&'static str, Duration)>,
    checked: Vec<Result<()>>,
}

impl Steps {
    pub fn new(keep_going: bool) -> Self {
        Self { keep_going, times: Vec::new(), checked: Vec::new() }
    }

    /// Runs a step whose failure ends the run.
    pub fn step<T>(&mut self, name: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        eprintln!("== {name}");
        let start = Instant::now();
        let result = work().with_context(|| format!("{name} failed"));
        self.times.push((name, start.elapsed()));
        result
    }

    /// Runs a step that later steps do not depend on.
    pub fn check(&mut self, name: &'static str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let result = self.step(name, work);
        if !self.keep_going {
            return result;
        }
        self.checked.push(result.inspect_err(|error| eprintln!("{error:#}")));
        Ok(())
    }

    /// Prints the times, and returns the failures that did not end the run.
    pub fn finish(self) -> Result<()> {
        for (name, time) in &self.times {
            eprintln!("{name:<26} {:>7.1} s", time.as_secs_f64());
        }
        all(self.checked)
    }
}

/// Consumes all results. The error has one line for each failure.
pub fn all(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_run_that_keeps_going_reports_every_failure_at_the_end() {
        let mut steps = Steps::new(true);
        steps.check("first", || bail!("one")).unwrap();
        steps.check("second", || Ok(())).unwrap();
        steps.check("third", || bail!("three")).unwrap();
        assert_eq!(steps.finish().unwrap_err().to_string(), "first failed: one\nthird failed: three");
    }

    #[test]
    fn a_failed_check_ends_any_other_run() {
        assert!(Steps::new(false).check("first", || bail!("one")).is_err());
    }
}
