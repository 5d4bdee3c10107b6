//! The progress lines of the commands that wait for the datanodes.

use std::time::{Duration, Instant};

use dfs_cli::output::Output;

#[derive(Default)]
pub struct Progress {
    told: Option<Instant>,
}

impl Progress {
    /// Prints at most one line a second on a terminal, and one every ten seconds elsewhere.
    pub fn note(&mut self, out: &Output, line: String) {
        let every = Duration::from_secs(if out.stderr_is_terminal { 1 } else { 10 });
        if self.told.is_none_or(|told| told.elapsed() >= every) {
            out.note(line);
            self.told = Some(Instant::now());
        }
    }
}
