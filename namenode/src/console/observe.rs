//! Collects an observation from memory and from the few rows that describe the datanodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_console::{Datanode, Lead, Observation};
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_proto::{NodeId, WireError};
use tokio::time::Instant;

use crate::namenode::Namenode;
use crate::raft::{Member, Standing, machine_time};
use crate::server::activity;

pub async fn observe(namenode: &Arc<Namenode>) -> Result<Observation, WireError> {
    let leader = namenode.known_leader().await;
    let standing = namenode.consensus.standing();
    let leads = leader == Some(namenode.process.config.node) && namenode.leading().is_ok();
    let mut activity = activity::report(namenode, leads, false).await?;
    let me = namenode.clone();
    let (config, mut datanodes) =
        namenode.read_long(move |view| Ok((rows::config(view)?, datanodes(&me, view, leads)?))).await?;
    let mut reports: BTreeMap<_, _> = activity.datanodes.drain(..).map(|node| (node.node, node.report)).collect();
    for node in &mut datanodes {
        node.report = reports.remove(&node.node);
    }
    Ok(Observation {
        at_ms: machine_time().as_millis().max(0) as u64,
        leader: leader.map(NodeId),
        term: standing.term,
        replication: config.map_or(0, |config| config.default_replication),
        namenodes: namenodes(namenode, &standing, leads),
        datanodes,
        activity,
        lead: leads.then(|| lead(namenode)),
    })
}

fn lead(namenode: &Namenode) -> Lead {
    let (board, now) = (&namenode.term.board, Instant::now());
    Lead {
        count: board.last_count(now),
        repair: board.status(now),
        balance: board.balance_status(now),
        compaction: namenode.term.gatherings.status(),
        stripes: crate::server::stripes::status(namenode).unwrap_or_default(),
        transfers: board.transfers(now),
        damage: board.recent_damage(),
    }
}

fn namenodes(namenode: &Namenode, standing: &Standing, leads: bool) -> Vec<dfs_console::Namenode> {
    let one = |(id, member): (&u64, &Member)| {
        let own = *id == standing.node;
        let Member { name, addr, .. } = namenode.process.config.peer(*id).unwrap_or_else(|| member.clone());
        let matched = if own { Some(&standing.last_log_index) } else { standing.matched.get(id) };
        dfs_console::Namenode {
            node: NodeId(*id),
            name: if name.is_empty() { format!("node {id}") } else { name },
            addr,
            reachable: own || namenode.consensus.reachable(*id),
            votes: standing.voters.iter().any(|voters| voters.contains(id)),
            lag: matched.filter(|_| leads).map(|matched| standing.last_log_index.saturating_sub(*matched)),
        }
    };
    standing.members.iter().map(one).collect()
}

fn datanodes(namenode: &Namenode, view: &dyn View, leads: bool) -> Result<Vec<Datanode>, Fault> {
    let (nodes, duties, now) = (&namenode.nodes, rows::duties(view)?, Instant::now());
    let mut labels = rows::labels(view)?;
    let mut found = Vec::new();
    for (node, row) in rows::datanodes(view)? {
        let seen = nodes.seen(node);
        found.push(Datanode {
            node,
            addr: row.addr,
            rack: seen.as_ref().map_or_else(String::new, |seen| seen.place.rack.to_string()),
            liveness: nodes.liveness(node, now),
            silent_ms: nodes.silent(node, now).as_millis() as u64,
            duty: duties.get(&node).copied().unwrap_or_default(),
            boot: seen.as_ref().map(|seen| seen.boot),
            skew_ms: seen.as_ref().map_or(0, |seen| seen.skew_ms),
            pace: seen.as_ref().map(|seen| seen.pace).unwrap_or_default(),
            slow: nodes.stays_slow(node, now),
            scrub: seen.as_ref().map(|seen| seen.scrub).unwrap_or_default(),
            volumes: seen.map_or_else(Vec::new, |seen| seen.volumes),
            labels: labels.remove(&node).unwrap_or_default(),
            held: namenode.term.board.held(node).filter(|_| leads),
            report: None,
        });
    }
    Ok(found)
}
