//! Sends heartbeats to every namenode. Each namenode has its own task, so a dead one does not delay the others.
//!
//! Only the leader replies with orders, capability keys and the shards for which it wants a full report.

mod forming;
pub mod group;
pub mod newest_backup;
mod outcomes;
mod removed_groups;
mod sharing;
mod skew;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::SHARD_PAGE_MAX;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::node::{Heartbeat, HeartbeatReply, NodeReply, NodeRequest, Skew};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, Plane, Role};
use dfs_rpc::memory::DeletionGuard;
use dfs_rpc::{Connection, Outage, OutageReport, RpcError, Target, call, node_keys};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, info, warn};

use crate::activity::Reporter;
use crate::classes::Announcer;
use crate::clock;
use crate::config::NamenodeAddr;
use crate::node::Node;

pub use outcomes::GroupOutcomes;
pub use sharing::Sharing;
use skew::Samples;

/// The deadline for the reply to a heartbeat or to a page of a report.
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// The deadline for the last heartbeat at shutdown. If that is lost, the namenodes still notice the datanode's silence.
const FAREWELL_DEADLINE: Duration = Duration::from_secs(1);

/// The most unsealed replicas in one heartbeat, at 21 bytes each. Any others wait until some of these are sealed.
const UNSEALED_MAX: usize = 4096;

/// The minimum time between two heartbeats to the leader, even if outcomes or orders are waiting.
const GAP: Duration = Duration::from_millis(50);

/// The minimum time between two exchanges of promised space with a namenode.
const SHARE_GAP: Duration = Duration::from_millis(500);

/// The minimum time between two reports of path checks to a namenode.
const PATHS_GAP: Duration = Duration::from_millis(500);

/// The deadline for the reply to `AwaitOrders`. The leader replies within ten seconds.
const AWAIT_DEADLINE: Duration = Duration::from_secs(15);

/// Sends heartbeats to one namenode until `stop`, and then a last one that announces the shutdown.
pub async fn run(node: Arc<Node>, namenode: NamenodeAddr, stop: CancellationToken) {
    let mut link = Link::new(node.clone(), &namenode);
    while stop.run_until_cancelled(link.beat()).await.is_some() {
        stop.run_until_cancelled(link.rest()).await;
    }
    if !matches!(tokio::time::timeout(FAREWELL_DEADLINE, link.send()).await, Ok(Ok(_))) {
        debug!(namenode = namenode.name, "the final heartbeat was not delivered");
    }
}

/// The state of the heartbeats to one namenode.
struct Link {
    node: Arc<Node>,
    name: String,
    target: Target,
    /// The connection verifies the ID in the certificate, and the ID names the group.
    group: GroupId,
    /// When this namenode last got the promises of the other groups.
    shared: Option<Instant>,
    /// When it last got the results of the path checks.
    reported_paths: Option<Instant>,
    /// The namenode's address in the configuration, if that differs. The address that the group reports may be out of
    /// date.
    configured: Option<SocketAddr>,
    /// Whether the last heartbeat was answered.
    reached: bool,
    outage: Outage,
    forming: forming::Check,
    /// The term in which this namenode, as the leader, got the list of revoked certificates.
    told_revocations: Option<u64>,
    clocks: Samples,
    activity: Reporter,
    classes: Announcer,
    /// The batch of shard reports in progress, if any. Heartbeats do not wait for it.
    reporting: Option<AbortOnDropHandle<()>>,
    /// The number of heartbeats that this namenode has answered as the leader.
    obeyed: u32,
    /// Whether the last answer was a leader's.
    leads: bool,
    /// Whether the last heartbeat reported that the volumes have been scanned.
    scanned: bool,
    /// The pending call through which the leader signals that it has orders.
    awaiting: Option<AbortOnDropHandle<Result<MetaReply, RpcError>>>,
}

