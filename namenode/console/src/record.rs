//! The history, events and jobs that a namenode keeps for the console. They are in memory, and the namenodes copy the
//! history and the events from each other, so those last as long as one namenode runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dfs_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::events::{self, Event, Kind, Log};
use crate::history::{History, STEP_MS, Sample};
use crate::jobs::Jobs;
use crate::source::Observation;

/// A namenode asks again for this much of what it has received, because the other one may have merged it late.
const OVERLAP_MS: u64 = 3 * STEP_MS;

#[derive(Default)]
pub struct Record {
    pub log: Log,
    pub history: History,
    pub jobs: Jobs,
    last: Option<Arc<Observation>>,
    /// The first observation of each of the last few steps, oldest first.
    steps: VecDeque<Arc<Observation>>,
    /// The clock and the version of each other namenode at its last feed.
    peers: BTreeMap<NodeId, (u64, String)>,
}

/// What one namenode sends another.
#[derive(Serialize, Deserialize)]
pub struct Feed {
    now_ms: u64,
    version: String,
    samples: Vec<Sample>,
    events: Vec<Event>,
    /// Separate, because 0.3.0 discards a feed whose `events` have an unknown kind.
    #[serde(default)]
    quota_events: Vec<Event>,
    /// Separate for the same reason, for 0.4.0.
    #[serde(default)]
    client_events: Vec<Event>,
}

impl Record {
    pub fn take_in(&mut self, seen: &Arc<Observation>) {
        // A follower gets the leader's events instead, which are earlier and more complete.
        let before = self.last.replace(seen.clone()).filter(|_| !seen.follows());
        let changes = before.map(|before| events::between(&before, seen)).unwrap_or_default();
        changes.into_iter().chain(self.jobs.update(seen)).for_each(|event| self.log.add(event));
        if self.steps.back().is_none_or(|step| step.at_ms / STEP_MS != seen.at_ms / STEP_MS) {
            self.history.add(self.steps.back().and_then(|step| Sample::between(step, seen)), seen.at_ms);
            self.steps.push_back(seen.clone());
            if self.steps.len() > 3 {
                self.steps.pop_front();
            }
        }
    }

    /// An observation from 10 to 15 s ago, once there is one, for the clients' rates.
    pub fn earlier(&self) -> Option<&Observation> {
        self.steps.front().map(Arc::as_ref)
    }

    pub fn feed(&self, seen: &Observation, after_ms: u64) -> Feed {
        let recent = self.log.oldest_first().filter(|event| event.at_ms >= after_ms).cloned();
        let (client_events, others): (Vec<_>, _) = recent.partition(|event| event.kind == Kind::Client);
        let (quota_events, events) = others.into_iter().partition(|event| event.kind == Kind::Quota);
        Feed {
            now_ms: seen.at_ms,
            version: seen.activity.version.clone(),
            samples: self.history.since(after_ms),
            events,
            quota_events,
            client_events,
        }
    }

    /// The time from which to ask `peer` for its feed.
    pub fn cursor(&self, peer: NodeId) -> u64 {
        self.peers.get(&peer).map_or(0, |(now_ms, _)| now_ms.saturating_sub(OVERLAP_MS))
    }

    pub fn merge(&mut self, peer: NodeId, feed: Feed, now_ms: u64) {
        self.peers.insert(peer, (feed.now_ms, feed.version));
        self.history.add(feed.samples, now_ms);
        feed.events
            .into_iter()
            .chain(feed.quota_events)
            .chain(feed.client_events)
            .for_each(|event| self.log.merge(event));
    }

    pub fn version(&self, peer: NodeId) -> Option<&str> {
        self.peers.get(&peer).map(|(_, version)| version.as_str())
    }
}
