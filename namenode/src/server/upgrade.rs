//! Rolling upgrades: the gate for requests, the release of each process, and finalizing. `CONSISTENCY.md`, section 11.4.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use dfs_meta::machine::rules;
use dfs_meta::state::rows;
use dfs_meta::{Command, Fault, View};
use dfs_proto::msg::admin::{AdminReply, AdminRequest, AdminState};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::msg::upgrade::{
    Process, ProcessKind, Program, ProgramCount, UPGRADE_LIST_MAX, UpgradeRequest, UpgradeStatus,
};
use dfs_proto::release::{self, Release};
use dfs_proto::{ErrorKind, NodeId, WireError, version};
use dfs_rpc::Connection;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use tracing::info;

use super::{safe_mode, settings};
use crate::namenode::Namenode;

/// The most processes that a refusal names.
const NAMED_MAX: usize = 8;

/// The release on which each datanode sent its last request. One entry for each datanode certificate in use.
#[derive(Default)]
pub struct DatanodeReleases(Mutex<HashMap<NodeId, Release>>);

/// Refuses the previous release after finalizing, and requests that it does not have before. Notes a datanode's release.
pub fn admit(namenode: &Namenode, connection: &Connection, request: &MetaRequest) -> Result<(), WireError> {
    if matches!(request, MetaRequest::Node(_)) {
        namenode.datanode_releases.0.lock().insert(connection.peer().id, connection.release());
    }
    match (connection.release(), namenode.is_finalized()) {
        (Release::Previous, true) => Err(too_old()),
        // The previous program would mean its own upgrade, and could not use the cluster afterwards.
        (Release::Previous, false)
            if matches!(request, MetaRequest::Admin(AdminRequest::Upgrade(UpgradeRequest::Finalize))) =>
        {
            let text = format!("only dfs {} can finalize the upgrade to that version", version::PROGRAM);
            Err(WireError::new(ErrorKind::NotSupported, text))
        }
        (Release::Current, false) => require_known(namenode, request),
        _ => Ok(()),
    }
}

/// Refuses a message that the previous release does not have, until the upgrade is finalized.
pub fn require_known(namenode: &Namenode, message: &impl Serialize) -> Result<(), WireError> {
    let Some(variant) = release::new_variant(message).filter(|_| !namenode.is_finalized()) else { return Ok(()) };
    // A follower may not have applied the entry that finalized the upgrade.
    namenode.leading()?;
    Err(variant.refusal())
}

fn too_old() -> WireError {
    let text = format!(
        "this dfs is too old for the cluster, whose upgrade has been finalized; install the release that the namenodes \
         run (dfs {})",
        version::PROGRAM
    );
    WireError::new(ErrorKind::NotSupported, text)
}

/// Refuses a namenode of the previous release as a new member of a group that has or gets the newest rules.
pub fn require_current(namenode: &Namenode, node: u64) -> Result<(), WireError> {
    if namenode.consensus.release_of(node) == Some(Release::Previous) {
        let text = format!("namenode {node} runs the previous release of dfs; upgrade it first");
        return Err(WireError::new(ErrorKind::InvalidArgument, text));
    }
    Ok(())
}

pub async fn answer(
    namenode: &Arc<Namenode>,
    connection: &Connection,
    request: UpgradeRequest,
) -> Result<AdminReply, WireError> {
    match request {
        UpgradeRequest::Status => {
            let mut status = status(namenode).await?;
            // The previous release means the upgrade to itself, and turns its own features off unless that is finalized.
            if connection.release() == Release::Previous {
                status.finalized = namenode.read(|view| rules::hold(view, rules::PREVIOUS))?;
            }
            // A restricted key may not list the sessions.
            let key = connection.peer().id;
            status.pending.retain(|process| process.kind != ProcessKind::Client || !is_restricted(key));
            Ok(AdminReply::Upgrade(status))
        }
        UpgradeRequest::Finalize => finalize(namenode).await.map(|()| AdminReply::Done),
    }
}

async fn finalize(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    namenode.confirm_leading().await?;
    if namenode.is_finalized() {
        return Ok(());
    }
    safe_mode::require_off(namenode)?;
    let processes = processes(namenode, true).await?;
    namenode.leading()?;
    check_ready(&processes)?;
    set_rules(namenode, rules::NEWEST).await?;
    info!(target: "audit", rules = rules::NEWEST, "upgrade finalized");
    Ok(())
}

/// Puts these rules in force. The settings come first, so that a cluster under the newest rules never lacks them.
pub async fn set_rules(namenode: &Namenode, rules: u32) -> Result<(), WireError> {
    if rules == rules::NEWEST {
        settings::turn_on(namenode).await?;
    }
    namenode.propose(Command::SetRules(rules)).await.map(drop)
}

fn check_ready(processes: &[Process]) -> Result<(), WireError> {
    let pending: Vec<_> = processes.iter().filter(|process| !process.program.is_current()).collect();
    if pending.is_empty() {
        return Ok(());
    }
    let describe = |process: &&Process| {
        let Process { kind, id, name, program } = *process;
        let state = if program.release.is_some() { "runs the previous release" } else { "is not responding" };
        match kind {
            ProcessKind::Client => format!("session {id} ({name}) {state}"),
            _ if name.is_empty() => format!("{} {id} {state}", kind.as_str()),
            _ => format!("{} {name} {state}", kind.as_str()),
        }
    };
    let mut reasons: Vec<_> = pending.iter().take(NAMED_MAX).map(describe).collect();
    if pending.len() > NAMED_MAX {
        reasons.push(format!("{} more", pending.len() - NAMED_MAX));
    }
    Err(WireError::new(ErrorKind::InvalidArgument, format!("cannot finalize the upgrade: {}", reasons.join("; "))))
}

