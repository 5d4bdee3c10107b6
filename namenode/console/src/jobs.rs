//! Tracks long-running work, such as repair and compaction, with its progress, rate and time left.
//!
//! All of it is derived from successive observations, so the workers report nothing to the console.

use std::collections::{BTreeMap, VecDeque};

use dfs_proto::Timestamp;
use dfs_proto::msg::admin::AdminState;
use serde::Serialize;

use crate::estimate::estimate;
use crate::events::{Event, Kind, Level};
use crate::history::per_second;
use crate::source::{Datanode, Lead, Observation};

pub const REPAIR: &str = "Repair";
const COMPACTION: &str = "Compaction";
/// The rate of a job is its mean over this time.
const RATE_WINDOW_MS: u64 = 30_000;
/// A job has stalled if it made no progress for this long, and for three of its usual steps.
const STALLED_MS: u64 = 10_000;
/// A job that says why it waits has stalled after this long without progress.
const WAITING_MS: u64 = 2000;
/// Compactions run all the time under some workloads. Only a longer one is logged.
const COMPACTION_LOGGED_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Unit {
    Bytes,
    Chunks,
}

enum Progress {
    /// All work of this kind in the leader's term.
    Counter(u64),
    /// The size of the job, or 0 if only the largest `left` tells.
    Total(u64),
}

/// One kind of work at one moment. It is idle while nothing is `left`.
struct Work {
    title: String,
    unit: Unit,
    left: u64,
    progress: Progress,
    since: Option<Timestamp>,
    note: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Job {
    pub title: String,
    unit: Unit,
    done: u64,
    left: u64,
    total: u64,
    per_s: u64,
    eta_ms: Option<u64>,
    elapsed_ms: u64,
    /// Why it waits.
    note: Option<String>,
}

#[derive(Default)]
struct Run {
    /// The counter when the work was last idle.
    base: u64,
    total: u64,
    since_ms: Option<u64>,
    /// The recent changes of `done`: the time and the new value.
    window: VecDeque<(u64, u64)>,
}

#[derive(Default)]
pub struct Jobs {
    term: u64,
    runs: BTreeMap<String, Run>,
    pub running: Vec<Job>,
}

impl Jobs {
    /// Processes an observation, and returns an event for each job that has finished.
    pub fn update(&mut self, seen: &Observation) -> Vec<Event> {
        let mut before = std::mem::take(self);
        self.term = seen.term;
        if before.term != seen.term {
            before.runs.clear();
        }
        let mut finished = Vec::new();
        let missing = seen.lead.as_ref().and_then(|lead| lead.count.as_ref()).map_or(0, |count| count.health.missing);
        for work in seen.lead.iter().flat_map(|lead| all_work(seen, lead)) {
            let mut run = before.runs.remove(&work.title).unwrap_or_default();
            let was_running = run.since_ms.is_some();
            let job = run.advance(&work, seen.at_ms);
            if work.left > 0 {
                self.running.push(job);
            } else {
                let is_notable = job.done > 0 && (job.title != COMPACTION || job.elapsed_ms >= COMPACTION_LOGGED_MS);
                finished.extend((was_running && is_notable).then(|| job.finished(seen.at_ms, missing)));
                let base = if let Progress::Counter(counter) = work.progress { counter } else { 0 };
                run = Run { base, ..Run::default() };
            }
            self.runs.insert(work.title, run);
        }
        finished
    }
}

impl Run {
    fn advance(&mut self, work: &Work, now_ms: u64) -> Job {
        let done = match work.progress {
            Progress::Counter(counter) => counter.saturating_sub(self.base),
            Progress::Total(total) => {
                self.total = self.total.max(total).max(work.left);
                self.total - work.left
            }
        };
        let since_ms = *self.since_ms.get_or_insert(work.since.map_or(now_ms, |since| since.as_millis() as u64));
        let (gained, took_ms) = self.recent_progress(done, now_ms, work.note.is_some());
        Job {
            title: work.title.clone(),
            unit: work.unit,
            done,
            left: work.left,
            total: done + work.left,
            per_s: per_second(gained, took_ms),
            eta_ms: (gained > 0).then(|| ((work.left as f64 * took_ms as f64 / gained as f64) as u64).max(1)),
            elapsed_ms: now_ms.saturating_sub(since_ms),
            note: work.note.clone(),
        }
    }

