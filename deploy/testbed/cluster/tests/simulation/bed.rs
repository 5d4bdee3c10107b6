//! The simulated machines. Each node and each client has its own.

mod groups;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use dfs_client::admin::BackupCursor;
use dfs_client::{ClusterConfig, Dfs, NodeAddr, Options};
use dfs_namenode::backup::Writer;
use dfs_proto::msg::admin::Member;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::group::{GroupReply, GroupRequest};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::version::STATE_VERSION;
use dfs_proto::{ClusterId, NodeId, PeerIdentity, Role};
use dfs_rpc::pki::Authority;
use dfs_rpc::{Fabric, TlsFiles};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::disk::Disk;

const NAMENODES: u64 = 3;
const CLIENTS: u64 = 3;

/// Small enough that a namenode gets a Raft snapshot after a long absence.
pub const SNAPSHOT_ENTRIES: u64 = 1000;
pub const KEPT_ENTRIES: u64 = 500;

/// Short enough that chunks are compacted and merged during the faults.
const COMPACTION_AFTER_MS: u64 = 1000;

pub const CLUSTER: ClusterId = ClusterId([7; 16]);

/// How long a node may take to stop.
const STOP: Duration = Duration::from_secs(60);

/// How long a returning namenode may take to catch up and become the leader.
const HAND_OVER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub struct Hardware {
    pub datanodes: u64,
    /// The classes of the disks of the datanode with this number. Without any, the datanode uses a plain directory.
    pub disks: fn(u64) -> &'static [&'static str],
    /// Multiplies Raft's timers. Heartbeats take most of an idle cluster's processor time.
    pub raft_slowdown: u64,
}

pub struct Bed {
    pub fabric: Fabric,
    pub nodes: Vec<Node>,
    pub clients: Vec<Client>,
    /// The metadata groups other than group 0. Their namenodes are not in `nodes`.
    pub groups: Vec<groups::Group>,
    /// A client that can see everything, on a machine that no fault affects.
    pub observer: Dfs,
    hardware: Hardware,
    seed: u64,
    datanodes_added: u64,
    ended: Vec<String>,
    pub config: ClusterConfig,
    pub authority: Authority,
    dir: TempDir,
}

/// A namenode or datanode.
pub struct Node {
    pub id: NodeId,
    pub name: String,
    pub disks: Vec<Disk>,
    pub ip: IpAddr,
    config: Config,
    running: Option<(CancellationToken, JoinHandle<Result<()>>)>,
}

#[derive(Clone)]
pub enum Config {
    Namenode(Box<dfs_namenode::Config>),
    Datanode(Box<dfs_datanode::Config>),
}

pub struct Client {
    pub ip: IpAddr,
    pub dfs: Dfs,
}

impl Node {
    pub fn is_namenode(&self) -> bool {
        matches!(self.config, Config::Namenode(_))
    }

    pub fn data_address(&self) -> ReplicaAt {
        ReplicaAt { node: self.id, addr: SocketAddr::new(self.ip, 7100) }
    }

    fn start(&mut self) {
        if self.running.is_some() {
            return;
        }
        let (stop, config) = (CancellationToken::new(), self.config.clone());
        let token = stop.clone();
        let task = tokio::spawn(async move {
            match config {
                Config::Namenode(config) => {
                    dfs_namenode::run(*config, None, tokio::sync::oneshot::channel().0, token).await
                }
                Config::Datanode(config) => dfs_datanode::run(*config, tokio::sync::oneshot::channel().0, token).await,
            }
        });
        self.running = Some((stop, task));
    }

    pub async fn stop(&mut self) -> Result<()> {
        let Some((stop, task)) = self.running.take() else { return Ok(()) };
        stop.cancel();
        let ended = timeout(STOP, task).await.with_context(|| format!("{} does not stop", self.name))?;
        if matches!(self.config, Config::Namenode(_)) {
            // The last tasks of a namenode close its store after it has stopped.
            sleep(Duration::from_secs(1)).await;
        }
        ended.map_err(anyhow::Error::from).flatten().with_context(|| format!("{} ended badly", self.name))
    }
}

impl Bed {
    /// A cluster that has been formed, with its clients.
    pub async fn start(seed: u64) -> Result<Bed> {
        Bed::start_on(Hardware { datanodes: 4, disks: |_| &[], raft_slowdown: 1 }, seed).await
    }

