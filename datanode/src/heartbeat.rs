//! Heartbeats to every namenode, one task each, so that one that is dead delays none. Only the leader
//! answers with orders, keys, and the shards it wants to hear about in full.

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
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_proto::msg::node::{Heartbeat, HeartbeatReply, NodeReply, NodeRequest, Skew};
use dfs_proto::{ErrorKind, Plane, Role};
use dfs_rpc::memory::DeletionGuard;
use dfs_rpc::{Connection, Outage, OutageReport, RpcError, Target, call, call_namenode, node_keys};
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

/// For the answer to a heartbeat or a page of a report.
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// For saying goodbye: the namenodes notice a silent node without it.
const FAREWELL_DEADLINE: Duration = Duration::from_secs(1);

/// Unsealed replicas named in each heartbeat: 4096 of 21 bytes. Of more the rest waits until some are sealed.
const UNSEALED_MAX: usize = 4096;

/// Least time between two heartbeats to the leader, however much there is to tell and to be told.
const GAP: Duration = Duration::from_millis(50);

/// Least time between two exchanges of promised space with a namenode.
const SHARE_GAP: Duration = Duration::from_millis(500);

/// Least time between two reports of path checks to a namenode.
const PATHS_GAP: Duration = Duration::from_millis(500);

/// For the answer to `AwaitOrders`: the leader gives one after ten seconds at the latest.
const AWAIT_DEADLINE: Duration = Duration::from_secs(15);

/// Sends heartbeats to one namenode until `stop`, and then one more that says so.
pub async fn run(node: Arc<Node>, namenode: NamenodeAddr, stop: CancellationToken) {
    let mut link = Link::new(node.clone(), &namenode);
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            () = link.beat() => {}
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = link.rest() => {}
        }
    }
    if !matches!(tokio::time::timeout(FAREWELL_DEADLINE, link.send()).await, Ok(Ok(_))) {
        debug!(namenode = namenode.name, "the final heartbeat was not delivered");
    }
}

