//! Decides which process is a datanode when several have its certificate. Every namenode keeps this table.
//! `CONSISTENCY.md`, section 11.8.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::duplicates::Duplicate;
use dfs_rpc::duplicates::Response;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Two processes have run side by side if both are heard for this long. Delayed heartbeats of a dead one arrive together.
const OVERLAP: Duration = Duration::from_millis(500);

/// The refused processes that are remembered for each datanode.
const RIVALS_MAX: usize = 64;

/// How long `dfs status` reports a refused process, which has exited.
const REPORTED_FOR: Duration = Duration::from_secs(300);
const REPORTED_MAX: usize = 256;

/// The process that has sent a heartbeat.
#[derive(Clone, Copy, Debug)]
pub struct Claimant {
    pub boot: u64,
    pub advertised: SocketAddr,
    pub source: IpAddr,
    pub is_leaving: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    Admitted,
    /// The earlier process may still run.
    Undecided,
    Refused,
}

#[derive(Default)]
struct Known {
    admitted: Option<(Claimant, Instant)>,
    /// When each other process was first turned away, by its boot number.
    rivals: BTreeMap<u64, Instant>,
}

/// One entry for each datanode certificate in use.
#[derive(Default)]
pub struct Identities(Mutex<HashMap<NodeId, Known>>);

impl Identities {
    /// Admits the claimant, or returns the address that must be asked first.
    pub fn arrive(
        &self,
        node: NodeId,
        claimant: Claimant,
        registered: Option<SocketAddr>,
        is_leader: bool,
        now: Instant,
    ) -> Option<SocketAddr> {
        let mut table = self.0.lock();
        let admitted = &mut table.entry(node).or_default().admitted;
        let elsewhere = registered.filter(|addr| *addr != claimant.advertised);
        let disputed = match admitted {
            // A follower's rows can lag. It asks again when it leads, before it changes the address.
            Some((known, _)) if known.boot == claimant.boot => elsewhere.filter(|_| is_leader),
            Some((known, _)) if !known.is_leaving => registered.or(Some(known.advertised)),
            _ => elsewhere,
        };
        if disputed.is_none() {
            *admitted = Some((claimant, now));
        }
        disputed
    }

    /// Decides by the boot number at the disputed address. If that is silent, the admitted process keeps the identity until
    /// it has sent no heartbeat for `patience`.
    pub fn decide(
        &self,
        node: NodeId,
        claimant: Claimant,
        (disputed, response): (SocketAddr, Response<u64>),
        patience: Duration,
        now: Instant,
    ) -> Admission {
        let mut table = self.0.lock();
        let Known { admitted, rivals } = table.entry(node).or_default();
        let may_run = |(other, heard): &(Claimant, Instant)| {
            let is_restart = (other.advertised, other.source) == (claimant.advertised, claimant.source);
            other.advertised == disputed && !is_restart && !other.is_leaving && now < *heard + patience
        };
        let other_ran_at = match response {
            Response::Reply(boot) => (boot != claimant.boot).then_some(now),
            // A firewall can report the port of a running process as closed.
            _ => admitted.filter(may_run).map(|(_, heard)| heard),
        };
        let Some(other_ran_at) = other_ran_at else {
            *admitted = Some((claimant, now));
            rivals.clear();
            return Admission::Admitted;
        };
        if rivals.len() >= RIVALS_MAX {
            rivals.pop_first();
        }
        let since = *rivals.entry(claimant.boot).or_insert(now);
        if other_ran_at >= since + OVERLAP { Admission::Refused } else { Admission::Undecided }
    }
}

/// The processes that this namenode has recently refused.
#[derive(Default)]
pub struct Refusals(Mutex<Vec<(Duplicate, Instant)>>);

impl Refusals {
    pub fn note(&self, duplicate: Duplicate) {
        if !self.recent().contains(&duplicate) {
            tracing::warn!("{duplicate}");
        }
        let mut noted = self.0.lock();
        noted.retain(|(other, _)| *other != duplicate);
        noted.insert(0, (duplicate, Instant::now()));
        noted.truncate(REPORTED_MAX);
    }

    pub fn recent(&self) -> Vec<Duplicate> {
        self.0.lock().iter().filter(|(_, at)| at.elapsed() < REPORTED_FOR).map(|(duplicate, _)| *duplicate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(101);

    fn process(boot: u64, host: u8) -> Claimant {
        let source = IpAddr::from([127, 0, 0, host]);
        Claimant { boot, advertised: SocketAddr::new(source, 9866), source, is_leaving: false }
    }

    /// A leader at which host 1 is registered. It takes a claimant, that host's response, and the time in seconds.
    fn leader() -> impl Fn(Claimant, Response<u64>, u64) -> Admission {
        let (table, start) = (Identities::default(), Instant::now());
        move |claimant, response, at_s| {
            let now = start + Duration::from_secs(at_s);
            let disputed = table.arrive(NODE, claimant, Some(process(1, 1).advertised), true, now);
            let decide = |addr| table.decide(NODE, claimant, (addr, response), Duration::from_secs(3), now);
            disputed.map_or(Admission::Admitted, decide)
        }
    }

    #[test]
    fn a_copy_is_refused_even_if_the_leader_hears_it_first() {
        let hear = leader();
        assert_eq!(hear(process(2, 2), Response::Reply(1), 0), Admission::Undecided);
        assert_eq!(hear(process(2, 2), Response::Reply(1), 1), Admission::Refused);
        assert_eq!(hear(process(1, 1), Response::Reply(1), 2), Admission::Admitted);
    }

    #[test]
    fn an_original_behind_a_firewall_keeps_its_identity_by_its_heartbeats() {
        for response in [Response::Silent, Response::Closed] {
            let hear = leader();
            for (at_s, expected) in [(0, Admission::Undecided), (1, Admission::Refused)] {
                hear(process(1, 1), response.clone(), at_s);
                assert_eq!(hear(process(2, 2), response.clone(), at_s), expected);
            }
        }
    }

    #[test]
    fn a_restart_waits_only_if_it_follows_a_crash_at_another_address() {
        for (is_leaving, host, wait_s) in [(true, 1, 0), (false, 1, 0), (true, 2, 0), (false, 2, 3)] {
            let hear = leader();
            hear(Claimant { is_leaving, ..process(1, 1) }, Response::Silent, 0);
            (0..wait_s)
                .for_each(|at_s| assert_eq!(hear(process(2, host), Response::Silent, at_s), Admission::Undecided));
            assert_eq!(hear(process(2, host), Response::Silent, wait_s), Admission::Admitted);
        }
    }
}