    pub async fn start_on(hardware: Hardware, seed: u64) -> Result<Bed> {
        // Syncs to memory cost nothing, and the simulation has no power cuts.
        let memory = Path::new("/dev/shm");
        let dir = if memory.is_dir() { TempDir::new_in(memory)? } else { TempDir::new()? };
        let authority = Authority::create(CLUSTER)?;
        authority.save(dir.path())?;
        let fabric = Fabric::new(seed);
        let config = ClusterConfig {
            cluster: CLUSTER,
            replication: 3,
            tls: certificate(&authority, dir.path(), Role::Admin, 900)?,
            namenodes: (1..=NAMENODES)
                .map(|id| NodeAddr { id: NodeId(id), name: format!("nn{id}"), addr: addr(1, id, 7000) })
                .collect(),
            datanodes: Vec::new(),
            mounts: Vec::new(),
        };
        let options = Options { network: fabric.host(ip(4, 1)), ..Options::default() };
        let observer = Dfs::connect(&config, options).await?;
        let mut bed = Bed {
            fabric,
            nodes: Vec::new(),
            clients: Vec::new(),
            groups: Vec::new(),
            observer,
            hardware,
            seed,
            datanodes_added: 0,
            ended: Vec::new(),
            config,
            authority,
            dir,
        };
        for id in 1..=NAMENODES {
            bed.nodes.push(bed.namenode(id)?);
        }
        for _ in 0..hardware.datanodes {
            bed.add_datanode()?;
        }
        bed.nodes.iter_mut().for_each(Node::start);
        let members = bed.config.namenodes.iter().map(|node| Member { node: node.id, addr: node.addr }).collect();
        bed.observer.admin().initialize(members, 3, 2).await.map_err(|error| anyhow!("form the cluster: {error}"))?;
        bed.connect_clients().await?;
        Ok(bed)
    }

    pub async fn connect_clients(&mut self) -> Result<()> {
        for id in 1..=CLIENTS {
            let dfs = self.client(id, id != 2, id == 1 || (id == 3 && self.seed.is_multiple_of(2))).await?;
            self.clients.push(Client { ip: ip(3, id), dfs });
        }
        Ok(())
    }

    pub fn add_datanode(&mut self) -> Result<()> {
        self.datanodes_added += 1;
        let mut node = self.datanode(self.datanodes_added)?;
        node.start();
        self.nodes.push(node);
        Ok(())
    }

    /// Starts a second process of the last datanode on another machine, and requires that it exits with both addresses.
    pub async fn expect_refused_copy(&self) -> Result<()> {
        let Some(Config::Datanode(original)) = self.nodes.last().map(|node| &node.config) else { bail!("no datanode") };
        let (dir, listen, mut copy) = (TempDir::new_in(&self.dir)?, addr(5, 1, 7100), (**original).clone());
        (copy.data_dir, copy.volumes, copy.listen) = (dir.path().to_owned(), Vec::new(), listen);
        copy.network = self.fabric.host(listen.ip());
        let ended = timeout(STOP, dfs_datanode::run(copy, tokio::sync::oneshot::channel().0, CancellationToken::new()))
            .await
            .context("the copy runs")?;
        let text = format!("{ended:?}");
        ensure!([original.listen, listen].iter().all(|addr| text.contains(&addr.to_string())), "it ended with {text}");
        Ok(())
    }

    /// The positions of the datanodes in `nodes`.
    pub fn datanodes(&self) -> Vec<usize> {
        (NAMENODES as usize..self.nodes.len()).collect()
    }

    /// Wipes all namenodes, restores a backup into the first, and starts them.
    pub async fn restore(&mut self, backup: &[u8]) -> Result<()> {
        if let Config::Namenode(config) = &self.wipe(NAMENODES as usize).await?[0] {
            dfs_namenode::backup::restore(config, backup, false, None, None)?;
        }
        self.make_whole();
        Ok(())
    }

    /// Stops and wipes the first `count` nodes, and returns their configurations. The observer gets a new session.
    pub async fn wipe(&mut self, count: usize) -> Result<Vec<Config>> {
        let options = Options { network: self.fabric.host(ip(4, 1)), ..Options::default() };
        let observer = Dfs::connect(&self.config, options).await?;
        std::mem::replace(&mut self.observer, observer).shutdown().await?;
        for node in self.nodes[..count].iter_mut().rev() {
            node.stop().await?;
        }
        for node in &mut self.nodes[..count] {
            node.disks.iter().try_for_each(Disk::wipe)?;
            let dir = match &mut node.config {
                Config::Namenode(config) => &mut config.data_dir,
                Config::Datanode(config) => {
                    config.volumes = node.disks.iter().map(Disk::volume).collect();
                    &mut config.data_dir
                }
            };
            std::fs::remove_dir_all(&dir)?;
            dir.as_mut_os_string().push("+");
        }
        Ok(self.nodes[..count].iter().map(|node| node.config.clone()).collect())
    }

