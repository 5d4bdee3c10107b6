//! Purges the expired entries of the trash. `dfs_meta::inspect::purge` decides which are due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::inspect::purge::{self, Reached};
use dfs_meta::state::rows;
use dfs_planner::retention::purging::EarlyPurge;
use dfs_planner::trash;
use dfs_proto::{Timestamp, WireError};
use dfs_rpc::Moment;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::driver::rest;
use crate::namenode::Namenode;

/// The time between two passes. It is long enough for the space that one pass has freed to show.
const TICK: Duration = Duration::from_secs(30);
/// The clocks have jumped if they gain more than this between two passes.
const JUMP_S: i64 = 60;
/// A jump ahead that lasts this long was a correction.
const JUMP_ACCEPTED: Duration = Duration::from_secs(24 * 3600);

const HELD: &str = "the datanodes are short of space, but backups hold the data of files in the trash; \
                    remove some backups, or add disks";

/// The time by which the trash expires. Removal is final, so it ignores a jump ahead even if all clocks make it.
struct Expiry {
    trusted: Timestamp,
    at: Moment,
}

impl Expiry {
    fn now(&mut self, clocks: Timestamp, at: Moment) -> Timestamp {
        let elapsed = at.since(self.at);
        let expected = self.trusted.secs.saturating_add_unsigned(elapsed.as_secs());
        if clocks.secs.saturating_sub(expected) > JUMP_S && elapsed < JUMP_ACCEPTED {
            return Timestamp { secs: expected, nanos: 0 };
        }
        *self = Expiry { trusted: clocks, at };
        clocks
    }
}

/// Whether the clocks may decide that entries are older than `keep_s`. A namenode cannot tell a jump before its start from
/// downtime, so it waits as after a jump, or until the entries from before its start are certainly that old.
fn may_trust_clocks(keep_s: u64, uptime: Duration, has_witness: bool) -> bool {
    keep_s == 0 || has_witness && uptime >= JUMP_ACCEPTED.min(Duration::from_secs(keep_s))
}

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    // The number of consecutive passes that found space scarce. Each one halves the retention time.
    let mut scarce = 0;
    let clock = namenode.consensus.clock();
    let started = Moment::now();
    let mut expiry = Expiry { trusted: clock.agreed(), at: started };
    while rest(TICK, None, &shutdown).await {
        let now = expiry.now(clock.agreed(), Moment::now());
        if namenode.leading().is_err() || namenode.in_safe_mode() {
            scarce = 0;
            continue;
        }
        match is_space_scarce(&namenode) {
            Ok(true) => scarce = (scarce + 1).min(u64::BITS - 1),
            _ => scarce = 0,
        }
        namenode.trash_is_short.store(scarce > 0, Ordering::Relaxed);
        if let Err(error) = pass(&namenode, now, Moment::now().since(started), scarce, &shutdown).await {
            super::log_retry("cannot purge the trash", &error);
        }
    }
}

/// Whether space is scarce on the datanodes, or on this namenode, which stores the rows of the trash.
fn is_space_scarce(namenode: &Arc<Namenode>) -> Result<bool, WireError> {
    let (nodes, copies) = namenode.read(|view| {
        Ok((namenode.node_views(view)?, rows::config(view)?.map_or(0, |config| config.default_replication)))
    })?;
    Ok(trash::is_space_scarce(&nodes, copies) || namenode.process.reserve.is_short())
}

/// Purges everything that is due now.
async fn pass(
    namenode: &Arc<Namenode>,
    now: Timestamp,
    uptime: Duration,
    halved: u32,
    shutdown: &CancellationToken,
) -> Result<(), WireError> {
    let mut early = EarlyPurge::default();
    if let Some(row) = namenode.read(rows::trash)?.filter(|row| row.directory.is_some())
        && (halved > 0 || may_trust_clocks(row.wanted.keep_s, uptime, namenode.consensus.clock().has_witness()))
    {
        let (keep_s, kept_s) = (row.wanted.keep_s, row.wanted.keep_s >> halved);
        // Every entry has rows, so any purge helps a namenode that is short of space.
        let takes_all = halved == 0 || namenode.process.reserve.is_short();
        let (mut reached, mut last) = (Reached::default(), Vec::new());
        while !shutdown.is_cancelled() {
            let (due, entries);
            let page = namenode.read_long(move |view| {
                let due = purge::due(view, now, kept_s, &mut reached)?;
                let entries = if takes_all { due.clone() } else { early.select(view, now, keep_s, due.clone())? };
                Ok((due, entries, reached, early))
            });
            (due, entries, reached, early) = page.await?;
            // Delegated entries stay until a later pass.
            if due.is_empty() || due == last {
                break;
            }
            if !entries.is_empty() {
                info!(target: "audit", entries = entries.len(), kept_s, "purging trash entries");
                namenode.propose(Command::EmptyTrash { entries }).await?;
            }
            last = due;
        }
    }
    namenode.term.repair_state.job_is_stuck("trash", [(HELD, early.held)]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_ahead_expires_nothing_unless_it_lasts_a_day() {
        const DAY: i64 = 86_400;
        let at = |secs: i64| Moment::from_boot(Duration::from_secs(secs as u64));
        let mut expiry = Expiry { trusted: Timestamp { secs: 1000, nanos: 0 }, at: at(0) };
        let mut now = |secs, elapsed| expiry.now(Timestamp { secs, nanos: 0 }, at(elapsed)).secs;
        assert_eq!(now(1030, 30), 1030);
        assert_eq!(now(1060 + 3 * DAY, 60), 1060);
        assert_eq!(now(1090, 90), 1090);
        assert_eq!(now(1120 + 3 * DAY, 120), 1120);
        assert_eq!(now(1120 + 4 * DAY, 120 + DAY), 1120 + 4 * DAY);
    }

    #[test]
    fn after_a_start_nothing_expires_for_the_retention_time_or_a_day_nor_without_a_datanode() {
        let trusts = |keep_h: u64, uptime_h: u64, has_witness| {
            may_trust_clocks(keep_h * 3600, Duration::from_secs(uptime_h * 3600), has_witness)
        };
        assert_eq!([trusts(2, 1, true), trusts(2, 2, true)], [false, true]);
        assert_eq!([trusts(168, 23, true), trusts(168, 24, true)], [false, true]);
        assert!(!trusts(2, 1000, false));
        assert!(trusts(0, 0, false), "a trash that is turned off is emptied");
    }
}
