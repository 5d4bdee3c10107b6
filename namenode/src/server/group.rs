//! Requests about the group of namenodes itself.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_proto::msg::group::{GroupMember, GroupReply, GroupRequest, GroupStatus, MemberRole, NamenodeAddr, StateCheck};
use dfs_proto::{NodeId, WireError};

use crate::group;
use crate::namenode::Namenode;
use crate::raft::{Change, Member, RaftStatus};

pub async fn answer(namenode: &Arc<Namenode>, request: GroupRequest) -> Result<GroupReply, WireError> {
    let change = match request {
        GroupRequest::Show => return show(namenode).await.map(GroupReply::Members),
        GroupRequest::HandOver { to } => {
            namenode.leading()?;
            let leader = namenode.consensus.hand_over(Some(to.0)).await?;
            return Ok(GroupReply::Leads(NodeId(leader)));
        }
        GroupRequest::CheckState => {
            namenode.leading()?;
            namenode.propose(Command::CheckState).await?;
            return Ok(GroupReply::Changed);
        }
        GroupRequest::Add(new) => Change::Add { id: new.node.0, member: member(new) },
        GroupRequest::Remove { node } => Change::Remove { id: node.0 },
        GroupRequest::Replace { old, new } => Change::Replace { old: old.0, id: new.node.0, member: member(new) },
    };
    group::change(namenode, change).await?;
    Ok(GroupReply::Changed)
}

fn member(NamenodeAddr { node: _, name, addr, raft_addr }: NamenodeAddr) -> Member {
    Member { addr, name, raft_addr: Some(raft_addr) }
}

pub async fn show(namenode: &Arc<Namenode>) -> Result<GroupStatus, WireError> {
    let leader = namenode.known_leader().await;
    let raft_status = namenode.consensus.raft_status();
    let me = namenode.process.config.node;
    let one = |(id, member): (&u64, &Member)| {
        let own = *id == me;
        // An old membership has no names, so they come from the configuration.
        let configured = namenode.process.config.peer(*id).filter(|_| member.name.is_empty()).unwrap_or_default();
        GroupMember {
            node: NodeId(*id),
            name: if member.name.is_empty() { configured.name } else { member.name.clone() },
            addr: member.addr,
            raft_addr: member.raft_addr.or(configured.raft_addr),
            role: role(&raft_status, *id),
            reachable: own || namenode.consensus.reachable(*id),
            matched_index: if own { Some(raft_status.last_log_index) } else { raft_status.matched.get(id).copied() },
        }
    };
    Ok(GroupStatus {
        from: NodeId(me),
        leader: leader.map(NodeId),
        term: raft_status.term,
        members: raft_status.members.iter().map(one).collect(),
        change: change(namenode, &raft_status),
        used: group::used(namenode)?.into_keys().map(NodeId).collect(),
        checks: namenode
            .state
            .checks()
            .into_iter()
            .map(|(index, hash)| StateCheck { index, hash: hash.to_bytes() })
            .collect(),
    })
}

fn change(namenode: &Namenode, raft_status: &RaftStatus) -> Option<String> {
    let half_done = || (raft_status.voters.len() > 1).then(|| "completing an interrupted membership change".to_owned());
    namenode.changes.words().or_else(half_done)
}

/// A member's role, also during a change of the voters.
fn role(raft_status: &RaftStatus, id: u64) -> MemberRole {
    match &raft_status.voters[..] {
        [.., last] if last.contains(&id) => MemberRole::Voter,
        sets if sets.iter().any(|set| set.contains(&id)) => MemberRole::Leaving,
        _ => MemberRole::Learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_role_is_that_after_the_change() {
        let raft_status = RaftStatus { voters: vec![[1, 2, 3].into(), [1, 2, 4].into()], ..RaftStatus::default() };
        let roles = [1, 3, 4, 5].map(|id| role(&raft_status, id));
        assert_eq!(roles, [MemberRole::Voter, MemberRole::Leaving, MemberRole::Voter, MemberRole::Learner]);
    }
}