impl Link {
    fn new(node: Arc<Node>, namenode: &NamenodeAddr) -> Link {
        let target = Target { plane: Plane::Meta, role: Role::Namenode, node: namenode.id, addr: namenode.addr };
        let (name, clocks) = (namenode.name.clone(), Samples::default());
        let configured = node.config.namenodes.iter().filter(|configured| configured.id == namenode.id);
        let configured = configured.map(|configured| configured.addr).find(|addr| *addr != namenode.addr);
        Link {
            node,
            name,
            target,
            group: GroupId::of_namenode(namenode.id),
            shared: None,
            reported_paths: None,
            configured,
            reached: false,
            outage: Outage::default(),
            forming: forming::Check::default(),
            told_revocations: None,
            clocks,
            activity: Reporter::default(),
            classes: Announcer::default(),
            reporting: None,
            obeyed: 0,
            leads: false,
            scanned: false,
            awaiting: None,
        }
    }

    /// Sends one heartbeat and acts on the reply.
    async fn beat(&mut self) {
        let result = self.send().await;
        self.log_reachability(result.as_ref().err());
        self.activity.after_heartbeat(&self.node, result.as_ref().ok().map(|(connection, ..)| connection));
        self.leads = matches!(&result, Ok((_, reply, _)) if reply.leading);
        match result {
            Ok((connection, reply, carried)) if reply.leading => self.obey(connection, reply, carried),
            Ok((connection, ..)) => self.ask_a_follower(connection),
            Err(error) => {
                // The peer process may be gone, so the next heartbeat reconnects.
                if matches!(error, RpcError::Timeout(_)) {
                    self.node.pool.forget(&self.target);
                }
                // A restore may have put a new certificate for the same key into the file.
                if node_keys::is_refusal(&error) {
                    self.node.pool.endpoint().tls().reload().await;
                }
                self.clocks.clear();
                self.awaiting = None;
                if let Some(other) = &mut self.configured {
                    std::mem::swap(other, &mut self.target.addr);
                }
            }
        }
    }

    fn log_reachability(&mut self, error: Option<&RpcError>) {
        let namenode = self.name.as_str();
        match error {
            None if self.reached => {}
            None => {
                self.outage.end();
                info!(namenode, "connected to namenode");
            }
            Some(error) => match self.outage.failed(Instant::now()) {
                OutageReport::Began => info!(namenode, %error, "namenode is not responding; retrying"),
                OutageReport::Persists { seconds } => {
                    warn!(namenode, seconds, %error, "namenode is still not responding")
                }
                OutageReport::Repeated => {}
            },
        }
        self.reached = error.is_none();
    }

