//! Starts the web console, and gives it this namenode's view of the cluster.
//!
//! `dfs_console` renders the pages. This module supplies their data, forwards requests to other namenodes, and sets up
//! the HTTP server. The server uses HTTPS unless it listens on a loopback address and has no configured certificate.

mod browse;
mod claims;
pub(crate) mod clients;
mod lost;
mod observe;
mod sizes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use dfs_console::{
    Certificate, Claims, Console, CutOff, Found, FullRun, HealthInput, HealthRules, LostFiles, Observation, Quotas,
    RefusedKeys, Site, Size, Source, Users,
};
use dfs_meta::inspect::history::lists;
use dfs_meta::inspect::query::{domains, fullest, owners};
use dfs_meta::machine::backup::full;
use dfs_meta::state::rows::{self, confirmation};
use dfs_metrics::{Listener, Router, Server, Settings};
use dfs_proto::msg::admin::{AdminReply, AdminRequest, ClientStatus, NamenodeDisk};
use dfs_proto::msg::backup::BackupInfo;
use dfs_proto::msg::console::{ConsoleReply, ConsoleRequest};
use dfs_proto::msg::groups::{GroupEntry, GroupId};
use dfs_proto::msg::history::{Overview, Snapshot};
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::msg::owners::OwnerUsage;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, InodeId, Name, NodeId, PeerIdentity, Plane, Role, WireError};
use dfs_rpc::{Endpoint, Pool, RpcError, Target};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::monitoring::{Monitor, inventory};
use crate::namenode::Namenode;
use crate::server::groups::spread::find_leader;
use crate::server::{admin, group, safe_mode, status, stripes};

/// How long another namenode may take to provide a page. It may itself wait for a quorum and for the others' disks.
const PAGE_DEADLINE: Duration = Duration::from_secs(3);
/// As long as `dfs status` waits for a namenode's disk.
const DISK_DEADLINE: Duration = Duration::from_secs(1);

const SNAPSHOTS_SHOWN: usize = 200;

/// Creates the console. `http` is the address at which the namenode serves HTTP, if it does. The caller runs the
/// console.
pub fn create(
    namenode: &Arc<Namenode>,
    endpoint: &Endpoint,
    http: Option<SocketAddr>,
    rules: HealthRules,
) -> Arc<Console> {
    let settings = &namenode.process.config.monitoring;
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let site = http.map(|addr| Site {
        namenode: namenode.process.config.name.clone(),
        addr,
        https: uses_https(settings, addr),
        hosts: settings.http_hosts.clone(),
        aliases: vec![machine, endpoint.identity().to_string()],
    });
    let source = Local {
        namenode: namenode.clone(),
        peers: Pool::new(endpoint.clone()),
        runtime: Handle::current(),
        sizes: Arc::default(),
    };
    let console = Arc::new(Console::new(Box::new(source), rules, site));
    namenode.process.console.get_or_init(|| Arc::downgrade(&console));
    console
}

/// Whether the console at `addr` speaks HTTPS.
pub fn uses_https(settings: &Settings, addr: SocketAddr) -> bool {
    settings.http_cert.is_some() || !addr.ip().to_canonical().is_loopback()
}

/// Serves the metrics and health endpoints, and the console if there is one.
pub fn serve_http(
    listener: Listener,
    namenode: &Arc<Namenode>,
    console: Option<&Arc<Console>>,
) -> anyhow::Result<Server> {
    let settings = &namenode.process.config.monitoring;
    let config = || match settings.http_cert.as_ref().zip(settings.http_key.as_ref()) {
        Some((cert, key)) => dfs_rpc::https_config(cert, key),
        None => namenode.process.credentials.tls.https_config(),
    };
    let tls = uses_https(settings, listener.addr()).then(config).transpose();
    let tls = tls.context("cannot use the certificate for HTTPS; check `http_cert` and `http_key`")?;
    let endpoints = dfs_metrics::routes(&namenode.process.config.name, Monitor(namenode.clone()));
    listener.serve(endpoints, console.map_or_else(Router::new, Console::router), tls)
}

pub async fn answer(
    namenode: &Namenode,
    peer: PeerIdentity,
    request: ConsoleRequest,
) -> Result<ConsoleReply, WireError> {
    match namenode.process.console.get().and_then(Weak::upgrade) {
        Some(console) => console.answer(peer.id, request).await,
        None => Err(WireError::new(ErrorKind::NotSupported, "this namenode runs without a console")),
    }
}

struct Local {
    namenode: Arc<Namenode>,
    peers: Pool,
    /// The namenode's runtime. Connections must not belong to the HTTP server's, which stops first.
    runtime: Handle,
    sizes: Arc<Mutex<sizes::Sizes>>,
}