    /// Notes `done`, and returns the recent gain and the time that it took. The gain of a stalled job is 0.
    fn recent_progress(&mut self, done: u64, now_ms: u64, waits: bool) -> (u64, u64) {
        // The wait before the first progress, such as for a datanode to be declared dead, is not part of the rate.
        if done == 0 {
            self.window.clear();
        }
        if self.window.back().is_none_or(|(_, last)| *last != done) {
            self.window.push_back((now_ms, done));
        }
        // Two changes always stay, because in a large cluster some figures change only every few minutes.
        while self.window.len() > 2 && self.window[1].0.abs_diff(now_ms) > RATE_WINDOW_MS {
            self.window.pop_front();
        }
        let steps = self.window.len() - 1;
        let ((start_ms, start), (changed_ms, _)) = (self.window[0], self.window[steps]);
        let usual_ms = changed_ms.saturating_sub(start_ms) / steps.max(1) as u64;
        let limit_ms = if waits { WAITING_MS } else { STALLED_MS.max(3 * usual_ms) };
        let stalled = now_ms.saturating_sub(changed_ms) > limit_ms;
        (if stalled { 0 } else { done.saturating_sub(start) }, now_ms.saturating_sub(start_ms))
    }
}

impl Job {
    /// A repair also ends when its chunks can no longer be read, so it is no success while any are `missing`.
    fn finished(&self, at_ms: u64, missing: u64) -> Event {
        let amount = match self.unit {
            Unit::Chunks if self.done == 1 => "1 chunk".to_owned(),
            Unit::Chunks => format!("{} chunks", self.done),
            Unit::Bytes => {
                let power = (self.done.max(1024).ilog2() / 10).min(4);
                let unit = ["KiB", "MiB", "GiB", "TiB"][power as usize - 1];
                format!("{:.1} {unit}", self.done as f64 / (1u64 << (10 * power)) as f64)
            }
        };
        let took = match self.elapsed_ms.div_ceil(1000).max(1) {
            seconds @ ..120 => format!("{seconds} s"),
            seconds => format!("{} min", seconds / 60),
        };
        let (level, text) = match missing {
            1.. if self.title == REPAIR => {
                (Level::Warn, format!("Repair ended: {amount} in {took}; chunks that are still missing: {missing}"))
            }
            _ => (Level::Ok, format!("{} finished: {amount} in {took}", self.title)),
        };
        Event::new(at_ms, Kind::Job, level, text)
    }
}

impl Work {
    fn new(title: impl Into<String>, unit: Unit, left: u64, progress: Progress) -> Work {
        Work { title: title.into(), unit, left, progress, since: None, note: None }
    }
}

fn all_work(seen: &Observation, lead: &Lead) -> Vec<Work> {
    let Lead { repair, balance, compaction, .. } = lead;
    let to_copy = estimate(seen).map_or(0, |estimate| estimate.bytes_to_copy);
    let waits = repair.waits.first().filter(|_| repair.copying.is_empty()).map(|(reason, _)| reason.clone());
    let mut all = vec![
        Work { note: waits, ..Work::new(REPAIR, Unit::Bytes, to_copy, Progress::Counter(repair.copied_bytes)) },
        Work::new(COMPACTION, Unit::Chunks, compaction.under_way, Progress::Counter(compaction.done)),
    ];
    if balance.wanted.on {
        let note = balance.stuck.then(|| "no chunk of the full datanodes can be moved".to_owned());
        let progress = Progress::Counter(balance.moved_bytes);
        all.push(Work { note, ..Work::new("Balance", Unit::Bytes, balance.left_bytes, progress) });
    }
    all.extend(seen.datanodes.iter().flat_map(work_of));
    all
}

fn work_of(node: &Datanode) -> Vec<Work> {
    let name = node.name();
    let emptying = |title: &str, since, bytes| {
        let left = node.held.map_or(bytes, |held| held.bytes).max(1);
        Work {
            since: Some(since),
            ..Work::new(format!("{title} of {name}"), Unit::Bytes, left, Progress::Total(bytes))
        }
    };
    let mut all = Vec::new();
    match node.admin_state {
        AdminState::Decommissioning { since, bytes, .. } => all.push(emptying("Decommission", since, bytes)),
        AdminState::Decommissioned { since } => all.push(Work { left: 0, ..emptying("Decommission", since, 0) }),
        AdminState::Removing { since, bytes, .. } => all.push(emptying("Removal", since, bytes)),
        AdminState::Serving | AdminState::Maintenance { .. } | AdminState::Removed { .. } => {}
    }
    if !node.is_live() {
        return all;
    }
    if node.scrub.asked_s > 0 {
        let progress = Progress::Total(node.scrub.bytes);
        all.push(Work::new(format!("Scrub of {name}"), Unit::Bytes, node.scrub.left_bytes, progress));
    }
    for volume in node.volumes.iter().filter(|volume| volume.draining) {
        let title = format!("Draining {} on {name}", volume.path);
        all.push(Work::new(title, Unit::Chunks, volume.chunks, Progress::Total(0)));
    }
    all
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::admin::{Drain, Liveness};

    use super::*;
    use crate::testing::{CHUNK_BYTES, advance, cluster, count_of, lead_of};

    #[test]
    fn a_repair_has_a_rate_and_a_time_left_and_is_logged_when_it_ends() {
        let (mut jobs, mut seen) = (Jobs::default(), cluster(4, 30));
        lead_of(&mut seen).repair.copied_bytes = 7;
        assert!(jobs.update(&seen).is_empty() && jobs.running.is_empty());
        seen.datanodes[0].liveness = Liveness::Dead;
        let mut after = |ms, copied: u64| {
            advance(&mut seen, ms);
            lead_of(&mut seen).repair.copied_bytes = 7 + copied * CHUNK_BYTES;
            count_of(&mut seen).copied_since = (copied, copied * CHUNK_BYTES);
            assert!(jobs.update(&seen).is_empty());
            let job = &jobs.running[0];
            (job.done / CHUNK_BYTES, job.left / CHUNK_BYTES, job.per_s / CHUNK_BYTES, job.eta_ms)
        };
        assert_eq!(after(1000, 0), (0, 30, 0, None));
        assert_eq!(after(8000, 0), (0, 30, 0, None));
        assert_eq!(after(2000, 10), (10, 20, 5, Some(4000)));
        assert_eq!(after(11_000, 10), (10, 20, 0, None), "a stalled job has no time left");

        let dead = seen.datanodes[0].node;
        count_of(&mut seen).down.insert(dead);
        assert_eq!(jobs.update(&seen)[0].text, "Repair finished: 10.0 MiB in 21 s");
        assert!(jobs.running.is_empty() && jobs.update(&seen).is_empty());
    }

    /// A repair that has copied 10 of 30 chunks.
    fn repair_under_way() -> (Jobs, Observation) {
        let (mut jobs, mut seen) = (Jobs::default(), cluster(4, 30));
        seen.datanodes[0].liveness = Liveness::Dead;
        jobs.update(&seen);
        advance(&mut seen, 5000);
        lead_of(&mut seen).repair.copied_bytes = 10 * CHUNK_BYTES;
        jobs.update(&seen);
        (jobs, seen)
    }

    #[test]
    fn a_repair_that_waits_has_no_time_left() {
        let (mut jobs, mut seen) = repair_under_way();
        advance(&mut seen, 3000);
        jobs.update(&seen);
        assert!(jobs.running[0].eta_ms.is_some());
        lead_of(&mut seen).repair.waits = vec![("no machine is outside the stripe".to_owned(), 20)];
        jobs.update(&seen);
        assert_eq!((jobs.running[0].eta_ms, jobs.running[0].per_s), (None, 0));
    }

    #[test]
    fn a_repair_that_ends_with_missing_chunks_is_no_success() {
        let (mut jobs, mut seen) = repair_under_way();
        let dead = seen.datanodes[0].node;
        count_of(&mut seen).down.insert(dead);
        count_of(&mut seen).health.missing = 20;
        let Event { level, text, .. } = jobs.update(&seen).remove(0);
        assert_eq!(text, "Repair ended: 10.0 MiB in 5 s; chunks that are still missing: 20");
        assert_eq!(level, Level::Warn);
    }

    #[test]
    fn a_new_leader_knows_how_far_a_decommission_is_and_a_cancelled_one_does_not_finish() {
        let (mut jobs, mut seen) = (Jobs::default(), cluster(4, 30));
        let since = Timestamp { secs: seen.at_ms as i64 / 1000 - 60, nanos: 0 };
        seen.datanodes[1].admin_state = AdminState::Decommissioning { since, chunks: 10, bytes: 1000 };
        seen.datanodes[1].held = Some(Drain { chunks: 4, bytes: 400, open: 0 });
        jobs.update(&seen);
        let job = &jobs.running[0];
        assert_eq!((job.title.as_str(), job.done, job.left, job.elapsed_ms), ("Decommission of dn2", 600, 400, 60_000));
        seen.datanodes[1].admin_state = AdminState::Serving;
        assert!(jobs.update(&seen).is_empty() && jobs.running.is_empty());
    }
}
