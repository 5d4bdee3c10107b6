//! Which datanodes can be reached, and from where. Every namenode keeps this table, so an election loses nothing.
//! `PROTOCOL.md`, section 6, "Path checks".

mod clients;
mod detours;
mod schedule;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::reachability::{OtherAddresses, PathProblem, PathReport, PathResult};
use tokio::time::Instant;
use tracing::{info, warn};

use super::Patience;
use clients::ClientReports;
use detours::BrokenPaths;
use verdict::{Evidence, Reach};

/// The least time without a report after which a datanode is silent. Reports can be rarer than heartbeats.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// The time in which the checks of a new, reachable datanode are assigned and reported.
const FIRST_RESULTS: Duration = Duration::from_secs(3);
/// The problems in one reply, and the nodes that each names.
const PROBLEMS_MAX: usize = 512;
const NAMED_MAX: usize = 16;

/// `None` is the namenode's own machine.
type Machine = Option<IpAddr>;

pub struct Paths {
    patience: Patience,
    /// The datanodes that have reported.
    members: BTreeMap<NodeId, Member>,
    broken: BrokenPaths,
}

struct Member {
    report: PathReport,
    machine: Machine,
    first_heard: Instant,
    heard: Instant,
    /// When it last restarted or ended a silence. Earlier failures say nothing about the network.
    returned: Option<Instant>,
    reach: Reach,
    reach_since: Instant,
    /// The datanodes on other machines whose latest check of this one succeeded, and failed.
    reached_by: Vec<NodeId>,
    missed_by: Vec<NodeId>,
    /// Whether any datanode runs on another machine.
    has_peers: bool,
    /// The namenode's own latest check: when it ended, and whether it succeeded.
    own_check: Option<(Instant, bool)>,
    /// The datanodes that this one checks continually.
    watches: Vec<NodeId>,
    clients: ClientReports,
}

impl Member {
    fn is_running(&self, patience: Patience, now: Instant) -> bool {
        now.saturating_duration_since(self.heard) < patience.suspect.max(SILENCE_MIN)
    }

    fn has_run_since(&self, began: Instant) -> bool {
        self.returned.is_none_or(|returned| returned <= began)
    }

    /// Whether this datanode's check of `target` succeeded; `None` if the result says nothing about the path.
    fn outcome(&self, result: &PathResult, target: &Member) -> Option<bool> {
        if target.report.addr != result.target.addr || target.machine == self.machine {
            return None;
        }
        let Some(failing_ms) = result.failing_ms else { return Some(true) };
        let ago = |ms: u32| self.heard.checked_sub(Duration::from_millis(ms.into()));
        let began = ago(result.age_ms)?;
        (self.has_run_since(began) && target.has_run_since(began) && Some(target.heard) > ago(failing_ms))
            .then_some(false)
    }
}

impl Paths {
    pub fn new(patience: Patience) -> Paths {
        Paths { patience, members: BTreeMap::new(), broken: BrokenPaths::default() }
    }

    fn running(&self, node: NodeId, now: Instant) -> Option<&Member> {
        self.members.get(&node).filter(|member| member.is_running(self.patience, now))
    }

    /// Whether the verdict on a datanode still applies. It does not after a move, or after an outage such as a reboot.
    pub fn knows(&self, node: NodeId, report: &PathReport, now: Instant) -> bool {
        let member = self.members.get(&node).filter(|member| member.report.addr == report.addr);
        member.is_some_and(|member| member.report.boot == report.boot || member.is_running(self.patience, now))
    }

    /// Returns whether the report can bring a datanode into service, so that the next review should not wait.
    pub fn reported(
        &mut self,
        node: NodeId,
        report: PathReport,
        machine: impl FnOnce() -> Machine,
        now: Instant,
    ) -> bool {
        let mut reached = report.results.iter().filter(|result| result.failing_ms.is_none());
        let is_news =
            reached.any(|result| self.running(result.target.node, now).is_some_and(|it| !it.reach.is_in_service()));
        if self.knows(node, &report, now)
            && let Some(member) = self.members.get_mut(&node)
        {
            if member.report.boot != report.boot || !member.is_running(self.patience, now) {
                (member.returned, member.own_check, member.clients) = (Some(now), None, ClientReports::default());
            }
            (member.report, member.heard) = (report, now);
            return is_news;
        }
        let member = Member {
            report,
            machine: machine(),
            first_heard: now,
            heard: now,
            returned: self.members.contains_key(&node).then_some(now),
            reach: Reach::Unchecked,
            reach_since: now,
            reached_by: Vec::new(),
            missed_by: Vec::new(),
            has_peers: false,
            own_check: None,
            watches: Vec::new(),
            clients: ClientReports::default(),
        };
        self.members.insert(node, member);
        true
    }

    /// Records the namenode's own check.
    pub fn checked(&mut self, at: ReplicaAt, began: Instant, works: bool, now: Instant) {
        let member = self.members.get_mut(&at.node).filter(|member| member.report.addr == at.addr);
        if let Some(member) = member.filter(|member| works || member.has_run_since(began)) {
            member.own_check = Some((now, works));
        }
    }

    pub fn forget(&mut self, node: NodeId) {
        self.members.remove(&node);
    }

