//! Pre-vote, which openraft 0.9 lacks: a namenode asks the other voters before it starts an election.
//!
//! A candidate raises its term, which deposes a working leader even if the candidate cannot win. That would happen
//! whenever a follower returns from a restart, a pause or a partition before the leader has reached it. The answers bind no voter
//! and safety does not depend on them. Source: Ongaro, "Consensus: Bridging Theory and Practice", section 9.6.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::links::Links;
use super::network::{RaftReply, RaftRequest};
use super::node::RaftStatus;
use super::types::LogId;

/// How long the remaining voters may take to outvote an objection.
const AFTER_OBJECTION: Duration = Duration::from_millis(50);

/// Whether this node, whose log ends at `last`, should start an election: a majority agrees. A node that is cut off
/// therefore keeps its term.
pub async fn allows_election(links: &Links, raft_status: &RaftStatus, last: Option<LogId>, within: Duration) -> bool {
    let request = &RaftRequest::PreVote { last };
    let others: BTreeSet<u64> =
        raft_status.voters.iter().flatten().copied().filter(|id| *id != raft_status.node).collect();
    let mut answers = FuturesUnordered::new();
    for id in others {
        answers.push(async move { (id, links.call(id, request, within).await) });
    }
    let mut agreed = BTreeSet::from([raft_status.node]);
    let mut deadline = Instant::now() + within;
    while !raft_status.voters.iter().all(|set| set.intersection(&agreed).count() * 2 > set.len()) {
        match tokio::time::timeout_at(deadline, answers.next()).await {
            Ok(Some((id, Ok(RaftReply::PreVote { agreed: true })))) => _ = agreed.insert(id),
            Ok(Some((_, Ok(RaftReply::PreVote { agreed: false })))) => {
                deadline = deadline.min(Instant::now() + AFTER_OBJECTION);
            }
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return false,
        }
    }
    true
}