    /// Waits until the next heartbeat is due. The interval counts from the end of the last one, because there is no
    /// need to catch up after a slow reply. The leader gets the heartbeat sooner if it has orders, or if it is waiting
    /// for an outcome or for the scan. Otherwise each order and each outcome would wait up to an interval, and the
    /// disks would be mostly idle during a repair.
    async fn rest(&mut self) {
        let due = Instant::now() + Duration::from_millis(self.node.config.heartbeat_interval_ms);
        if !self.leads {
            return tokio::time::sleep_until(due).await;
        }
        tokio::time::sleep(GAP).await;
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            () = self.node.outcomes.of(self.group).pressing() => {}
            () = answered(&mut self.awaiting) => {}
            () = self.node.scan_ended(), if !self.scanned => {}
        }
    }

    /// Acts on the leader's reply. `carried` is the number of the last outcome that the leader has received.
    fn obey(&mut self, connection: Connection, reply: HeartbeatReply, carried: u64) {
        let node = &self.node;
        if !node.follow(self.group, reply.term, reply.keys, reply.sent) {
            debug!(namenode = self.name, term = reply.term, "ignoring a reply from a leader of an earlier term");
            return;
        }
        node.approvals.follow(self.group, self.target);
        self.classes.after_heartbeat(node, &connection, reply.term);
        for left in node.outcomes.of(self.group).take_records() {
            tell(&connection, MetaRequest::LeftRecords(left), "failed to send the records of a journal");
        }
        let problems = node.store.volume_problems();
        if !problems.is_empty() {
            // The leader refuses this until the upgrade is finalized.
            tell(&connection, MetaRequest::ReportVolumeProblems(problems), "failed to report the volumes' problems");
        }
        if self.obeyed.is_multiple_of(group::BEATS) {
            let request = MetaRequest::FileSystems(node.store.file_systems());
            tell(&connection, request, "failed to report the file systems of the volumes");
            let (node, own, connection) = (node.clone(), self.group, connection.clone());
            tokio::spawn(async move {
                group::ask(&node, &connection).await;
                // A failed exchange is repeated after a few heartbeats.
                _ = newest_backup::exchange(&node, own, &connection).await;
                if !node.sharing.has_several_groups()
                    && let Err(error) = sharing::exchange(&node, &connection).await
                {
                    debug!(%error, "cannot ask for the metadata groups");
                }
                if own.is_first()
                    && let Err(error) = removed_groups::clear(&node, &connection).await
                {
                    debug!(%error, "cannot free the space of removed metadata groups; will retry");
                }
            });
        }
        if self.group.is_first() {
            crate::compression::after_heartbeat(node, &connection);
            let (asker, leader) = (node.clone(), connection.clone());
            tokio::spawn(async move { crate::credentials::refresh(&asker, &leader).await });
        }
        self.obeyed = self.obeyed.wrapping_add(1);
        node.outcomes.of(self.group).acknowledged(carried);
        for order in reply.orders {
            if crate::orders::is_within(&order, self.group) || !DeletionGuard::Orders.is_on(&node.config.network) {
                node.orders.accept(order);
            } else {
                error!(namenode = self.name, "refusing a command that names a chunk of another metadata group");
            }
        }
        if self.awaiting.is_none() {
            let connection = connection.clone();
            self.awaiting = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                call(&connection, &MetaRequest::Node(NodeRequest::AwaitOrders), AWAIT_DEADLINE).await
            })));
        }
        if !reply.want_shards.is_empty() && self.reporting.as_ref().is_none_or(|report| report.is_finished()) {
            let node = self.node.clone();
            self.reporting = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Err(error) = report(&node, &connection, &reply.want_shards).await {
                    debug!(%error, "block report interrupted");
                }
            })));
        }
    }

    /// Asks a follower for the group's members if no leader has answered recently. The leader may be a namenode that
    /// joined without this datanode learning of it, and then only its followers can name it.
    fn ask_a_follower(&self, connection: Connection) {
        let patience = Duration::from_millis(self.node.config.heartbeat_interval_ms) * group::BEATS;
        if self.node.is_unled_for(self.group, patience) {
            let node = self.node.clone();
            tokio::spawn(async move { group::ask(&node, &connection).await });
        }
    }

    /// Sends one heartbeat. Returns the reply, and the number of the last outcome in the heartbeat.
    async fn send(&mut self) -> Result<(Connection, HeartbeatReply, u64), RpcError> {
        let connection = self.node.pool.get(&self.target).await?;
        let may_obey = self.forming.run(&self.node, &connection).await?;
        // A leader must learn its share before it learns of free space, and a restored leader must learn of the groups
        // before it learns of the replicas.
        if may_obey && self.node.sharing.has_several_groups() && self.shared.is_none_or(|at| at.elapsed() >= SHARE_GAP)
        {
            sharing::exchange(&self.node, &connection).await?;
            self.shared = Some(Instant::now());
        }
        // This precedes the heartbeat, so that a namenode never counts a datanode as live before a check.
        if self.reported_paths.is_none_or(|at| at.elapsed() >= PATHS_GAP) || !self.reached {
            crate::reachability::exchange(&self.node, &connection, CALL_DEADLINE).await?;
            self.reported_paths = Some(Instant::now());
        }
        let (heartbeat, carried) = compose(&self.node, self.group, self.clocks.best());
        self.scanned = heartbeat.scanned;
        let sent = heartbeat.now;
        let request = MetaRequest::Node(NodeRequest::Heartbeat(Box::new(heartbeat)));
        let reply = call(&connection, &request, CALL_DEADLINE).await;
        if let Err(RpcError::Refused(refusal)) = &reply
            && refusal.kind == ErrorKind::Exists
        {
            self.node.refusal.send_replace(refusal.message.clone());
        }
        match reply? {
            MetaReply::Node(NodeReply::Heartbeat(reply)) => {
                self.clocks.add(sent, reply.received, reply.sent, clock::now());
                // The cluster may have been formed since the check, and its leader now places chunks on this datanode.
                let leading = reply.leading && (may_obey || self.forming.run(&self.node, &connection).await?);
                // This precedes the replica reports, for which `dfs safe-mode wait` waits.
                if leading && self.told_revocations != Some(reply.term) {
                    crate::credentials::report_revocations(&self.node, &connection).await?;
                    if self.group.is_first() {
                        crate::confirmation::report(&self.node, &connection).await?;
                    }
                    newest_backup::exchange(&self.node, self.group, &connection).await?;
                    self.told_revocations = Some(reply.term);
                }
                Ok((connection, HeartbeatReply { leading, ..*reply }, carried))
            }
            other => Err(RpcError::Malformed(format!("unexpected reply to a heartbeat: {other:?}"))),
        }
    }
}