async fn status(namenode: &Arc<Namenode>) -> Result<UpgradeStatus, WireError> {
    let leading = namenode.leading().is_ok() && namenode.known_leader().await == Some(namenode.process.config.node);
    let mut pending = processes(namenode, leading).await?;
    let versions = count(&pending);
    pending.retain(|process| !process.program.is_current());
    pending.truncate(UPGRADE_LIST_MAX);
    let mut unready = namenode.read(|view| namenode.datanodes(view))?;
    let has_scanned = |node| namenode.nodes.seen(node).is_some_and(|seen| seen.scanned);
    unready.retain(|node| !namenode.is_live(*node) || !has_scanned(*node));
    let from = NodeId(namenode.process.config.node);
    Ok(UpgradeStatus { from, leading, finalized: namenode.is_finalized(), versions, pending, unready })
}

fn count(processes: &[Process]) -> Vec<ProgramCount> {
    let mut counts: BTreeMap<(ProcessKind, &Program), u64> = BTreeMap::new();
    for process in processes {
        *counts.entry((process.kind, &process.program)).or_default() += 1;
    }
    let groups = counts.into_iter().take(UPGRADE_LIST_MAX);
    groups.map(|((kind, program), count)| ProgramCount { kind, program: program.clone(), count }).collect()
}

/// Every process that must run the current release before the upgrade is finalized.
async fn processes(namenode: &Arc<Namenode>, with_clients: bool) -> Result<Vec<Process>, WireError> {
    let members = namenode.consensus.raft_status().members;
    let asked = members.into_iter().map(|(id, member)| async move {
        Process { kind: ProcessKind::Namenode, id, name: member.name, program: namenode.consensus.program_of(id).await }
    });
    let mut all = join_all(asked).await;
    let others = namenode.read_long_with(move |me, view| {
        Ok([datanodes(me, view)?, if with_clients { clients(me, view)? } else { Vec::new() }])
    });
    all.extend(others.await?.into_iter().flatten());
    Ok(all)
}

fn datanodes(namenode: &Namenode, view: &dyn View) -> Result<Vec<Process>, Fault> {
    let (admin_states, releases) = (rows::admin_states(view)?, namenode.datanode_releases.0.lock().clone());
    let reports = namenode.accounts.datanodes(|_| false, Instant::now());
    let mut reports: HashMap<_, _> = reports.into_iter().map(|node| (node.node, node.report)).collect();
    let mut found = Vec::new();
    for node in namenode.datanodes(view)? {
        let is_live = namenode.is_live(node);
        let is_retired =
            matches!(admin_states.get(&node), Some(AdminState::Decommissioned { .. } | AdminState::Removing { .. }));
        if is_retired && !is_live {
            continue;
        }
        let (name, version) = reports.remove(&node).map(|report| (report.name, report.version)).unzip();
        let program = match releases.get(&node) {
            Some(release) if is_live => Program { release: Some(*release), version },
            _ => Program::default(),
        };
        found.push(Process { kind: ProcessKind::Datanode, id: node.0, name: name.unwrap_or_default(), program });
    }
    Ok(found)
}

fn clients(namenode: &Namenode, view: &dyn View) -> Result<Vec<Process>, Fault> {
    // After finalizing, only the current release can use a session.
    let assumed = namenode.is_finalized().then_some(Release::Current);
    let sessions = rows::sessions(view)?.into_iter().map(|(session, row)| Process {
        kind: ProcessKind::Client,
        id: session.0,
        name: row.description,
        program: Program { release: namenode.sessions.release(session).or(assumed), version: None },
    });
    Ok(sessions.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(kind: ProcessKind, name: &str, release: Option<Release>) -> Process {
        Process { kind, id: 7, name: name.into(), program: Program { release, version: None } }
    }

    #[test]
    fn finalizing_is_refused_with_the_name_of_each_old_or_unknown_process() {
        let current = process(ProcessKind::Namenode, "nn1", Some(Release::Current));
        assert_eq!(check_ready(std::slice::from_ref(&current)), Ok(()));
        let processes = [
            current,
            process(ProcessKind::Namenode, "nn2", Some(Release::Previous)),
            process(ProcessKind::Datanode, "", None),
            process(ProcessKind::Client, "mount /mnt", Some(Release::Previous)),
        ];
        assert_eq!(
            check_ready(&processes).unwrap_err().message,
            "cannot finalize the upgrade: namenode nn2 runs the previous release; datanode 7 is not responding; \
             session 7 (mount /mnt) runs the previous release"
        );
    }

    #[test]
    fn many_processes_are_counted_and_only_the_first_are_named() {
        let mut processes = vec![process(ProcessKind::Datanode, "dn", None); NAMED_MAX + 3];
        processes.push(process(ProcessKind::Namenode, "nn1", Some(Release::Current)));
        assert!(check_ready(&processes).unwrap_err().message.ends_with("; 3 more"));
        let counts: Vec<_> = count(&processes).into_iter().map(|group| (group.kind, group.count)).collect();
        assert_eq!(counts, [(ProcessKind::Namenode, 1), (ProcessKind::Datanode, 11)]);
    }
}
