//! Keeps a starting client from believing a removed namenode that runs by itself. `PROTOCOL.md`, section 1.4.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::group::{GroupReply, GroupRequest};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, NodeId, WireError};
use dfs_rpc::RpcError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::OnceCell;

use crate::boxed::Boxed;
use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::Deadline;

/// How long the other namenodes have after the first answer to complete their handshakes.
const GRACE: Duration = Duration::from_millis(500);

/// The longest that one survey takes. A request may also have to wait for the undecided surveys of other requests.
const WAIT_MAX: Duration = ATTEMPT.saturating_mul(2);

/// Asks all known namenodes who the members are.
pub(super) struct Survey {
    majority: usize,
    /// The result: the known namenodes that are no longer members.
    removed: OnceCell<BTreeSet<NodeId>>,
}

impl Survey {
    /// The client expects the group to have `size` namenodes, and can ask `known`, which may include former members.
    pub fn new(size: usize, known: usize) -> Survey {
        Survey { majority: size / 2 + 1, removed: OnceCell::new_with((known == 1).then(BTreeSet::new)) }
    }

    pub fn is_done(&self) -> bool {
        self.removed.initialized()
    }
}

/// Why the next request must repeat the survey.
enum Undecided {
    NoReport,
    /// These namenodes have answered, and each counts as removed.
    Dispute(Vec<NodeId>),
}

/// What one namenode says about the group.
struct Report {
    members: Vec<NodeId>,
    /// The present and former members. A namenode that lags says nothing about a member that it does not know yet.
    used: Vec<NodeId>,
}

/// The reports by their senders.
#[derive(Default)]
struct Reports(BTreeMap<NodeId, Report>);

impl Reports {
    fn of_others(&self, node: NodeId) -> impl Iterator<Item = &Report> {
        self.0.iter().filter(move |(sender, _)| **sender != node).map(|(_, report)| report)
    }

    /// Every namenode is taken to vote for itself.
    fn votes_for(&self, node: NodeId) -> usize {
        1 + self.of_others(node).filter(|report| report.members.contains(&node)).count()
    }

    fn is_removed(&self, node: NodeId) -> bool {
        let against =
            self.of_others(node).filter(|report| report.used.contains(&node) && !report.members.contains(&node));
        against.count() >= self.votes_for(node)
    }

    fn has_majority(&self, majority: usize) -> bool {
        self.0.keys().any(|sender| self.votes_for(*sender) >= majority)
    }

    fn removed_among(&self, known: impl Iterator<Item = NodeId>) -> Result<BTreeSet<NodeId>, Undecided> {
        if self.0.is_empty() {
            return Err(Undecided::NoReport);
        }
        if self.0.keys().all(|sender| self.is_removed(*sender)) {
            return Err(Undecided::Dispute(self.0.keys().copied().collect()));
        }
        Ok(known.filter(|node| self.is_removed(*node)).collect())
    }
}