    /// Draws the conclusions from all results.
    pub fn review(&mut self, now: Instant) {
        let mut outcomes = Vec::new();
        for (from, member) in self.members.iter().filter(|(_, member)| member.is_running(self.patience, now)) {
            for result in &member.report.results {
                let works = self.running(result.target.node, now).and_then(|target| member.outcome(result, target));
                outcomes.extend(works.map(|works| (*from, member.machine, result.target.node, works)));
            }
        }
        self.broken = outcomes.iter().filter(|(.., works)| !works).map(|(from, _, to, _)| (*from, *to)).collect();
        let connected: BTreeSet<_> =
            outcomes.iter().filter(|(.., works)| *works).map(|(_, machine, ..)| *machine).collect();
        let mut by_target: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (from, machine, to, works) in outcomes {
            by_target.entry(to).or_default().push((from, machine, works));
        }
        let is_recent = |member: &&Member| {
            member.is_running(self.patience, now) || now.saturating_duration_since(member.heard) < self.patience.dead
        };
        let machines: BTreeSet<_> = self.members.values().filter(is_recent).map(|member| member.machine).collect();
        for (node, member) in self.members.iter_mut().filter(|(_, member)| member.is_running(self.patience, now)) {
            let (reached, missed): (Vec<_>, Vec<_>) =
                by_target.remove(node).into_iter().flatten().partition(|(.., works)| *works);
            let failing: BTreeSet<_> = missed.iter().map(|(_, machine, _)| *machine).collect();
            [member.reached_by, member.missed_by] =
                [reached, missed].map(|list| list.into_iter().map(|(from, ..)| from).collect());
            member.has_peers = machines.len() > 1;
            member.own_check = member.own_check.filter(|_| member.reached_by.is_empty());
            let own_check = member.own_check.filter(|(ended, works)| *works || member.heard > *ended);
            let evidence = Evidence {
                is_reached: !member.reached_by.is_empty(),
                other_machines: machines.len() - 1,
                failing_machines: failing.len(),
                failing_connected_machines: failing.intersection(&connected).count(),
                own_check: own_check.map(|(_, works)| works),
                is_on_own_machine: member.machine.is_none(),
            };
            let (reach, addr) = (member.reach.after(evidence), member.report.addr);
            match (member.reach, reach) {
                (before, after) if before == after => continue,
                (_, Reach::Unreachable) => warn!(%node, %addr, "datanode is running, but its UDP port is unreachable"),
                (Reach::Unreachable, _) => info!(%node, %addr, "datanode is reachable again"),
                _ => {}
            }
            (member.reach, member.reach_since) = (reach, now);
        }
        self.assign_watches(now);
    }

    /// The state of a datanode that is out of service although it sends heartbeats, and how long it has had that state.
    pub fn liveness(&self, node: NodeId, now: Instant) -> Option<(Liveness, Duration)> {
        let member = self.members.get(&node).filter(|member| !member.reach.is_in_service())?;
        let since = now.saturating_duration_since(member.reach_since);
        Some(match since.checked_sub(self.patience.dead).filter(|_| member.reach == Reach::Unreachable) {
            Some(dead) => (Liveness::Dead, dead),
            None => (Liveness::Suspect, since),
        })
    }

    /// Whether the first check of some datanode is about to end.
    pub fn awaits_first_check(&self, now: Instant) -> bool {
        let is_recent = |member: &Member| now.saturating_duration_since(member.reach_since) < FIRST_RESULTS;
        self.members.values().any(|member| member.reach == Reach::Unchecked && is_recent(member))
    }

    /// The datanodes from which no other is known to be able to copy.
    pub fn unconfirmed(&self, now: Instant) -> BTreeSet<NodeId> {
        let is_unconfirmed =
            |it: &Member| it.is_running(self.patience, now) && it.has_peers && it.reached_by.is_empty();
        self.members.iter().filter(|(_, member)| is_unconfirmed(member)).map(|(node, _)| *node).collect()
    }

    pub fn broken(&self) -> BrokenPaths {
        self.broken.clone()
    }

    /// `None` for a silent datanode.
    pub fn other_addrs(&self, node: NodeId, now: Instant) -> Option<Vec<SocketAddr>> {
        self.running(node, now).map(|member| member.report.other_addrs.clone())
    }

    /// The longest list that a running datanode has passed on.
    pub fn namenode_addrs(&self, now: Instant) -> OtherAddresses {
        let running = self.members.values().filter(|member| member.is_running(self.patience, now));
        running.map(|member| &member.report.namenodes).max_by_key(|list| list.len()).cloned().unwrap_or_default()
    }

    /// The datanodes that are out of service come first. `me` is this namenode.
    pub fn problems(&self, me: NodeId, now: Instant) -> Vec<PathProblem> {
        let mut problems = Vec::new();
        for (node, member) in self.members.iter().filter(|(_, member)| member.is_running(self.patience, now)) {
            let is_in_service = member.reach.is_in_service();
            let own = (!is_in_service && matches!(member.own_check, Some((_, false)))).then_some(me);
            let from_nodes: Vec<_> = member.missed_by.iter().copied().chain(own).take(NAMED_MAX).collect();
            let [from_clients, from_restricted_clients] =
                [false, true].map(|restricted| member.clients.machines(restricted, member.heard));
            if !is_in_service || from_nodes.len() + from_clients.len() + from_restricted_clients.len() > 0 {
                let (node, addr, other_addrs) = (*node, member.report.addr, member.report.other_addrs.clone());
                problems.push(PathProblem {
                    node,
                    addr,
                    other_addrs,
                    is_in_service,
                    from_nodes,
                    from_clients,
                    from_restricted_clients,
                });
            }
        }
        problems.sort_by_key(|problem| problem.is_in_service);
        problems.truncate(PROBLEMS_MAX);
        problems
    }
}