/// Sends a request whose reply nobody waits for, and logs `failure` if it fails.
pub fn tell(namenode: &Connection, request: MetaRequest, failure: &'static str) -> JoinHandle<()> {
    let namenode = namenode.clone();
    tokio::spawn(async move {
        if let Err(error) = call::<_, MetaReply>(&namenode, &request, CALL_DEADLINE).await {
            debug!(%error, "{failure}");
        }
    })
}

/// Waits until the leader signals that it has orders. After an error this never returns, because an error says nothing
/// about orders. The datanode repeats the call after the next heartbeat.
async fn answered(awaiting: &mut Option<AbortOnDropHandle<Result<MetaReply, RpcError>>>) {
    if let Some(answer) = awaiting {
        let answer = answer.await;
        *awaiting = None;
        if matches!(answer, Ok(Ok(_))) {
            return;
        }
    }
    std::future::pending().await
}

/// Builds a heartbeat, and returns it with the number of the last outcome in it.
fn compose(node: &Node, group: GroupId, skew: Option<Skew>) -> (Heartbeat, u64) {
    // Read this first: if the scan has finished now, everything that is read below is complete.
    let scanned = node.store.is_scanned();
    let (outcomes, carried) = node.outcomes.of(group).pending();
    let heartbeat = Heartbeat {
        boot: node.boot,
        addr: node.addr,
        volumes: node.store.volume_status(),
        digests: node.store.chunks.digests(reported(node, group)),
        open: node.store.chunks.unsealed(reported(node, group), UNSEALED_MAX),
        outcomes,
        copying: node.orders.copying().into_iter().filter(|chunk| GroupId::of_chunk(*chunk) == group).collect(),
        scanned,
        leaving: node.leaving.is_cancelled(),
        now: clock::now(),
        skew,
        scrub: node.scrub.status(),
        sync_latency: node.store.sync_latency(),
        rack: node.config.rack.clone(),
    };
    (heartbeat, carried)
}

/// Sends the list of replicas in each of the shards.
async fn report(node: &Node, connection: &Connection, shards: &[u16]) -> Result<(), RpcError> {
    let only = reported(node, GroupId::of_namenode(connection.peer().id));
    for shard in shards {
        let Some(view) = node.store.chunks.view(only, usize::from(*shard)) else { continue };
        // An empty shard also gets a page, which tells the leader that it has no replicas.
        let pages = view.replicas.len().div_ceil(SHARD_PAGE_MAX).max(1);
        for page in 0..pages {
            let from = page * SHARD_PAGE_MAX;
            let to = view.replicas.len().min(from + SHARD_PAGE_MAX);
            let request = MetaRequest::Node(NodeRequest::ShardReport {
                shard: *shard,
                digest: view.digest,
                page: page as u32,
                last: page + 1 == pages,
                replicas: view.replicas[from..to].to_vec(),
            });
            call::<_, MetaReply>(connection, &request, CALL_DEADLINE).await?;
        }
    }
    Ok(())
}

/// The group whose replicas are reported to a namenode of `group`. `None` means all groups, and occurs only in a
/// simulation.
fn reported(node: &Node, group: GroupId) -> Option<GroupId> {
    DeletionGuard::Reports.is_on(&node.config.network).then_some(group)
}
