//! The log of events, which are found by comparing consecutive observations.
//!
//! The log is ordered by time, and keeps only the newest events. An event that several namenodes have seen is merged
//! into one entry.

use std::collections::VecDeque;

use dfs_proto::InodeId;
use dfs_proto::msg::admin::{AdminState, Liveness};
use serde::{Deserialize, Serialize};

use crate::source::{Datanode, Lead, Observation};

const EVENTS_MAX: usize = 1000;
/// The longest text of an event, in bytes. It may quote a path or an error from a datanode.
const TEXT_MAX: usize = 400;
/// Two namenodes that log the same text within this time have seen the same event.
const SAME_WITHIN_MS: u64 = 5000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Namenode,
    Datanode,
    Replica,
    Job,
    Quota,
    Client,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Ok,
    Info,
    Warn,
    Error,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    pub at_ms: u64,
    pub kind: Kind,
    pub level: Level,
    pub text: String,
    /// The directory of a quota. A viewer who has logged in also gets its path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<InodeId>,
    /// The description of a mount, which needs a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
}

impl Event {
    pub fn new(at_ms: u64, kind: Kind, level: Level, text: String) -> Event {
        Event { at_ms, kind, level, text, directory: None, client: None }
    }
}

/// The newest events, oldest first.
#[derive(Default)]
pub struct Log(VecDeque<Event>);

impl Log {
    pub fn add(&mut self, mut event: Event) {
        event.text.truncate(event.text.floor_char_boundary(TEXT_MAX));
        self.0.insert(self.0.partition_point(|other| other.at_ms <= event.at_ms), event);
        if self.0.len() > EVENTS_MAX {
            self.0.pop_front();
        }
    }

    /// Adds an event from another namenode's log, unless this log has it.
    pub fn merge(&mut self, event: Event) {
        let same = |other: &Event| other.at_ms.abs_diff(event.at_ms) <= SAME_WITHIN_MS && other.text == event.text;
        if !self.0.iter().any(same) {
            self.add(event);
        }
    }

    pub fn oldest_first(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.0.iter()
    }
}

type Change = (Level, String);

/// What happened between two observations of one namenode.
pub fn between(before: &Observation, now: &Observation) -> Vec<Event> {
    let of_datanodes = now.datanodes.iter().flat_map(|node| datanode(before.datanode(node.node), node));
    let removed = before.datanodes.iter().filter(|node| now.datanode(node.node).is_none());
    let removed = removed.map(|node| (Level::Info, format!("{} was removed", node.name())));
    let of_replicas = now.leads_since(before).map(|(earlier, lead)| replicas(earlier, lead, now));
    let all = [
        (Kind::Namenode, namenodes(before, now)),
        (Kind::Datanode, of_datanodes.chain(removed).collect()),
        (Kind::Replica, of_replicas.unwrap_or_default()),
    ];
    let events = |(kind, changes): (Kind, Vec<Change>)| {
        changes.into_iter().map(move |(level, text)| Event::new(now.at_ms, kind, level, text))
    };
    all.into_iter().flat_map(events).collect()
}

fn namenodes(before: &Observation, now: &Observation) -> Vec<Change> {
    let mut found = Vec::new();
    for node in &now.namenodes {
        let name = &node.name;
        match (before.namenodes.iter().find(|old| old.node == node.node).map(|old| old.reachable), node.reachable) {
            (None, _) if !before.namenodes.is_empty() => found.push((Level::Info, format!("{name} was added"))),
            (Some(true), false) => found.push((Level::Error, format!("{name} stopped responding"))),
            (Some(false), true) => found.push((Level::Ok, format!("{name} is reachable"))),
            _ => {}
        }
    }
    for old in before.namenodes.iter().filter(|old| now.namenodes.iter().all(|node| node.node != old.node)) {
        found.push((Level::Info, format!("{} was removed", old.name)));
    }
    match now.leader {
        Some(leader) if (before.leader, before.term) != (now.leader, now.term) => {
            found.push((Level::Info, format!("{} was elected leader for term {}", now.name(leader), now.term)));
        }
        None if before.leader.is_some() => found.push((Level::Error, "The cluster has no leader".to_owned())),
        _ => {}
    }
    found
}

