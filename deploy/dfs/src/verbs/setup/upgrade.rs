//! `dfs upgrade`: the progress of a rolling upgrade, and its last step.

use std::time::{Duration, Instant};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::groups;
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::text::{escape, plural};
use dfs_cli::units::{self, TypedDuration};
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::upgrade::{Process, ProcessKind, Program, UpgradeStatus};
use dfs_proto::release::Release;
use dfs_proto::{ErrorKind, NodeId};
use serde_json::{Value, json};

/// Show or finalize a rolling upgrade
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs upgrade status     list the processes that still run the previous release
  dfs upgrade finalize   turn on the new features; this cannot be undone",
    after_help = "\
To upgrade, install the new program and restart nodes, gateways and mounts one
at a time. Until you finalize, new features stay off and you can go back to the
previous release in the same way."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Show the versions that are running, and what prevents finalizing
    Status,
    /// Turn on the new features and formats; the previous release cannot be used afterwards
    Finalize {
        /// How long to wait for processes that have not reported their release, in seconds or with a unit such as 5m
        #[arg(long, value_name = "TIME", default_value = "20s", value_parser = units::parse_seconds)]
        timeout: TypedDuration,
    },
}

const POLL: Duration = Duration::from_millis(500);

const PENDING_HINT: &str =
    "upgrade or start every process that `dfs upgrade status` lists, or remove nodes that are permanently lost";

const ALL_PREVIOUS: &str = "the namenodes run the previous release";

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let names = NodeNames::new(&config).with_members(Some(&dfs.admin().group_members().await?));
    if let Some(Task::Finalize { timeout }) = args.task {
        let timeout = context.out.checked(&timeout);
        // A finalized group cannot be rolled back, so group 0 waits until all others are ready too.
        for other in groups::list(&config, Options::default()).await? {
            require_ready(&other, timeout)
                .await
                .map_err(|failure| failure.at(format!("group {}", group_of(&other))))?;
        }
        finalize(&dfs, &names, timeout).await?;
        if !context.out.json {
            return context.out.line("the upgrade is finalized");
        }
    }
    let status = dfs.admin().upgrade_status().await?;
    if context.out.json {
        return context.out.object(object(status.as_ref(), &names));
    }
    for (title, text) in rows(status.as_ref()) {
        context.out.line(context.out.field(title, &escape(&text)))?;
    }
    let Some(status) = status else { return Ok(()) };
    if status.finalized {
        return context.out.line(context.out.field("upgrade", "finalized"));
    }
    if status.pending.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["PENDING", "RUNS", "NAME"]);
    for process in &status.pending {
        table.row([process.kind.as_str().to_owned(), label(&process.program), name(process, &names)]);
    }
    context.out.line("")?;
    context.out.table(&table)
}

