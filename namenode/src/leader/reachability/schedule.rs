//! Decides which node checks which datanode. The work of one node does not grow with the number of machines.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::meta::ReplicaAt;
use tokio::time::Instant;

use super::Paths;

/// The machines that check each datanode continually.
const WATCHERS: usize = 2;
/// The most datanodes that one checks continually. It takes very unequal machines to reach this.
const WATCHES_MAX: usize = 64;
/// The failed checks that a datanode repeats at a time.
const RETRIES: usize = 2;
/// The time between the namenode's own checks of one datanode, after a success and after a failure.
const OWN_PERIOD: Duration = Duration::from_secs(10);
const OWN_RETRY: Duration = Duration::from_secs(2);

impl Paths {
    /// The machines form a ring, in which each checks the datanodes of the two before it.
    pub(super) fn assign_watches(&mut self, now: Instant) {
        let (mut machines, mut pairs) = (BTreeMap::<_, Vec<NodeId>>::new(), Vec::new());
        for (node, member) in &mut self.members {
            member.watches.clear();
            if member.is_running(self.patience, now) {
                machines.entry(member.machine).or_default().push(*node);
                // The paths that keep a datanode in service must not go unchecked.
                if !member.missed_by.is_empty() {
                    pairs.extend(member.reached_by.iter().take(WATCHERS).map(|watcher| (*watcher, *node)));
                }
            }
        }
        // By node ID, so that all namenodes assign the same checks.
        let mut ring: Vec<_> = machines.into_values().collect();
        ring.sort_unstable();
        for (at, nodes) in ring.iter().enumerate() {
            for step in 1..ring.len().min(WATCHERS + 1) {
                pairs.extend(ring[(at + step) % ring.len()].iter().copied().cycle().zip(nodes.iter().copied()));
            }
        }
        for (watcher, node) in pairs.into_iter().rev() {
            if let Some(member) = self.members.get_mut(&watcher).filter(|member| member.watches.len() < WATCHES_MAX) {
                member.watches.push(node);
            }
        }
    }

    /// The datanodes that `node` should check now, and the one of them that follows its cursor.
    pub fn assignment(&self, node: NodeId, now: Instant) -> (Vec<ReplicaAt>, Option<NodeId>) {
        let Some(member) = self.members.get(&node).filter(|member| member.has_peers) else { return (Vec::new(), None) };
        let target = |node: &NodeId| {
            let other = self.running(*node, now).filter(|other| other.machine != member.machine)?;
            Some(ReplicaAt { node: *node, addr: other.report.addr })
        };
        let mut in_turn = self.members.range((Excluded(member.report.cursor), Unbounded)).chain(&self.members);
        let next = in_turn.find_map(|(node, _)| target(node));
        let mut failed: Vec<_> = member.report.results.iter().filter(|result| result.failing_ms.is_some()).collect();
        failed.sort_by_key(|result| Reverse(result.age_ms));
        let retries = failed.iter().filter_map(|result| target(&result.target.node)).take(RETRIES);
        let targets = member.watches.iter().chain(&member.report.doubts).filter_map(target).chain(retries).chain(next);
        (targets.collect(), next.map(|next| next.node))
    }

    /// The datanodes that the namenode should check itself, because no other has reached them. The most overdue is first.
    pub fn due_for_own_check(&self, now: Instant) -> Vec<ReplicaAt> {
        let is_due = |(ended, works): (Instant, bool)| now >= ended + if works { OWN_PERIOD } else { OWN_RETRY };
        let running = self.members.iter().filter(|(_, member)| member.is_running(self.patience, now));
        let mut due: Vec<_> =
            running.filter(|(_, it)| it.reached_by.is_empty() && it.own_check.is_none_or(is_due)).collect();
        due.sort_by_key(|(_, member)| member.own_check);
        due.into_iter().map(|(node, member)| ReplicaAt { node: *node, addr: member.report.addr }).collect()
    }
}
