//! `dfs safe-mode`: the read-only state that follows `dfs backup restore` and `dfs namenode recover`.

use std::time::{Duration, Instant};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::units::{self, TypedDuration};
use dfs_client::api::groups::group_of;
use dfs_client::{Dfs, Options};
use dfs_proto::msg::admin::{Liveness, ProblemKind};
use dfs_proto::msg::backup::{KnownBackup, SafeMode};
use dfs_proto::msg::calls;
use dfs_proto::{InodeId, NodeId};
use serde_json::{Value, json};

use crate::verbs::monitor::status;

/// Show or leave the safe mode in which a restored or recovered cluster starts
#[derive(clap::Args, Default, Debug)]
#[command(
    before_help = "\
Examples:
  dfs safe-mode         show the restored backup and the datanodes' progress
  dfs safe-mode wait    wait until every datanode has reported its replicas
  dfs safe-mode leave   allow writes, and delete data newer than the backup",
    after_help = "\
In safe mode the file system is read-only, and the datanodes delete nothing, so
you can still restore a different backup."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Wait until every datanode has reported its replicas
    Wait {
        /// Timeout in seconds, or with a unit such as 5m; exit with code 5 if it expires
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = units::parse_seconds)]
        timeout: TypedDuration,
    },
    /// Allow writes again; the datanodes then permanently delete all data that the metadata lacks
    Leave {
        /// Leave even if datanodes have not reported, data is missing or a newer backup exists
        #[arg(long)]
        force: bool,
        /// Leave even if the restored backup is older than a restore, or than another backup, which becomes invalid
        #[arg(long)]
        discard_newer: bool,
    },
}

impl Args {
    /// Leaving deletes data, so the administrator does that for one metadata group at a time.
    pub fn covers_each_group(&self) -> bool {
        !matches!(self.task, Some(Task::Leave { .. }))
    }
}

const POLL: Duration = Duration::from_millis(500);
const NEWER_EXISTS: &str = "a newer backup exists, and leaving safe mode would delete its data";
const PREDATES_RESTORE: &str = "the backup predates a full restore or another recovery, so its files may be \
                                incomplete, and leaving safe mode would delete all data written since then";

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let (dfs, names) = (Dfs::connect(&config, Options::default()).await?, NodeNames::new(&config));
    let mut state = dfs.admin().safe_mode().await?;
    match args.task {
        None => {}
        Some(Task::Wait { timeout }) => {
            let (start, timeout) = (Instant::now(), context.out.checked(&timeout));
            while let Some(waiting) = state.as_ref().and_then(|state| waiting_for(state, &names)) {
                if start.elapsed() >= timeout {
                    return Err(Failure::temporary(waiting).hint("`dfs datanode list` shows which datanodes are live"));
                }
                tokio::time::sleep(POLL).await;
                state = dfs.admin().safe_mode().await?;
            }
        }
        Some(Task::Leave { force, discard_newer }) => {
            if let Some(current) = state.take() {
                if !discard_newer && predates_restore(&dfs).await? {
                    return Err(outdated("pass --discard-newer"));
                }
                if !force {
                    // The other refusals advise --force, so this one comes first.
                    if !discard_newer && let Some(newer) = newer_backup(&dfs).await? {
                        return Err(Failure::failed(NEWER_EXISTS)
                            .cause(newer)
                            .hint("restore that backup, or pass --discard-newer"));
                    }
                    check_complete(&dfs, &current, &names).await?;
                }
                dfs.admin().leave_safe_mode().await?;
                context.out.note("metadata backups that `dfs backup list` does not show are now invalid");
            }
            if group_of(&config).is_first() {
                Box::pin(warn_of_other_groups(context, &dfs)).await;
            }
        }
    }
    let is_outdated = state.is_some() && predates_restore(&dfs).await.unwrap_or(false);
    if is_outdated {
        context.out.warning(PREDATES_RESTORE);
    }
    if state.is_some()
        && let Ok(Some(newer)) = newer_backup(&dfs).await
    {
        context.out.warning(format!("{NEWER_EXISTS}: {newer}"));
    }
    if context.out.json {
        return context.out.object(json!({"safe_mode": object(state.as_ref())}));
    }
    let Some(state) = state else { return context.out.line("safe mode is off") };
    context.out.say(format!("safe mode is on: {}", origin(&state)))?;
    match waiting_for(&state, &names) {
        Some(waiting) => context.out.say(waiting),
        None if is_outdated => context.out.say("all datanodes have reported; restore a later backup if you have one"),
        None => {
            let dfs = dfs_cli::groups::program(context, group_of(&config));
            context.out.say(format!("all datanodes have reported; check the files, then run `{dfs} safe-mode leave`"))
        }
    }
}

