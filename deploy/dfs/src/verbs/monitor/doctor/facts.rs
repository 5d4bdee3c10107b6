//! What `dfs doctor` measures. It contacts only the nodes that the cluster file or the cluster's own namenodes name.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use dfs_cli::cluster_status;
use dfs_cli::error::Result;
use dfs_cli::node_names::{NOWHERE, NodeNames};
use dfs_client::api::time::ClusterTime;
use dfs_client::history::Snapshot;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_fuse::{Feature, Obstacle, trial_mount};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::data::{DataRequest, Manage, ManageReply};
use dfs_proto::msg::diagnose::{DiagnoseReply, DiagnoseRequest, Probe, Protection};
use dfs_proto::refusals::Reason;
use dfs_proto::{Caller, NodeId, Plane, Role};
use dfs_rpc::{Connection, Endpoint, Network, RpcError, Target, Tls, address, call, call_namenode, probe, since_1970};
use dfs_trees::mirror::{Kind, Record};
use futures::{StreamExt, stream};
use tokio::time::Instant;

use crate::deadline::within;
use crate::local::{mounts, ports};
use crate::verbs::monitor::status::{paths, rejected};

/// Nodes that are examined at the same time.
const PARALLEL: usize = 64;
const REQUEST: Duration = Duration::from_secs(2);
/// For the session and the pages of a listing of snapshots.
const LISTING: Duration = Duration::from_secs(10);
const CLOSED_PORT: Duration = Duration::from_millis(500);
/// The clock is read this often, and the quickest round trip counts.
const CLOCK_SAMPLES: usize = 3;
/// How QUIC reports the TLS alert `no_application_protocol`.
const NO_COMMON_PROTOCOL: &str = "handshake failed: error 120";

pub struct Machine {
    /// Its disk is that of the current directory, and is measured only without a cluster.
    pub probe: Probe,
    pub fuse: Fuse,
    pub is_root: bool,
    /// The default ports that another process has; checked only without a cluster.
    pub taken_ports: Vec<u16>,
}

/// How far a trial mount got.
pub enum Fuse {
    NoDevice(io::Error),
    /// The device opens, but no trial mount could be made.
    Untried,
    Failed(io::Error),
    /// The kernel's name and what it lacks, or why a mount refuses it.
    Mounted(String, std::result::Result<Vec<Feature>, Obstacle>),
}

pub struct Node {
    pub name: String,
    pub addr: SocketAddr,
    /// The command that starts it.
    pub start: String,
    /// Why the cluster rejects its key, and the command that removes or replaces it.
    pub rejection: Option<(&'static str, String)>,
    pub is_namenode: bool,
    pub contact: Contact,
}

pub enum Contact {
    Measured(Measured),
    /// It responds, but does not let a restricted key measure it.
    Restricted,
    /// It shares no protocol version with this program.
    Incompatible,
    Unresolved(String),
    /// Its machine reports that no process has the port.
    PortClosed,
    /// Nothing comes back. `is_local`: the address is one of this machine.
    Silent {
        is_local: bool,
    },
    /// The handshake or the request fails for this reason.
    Refused(String),
}

impl Contact {
    pub fn is_up(&self) -> bool {
        matches!(self, Contact::Measured(_) | Contact::Restricted)
    }
}

pub struct Measured {
    pub probe: Probe,
    /// Its clock minus this machine's, to within half of `round_trip`.
    pub offset_ms: i64,
    pub round_trip: Duration,
    /// Of the route from this machine.
    pub mtu: Option<u32>,
    /// `None` if the node does not tell.
    pub directories: Option<Vec<(String, Protection)>>,
}

#[derive(Default)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub has_leader: bool,
    pub is_admin: bool,
    /// A namenode, a peer to which it has no Raft connection, and that peer's Raft address.
    pub raft_gaps: Vec<(String, String, Option<SocketAddr>)>,
    /// Datanodes whose heartbeats the leader does not receive.
    pub unheard: Vec<String>,
    /// A datanode that other nodes cannot reach, its address, and those nodes.
    pub data_gaps: Vec<(String, SocketAddr, Vec<String>)>,
    /// How far the cluster time is ahead of the clocks.
    pub lead: Option<Duration>,
    /// The snapshots that sources keep for their mirrors, with their ages. `None` if the leader did not list them.
    pub mirrored: Option<Vec<(Snapshot, Duration)>>,
}

pub async fn machine(has_cluster: bool) -> Machine {
    let directories = Vec::from_iter(std::env::current_dir().ok().filter(|_| !has_cluster));
    let is_taken = |port: &u16| {
        !has_cluster
            && UdpSocket::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse)
    };
    Machine {
        probe: probe::machine(Ipv4Addr::LOCALHOST.into(), directories).await,
        fuse: fuse().await,
        is_root: rustix::process::geteuid().is_root(),
        taken_ports: [ports::META, ports::RAFT, ports::DATA].into_iter().filter(is_taken).collect(),
    }
}

