//! Sets up the leader's soft state when this namenode is elected, and clears it when it stops leading.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::history::mounts::{Buffering, buffering, is_mount};
use dfs_meta::machine::rules;
use dfs_meta::state::rows;
use dfs_meta::state::rows::session_journals::session_journals;
use dfs_proto::WireError;
use dfs_proto::msg::tokens::TokenMode;
use dfs_proto::release::Release;
use dfs_rpc::{Outage, OutageReport};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::Timers;
use crate::namenode::Namenode;

/// The pause before a failed preparation is retried.
const RETRY: Duration = Duration::from_millis(50);
/// How long after its start a namenode waits for a datanode to confirm its clock.
const CLOCK_WAIT: Duration = Duration::from_secs(5);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut raft_status = namenode.consensus.watch();
    let clock_deadline = Instant::now() + CLOCK_WAIT;
    let mut outage = Outage::default();
    loop {
        let current = raft_status.borrow_and_update().clone();
        let reigning = namenode.leader_term.term();
        let elected = current.leads() && reigning != Some(current.term);
        if elected || (reigning.is_some() && !current.leads()) {
            namenode.leader_term.end();
            namenode.cache_registry.clear();
            namenode.term.tokens.clear();
        }
        if elected {
            match begin(&namenode, current.term, clock_deadline).await {
                Ok(true) => info!(term = current.term, "this namenode is now the leader"),
                Ok(false) => {}
                Err(error) => match outage.failed(Instant::now()) {
                    OutageReport::Began => info!(term = current.term, %error, "elected leader but not ready yet"),
                    OutageReport::Persists { seconds } => {
                        warn!(term = current.term, seconds, %error, "elected leader but still not ready")
                    }
                    OutageReport::Repeated => {}
                },
            }
        } else {
            outage.end();
            if reigning.is_some() && !current.leads() {
                info!(term = current.term, leader = ?current.leader, "this namenode is no longer the leader");
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = raft_status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if elected => {}
        }
    }
}

/// Prepares to lead: applies what was committed before, raises rules that are too old, gives each session a full lease,
/// and clears the state of earlier terms. Returns false if there is no cluster yet, the clock awaits confirmation, or
/// the term has passed.
async fn begin(namenode: &Arc<Namenode>, term: u64, clock_deadline: Instant) -> Result<bool, WireError> {
    namenode.consensus.read_barrier().await?;
    let (config, sessions) = namenode.read(|view| Ok((rows::config(view)?, rows::sessions(view)?)))?;
    let Some(config) = config else {
        return Ok(false);
    };
    // A long downtime and a clock that is far ahead look the same until a datanode reports its time.
    if Instant::now() < clock_deadline
        && namenode.consensus.clock().is_unconfirmed()
        && !namenode.read(|view| namenode.datanodes(view))?.is_empty()
    {
        return Ok(false);
    }
    raise_old_rules(namenode).await?;
    // In a new cluster, this precedes the first reply that gives a datanode a secret.
    crate::server::secrets::separate(namenode).await?;
    let configured_ms = namenode.process.config.timers.session_lease_ms;
    if ![config.lease_ms, Timers::default().session_lease_ms].contains(&configured_ms) {
        warn!(
            configured_ms,
            config.lease_ms, "session_lease_ms has no effect: it was fixed when the cluster was formed"
        );
    }
    let lease = Duration::from_millis(config.lease_ms);
    let mut mounts = BTreeMap::new();
    for (session, _) in &sessions {
        if namenode.read(|view| is_mount(view, *session))? {
            mounts
                .insert(*session, TokenMode::of(namenode.read(|view| buffering(view, *session))? != Buffering::Never));
        }
    }
    namenode.opens.begin(sessions.iter().map(|(session, _)| *session));
    let sessions = sessions.into_iter().map(|(session, row)| (session, row.holder));
    namenode.sessions.begin(sessions, lease, Instant::now());
    namenode.end_sessions_of_refused_keys()?;
    for (session, _) in namenode.read(session_journals)?.into_iter().filter(|(_, journal)| journal.is_ending) {
        namenode.sessions.end_lease(session);
    }
    namenode.term.reset();
    namenode.consensus.exports.take_over();
    namenode.term.tokens.await_claims(mounts, namenode.read(rows::totals)?.next_inode, lease);
    let raft_status = namenode.consensus.raft_status();
    if !raft_status.leads() || raft_status.term != term {
        return Ok(false);
    }
    namenode.groups.begin_term();
    namenode.leader_term.begin(term);
    namenode.repair_wanted.notify_one();
    namenode.reclaim_wanted.notify_one();
    namenode.compaction_wanted.notify_one();
    namenode.journals_wanted.notify_one();
    Ok(true)
}

/// A cluster under the rules of the previous release waits for `dfs upgrade finalize`. One that the previous release may
/// be running gets the rules of that release. A new or older cluster has no release to go back to, and gets the newest.
async fn raise_old_rules(namenode: &Namenode) -> Result<(), WireError> {
    let in_force = namenode.read(rows::rules)?;
    if in_force >= rules::PREVIOUS {
        return Ok(());
    }
    let members = namenode.consensus.raft_status().members;
    let is_mixed = members.keys().any(|id| namenode.consensus.release_of(*id) == Some(Release::Previous));
    // The previous release runs under the rules before its own until its upgrade is finalized. This entry finalizes that
    // upgrade without its checks: the cluster may also come from a full stop or a backup, and needs a leader.
    let rules = if is_mixed || in_force == rules::PREVIOUS - 1 { rules::PREVIOUS } else { rules::NEWEST };
    crate::server::upgrade::set_rules(namenode, rules).await?;
    info!(from = in_force, rules, "upgraded the metadata rules version");
    Ok(())
}