fn unexpected() -> WireError {
    WireError::new(ErrorKind::Malformed, "another namenode sent an unexpected reply")
}

impl Local {
    /// The address of another namenode of this group.
    fn locate(&self, node: NodeId) -> Result<(NodeId, SocketAddr), WireError> {
        let member = self.namenode.consensus.raft_status().members.remove(&node.0);
        let member = self.namenode.process.config.peer(node.0).or(member);
        let member = member.ok_or_else(|| WireError::new(ErrorKind::NotFound, "that namenode has been removed"))?;
        Ok((node, member.addr))
    }

    async fn ask_console(&self, at: (NodeId, SocketAddr), request: ConsoleRequest) -> Result<ConsoleReply, WireError> {
        match self.call(at, AdminRequest::Console(request), PAGE_DEADLINE).await? {
            AdminReply::Console(reply) => Ok(reply),
            _ => Err(unexpected()),
        }
    }

    async fn call(
        &self,
        (node, addr): (NodeId, SocketAddr),
        request: AdminRequest,
        deadline: Duration,
    ) -> Result<AdminReply, WireError> {
        let (peers, target) = (self.peers.clone(), Target { plane: Plane::Meta, role: Role::Namenode, node, addr });
        let called = self.runtime.spawn(async move {
            let request = MetaRequest::Admin(request);
            let call = async { dfs_rpc::call_large(&peers.get(&target).await?, &request, deadline).await };
            let reply: Result<MetaReply, RpcError> =
                tokio::time::timeout(deadline, call).await.unwrap_or(Err(RpcError::Timeout(deadline.as_millis())));
            if matches!(reply, Err(RpcError::Timeout(_))) {
                peers.forget(&target);
            }
            reply.map_err(|error| error.to_wire())
        });
        match called.await.map_err(|error| WireError::new(ErrorKind::Unavailable, error.to_string()))?? {
            MetaReply::Admin(reply) => Ok(*reply),
            _ => Err(unexpected()),
        }
    }

    async fn disk(&self, node: NodeId) -> Option<NamenodeDisk> {
        if node.0 == self.namenode.process.config.node {
            let namenode = self.namenode.clone();
            return tokio::task::spawn_blocking(move || namenode.process.reserve.disk(node).ok()).await.ok()?;
        }
        match self.call(self.locate(node).ok()?, AdminRequest::Disk, DISK_DEADLINE).await {
            Ok(AdminReply::Disk(disk)) => Some(disk),
            _ => None,
        }
    }
}