async fn warn_of_other_groups(context: &Context, dfs: &Dfs) {
    let others = dfs_cli::groups::further(dfs).await.unwrap_or_else(|failure| {
        context.out.warning(format!("cannot list the metadata groups: {failure}"));
        Vec::new()
    });
    for (group, own) in others {
        let program = dfs_cli::groups::program(context, group);
        context.out.warning(match dfs_cli::groups::promptly(group, own.admin().safe_mode()).await {
            Ok(None) => continue,
            Ok(Some(_)) => format!("metadata group {group} is still read-only; run `{program} safe-mode leave`"),
            Err(failure) => format!("metadata group {group} may still be in safe mode: {failure}"),
        });
    }
}

async fn check_complete(dfs: &Dfs, state: &SafeMode, names: &NodeNames) -> Result {
    if let Some(waiting) = waiting_for(state, names) {
        let datanodes = status::ask_leader(dfs).await?.datanodes;
        let is_live = |id: &NodeId| datanodes.iter().any(|node| node.node == *id && node.liveness == Liveness::Live);
        return Err(Failure::temporary(waiting).hint(match state.unreported.iter().all(is_live) {
            true => "run `dfs safe-mode wait`",
            false => "start the stopped datanodes; if they are permanently lost, check `dfs fsck` and pass --force",
        }));
    }
    let report = dfs.admin().fsck(InodeId::ROOT).await?;
    if report.chunks.missing > 0 || report.problems.iter().any(|problem| problem.kind == ProblemKind::Inconsistent) {
        return Err(Failure::failed("some data that the metadata names is missing or inconsistent")
            .cause("`dfs fsck` names the affected files")
            .hint(
                "restore a newer backup, restore a full backup into every datanode, or accept the loss with --force",
            ));
    }
    Ok(())
}

/// The backup that the datanodes know and the restored state lacks. Without a name it stands for a later restore.
async fn lacking(dfs: &Dfs) -> Result<Option<KnownBackup>> {
    let (backup, in_safe_mode) = dfs.ask_leader(calls::NewestBackup { known: None }).await?;
    Ok(backup.filter(|_| in_safe_mode))
}

/// Describes a newer backup than the restored one.
async fn newer_backup(dfs: &Dfs) -> Result<Option<String>> {
    let newer = lacking(dfs).await?.filter(|newer| !newer.name.is_empty());
    Ok(newer.map(|newer| format!("{} was written to {}", newer.name.escape_debug(), newer.location.escape_debug())))
}

/// Whether the datanodes hold the result of a restore or a recovery that is newer than the restored metadata.
pub async fn predates_restore(dfs: &Dfs) -> Result<bool> {
    Ok(lacking(dfs).await?.is_some_and(|newer| newer.name.is_empty()))
}

/// The failure if [`predates_restore`] holds. `last_resort` tells the administrator how to continue with this backup.
pub fn outdated(last_resort: &str) -> Failure {
    Failure::failed(PREDATES_RESTORE).hint(format!(
        "restore a later metadata backup, or a full backup; if you have neither, check `dfs fsck` and {last_resort}"
    ))
}

/// Why the cluster is in safe mode.
pub fn origin(state: &SafeMode) -> String {
    let source = if state.backup.is_empty() { "recovered from one namenode at" } else { "restored from the backup of" };
    format!("{source} {}", units::local_time(state.taken))
}

/// Names the datanodes that have not reported, if there are any.
pub fn waiting_for(state: &SafeMode, names: &NodeNames) -> Option<String> {
    const SHOWN: usize = 8;
    let mut nodes: Vec<_> = state.unreported.iter().take(SHOWN).map(|node| names.of(*node)).collect();
    if state.unreported.len() > SHOWN {
        nodes.push(format!("{} more", state.unreported.len() - SHOWN));
    }
    (!nodes.is_empty()).then(|| format!("waiting for the replica reports of {}", nodes.join(", ")))
}

pub fn object(state: Option<&SafeMode>) -> Value {
    state.map_or(
        Value::Null,
        |state| json!({"backup": state.backup, "taken": units::utc_time(state.taken), "unreported": state.unreported}),
    )
}