    fn namenode(&self, id: u64) -> Result<Node> {
        let peer = |id| dfs_namenode::Peer {
            id,
            name: format!("nn{id}"),
            addr: addr(1, id, 7000),
            raft_addr: addr(1, id, 7001),
        };
        let name = format!("nn{id}");
        let (timers, slowdown) = (dfs_namenode::Timers::default(), self.hardware.raft_slowdown);
        let config = dfs_namenode::Config {
            node: id,
            name: name.clone(),
            cluster: CLUSTER.to_string(),
            data_dir: self.dir.path().join(&name),
            listen: addr(1, id, 7000),
            raft_listen: addr(1, id, 7001),
            peers: (1..=NAMENODES).map(peer).collect(),
            tls: certificate(&self.authority, self.dir.path(), Role::Namenode, id)?,
            timers: dfs_namenode::Timers {
                compaction_after_ms: COMPACTION_AFTER_MS,
                merge_after_ms: COMPACTION_AFTER_MS,
                stripe_wait_ms: COMPACTION_AFTER_MS,
                heartbeat_interval_ms: timers.heartbeat_interval_ms * slowdown,
                election_timeout_min_ms: timers.election_timeout_min_ms * slowdown,
                election_timeout_max_ms: timers.election_timeout_max_ms * slowdown,
                ..timers
            },
            snapshot_log_entries: SNAPSHOT_ENTRIES,
            log_keep_entries: KEPT_ENTRIES,
            store: dfs_namenode::StoreSettings::default(),
            also_advertise: Default::default(),
            encryption: Default::default(),
            monitoring: dfs_metrics::Settings::off(),
            network: self.fabric.host(ip(1, id)),
        };
        Ok(Node {
            id: NodeId(id),
            name,
            disks: Vec::new(),
            ip: ip(1, id),
            config: Config::Namenode(Box::new(config)),
            running: None,
        })
    }

    fn datanode(&self, id: u64) -> Result<Node> {
        let name = format!("dn{id}");
        let me = PeerIdentity { cluster: CLUSTER, role: Role::Datanode, id: NodeId(100 + id) };
        let namenodes = self.config.namenodes.iter();
        let namenodes = namenodes
            .map(|node| dfs_datanode::NamenodeAddr { id: node.id, name: node.name.clone(), addr: node.addr })
            .collect();
        let tls = certificate(&self.authority, self.dir.path(), Role::Datanode, 100 + id)?;
        let data_dir = self.dir.path().join(&name);
        let mut config = dfs_datanode::Config::new(me, name.clone(), data_dir, addr(2, id, 7100), namenodes, tls);
        config.network = self.fabric.host(ip(2, id));
        config.trash_delay_s = 2;
        let mount = |class: &&'static str| Disk::mount(self.dir.path().join(format!("{name}-{class}")), class);
        let disks = (self.hardware.disks)(id).iter().map(mount).collect::<Result<Vec<_>>>()?;
        config.volumes = disks.iter().map(Disk::volume).collect();
        Ok(Node { id: me.id, name, disks, ip: ip(2, id), config: Config::Datanode(Box::new(config)), running: None })
    }

    /// A client on its own machine. With `cache_metadata`, it caches names like a mount. With `write_behind`, it is like a
    /// mount with `-o deferred_close`.
    pub async fn client(&self, id: u64, cache_metadata: bool, write_behind: bool) -> Result<Dfs> {
        self.client_with(id, 200 + id, Options { cache_metadata, write_behind, ..Options::default() }).await
    }

    /// Another client with the observer's key.
    pub async fn administrator(&self, id: u64) -> Result<Dfs> {
        Ok(Dfs::connect(&self.config, Options { network: self.fabric.host(ip(3, id)), ..Options::default() }).await?)
    }

    /// Gives a client the persistent cache that all clients share.
    pub fn with_cache(&self, dfs: Dfs) -> Dfs {
        dfs.enable_disk_cache(&self.dir.path().join("cache"), 16 << 20);
        dfs
    }

    pub async fn client_with(&self, id: u64, key: u64, options: Options) -> Result<Dfs> {
        let tls = certificate(&self.authority, self.dir.path(), Role::Client, key)?;
        let config = ClusterConfig { tls, ..self.config.clone() };
        let description = format!("client {id}");
        let network = self.fabric.host(ip(3, id));
        let options = Options { description, network, ..options };
        Ok(Dfs::connect(&config, options).await?)
    }

    /// Holds the authority's files, and `ROLE-ID.pem`, `.key` and `.ca` of each holder.
    pub fn keys_directory(&self) -> &Path {
        self.dir.path()
    }

    /// Every machine but the observer's.
    pub fn machines(&self) -> Vec<IpAddr> {
        self.nodes.iter().map(|node| node.ip).chain(self.clients.iter().map(|client| client.ip)).collect()
    }