impl Source for Local {
    fn observe(&self) -> BoxFuture<'_, Result<Observation, WireError>> {
        Box::pin(observe::observe(&self.namenode))
    }

    fn health(&self) -> BoxFuture<'_, Result<HealthInput, WireError>> {
        Box::pin(async move {
            let (status, group) = tokio::try_join!(status::status(&self.namenode), group::show(&self.namenode))?;
            let asked: Vec<_> =
                status.namenodes.iter().filter(|node| node.reachable).map(|node| self.disk(node.node)).collect();
            let disks = join_all(asked).await.into_iter().flatten().collect();
            let leads = self.namenode.leading().is_ok();
            let safe_mode = if leads { safe_mode::status(&self.namenode)? } else { None };
            let stripes = leads.then(|| stripes::status(&self.namenode)).transpose()?;
            Ok(HealthInput { status, group, disks, safe_mode, stripes, finalized: self.namenode.is_finalized() })
        })
    }

    fn sessions(&self) -> BoxFuture<'_, Result<Vec<ClientStatus>, WireError>> {
        Box::pin(admin::clients(&self.namenode))
    }

    fn losses(&self) -> BoxFuture<'_, Result<Vec<dfs_proto::msg::write_behind::LostChanges>, WireError>> {
        Box::pin(async move {
            // The page must also appear while the leader has no quorum.
            let listed = tokio::time::timeout(PAGE_DEADLINE / 6, crate::server::losses::list(&self.namenode, false));
            listed.await.unwrap_or(Ok(Vec::new()))
        })
    }

    fn path_problems(&self) -> Vec<dfs_proto::msg::reachability::PathProblem> {
        crate::server::reachability::problems(&self.namenode)
    }

    fn duplicates(&self) -> Vec<dfs_proto::msg::duplicates::Duplicate> {
        self.namenode.consensus.claims().refusals.recent()
    }

    fn browse(&self, path: Vec<Name>, after: u64) -> BoxFuture<'_, Result<Found, WireError>> {
        Box::pin(browse::browse(&self.namenode, path, after))
    }

    fn certificates(&self) -> BoxFuture<'_, Result<Vec<Certificate>, WireError>> {
        Box::pin(self.namenode.read_long_with(inventory::certificates))
    }

    fn quotas(&self) -> BoxFuture<'_, Result<Quotas, WireError>> {
        Box::pin(self.namenode.read_long(|view| {
            let (total, fullest) = fullest::fullest_quotas(view, inventory::QUOTAS_MAX)?;
            Ok(Quotas { total, fullest: domains::with_paths(view, fullest)? })
        }))
    }

    fn owners(&self, count: usize) -> BoxFuture<'_, Result<Vec<(String, OwnerUsage)>, WireError>> {
        Box::pin(self.namenode.read_long(move |view| owners::largest(view, count)))
    }

    fn snapshots(&self) -> BoxFuture<'_, Result<Overview, WireError>> {
        Box::pin(self.namenode.read_long(|view| lists::overview(view, SNAPSHOTS_SHOWN)))
    }

    fn backups(&self) -> BoxFuture<'_, Result<Vec<BackupInfo>, WireError>> {
        Box::pin(self.namenode.read_long(inventory::backups))
    }

    fn full_runs(&self) -> BoxFuture<'_, Result<Vec<FullRun>, WireError>> {
        Box::pin(self.namenode.read_long(|view| {
            let runs = full::runs(view)?.into_iter();
            Ok(runs.map(|run| FullRun { name: run.name, taken: run.taken, complete: run.complete }).collect())
        }))
    }

    fn mirror_snapshots(&self) -> BoxFuture<'_, Result<Vec<Snapshot>, WireError>> {
        Box::pin(self.namenode.read_long(lists::of_mirrors))
    }

    fn users(&self, keys: Vec<NodeId>) -> BoxFuture<'_, Result<Users, WireError>> {
        Box::pin(clients::users(&self.namenode, keys))
    }

    fn take_cut_offs(&self) -> Vec<CutOff> {
        self.namenode.cut_offs.take()
    }

    fn lost_files(&self) -> BoxFuture<'_, Result<LostFiles, WireError>> {
        Box::pin(lost::files(&self.namenode))
    }

    fn sizes(&self, directories: Vec<InodeId>) -> BoxFuture<'_, Result<BTreeMap<InodeId, Size>, WireError>> {
        let sizes = self.sizes.clone();
        Box::pin(self.namenode.read_long(move |view| sizes.lock().advance(view, &directories)))
    }

    fn claims(&self) -> BoxFuture<'_, Result<Claims, WireError>> {
        Box::pin(self.namenode.read_long(claims::read))
    }

    fn cluster_time_ms(&self) -> Option<u64> {
        self.namenode.consensus.now().as_millis().try_into().ok()
    }

    fn other_leader(&self) -> Option<NodeId> {
        let (consensus, config) = (&self.namenode.consensus, &self.namenode.process.config);
        consensus.leader().filter(|leader| *leader != config.node && consensus.reachable(*leader)).map(NodeId)
    }

    fn ask(&self, namenode: NodeId, request: ConsoleRequest) -> BoxFuture<'_, Result<ConsoleReply, WireError>> {
        Box::pin(async move { self.ask_console(self.locate(namenode)?, request).await })
    }

    fn other_groups(&self) -> Result<Vec<GroupId>, WireError> {
        Ok(self.namenode.following_groups()?.iter().map(GroupEntry::group).collect())
    }

    fn junctions(&self) -> BoxFuture<'_, Result<Vec<(JunctionId, Vec<u8>)>, WireError>> {
        Box::pin(async move { self.namenode.read_long(browse::junctions).await? })
    }

    fn ask_group(&self, group: GroupId, request: ConsoleRequest) -> BoxFuture<'_, Result<ConsoleReply, WireError>> {
        Box::pin(async move {
            let entry = self.namenode.following_groups()?.into_iter().find(|entry| entry.group() == group);
            let entry =
                entry.ok_or_else(|| WireError::new(ErrorKind::InvalidArgument, "this namenode does not list it"))?;
            let me = self.namenode.clone();
            let found = self.runtime.spawn(async move { find_leader(&me, &entry).await }).await;
            let leader = found.map_err(|error| WireError::new(ErrorKind::Unavailable, error.to_string()))??.contact;
            self.ask_console((leader.node, leader.addr), request).await
        })
    }

    fn refused_keys(&self) -> Option<RefusedKeys> {
        self.namenode.leading().ok()?;
        let cutoffs = self.namenode.read(confirmation::confirmed_keys).ok()?.nodes;
        Some(RefusedKeys { revoked: self.namenode.revoked_nodes(), cutoffs })
    }

    fn is_revoked(&self, certificate: NodeId) -> bool {
        self.namenode.read(rows::revoked).map_or(true, |revoked| revoked.contains(&certificate))
    }
}
