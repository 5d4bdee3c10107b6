//! Performs a membership change step by step. The leader may fail after any step, and `change::plan` lets the next
//! leader continue from there.

use std::collections::BTreeSet;
use std::time::Duration;

use dfs_proto::msg::activity::VERSION_MAX;
use dfs_proto::msg::upgrade::Program;
use dfs_proto::release::Release;
use dfs_proto::{ErrorKind, WireError, version};
use openraft::ChangeMembers;
use openraft::error::{ClientWriteError, RaftError};
use tokio::time::Instant;
use tracing::info;

use super::network::{RaftReply, RaftRequest};
use super::node::{Consensus, ProposeError, write_error};
use super::presence::Presence;
use super::types::Member;

/// The deadline for one membership entry, which cannot commit without a majority.
const DEADLINE: Duration = Duration::from_secs(10);
/// A new member may first need a full snapshot. The change fails if the member makes no progress for this long.
const STALL: Duration = Duration::from_secs(30);
/// How often its progress is checked.
const TICK: Duration = Duration::from_millis(50);
/// How many entries a new member may lack when it becomes a voter. Under load, that many are in flight.
const LAG_MAX: u64 = 64;
/// For the first contact with a new namenode, which may still be creating its database on a busy disk. The refusal must
/// come before `group::PATIENCE` ends.
const FIRST_CONTACT: Duration = Duration::from_secs(18);
const CALL: Duration = Duration::from_secs(1);

impl Consensus {
    /// Contacts a namenode that may not be a member yet, and returns its presence.
    ///
    /// # Errors
    /// `InvalidArgument` if no process with that ID's certificate answers at the address.
    pub async fn contact(&self, node: u64, member: &Member) -> Result<Presence, WireError> {
        self.links.reach(node, member.raft_addr);
        let deadline = Instant::now() + FIRST_CONTACT;
        loop {
            let request = RaftRequest::Presence(Box::new((self.presences.tell(), self.presences.opinion(node, None))));
            match self.links.call(node, &request, CALL).await {
                Ok(RaftReply::Presence(told)) => return Ok(told.0),
                _ if Instant::now() < deadline => tokio::time::sleep(TICK).await,
                _ => {
                    self.forget_strangers();
                    let at = member.raft_addr.map_or("no address".into(), |addr| addr.to_string());
                    let text = format!(
                        "namenode {node} is not responding at {at}; check that it is running with its own \
                             certificate"
                    );
                    return Err(WireError::new(ErrorKind::InvalidArgument, text));
                }
            }
        }
    }

    /// Adds `node` as a learner, and returns when it has nearly the whole log. `progress` receives the number of
    /// entries that it lacks.
    pub async fn teach(&self, node: u64, member: Member, progress: impl Fn(u64)) -> Result<(), WireError> {
        if !self.raft_status().members.contains_key(&node) {
            self.change(ChangeMembers::AddNodes([(node, member)].into())).await?;
            info!(node, "added a non-voting namenode");
        }
        let mut best = (0, Instant::now());
        loop {
            let raft_status = self.raft_status();
            if !raft_status.leads() {
                return Err(ProposeError::NotLeader { leader: raft_status.leader }.into());
            }
            let matched = raft_status.matched.get(&node).copied().unwrap_or(0);
            let lacks = raft_status.last_log_index.saturating_sub(matched);
            progress(lacks);
            if matched > 0 && lacks <= LAG_MAX {
                return Ok(());
            }
            if self.presences.is_paused(node) {
                return Err(WireError::new(ErrorKind::NoSpace, format!("the disk of namenode {node} is nearly full")));
            }
            if matched > best.0 {
                best = (matched, Instant::now());
            } else if best.1.elapsed() >= STALL && !self.reachable(node) {
                let text = format!("namenode {node} stopped responding while catching up");
                return Err(WireError::new(ErrorKind::InvalidArgument, text));
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Makes `voters` the voting members, through a joint configuration. Former voters that are not among them leave
    /// the group.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), WireError> {
        info!(?voters, "changing the voting members");
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Removes a learner.
    pub async fn forget(&self, node: u64) -> Result<(), WireError> {
        info!(node, "removing a non-voting namenode");
        self.change(ChangeMembers::RemoveNodes([node].into())).await
    }

    /// Records a member's current addresses and name.
    pub async fn move_member(&self, node: u64, member: Member) -> Result<(), WireError> {
        info!(node, name = member.name, addr = %member.addr, "updating a namenode's name and address");
        self.change(ChangeMembers::SetNodes([(node, member)].into())).await
    }

    /// Closes the links to nodes that are not members.
    pub fn forget_strangers(&self) {
        self.links.forget_all_but(&self.raft_status().members.keys().copied().collect());
    }

    /// A member's recent presence.
    pub fn presence(&self, node: u64) -> Option<Presence> {
        if node == self.presences.own().node { Some(self.presences.tell()) } else { self.presences.said(node) }
    }

    pub fn claims(&self) -> &super::claims::Claims {
        &self.claims
    }

    /// The release of another namenode, if there is a connection to it.
    pub fn release_of(&self, node: u64) -> Option<Release> {
        Some(self.links.get(node)?.connection()?.release())
    }

    /// Asks a namenode which program version it runs.
    pub async fn program_of(&self, node: u64) -> Program {
        let current = |version| Program { release: Some(Release::Current), version: Some(version) };
        if node == self.presences.own().node {
            return current(version::PROGRAM.to_owned());
        }
        match self.release_of(node).filter(|_| self.reachable(node)) {
            Some(Release::Current) => match self.links.call(node, &RaftRequest::Version, CALL).await {
                Ok(RaftReply::Version(version)) if version.len() <= VERSION_MAX => current(version),
                _ => Program::default(),
            },
            release => Program { release, version: None },
        }
    }

    async fn change(&self, changes: ChangeMembers<u64, Member>) -> Result<(), WireError> {
        let done = tokio::time::timeout(DEADLINE, self.raft.change_membership(changes, false)).await;
        match done {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(WireError::new(ErrorKind::Unavailable, format!("the membership cannot be changed now: {error}")))
            }
            Ok(Err(error)) => Err(write_error(error).into()),
            Err(_) => Err(ProposeError::Timeout.into()),
        }
    }
}