impl Group {
    /// Runs the survey beside a request to the namenode at `index`, and withholds the answer until the survey has ended.
    pub(super) async fn with_survey<A>(
        &self,
        index: usize,
        mut request: Boxed<'_, Result<A, RpcError>>,
    ) -> Result<A, RpcError> {
        let mut survey = pin!(self.survey.removed.get_or_try_init(|| self.find_removed()));
        let (answer, outcome) = tokio::select! {
            // The request must dial first, because the survey abandons its handshakes when it has a majority.
            biased;
            answer = &mut request => (answer, None),
            outcome = &mut survey => (request.await, Some(outcome)),
        };
        match &answer {
            Ok(_) => {}
            Err(RpcError::Refused(refusal)) if refusal.kind != ErrorKind::NotLeader => {}
            // The caller learns nothing about the cluster's state from these.
            Err(_) => return answer,
        }
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => tokio::time::timeout(WAIT_MAX, survey).await.or(Err(RpcError::Timeout(WAIT_MAX.as_millis())))?,
        };
        match outcome {
            Ok(removed) if removed.contains(&self.node(index)) => {
                Err(RpcError::Closed("the namenode was removed from its group".to_owned()))
            }
            Ok(_) | Err(Undecided::NoReport) => answer,
            Err(Undecided::Dispute(nodes)) => Err(self.dispute(&nodes)),
        }
    }

    fn find_removed(&self) -> Boxed<'_, Result<BTreeSet<NodeId>, Undecided>> {
        Box::pin(async move {
            let request = &MetaRequest::Admin(AdminRequest::Group(GroupRequest::Show));
            let connected = &AtomicUsize::new(0);
            let ask = |index| async move {
                let dialled = tokio::time::timeout(ATTEMPT, self.connect(index)).await.ok()?;
                dialled.ok()?;
                connected.fetch_add(1, Ordering::Relaxed);
                let answer = self.exchange_unverified::<MetaReply>(index, request, ATTEMPT).await;
                connected.fetch_sub(1, Ordering::Relaxed);
                Some((self.node(index), answer))
            };
            let mut answers: FuturesUnordered<_> = (0..self.len()).map(ask).collect();
            let (mut reports, mut grace) = (Reports::default(), None);
            while !reports.has_majority(self.survey.majority) {
                let next = grace.unwrap_or(Deadline::NEVER).bound("asking the namenodes", answers.next()).await;
                let (sender, answer) = match next {
                    Ok(Some(Some(answered))) => answered,
                    Ok(Some(None)) => continue,
                    // A leader that has lost its majority is slow to answer, but its vote counts.
                    Err(_) if connected.load(Ordering::Relaxed) > 0 => {
                        grace = Some(Deadline::after(GRACE));
                        continue;
                    }
                    Ok(None) | Err(_) => break,
                };
                if matches!(answer, Ok(_) | Err(RpcError::Refused(_))) {
                    grace.get_or_insert_with(|| Deadline::after(GRACE));
                }
                if let Ok(MetaReply::Admin(reply)) = answer
                    && let AdminReply::Group(GroupReply::Members(status)) = *reply
                {
                    let members = status.members.iter().map(|member| member.node).collect();
                    reports.0.insert(sender, Report { members, used: status.used });
                }
            }
            let removed = reports.removed_among((0..self.len()).map(|index| self.node(index)))?;
            self.revoked.add(&removed);
            Ok(removed)
        })
    }

    /// The caller retries this error, because another namenode may start and settle the dispute.
    fn dispute(&self, nodes: &[NodeId]) -> RpcError {
        let indexes = (0..self.len()).filter(|index| nodes.contains(&self.node(*index)));
        let names: Vec<_> = indexes.map(|index| self.name(index)).collect();
        let text = format!(
            "the namenodes {} report each other as removed, and no side has a majority; stop the removed ones",
            names.join(", ")
        );
        RpcError::Refused(WireError::new(ErrorKind::Unavailable, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sender with the members that it reports. All know the numbers 1 to 3.
    fn reports(senders: &[(u64, &[u64])]) -> Reports {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(NodeId).collect();
        let report = |members| Report { members: ids(members), used: ids(&[1, 2, 3]) };
        Reports(senders.iter().map(|(sender, members)| (NodeId(*sender), report(members))).collect())
    }

    fn removed(reports: &Reports) -> Option<Vec<u64>> {
        Some(reports.removed_among((1..=4).map(NodeId)).ok()?.iter().map(|node| node.0).collect())
    }

    #[test]
    fn two_of_three_members_end_the_survey_and_say_nothing_about_a_member_that_they_do_not_know() {
        assert!(!reports(&[(1, &[1, 2, 3])]).has_majority(2));
        let two = reports(&[(1, &[1, 2, 3]), (3, &[1, 2, 3])]);
        assert!(two.has_majority(2));
        assert_eq!(removed(&two), Some(vec![]));
    }

    #[test]
    fn a_majority_outvotes_a_removed_namenode_whatever_that_reports() {
        for claim in [&[1][..], &[1, 2], &[1, 2, 3]] {
            assert_eq!(removed(&reports(&[(1, claim), (2, &[2, 3]), (3, &[2, 3])])), Some(vec![1]));
        }
        assert_eq!(removed(&reports(&[(1, &[1, 2, 3]), (2, &[2, 3])])), Some(vec![1]));
    }

    #[test]
    fn the_only_survivor_is_believed_but_two_that_accuse_each_other_are_not() {
        assert_eq!(removed(&reports(&[(1, &[1])])), Some(vec![2, 3]));
        let dispute = reports(&[(1, &[1]), (2, &[2, 3])]);
        assert!(!dispute.has_majority(2));
        assert_eq!(removed(&dispute), None);
    }

    #[test]
    fn a_restored_member_outvotes_a_namenode_from_before_the_restore() {
        assert_eq!(removed(&reports(&[(1, &[1, 2, 3]), (2, &[1, 2, 3]), (4, &[2, 3, 4])])), Some(vec![]));
    }
}