async fn fuse() -> Fuse {
    if let Err(error) = mounts::open_device() {
        return Fuse::NoDevice(error);
    }
    match trial_mount().await {
        None => Fuse::Untried,
        Some(Err(error)) => Fuse::Failed(error),
        Some(Ok(kernel)) => Fuse::Mounted(kernel.to_string(), kernel.assess()),
    }
}

pub async fn cluster(config: &ClusterConfig, cluster_file: &Path) -> Result<Cluster> {
    let dfs = Dfs::connect(config, Options::default()).await?;
    let tls = Tls::load(&config.tls).map_err(dfs_client::Error::from)?;
    let endpoint = Endpoint::client(&Network::Udp, &tls).map_err(dfs_client::Error::from)?;
    let is_admin = tls.identity().role == Role::Admin;
    let namenode = |node, addr| Target { plane: Plane::Meta, role: Role::Namenode, node, addr };
    let datanode = |node, addr| Target { plane: Plane::Data, role: Role::Datanode, node, addr };

    let in_file = config.namenodes.iter().map(|node| namenode(node.id, node.addr));
    let listed = config.datanodes.iter().filter(|node| node.addr != NOWHERE);
    let in_file = in_file.chain(listed.map(|node| datanode(node.id, node.addr))).collect();
    let ask_cluster = async {
        let Ok(status) = cluster_status::ask(&dfs).await else { return (None, None, Vec::new()) };
        let (group, views) = (dfs.admin().group_members().await.ok(), dfs.admin().each_namenode().await);
        ((status.leader == Some(status.from)).then_some(status), group, views)
    };
    let (mut contacts, (status, group, views)) = tokio::join!(examine_all(&endpoint, in_file, is_admin), ask_cluster);

    // The cluster knows of nodes that were added, moved or removed since the file was written.
    let members = group.iter().flat_map(|group| &group.members).map(|member| namenode(member.node, member.addr));
    let datanodes = status.iter().flat_map(|status| &status.datanodes).map(|node| datanode(node.node, node.addr));
    let current: Vec<Target> = members.chain(datanodes).collect();
    if let Some((status, group)) = status.as_ref().zip(group.as_ref()) {
        // The cluster knows a datanode that was withdrawn before it joined only by its revoked key.
        let revoked = within(REQUEST, dfs.admin().revoked_keys()).await;
        let was_removed = |node: &NodeId| {
            status.removed.iter().chain(&group.used).chain(revoked.iter().flatten()).any(|gone| gone == node)
        };
        contacts.retain(|node, _| !was_removed(node) || current.iter().any(|target| target.node == *node));
    }
    let is_new = |target: &Target| match contacts.get(&target.node) {
        // Reads and writes use the address that the datanode advertises, whatever the cluster file says.
        Some((known, _)) if target.role == Role::Datanode => known.addr != target.addr,
        Some((known, contact)) => known.addr != target.addr && !contact.is_up(),
        None => true,
    };
    let added = current.iter().copied().filter(is_new).collect();
    contacts.extend(examine_all(&endpoint, added, is_admin).await);
    if status.is_some() {
        let again = with_other_addresses(&dfs, &contacts).await;
        contacts.extend(examine_all(&endpoint, again, is_admin).await);
    }
    let problems = if status.is_some() { paths::ask(&dfs).await } else { Vec::new() };
    endpoint.close().await;

    let names = NodeNames::new(config).with_starts(cluster_file).with_members(group.as_ref());
    let rejected = match &status {
        Some(status) => Box::pin(rejected::ask(&dfs, status, cluster_file)).await,
        None => BTreeMap::new(),
    };
    let names = names.with_rejected(rejected);
    let mut raft_gaps = Vec::new();
    for view in &views {
        let unreached = view.members.iter().filter(|member| !member.reachable);
        raft_gaps.extend(unreached.map(|member| (names.of(view.from), names.of(member.node), member.raft_addr)));
    }
    let unheard = status.iter().flat_map(|status| &status.datanodes).filter(|node| node.liveness != Liveness::Live);
    let unheard = unheard.filter(|node| problems.iter().all(|problem| problem.node != node.node));
    let node = |(target, contact): (Target, Contact)| Node {
        name: names.of(target.node),
        addr: target.addr,
        start: names.start(target.node),
        rejection: names.rejection(target.node).map(|cause| match target.role {
            Role::Namenode => (cause, names.replace_namenode(target.node)),
            _ => (cause, names.remove_datanode(target.node)),
        }),
        is_namenode: target.role == Role::Namenode,
        contact,
    };
    let time = if status.is_some() { within(LISTING, ClusterTime::read(&dfs)).await } else { None };
    Ok(Cluster {
        lead: time.and_then(ClusterTime::lead),
        nodes: contacts.into_values().map(node).collect(),
        has_leader: status.is_some(),
        is_admin,
        raft_gaps,
        data_gaps: problems
            .iter()
            .filter(|it| !it.from_nodes.is_empty())
            .map(|it| (names.of(it.node), it.addr, it.from_nodes.iter().map(|node| names.of(*node)).collect()))
            .collect(),
        mirrored: if let Some(time) = time { mirrored(&dfs, time).await } else { None },
        unheard: unheard.map(|node| names.of(node.node)).collect(),
    })
}