    /// The position of the leader, or of another namenode while there is no leader.
    pub async fn leader(&self) -> usize {
        let answers = self.observer.admin().each_namenode().await;
        let leader =
            answers.iter().filter(|answer| answer.leader == Some(answer.from)).max_by_key(|answer| answer.term);
        leader.map_or(0, |leader| leader.from.0 as usize - 1)
    }

    /// Transfers the leadership to this namenode.
    pub async fn hand_over(&self, index: usize) -> Result<()> {
        let to = NodeId(index as u64 + 1);
        let end = Instant::now() + HAND_OVER;
        // The namenode must catch up before it can become the leader.
        while !matches!(self.observer.admin().change_group(GroupRequest::HandOver { to }).await, Ok(GroupReply::Leads(now)) if now == to)
        {
            ensure!(Instant::now() < end, "the lead cannot be handed to nn{}", to.0);
            // Like all times here, this is virtual time.
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Stops a node cleanly.
    pub async fn stop_node(&mut self, index: usize) {
        if let Err(error) = self.nodes[index].stop().await {
            self.ended.push(format!("{error:#}"));
        }
    }

    pub fn start_node(&mut self, index: usize) {
        self.nodes[index].start();
    }

    /// Restores every link and starts every node.
    pub fn make_whole(&mut self) {
        self.fabric.mend_all();
        self.fabric.delay_as_usual();
        self.nodes.iter_mut().for_each(Node::start);
    }

    /// Fails if a node has ended by itself or with an error.
    pub fn check_nodes(&self) -> Result<()> {
        ensure!(self.ended.is_empty(), "{:?}", self.ended);
        for node in self.nodes.iter().chain(self.groups.iter().flat_map(|group| &group.nodes)) {
            ensure!(!node.running.as_ref().is_some_and(|(_, task)| task.is_finished()), "{} has exited", node.name);
        }
        Ok(())
    }

    /// Stops everything cleanly.
    pub async fn stop(mut self) -> Result<()> {
        for client in self.clients.drain(..) {
            client.dfs.shutdown().await.map_err(|error| anyhow!("a client ends: {error}"))?;
        }
        // Stop the datanodes first, because they notify the namenodes when they leave.
        for node in self.nodes.iter_mut().rev() {
            node.stop().await?;
        }
        for group in &mut self.groups {
            group.stop().await?;
        }
        match self.ended.first() {
            Some(why) => bail!("{why}"),
            None => Ok(()),
        }
    }
}

pub async fn download_backup(admin: &Dfs, name: &str) -> Result<Vec<u8>> {
    // An earlier attempt may have left its pin.
    admin.admin().remove_backup(name).await?;
    download_begun(admin, &admin.admin().begin_backup(name, "memory").await?).await
}

pub async fn download_begun(admin: &Dfs, manifest: &BackupManifest) -> Result<Vec<u8>> {
    let (name, mut writer) = (&manifest.name, Writer::new(Vec::new(), manifest, STATE_VERSION)?);
    let mut next = Some(BackupCursor::default());
    while let Some(from) = next {
        let page;
        (page, next) = admin.admin().backup_page(name, &from).await?;
        if !page.rows.is_empty() {
            writer.page(&page)?;
        }
    }
    admin.admin().finish_backup(name).await?;
    Ok(writer.finish()?)
}

pub fn ip(kind: u8, id: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, (id >> 8) as u8, kind, id as u8))
}

fn addr(kind: u8, id: u64, port: u16) -> SocketAddr {
    SocketAddr::new(ip(kind, id), port)
}

fn certificate(authority: &Authority, dir: &Path, role: Role, id: u64) -> Result<TlsFiles> {
    let name = format!("{}-{id}", role.as_str());
    let path = |ending: &str| dir.join(format!("{name}.{ending}"));
    // Several clients can share a key.
    if !path("key").exists() {
        authority.issue(role, NodeId(id))?.save(dir, &name)?;
        std::fs::write(path("ca"), authority.cert_pem())?;
    }
    Ok(TlsFiles { ca: path("ca"), cert: path("pem"), key: path("key") })
}

/// Prints the nodes' logs with virtual timestamps, filtered by `RUST_LOG`.
pub fn log() {
    struct Uptime(Instant);
    impl tracing_subscriber::fmt::time::FormatTime for Uptime {
        fn format_time(&self, w: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
            write!(w, "{:9.3}", self.0.elapsed().as_secs_f64())
        }
    }
    if std::env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_timer(Uptime(Instant::now()));
        // The first test of a process sets it.
        let _ = subscriber.with_ansi(false).with_writer(std::io::stderr).try_init();
    }
}
