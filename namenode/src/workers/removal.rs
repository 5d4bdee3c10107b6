//! Removes the entries of detached trees. The trees take turns, so that a large one does not delay a small one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::removal::{self, Pass};
use dfs_meta::state::rows;
use dfs_proto::{ErrorKind, InodeId, WireError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::leader;
use crate::namenode::Namenode;

/// How often a new leader looks for trees that its predecessor left.
const TICK: Duration = Duration::from_secs(1);

/// The pause after a pass that left entries behind. It doubles with each further pass, up to 6.4 s.
const PAUSE: Duration = Duration::from_millis(50);
const DOUBLINGS_MAX: u32 = 7;

struct Job {
    pass: Pass,
    earlier_passes: u32,
    not_before: Instant,
}

impl Job {
    fn new(top: InodeId, earlier_passes: u32) -> Job {
        let pause = earlier_passes.checked_sub(1).map_or(Duration::ZERO, |n| PAUSE * (1 << n.min(DOUBLINGS_MAX)));
        Job { pass: Pass::new(top), earlier_passes, not_before: Instant::now() + pause }
    }
}

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut jobs: BTreeMap<InodeId, Job> = BTreeMap::new();
    while !shutdown.is_cancelled() {
        let tops = namenode.leading().and_then(|_| namenode.read(rows::removals)).unwrap_or_default();
        let mut tops = if namenode.in_safe_mode() { Default::default() } else { tops };
        let lingering = crate::server::migration::pause::lingering(&namenode).unwrap_or_default();
        tops.retain(|top| !lingering.contains(top));
        jobs.retain(|top, _| tops.contains(top));
        for top in tops {
            let mut job = jobs.remove(&top).unwrap_or_else(|| Job::new(top, 0));
            if job.not_before <= Instant::now() && !shutdown.is_cancelled() {
                let next_pass = job.earlier_passes.saturating_add(1);
                job = match step(&namenode, top, job).await {
                    Ok(job) if !job.pass.is_over() => job,
                    Ok(_) => Job::new(top, next_pass),
                    Err(error) => {
                        super::log_retry("cannot remove a detached tree", &error);
                        Job::new(top, next_pass)
                    }
                };
            }
            jobs.insert(top, job);
        }
        let next = jobs.values().map(|job| job.not_before).fold(Instant::now() + TICK, Instant::min);
        if next > Instant::now() {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = namenode.removal_wanted.notified() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }
}

/// Proposes one `Command::Prune`.
async fn step(namenode: &Arc<Namenode>, top: InodeId, mut job: Job) -> Result<Job, WireError> {
    let (job, mut entries, delegations) = namenode
        .read_long(move |view| {
            let entries = job.pass.step(view)?;
            // The client's check has recalled all delegations, so the first pass rarely meets one.
            let delegations =
                if job.earlier_passes > 0 { removal::delegations(view, top, &entries)? } else { Vec::new() };
            Ok((job, entries, delegations))
        })
        .await?;
    leader::recall_all(namenode, delegations);
    // The leader answers no open of these inodes until the command is decided.
    let (mut guards, is_known) = (Vec::with_capacity(entries.len()), namenode.opens.is_complete());
    for entry in &mut entries {
        let (guard, holders) = namenode.opens.settle(entry.inode);
        entry.open = !is_known || !holders.is_empty();
        guards.push(guard);
    }
    let command = Command::Prune { top, entries, last: job.pass.is_over() };
    let outcome = namenode.propose_keeping(command, Some(Box::new(guards))).await;
    if outcome.as_ref().is_err_and(|error| error.kind == ErrorKind::Delegated) {
        let delegations = namenode.read(|view| removal::delegations_above(view, top))?;
        leader::recall_all(namenode, delegations);
    }
    outcome.map(|_| job)
}