/// The nodes that did not respond, and may do so at an address in another network.
async fn with_other_addresses(dfs: &Dfs, contacts: &BTreeMap<NodeId, (Target, Contact)>) -> Vec<Target> {
    let mut found = Vec::new();
    for (target, contact) in contacts.values() {
        if contact.is_up() {
            continue;
        }
        let learned = dfs.learn_addresses((target.role == Role::Datanode).then_some(target.node));
        let Ok(has_others) = tokio::time::timeout(REQUEST, learned).await else { break };
        found.extend(has_others.then_some(*target));
    }
    found
}

async fn mirrored(dfs: &Dfs, time: ClusterTime) -> Option<Vec<(Snapshot, Duration)>> {
    let snapshots = within(LISTING, dfs.list_snapshots(&Caller::ROOT, None)).await;
    // Otherwise the session expires by itself.
    within(REQUEST, dfs.clone().shutdown()).await;
    let sent = snapshots?.into_iter().filter_map(Record::parse).filter(|record| record.kind == Kind::Sent);
    Some(sent.map(|record| (record.snapshot.clone(), time.since(record.snapshot.taken))).collect())
}

async fn examine_all(endpoint: &Endpoint, targets: Vec<Target>, disks: bool) -> BTreeMap<NodeId, (Target, Contact)> {
    let one = |target: Target| async move { (target.node, (target, examine(endpoint, target, disks).await)) };
    stream::iter(targets).map(one).buffer_unordered(PARALLEL).collect().await
}

async fn examine(endpoint: &Endpoint, target: Target, disks: bool) -> Contact {
    if let Err(reason) = address::require_resolved(target.addr) {
        return Contact::Unresolved(reason);
    }
    let started = Instant::now();
    let connection = match endpoint.connect(&target).await {
        Ok(connection) => connection,
        Err(error) if error.to_string().contains(NO_COMMON_PROTOCOL) => return Contact::Incompatible,
        Err(_) if probe::is_port_closed(target.addr, CLOSED_PORT).await.unwrap_or(false) => return Contact::PortClosed,
        // A peer that rejects the handshake does so at once.
        Err(_) if started.elapsed() > REQUEST => {
            return Contact::Silent { is_local: endpoint.is_own(target.addr.ip()) };
        }
        Err(error) => return Contact::Refused(error.to_string()),
    };
    match measure(&connection, disks).await {
        Ok(measured) => Contact::Measured(measured),
        Err(RpcError::Refused(error)) if Reason::of(error.kind, &error.message) == Some(Reason::RestrictedKey) => {
            Contact::Restricted
        }
        Err(error) => Contact::Refused(error.to_string()),
    }
}

async fn measure(connection: &Connection, disks: bool) -> std::result::Result<Measured, RpcError> {
    let (mut round_trip, mut offset_ms) = (Duration::MAX, 0);
    for _ in 0..CLOCK_SAMPLES {
        let (sent, started) = (since_1970(), Instant::now());
        let now = ask(connection, false).await?.now;
        let took = started.elapsed();
        if took < round_trip {
            (round_trip, offset_ms) = (took, now.as_millis().saturating_sub((sent + took / 2).as_millis() as i64));
        }
    }
    let probe = ask(connection, disks).await?;
    let directories = ask_encryption(connection).await;
    Ok(Measured { probe, directories, offset_ms, round_trip, mtu: probe::route_mtu(connection.peer_ip()) })
}

async fn ask_encryption(connection: &Connection) -> Option<Vec<(String, Protection)>> {
    if connection.plane() == Plane::Data {
        let reply = call(connection, &DataRequest::Manage(Manage::Encryption), probe::DISK_DEADLINE).await;
        return if let Ok(ManageReply::Encryption(found)) = reply { Some(found) } else { None };
    }
    let reply = call_namenode(connection, &DiagnoseRequest::Encryption, probe::DISK_DEADLINE).await;
    if let Ok(DiagnoseReply::Encryption(found)) = reply { Some(found) } else { None }
}

async fn ask(connection: &Connection, disks: bool) -> std::result::Result<Probe, RpcError> {
    let deadline = if disks { REQUEST + probe::DISK_DEADLINE } else { REQUEST };
    if connection.plane() == Plane::Data {
        if let ManageReply::Probe(probe) =
            call(connection, &DataRequest::Manage(Manage::Probe { disks }), deadline).await?
        {
            return Ok(probe);
        }
    } else if let DiagnoseReply::Probe(probe) =
        call_namenode(connection, &DiagnoseRequest::Probe { disks }, deadline).await?
    {
        return Ok(probe);
    }
    Err(RpcError::Malformed("the reply is not a probe".into()))
}