/// Waits until the leader knows the release of every process, or one is known to be old.
async fn settled_status(dfs: &Dfs, timeout: Duration) -> Result<UpgradeStatus> {
    let start = Instant::now();
    // A new leader learns the release of each session with its next renewal, and the session of a dead client expires.
    loop {
        let Some(status) = dfs.admin().upgrade_status().await? else {
            return Err(Failure::failed(format!("cannot finalize the upgrade: {ALL_PREVIOUS}")));
        };
        let is_blocked = status.pending.iter().any(|process| process.program.release.is_some());
        let is_ready = status.leading && status.pending.is_empty();
        if status.finalized || is_blocked || is_ready || start.elapsed() >= timeout {
            return Ok(status);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Fails unless this metadata group is finalized, or could be now.
async fn require_ready(config: &ClusterConfig, timeout: Duration) -> Result {
    let dfs = Dfs::connect(config, Options::default()).await?;
    let status = settled_status(&dfs, timeout).await?;
    if status.finalized {
        return Ok(());
    }
    let reason = match status.pending.first() {
        Some(process) => {
            let state =
                if process.program.release.is_some() { "runs the previous release" } else { "is not responding" };
            format!("{} {} {state}", process.kind.as_str(), escape(&name(process, &NodeNames::new(config))))
        }
        None if !status.leading => "the leader did not respond".to_owned(),
        None if dfs.admin().safe_mode().await?.is_some() => {
            return Err(Failure::failed("cannot finalize the upgrade in safe mode").hint("dfs safe-mode"));
        }
        None => return Ok(()),
    };
    Err(Failure::failed(format!("cannot finalize the upgrade: {reason}")).hint(PENDING_HINT))
}

async fn finalize(dfs: &Dfs, names: &NodeNames, timeout: Duration) -> Result {
    let status = settled_status(dfs, timeout).await?;
    // The leader may be one of these, and would not understand the request.
    let is_old = |process: &&Process| process.kind == ProcessKind::Namenode && process.program.release.is_some();
    if let Some(old) = status.pending.iter().find(is_old).filter(|_| !status.finalized) {
        let text = format!("cannot finalize the upgrade: namenode {} runs the previous release", name(old, names));
        return Err(Failure::failed(text).hint(PENDING_HINT));
    }
    dfs.admin().finalize_upgrade().await.map_err(Failure::from).map_err(|failure| match failure.wire_kind() {
        Some(ErrorKind::InvalidArgument) => failure.hint(PENDING_HINT),
        _ => failure,
    })
}

/// The rows of a report about versions and an unfinalized upgrade. `None` stands for namenodes of the previous release.
pub fn rows(status: Option<&UpgradeStatus>) -> Vec<(&'static str, String)> {
    let Some(status) = status else { return vec![("versions", ALL_PREVIOUS.to_owned())] };
    let mut rows = vec![("versions", versions(status))];
    if !status.finalized {
        let next = match status.pending_count() {
            0 if status.leading => "run `dfs upgrade finalize` once every metadata group is ready".to_owned(),
            0 => "the leader did not respond".to_owned(),
            count => format!("{} pending", plural(count, "process")),
        };
        rows.push(("upgrade", format!("not finalized; {next}")));
    }
    rows
}

/// Lists the kinds of process that run each version.
fn versions(status: &UpgradeStatus) -> String {
    let mut by_label: Vec<(String, Vec<String>)> = Vec::new();
    // Clients report no version number, so only those that need attention are shown.
    for group in status.versions.iter().filter(|group| group.kind != ProcessKind::Client || !group.program.is_current())
    {
        let (label, processes) = (label(&group.program), plural(group.count, group.kind.as_str()));
        match by_label.iter_mut().find(|(known, _)| *known == label) {
            Some((_, all)) => all.push(processes),
            None => by_label.push((label, vec![processes])),
        }
    }
    by_label.iter().map(|(label, all)| format!("{label}: {}", all.join(", "))).collect::<Vec<_>>().join("; ")
}

fn label(program: &Program) -> String {
    match program.release {
        None => "unknown".to_owned(),
        Some(Release::Previous) => "previous release".to_owned(),
        Some(Release::Current) => program.version.clone().unwrap_or_else(|| "current release".to_owned()),
    }
}

fn name(process: &Process, names: &NodeNames) -> String {
    match process.kind {
        ProcessKind::Client => format!("session {}: {}", process.id, process.name),
        _ if process.name.is_empty() => names.of(NodeId(process.id)),
        _ => process.name.clone(),
    }
}

pub fn object(status: Option<&UpgradeStatus>, names: &NodeNames) -> Value {
    let Some(status) = status else {
        return json!({"finalized": false, "ready": false, "from": null, "versions": [], "pending": []});
    };
    let describe = |kind: ProcessKind, program: &Program| {
        let release = program.release.map(|release| if release == Release::Current { "current" } else { "previous" });
        json!({"kind": kind.as_str(), "release": release, "version": program.version})
    };
    let versions = status.versions.iter().map(|group| {
        let mut object = describe(group.kind, &group.program);
        object["count"] = json!(group.count);
        object
    });
    let pending = status.pending.iter().map(|process| {
        let mut object = describe(process.kind, &process.program);
        object["id"] = json!(process.id);
        object["name"] = json!(name(process, names));
        object
    });
    json!({
        "finalized": status.finalized, "ready": status.leading && status.pending_count() == 0, "from": status.from,
        "versions": versions.collect::<Vec<_>>(), "pending": pending.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::upgrade::ProgramCount;

    use super::*;

    #[test]
    fn the_report_groups_processes_by_version_and_counts_the_pending_ones() {
        let group = |kind, release, count| ProgramCount {
            kind,
            program: Program { release, version: Some("2.0".into()) },
            count,
        };
        let versions = vec![
            group(ProcessKind::Namenode, Some(Release::Current), 3),
            group(ProcessKind::Datanode, None, 1),
            group(ProcessKind::Datanode, Some(Release::Current), 2),
            group(ProcessKind::Client, Some(Release::Previous), 4),
            group(ProcessKind::Client, Some(Release::Current), 5),
        ];
        let (pending, unready) = (Vec::new(), Vec::new());
        let status = UpgradeStatus { from: NodeId(1), leading: true, finalized: false, versions, pending, unready };
        let expected = [
            ("versions", "2.0: 3 namenodes, 2 datanodes; unknown: 1 datanode; previous release: 4 clients".to_owned()),
            ("upgrade", "not finalized; 5 processes pending".to_owned()),
        ];
        assert_eq!(rows(Some(&status)), expected);
        assert_eq!(rows(Some(&UpgradeStatus { finalized: true, ..status })), expected[..1]);
    }
}
