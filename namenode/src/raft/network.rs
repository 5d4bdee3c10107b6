//! The client and the server of Raft's calls on the Raft plane.

use std::convert::Infallible;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::{ErrorKind, PeerIdentity, Role, WireError};
use dfs_rpc::{Connection, Handler, Moment, RecvStream, RpcError, SendStream};
use openraft::error::{NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::{AnyError, EntryPayload, OptionalSend};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::claims::Claims;
use super::elections::Ear;
use super::handover::Gate;
use super::lease::Lease;
use super::links::{Link, Links};
use super::log_store::Disk;
use super::node::RaftStatus;
use super::presence::{Opinion, Presence, Presences};
use super::snapshot_transfer::{self, Digests, SnapshotOffer};
use super::types::{
    AppendRequest, AppendResponse, Entry, LogId, Member, Raft, Snapshot, SnapshotResponse, TypeConfig, Vote,
    VoteRequest, VoteResponse,
};

/// How often appends with entries carry a new commit index. A follower applies all newly committed entries in one write
/// to the store, which takes hardly longer for several entries than for one.
const COMMIT_REPORTED: Duration = Duration::from_millis(20);

/// A leader stops replicating if one write to its disk takes this long, because no proposal can complete. A sync on a
/// busy disk takes a second or two.
const DISK_HANGS: Duration = Duration::from_secs(5);

/// How long a request may take to arrive once its stream is open.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);

/// How long a peer may take to receive its reply.
const SEND_DEADLINE: Duration = Duration::from_secs(5);

const PAUSED: &str = "replication is paused, because the follower's disk is nearly full";

/// A request on the Raft plane. Each has its own stream.
#[derive(Serialize, Deserialize)]
pub enum RaftRequest {
    Append(AppendRequest),
    Vote(VoteRequest),
    /// Followed by the bytes of the offered files, in order.
    Snapshot(SnapshotOffer),
    /// The sender's presence, and its opinion of the receiver. The reply has the same form.
    Presence(Box<(Presence, Opinion)>),
    /// The leader of this term asks the receiver to start an election.
    StartElection {
        term: u64,
    },
    /// The sender, whose log ends at `last`, asks whether it should start an election.
    PreVote {
        last: Option<LogId>,
    },
    /// Asks for the version number of the receiver's program.
    Version,
    /// Asks whether the receiver's disk is nearly full.
    Space,
    /// Asks for the digests of the files that the receiver has kept from an interrupted snapshot.
    KeptFiles,
    /// As `Snapshot`, without the bytes of the files that have these digests.
    RestOfSnapshot(SnapshotOffer, Digests),
    /// Asks for the random number that the receiver's process chose when it started.
    Boot,
    /// Fails with `Exists` if another process answers at the sender's registered address.
    Claim {
        boot: u64,
        listen: std::net::SocketAddr,
    },
}

impl RaftRequest {
    /// The sender's term, if Raft would adopt it or answer with its own.
    fn term(&self) -> Option<u64> {
        let vote = match self {
            RaftRequest::Append(request) => &request.vote,
            RaftRequest::Vote(request) => &request.vote,
            RaftRequest::Snapshot(offer) | RaftRequest::RestOfSnapshot(offer, _) => &offer.vote,
            _ => return None,
        };
        Some(vote.leader_id().term)
    }
}

#[derive(Serialize, Deserialize)]
pub enum RaftReply {
    Append(AppendResponse),
    Vote(VoteResponse),
    Snapshot(SnapshotResponse),
    Presence(Box<(Presence, Opinion)>),
    RaftStatus,
    PreVote { agreed: bool },
    Version(String),
    Space { is_short: bool },
    KeptFiles(Digests),
    Boot(u64),
    Claimed,
}

/// Creates the clients for peers. It never dials, because openraft asks for a new client at every read barrier.
#[derive(Clone)]
pub struct Network {
    links: Links,
    ear: Ear,
    lease: Lease,
    gate: Gate,
    disk: Disk,
    heartbeat: Duration,
    /// This node sends nothing until its peers have recognised it. Set once, after Raft is created.
    presences: Arc<OnceLock<Presences>>,
}

impl Network {
    pub fn new(links: Links, ear: Ear, lease: Lease, gate: Gate, disk: Disk, heartbeat: Duration) -> Network {
        Network { links, ear, lease, gate, disk, heartbeat, presences: Arc::default() }
    }

    pub fn presences(&self) -> Arc<OnceLock<Presences>> {
        self.presences.clone()
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, member: &Member) -> Peer {
        let link = self.links.reach(target, member.raft_addr);
        Peer { target, link, network: self.clone(), accepted: None, told: None }
    }
}

/// Calls one namenode.
pub struct Peer {
    target: u64,
    /// `None` if the peer's address is unknown.
    link: Option<Arc<Link>>,
    network: Network,
    /// The last append from this client that the peer accepted.
    accepted: Option<Accepted>,
    /// The last commit index that was sent to the peer, and when.
    told: Option<(Moment, Option<LogId>)>,
}

/// An append that a follower has accepted.
#[derive(Clone, Copy)]
struct Accepted {
    vote: Vote,
    /// The end of the follower's log after the append.
    last: Option<LogId>,
    sent: Moment,
}

impl Accepted {
    /// Whether the request has nothing new for the follower, except perhaps the commit index. That can go with the next
    /// entries or heartbeat. Only one request is in flight at a time, so a separate request after each entry would
    /// delay the next entry.
    fn covers(&self, request: &AppendRequest, now: Moment, rides: Duration) -> bool {
        request.entries.is_empty()
            && (request.vote, request.prev_log_id) == (self.vote, self.last)
            && now.since(self.sent) < rides
    }
}

/// The commit index to send. An older value is never wrong, and followers soon get a newer one. Requests without
/// entries, and those with membership changes, always carry the latest value.
fn commit_to_report(
    told: &mut Option<(Moment, Option<LogId>)>,
    request: &AppendRequest,
    certain: Option<LogId>,
    now: Moment,
) -> Option<LogId> {
    let plain = |entry: &Entry| matches!(entry.payload, EntryPayload::Normal(_));
    let may_wait = !request.entries.is_empty() && request.entries.iter().all(plain);
    match *told {
        Some((at, before)) if may_wait && now.since(at) < COMMIT_REPORTED => before,
        _ => {
            *told = Some((now, certain));
            certain
        }
    }
}

type CallError = RPCError<u64, Member, RaftError<u64>>;

impl Peer {
    async fn call(&self, request: &RaftRequest, option: &RPCOption) -> Result<RaftReply, CallError> {
        let Some(link) = &self.link else {
            return Err(unreachable(format!("the address of namenode {} is unknown", self.target)).into());
        };
        if !self.network.presences.get().is_some_and(Presences::is_recognised) {
            return Err(unreachable("the group has not yet confirmed this namenode's membership").into());
        }
        let Some(connection) = link.connection() else {
            return Err(unreachable(format!("no connection to namenode {}", self.target)).into());
        };
        link.call(&connection, request, option.hard_ttl()).await.map_err(|error| match error {
            RpcError::Refused(error) => NetworkError::from(AnyError::error(error)).into(),
            // "Unreachable" makes openraft wait before it tries again; a plain network error does not.
            error => unreachable(error).into(),
        })
    }

    async fn append(&mut self, mut rpc: AppendRequest, option: RPCOption) -> Result<AppendResponse, CallError> {
        let Some(_passage) = self.network.gate.enter() else {
            return Err(unreachable("a leadership transfer is in progress").into());
        };
        if self.network.disk.busy() >= DISK_HANGS {
            // The followers' promises to this leader then expire, and they elect another one.
            return Err(unreachable("this namenode's disk is not responding").into());
        }
        let (vote, sent) = (rpc.vote, Moment::now());
        // For this long after an append, the follower needs no empty append.
        let rides = self.network.heartbeat / 4;
        if self.accepted.is_some_and(|accepted| accepted.covers(&rpc, sent, rides)) {
            return Ok(AppendResponse::Success);
        }
        let certain = self.network.disk.now().certain(rpc.leader_commit);
        rpc.leader_commit = commit_to_report(&mut self.told, &rpc, certain, sent);
        let last = rpc.entries.last().map_or(rpc.prev_log_id, |entry| Some(entry.log_id));
        // The result of the previous request is out of date, however this one ends.
        self.accepted = None;
        match self.call(&RaftRequest::Append(rpc), &option).await? {
            RaftReply::Append(response) => {
                if matches!(response, AppendResponse::Success | AppendResponse::PartialSuccess(_)) {
                    self.network.lease.accepted(vote, self.target, sent);
                }
                if matches!(response, AppendResponse::Success) {
                    self.accepted = Some(Accepted { vote, last, sent });
                }
                Ok(response)
            }
            _ => Err(self.odd_reply().into()),
        }
    }

    /// Sends an append that makes no claim about the log.
    async fn heartbeat(&mut self, vote: Vote, option: RPCOption) -> Result<AppendResponse, CallError> {
        self.append(AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }, option).await
    }

    fn is_paused(&self) -> bool {
        self.network.presences.get().is_some_and(|presences| presences.is_paused(self.target))
    }

    /// Sends heartbeats until it is dropped. openraft sends none to a follower while a snapshot is in flight.
    async fn keep_alive(&mut self, vote: Vote) -> Infallible {
        loop {
            // The transfer itself finds out if the follower is gone or has a higher vote.
            let _ = self.heartbeat(vote, RPCOption::new(REQUEST_DEADLINE)).await;
            tokio::time::sleep(self.network.heartbeat).await;
        }
    }

    fn odd_reply(&self) -> NetworkError {
        NetworkError::from(AnyError::error(format!("namenode {} sent an unexpected reply", self.target)))
    }
}