/// One namenode, as seen from here.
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
    /// Where the configuration says that it is, if that is elsewhere: what the group says of itself may be older.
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
    /// The shard reports under way, at most one batch of them: a heartbeat does not wait for them.
    reporting: Option<AbortOnDropHandle<()>>,
    /// Heartbeats that a leader has answered here.
    obeyed: u32,
    /// Whether the last answer was a leader's.
    leads: bool,
    /// Whether the last heartbeat said that the volumes have been read.
    scanned: bool,
    /// The leader's word that it has orders, waited for.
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

    /// Sends one heartbeat and does what the answer says.
    async fn beat(&mut self) {
        let result = self.send().await;
        self.log_reachability(result.as_ref().err());
        self.activity.after_heartbeat(&self.node, result.as_ref().ok().map(|(connection, ..)| connection));
        self.leads = matches!(&result, Ok((_, reply, _)) if reply.leading);
        match result {
            Ok((connection, reply, carried)) if reply.leading => self.obey(connection, reply, carried),
            Ok((connection, ..)) => self.ask_a_follower(connection),
            Err(error) => {
                // The connection may be to a process that is gone: dial anew next time.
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

    /// Waits until the next heartbeat is due: an interval behind the last one, as there is nothing to make up for after a
    /// namenode was slow. The leader gets it sooner if it has orders, or waits for what became of one or for what is on the
    /// disks: with a second for each way they would rest most of the time while chunks are copied.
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
            () = scan_ended(&self.node), if !self.scanned => {}
        }
    }

    /// Does what the leader says. `carried` tells which outcomes it has taken in.
    fn obey(&mut self, connection: Connection, reply: HeartbeatReply, carried: u64) {
        let node = &self.node;
        if !node.follow(self.group, reply.term, reply.keys, reply.sent) {
            debug!(namenode = self.name, term = reply.term, "ignoring a reply from a leader of an earlier term");
            return;
        }
        node.approvals.follow(self.group, self.target);
        self.classes.after_heartbeat(node, &connection, reply.term);
        for left in node.outcomes.of(self.group).take_records() {
            let (leader, request) = (connection.clone(), MetaRequest::LeftRecords(left));
            tokio::spawn(async move {
                if let Err(error) = call_namenode(&leader, &request, CALL_DEADLINE).await {
                    debug!(%error, "failed to send the records of a journal");
                }
            });
        }
        if self.obeyed.is_multiple_of(group::BEATS) {
            let (leader, request) = (connection.clone(), MetaRequest::FileSystems(node.store.file_systems()));
            tokio::spawn(async move {
                if let Err(error) = call_namenode(&leader, &request, CALL_DEADLINE).await {
                    debug!(%error, "failed to report the file systems of the volumes");
                }
            });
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

    /// A namenode that came while nobody told this node of it may lead: then no leader answers here, and only those
    /// that follow it can say who it is.
    fn ask_a_follower(&self, connection: Connection) {
        let patience = Duration::from_millis(self.node.config.heartbeat_interval_ms) * group::BEATS;
        if self.node.is_unled_for(self.group, patience) {
            let node = self.node.clone();
            tokio::spawn(async move { group::ask(&node, &connection).await });
        }
    }

    /// Sends one heartbeat; the answer, and the number of the last outcome that went along.
    async fn send(&mut self) -> Result<(Connection, HeartbeatReply, u64), RpcError> {
        let connection = self.node.pool.get(&self.target).await?;
        let may_obey = self.forming.run(&self.node, &connection).await?;
        // A leader learns its share before it learns of free space, and a restored leader the groups before the replicas.
        if may_obey && self.node.sharing.has_several_groups() && self.shared.is_none_or(|at| at.elapsed() >= SHARE_GAP)
        {
            sharing::exchange(&self.node, &connection).await?;
            self.shared = Some(Instant::now());
        }
        // First, so that a namenode never counts a datanode as live before a check.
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
                // Before the replica reports, for which `dfs safe-mode wait` waits.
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

async fn scan_ended(node: &Node) {
    // It fails only without a sender, and that is the node's.
    let _ = node.scanned.subscribe().wait_for(|scanned| *scanned).await;
}

/// Waits until the leader has answered. What went wrong says nothing about orders, and it is asked again behind the next
/// heartbeat.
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

/// How the node stands, and the number of the last outcome in it.
fn compose(node: &Node, group: GroupId, skew: Option<Skew>) -> (Heartbeat, u64) {
    // Asked first: digests that are complete now were complete for every line below.
    let scanned = node.store.is_scanned();
    let (outcomes, carried) = node.outcomes.of(group).pending();
    let heartbeat = Heartbeat {
        boot: node.boot,
        addr: node.addr,
        volumes: node.store.volume_status(),
        digests: node.store.digests_of(reported(node, group)),
        open: node.store.unsealed_of(reported(node, group), UNSEALED_MAX),
        outcomes,
        copying: node.orders.copying().into_iter().filter(|chunk| GroupId::of_chunk(*chunk) == group).collect(),
        scanned,
        leaving: node.leaving.is_cancelled(),
        now: clock::now(),
        skew,
        scrub: node.scrub.status(),
        pace: node.store.pace(),
        rack: node.config.rack.clone(),
    };
    (heartbeat, carried)
}

/// Sends what the node has in each of the shards.
async fn report(node: &Node, connection: &Connection, shards: &[u16]) -> Result<(), RpcError> {
    let only = reported(node, GroupId::of_namenode(connection.peer().id));
    for shard in shards {
        let Some(view) = node.store.shard(only, usize::from(*shard)) else { continue };
        // An empty shard is a page as well: it says that nothing is there.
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

/// The group whose replicas a namenode of `group` hears of. `None` means all, and occurs only in a simulation.
fn reported(node: &Node, group: GroupId) -> Option<GroupId> {
    DeletionGuard::Reports.is_on(&node.config.network).then_some(group)
}
