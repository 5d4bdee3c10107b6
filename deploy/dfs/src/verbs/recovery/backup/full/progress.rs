//! The progress of a backup, a verification or a restore: one line on a terminal, and otherwise a line every ten seconds.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dfs_backup::Progress;
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::transfer::progress::{LINE_INTERVAL, TICK};
use dfs_cli::units;
use indicatif::{ProgressBar, ProgressFinish};

/// Runs `work` until it ends or the user interrupts it.
pub async fn show<T>(
    context: &Context,
    counts: &Progress,
    work: impl Future<Output = dfs_client::Result<T>>,
) -> Result<T> {
    let (out, start, mut work) = (&context.out, Instant::now(), Box::pin(work));
    let is_shown = out.stderr_is_terminal && !out.quiet && !out.json;
    let bar = is_shown.then(|| ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear));
    loop {
        tokio::select! {
            done = &mut work => return Ok(done?),
            () = context.interrupt.cancelled() => return Err(Failure::interrupted()),
            () = tokio::time::sleep(if is_shown { TICK } else { LINE_INTERVAL }) => {}
        }
        let bytes = [&counts.total_bytes, &counts.done_bytes, &counts.transferred_bytes];
        let line = line(bytes.map(|count| count.load(Ordering::Relaxed)), start.elapsed());
        match &bar {
            Some(bar) => bar.set_message(line),
            None => out.note(line),
        }
    }
}

fn line([total, done, transferred]: [u64; 3], elapsed: Duration) -> String {
    if total == 0 {
        return format!("processing the metadata, {}", units::duration(elapsed));
    }
    let (percent, rate) = ((100.0 * done as f64 / total as f64) as u8, transferred as f64 / elapsed.as_secs_f64());
    let [total, done, transferred, rate] = [total, done, transferred, rate as u64].map(units::human);
    format!("{percent}%  {done} of {total}  {transferred} transferred  {rate}/s")
}