fn datanode(before: Option<&Datanode>, now: &Datanode) -> Vec<Change> {
    let mut found = Vec::new();
    let mut note = |level, what: &str| found.push((level, format!("{} {what}", now.name())));
    let Some(before) = before else {
        note(Level::Info, "joined the cluster");
        return found;
    };
    match (before.liveness, now.liveness) {
        (Liveness::Live, Liveness::Live) if before.boot != now.boot => note(Level::Info, "restarted"),
        (Liveness::Live, Liveness::Suspect) => note(Level::Warn, "stopped sending heartbeats"),
        (Liveness::Live | Liveness::Suspect, Liveness::Leaving) => note(Level::Info, "shut down"),
        (Liveness::Live | Liveness::Suspect, Liveness::Dead) => note(Level::Error, "was declared dead"),
        // The first heartbeat after this namenode's own start is not an event.
        (Liveness::Suspect, Liveness::Live) if before.boot.is_none() => {}
        (Liveness::Suspect | Liveness::Dead | Liveness::Leaving, Liveness::Live) => note(Level::Ok, "is live again"),
        _ => {}
    }
    if before.admin_state != now.admin_state {
        let what = match now.admin_state {
            AdminState::Serving => "is back in service",
            AdminState::Maintenance { .. } => "entered maintenance",
            AdminState::Decommissioning { .. } => "is being decommissioned",
            AdminState::Decommissioned { .. } => "is decommissioned",
            AdminState::Removing { .. } | AdminState::Removed { .. } => "is being removed",
        };
        note(Level::Info, what);
    }
    if now.slow && !before.slow {
        note(Level::Warn, "is slow and gets no new chunks");
    }
    for volume in &now.volumes {
        let worked = before.volumes.iter().any(|old| old.path == volume.path && old.failed.is_none());
        if let Some(cause) = volume.failed.as_ref().filter(|_| worked) {
            note(Level::Error, &format!("lost disk {}: {cause}", volume.path));
        }
    }
    found
}

fn replicas(before: &Lead, now: &Lead, seen: &Observation) -> Vec<Change> {
    let mut found = Vec::new();
    let damaged = now.repair.damaged_found.saturating_sub(before.repair.damaged_found);
    let named = &now.damage[now.damage.len().saturating_sub(damaged as usize)..];
    for (chunk, node) in named {
        found.push((
            Level::Error,
            format!("The replica of chunk {chunk} on {} is missing or damaged", seen.name(*node)),
        ));
    }
    if damaged > named.len() as u64 {
        found.push((Level::Error, format!("Further damaged replicas: {}", damaged - named.len() as u64)));
    }
    if now.repair.healed > before.repair.healed {
        let (healed, left) = (now.repair.healed - before.repair.healed, now.repair.damaged);
        found.push((Level::Ok, format!("Damaged replicas dropped or repaired: {healed}, with {left} left")));
    }
    let missing = |lead: &Lead| lead.count.as_ref().map_or(0, |count| count.health.missing);
    match (missing(before), missing(now)) {
        (0, chunks @ 1..) => found.push((Level::Error, format!("Chunks without a live replica: {chunks}"))),
        (1.., 0) => found.push((Level::Ok, "Every chunk has a live replica again".to_owned())),
        _ => {}
    }
    found
}

#[cfg(test)]
mod tests {
    use dfs_proto::{ChunkId, NodeId};

    use super::*;
    use crate::testing::{cluster, lead_of};

    fn texts(change: impl FnOnce(&mut Observation)) -> Vec<String> {
        let (before, mut now) = (cluster(3, 10), cluster(3, 10));
        change(&mut now);
        between(&before, &now).into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn elections_deaths_and_damage_are_logged() {
        assert!(texts(|now| now.at_ms += 1000).is_empty());
        assert_eq!(texts(|now| now.term = 8), ["nn1 was elected leader for term 8"]);
        assert_eq!(texts(|now| now.leader = None), ["The cluster has no leader"]);
        assert_eq!(texts(|now| now.datanodes[1].liveness = Liveness::Dead), ["dn2 was declared dead"]);
        assert_eq!(texts(|now| now.datanodes[1].boot = Some(2)), ["dn2 restarted"]);
        let damage = texts(|now| {
            lead_of(now).repair.damaged_found = 3;
            lead_of(now).damage = vec![(ChunkId(9), NodeId(103))];
        });
        assert_eq!(damage, ["The replica of chunk 9 on dn3 is missing or damaged", "Further damaged replicas: 2"]);
    }

    #[test]
    fn the_log_is_bounded_and_holds_an_event_of_two_namenodes_once() {
        let event = |at_ms| Event {
            at_ms,
            kind: Kind::Namenode,
            level: Level::Error,
            text: "no leader".into(),
            directory: None,
            client: None,
        };
        let mut log = Log::default();
        log.add(event(60_000));
        [61_000, 1000, 1000].into_iter().for_each(|at_ms| log.merge(event(at_ms)));
        assert_eq!(log.oldest_first().map(|event| event.at_ms).collect::<Vec<_>>(), [1000, 60_000]);
        (0..EVENTS_MAX as u64).for_each(|number| log.add(event(100_000 + number)));
        assert_eq!((log.0.len(), log.0[0].at_ms), (EVENTS_MAX, 100_000));
    }
}