fn unreachable(error: impl ToString) -> Unreachable {
    Unreachable::from(AnyError::error(error))
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(&mut self, rpc: AppendRequest, option: RPCOption) -> Result<AppendResponse, CallError> {
        if rpc.entries.is_empty() || !self.is_paused() {
            return self.append(rpc, option).await;
        }
        match self.heartbeat(rpc.vote, option).await? {
            higher @ AppendResponse::HigherVote(_) => Ok(higher),
            _ => Err(unreachable(PAUSED).into()),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, CallError> {
        let (candidate, last) = (rpc.vote, rpc.last_log_id);
        self.network.ear.election(Instant::now());
        match self.call(&RaftRequest::Vote(rpc), &option).await? {
            RaftReply::Vote(response) => {
                self.network.ear.answer(&candidate, last, &response, Instant::now());
                Ok(response)
            }
            _ => Err(self.odd_reply().into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig, openraft::error::Fatal<u64>>> {
        if self.is_paused() {
            let _ = self.heartbeat(vote, RPCOption::new(self.network.heartbeat)).await;
            return Err(unreachable(PAUSED).into());
        }
        // The transfer has no overall deadline, because a snapshot can be very large. `send` fails if the transfer
        // stalls.
        let Some(connection) = self.link.as_ref().and_then(|link| link.connection()) else {
            return Err(unreachable(format!("no connection to namenode {}", self.target)).into());
        };
        let peer = self.target;
        tokio::select! {
            closed = cancel => Err(closed.into()),
            never = self.keep_alive(vote) => match never {},
            sent = snapshot_transfer::send(&connection, vote, &snapshot) => match sent {
                Ok(response) => Ok(response),
                Err(error) => {
                    warn!(peer, %error, "failed to send a Raft snapshot");
                    Err(unreachable(error).into())
                }
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(100)))
    }
}

/// Answers the other namenodes.
pub struct RaftServer {
    pub(super) raft: Raft,
    pub(super) ear: Ear,
    pub(super) lease: Lease,
    pub(super) disk: Disk,
    pub(super) presences: Presences,
    pub(super) claims: Arc<Claims>,
    pub(super) raft_status: watch::Receiver<RaftStatus>,
    /// No vote is granted before this time, because a restart has erased this node's last promise to a leader.
    pub(super) silent_until: Instant,
    /// Only one snapshot is received at a time. The sender of an earlier one may have gone, but its bytes are still on
    /// the disk.
    pub(super) receiving: tokio::sync::Mutex<()>,
}

impl RaftServer {
    async fn answer(&self, connection: &Connection, recv: &mut RecvStream) -> Result<RaftReply, WireError> {
        let peer = connection.peer().id.0;
        let request = tokio::time::timeout(REQUEST_DEADLINE, recv.recv_large::<RaftRequest>())
            .await
            .map_err(|_| WireError::new(ErrorKind::Timeout, "timed out receiving the request"))?
            .map_err(|error| error.to_wire())?;
        let failed = |error: String| WireError::new(ErrorKind::Unavailable, error);
        // With the restored group's term, the older namenode would pass for one of its members.
        if request.term().is_some_and(|term| !self.presences.compare_restores(peer, term)) {
            return Err(failed("one of the two namenodes is from before a restore".into()));
        }
        if !matches!(
            request,
            RaftRequest::Presence(..) | RaftRequest::Version | RaftRequest::Boot | RaftRequest::Claim { .. }
        ) && !self.presences.is_recognised()
        {
            return Err(failed("the group has not yet confirmed this namenode's membership".into()));
        }
        match request {
            RaftRequest::Presence(told) => {
                let (said, opinion) = *told;
                Ok(RaftReply::Presence(Box::new(self.presences.meet(peer, said, &opinion))))
            }
            RaftRequest::Boot => self.claims.boot().map(RaftReply::Boot),
            RaftRequest::Claim { boot, listen } => {
                self.claims.judge(peer, boot, listen, connection.peer_ip()).await.map(|()| RaftReply::Claimed)
            }
            RaftRequest::Version => Ok(RaftReply::Version(dfs_proto::version::PROGRAM.to_owned())),
            RaftRequest::Space => Ok(RaftReply::Space { is_short: self.presences.is_short_of_space() }),
            RaftRequest::StartElection { term } => {
                let followed = {
                    let raft_status = self.raft_status.borrow();
                    raft_status.term == term && raft_status.leader == Some(peer)
                };
                if !followed || Instant::now() < self.silent_until {
                    return Err(failed("this namenode has just started, or the sender is not its leader".into()));
                }
                info!(term, from = peer, "the leader asked this namenode to take over");
                match self.ear.start_election(async { self.raft.trigger().elect().await }).await {
                    Some(triggered) => triggered.map(|()| RaftReply::RaftStatus).map_err(|e| failed(e.to_string())),
                    None => Err(failed("the leader's lease has not expired yet".into())),
                }
            }
            RaftRequest::PreVote { last } => {
                let has_lease = {
                    let raft_status = self.raft_status.borrow();
                    let lease =
                        self.lease.remaining(raft_status.node, raft_status.term, &raft_status.voters, Moment::now());
                    raft_status.leads() && !lease.is_zero()
                };
                let has_leader = has_lease || self.ear.follows_a_leader(Instant::now());
                Ok(RaftReply::PreVote { agreed: !has_leader && last >= self.disk.now().last })
            }
            RaftRequest::Append(rpc) => {
                let is_accepted = |answer: &Result<AppendResponse, RaftError<u64>>| {
                    !matches!(answer, Err(_) | Ok(AppendResponse::HigherVote(_)))
                };
                let answer = self.ear.append(self.raft.append_entries(rpc), is_accepted).await;
                Ok(RaftReply::Append(answer.map_err(|e| failed(e.to_string()))?))
            }
            RaftRequest::Vote(rpc) => {
                if Instant::now() < self.silent_until {
                    return Err(failed(
                        "this namenode has just started and cannot vote until any earlier leader lease has expired"
                            .into(),
                    ));
                }
                let candidate = rpc.vote;
                let response = self.raft.vote(rpc).await.map_err(|e| failed(e.to_string()))?;
                if response.is_granted_to(&candidate) {
                    self.lease.granted(candidate);
                    self.ear.election(Instant::now());
                    let outstanding = self.lease.outstanding(Moment::now());
                    if !outstanding.is_zero() {
                        tokio::time::sleep(outstanding).await;
                    }
                }
                Ok(RaftReply::Vote(response))
            }
            RaftRequest::KeptFiles => snapshot_transfer::kept(&self.raft).await.map(RaftReply::KeptFiles),
            RaftRequest::Snapshot(offer) => self.install(offer, Digests::new(), recv).await,
            RaftRequest::RestOfSnapshot(offer, skipped) => self.install(offer, skipped, recv).await,
        }
    }

    async fn install(
        &self,
        offer: SnapshotOffer,
        skipped: Digests,
        recv: &mut RecvStream,
    ) -> Result<RaftReply, WireError> {
        let failed = |error: String| WireError::new(ErrorKind::Unavailable, error);
        let _one = self.receiving.try_lock().map_err(|_| failed("already receiving a Raft snapshot".into()))?;
        let (vote, snapshot) = self.ear.at_work(snapshot_transfer::receive(&self.raft, offer, &skipped, recv)).await?;
        let installed = self.ear.at_work(self.raft.install_full_snapshot(vote, snapshot)).await;
        let response = installed.map_err(|e| failed(e.to_string()))?;
        Ok(RaftReply::Snapshot(response))
    }
}

impl Handler for RaftServer {
    fn admits(&self, peer: &PeerIdentity) -> bool {
        peer.role == Role::Namenode
    }

    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let peer = connection.peer();
        let reply = self.answer(connection, &mut recv).await;
        if let Err(error) = &reply {
            debug!(peer = %peer.id, %error, "Raft request failed");
        }
        // A peer that has disconnected will ask again.
        match tokio::time::timeout(SEND_DEADLINE, send.send(&reply)).await {
            Ok(_) => send.finish(),
            Err(_) => send.reset(),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::types::Batch;

    #[test]
    fn only_what_says_nothing_new_is_left_out_and_not_for_long() {
        let id = |index| Some(LogId::new(CommittedLeaderId::new(3, 1), index));
        let (sent, rides) = (Moment::now(), Duration::from_millis(40));
        let accepted = Accepted { vote: Vote::new_committed(3, 1), last: id(7), sent };
        let request = || AppendRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: id(7),
            entries: Vec::new(),
            leader_commit: id(7),
        };
        let soon = sent + Duration::from_millis(39);
        assert!(accepted.covers(&request(), soon, rides));
        assert!(!accepted.covers(&request(), sent + rides, rides));
        assert!(!accepted.covers(&AppendRequest { prev_log_id: id(6), ..request() }, soon, rides));
        assert!(!accepted.covers(&AppendRequest { prev_log_id: id(8), ..request() }, soon, rides));
        assert!(!accepted.covers(&AppendRequest { vote: Vote::new_committed(4, 1), ..request() }, soon, rides));
        let entries = vec![Entry { log_id: id(8).unwrap(), payload: EntryPayload::Blank }];
        assert!(!accepted.covers(&AppendRequest { entries, ..request() }, soon, rides));
    }

    #[test]
    fn the_commit_index_is_told_now_and_then_and_at_once_to_whoever_may_wait_for_it() {
        let id = |index| Some(LogId::new(CommittedLeaderId::new(3, 1), index));
        let request = |payload: Option<EntryPayload<TypeConfig>>| AppendRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: id(7),
            entries: payload.map(|payload| Entry { log_id: id(8).unwrap(), payload }).into_iter().collect(),
            leader_commit: id(7),
        };
        let command = || request(Some(EntryPayload::Normal(Batch::new(&[]))));
        let (start, mut told) = (Moment::now(), None);
        let mut tell = |request, index, ms| {
            commit_to_report(&mut told, &request, id(index), start + Duration::from_millis(ms)).unwrap().index
        };
        assert_eq!(tell(command(), 1, 0), 1);
        assert_eq!(tell(command(), 2, 19), 1, "told lately");
        assert_eq!(tell(command(), 3, 20), 3);
        assert_eq!(tell(request(None), 4, 21), 4, "a heartbeat");
        assert_eq!(tell(request(Some(EntryPayload::Blank)), 5, 22), 5, "a new leader's first entry");
        assert_eq!(tell(command(), 6, 41), 5);
    }
}
