//! Builds the link index, trims the change feed, and runs the snapshot schedules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dfs_meta::Command;
use dfs_meta::machine::history::{Flush, schedules};
use dfs_meta::machine::transactions::TransactionCommand;
use dfs_meta::machine::{feed, junctions, links};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::SCHEDULED_PREFIX;
use dfs_proto::{ErrorKind, InodeId, Name, WireError};
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::snapshots;
use crate::server::transactions::Participant;

const TICK: Duration = Duration::from_secs(5);

/// The pause between two pages leaves most of the log to clients.
const PAGE_PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Upkeep;

impl Worker for Upkeep {
    const INTERVAL: Duration = TICK;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot build the link index or trim the change feed";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        if namenode.read(links::complete_from)?.is_none() {
            namenode.process.reserve.admit_growth()?;
            namenode.propose(Command::IndexLinks).await?;
            if namenode.read(links::complete_from)?.is_some() {
                info!("the link index is complete");
            }
        } else if namenode.read(|view| feed::needs_trim(view, namenode.consensus.now()))? {
            namenode.propose(Command::TrimFeed).await?;
        } else {
            return Ok(Step::Idle);
        }
        Ok(Step::After(PAGE_PAUSE))
    }
}

#[derive(Default)]
pub struct Schedules;

impl Worker for Schedules {
    const INTERVAL: Duration = TICK;
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot run the snapshot schedules";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let now = namenode.consensus.now();
        let (expiring, due) =
            namenode.read_long(move |view| Ok((schedules::expiring(view)?, schedules::due(view, now)?))).await?;
        for directory in expiring {
            namenode.propose(Command::ExpireSnapshots { directory }).await?;
            namenode.sweep_wanted.notify_one();
        }
        if !due.is_empty() {
            let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(now.secs.max(0) as u64));
            let names = Names::new(&time.to_string())?;
            let spanning = namenode.read_long(schedules::spanning).await?;
            let (above, others): (Vec<_>, Vec<_>) = due.iter().map(|due| due.0).partition(|top| spanning.contains(top));
            let (mut result, mut silent) = (Ok(()), BTreeSet::new());
            if !others.is_empty() {
                let command = |flush| Command::TakeScheduled { name: names.after(flush), flush };
                result = take(namenode, None, &names.complete, command).await;
            }
            for directory in above {
                result = result.and(take_spanning(namenode, directory, &names, &mut silent).await);
            }
            result?;
        }
        Ok(Step::Idle)
    }
}

/// A schedule cannot refuse a snapshot that lacks a client's changes, because any client could then stop all schedules.
/// It gives such a snapshot another name.
struct Names {
    complete: Name,
    incomplete: Name,
}

impl Names {
    fn new(time: &str) -> Result<Names, WireError> {
        let name = |suffix: &str| {
            Name::new(format!("{SCHEDULED_PREFIX}{time}{suffix}").replace(':', "."))
                .map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))
        };
        Ok(Names { complete: name("")?, incomplete: name("-incomplete")? })
    }

    fn after(&self, flush: Flush) -> Name {
        if flush.late == 0 { self.complete.clone() } else { self.incomplete.clone() }
    }
}

async fn take(
    namenode: &Arc<Namenode>,
    directory: Option<InodeId>,
    name: &Name,
    command: impl Fn(Flush) -> Command + Copy,
) -> Result<(), WireError> {
    snapshots::would_take(namenode, command).await?;
    snapshots::take_one(namenode, Some(namenode.snapshots.begin_next().await), (directory, name), command).await
}

/// Skips a directory that needs one of the groups that this pass has found `silent`.
async fn take_spanning(
    namenode: &Arc<Namenode>,
    directory: InodeId,
    names: &Names,
    silent: &mut BTreeSet<GroupId>,
) -> Result<(), WireError> {
    // The wait for a silent group must not keep other snapshots and journals from starting.
    let below = namenode.read_long(move |view| junctions::below(view, directory)).await?;
    for group in below.iter().map(|junction| junction.group()).collect::<BTreeSet<_>>() {
        if silent.contains(&group) {
            return Ok(());
        }
        Participant::find(namenode, group).await.inspect_err(|_| _ = silent.insert(group))?;
    }
    let command = |flush| TransactionCommand::TakeScheduled { directory, name: names.after(flush), flush }.into();
    take(namenode, Some(directory), &names.complete, command).await
}
