//! Writes the files of a local cluster: its certificate authority, certificates, configurations and start scripts.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{ADMIN_ID, Kind, Layout, Member, PKI};
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, MountDir, NodeAddr, TlsFiles};
use dfs_metrics::Listen;
use dfs_proto::msg::group::NamenodeAddr;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ClusterId, NodeId, Role};
use dfs_rpc::pki::Authority;
use dfs_rpc::small_file;
use toml_edit::{ArrayOfTables, DocumentMut, Table, value};

use super::gateway::{self, Gateway};
use super::images;
use super::ports::{self, Ports};
use super::process::this_program;
use super::settings::{Filesystem, Settings};

/// Creates a new cluster in an empty directory, without starting it. It writes `cluster.toml` last.
pub fn create(layout: &Layout, settings: &Settings, ports: &Ports) -> Result<ClusterConfig> {
    settings.save(layout)?;
    // The loopback address of a node's own network namespace is out of this machine's reach.
    let founded =
        Founded { public_http: settings.network.is_some(), ..found(&layout.dir, settings.replication, ports, None)? };
    for member in nodes(&founded.config) {
        make_node(layout, settings.fs, &founded, member, "")?;
    }
    founded.config.save(&layout.cluster_toml())?;
    Ok(founded.config)
}

/// Sets the session lease of a cluster whose namenodes have not started yet.
pub fn set_lease(layout: &Layout, config: &ClusterConfig, lease_ms: u32) -> Result {
    for member in Member::all(Kind::Namenode, config.namenodes.len()) {
        let path = layout.config(member);
        fs::read_to_string(&path)
            .and_then(|text| fs::write(&path, format!("{text}\n[timers]\nsession_lease_ms = {lease_ms}\n")))
            .map_err(|error| Failure::local(&path, &error))?;
    }
    Ok(())
}

/// The inputs from which a cluster's nodes are created.
pub struct Founded {
    pub authority: Authority,
    pub config: ClusterConfig,
    /// The namenodes, with both addresses of each.
    pub peers: Vec<NamenodeAddr>,
    /// Whether nodes serve HTTP on their own addresses instead of loopback.
    pub public_http: bool,
}

impl Founded {
    /// A further metadata group of the cluster whose group 0 is `first`.
    pub fn group(layout: &Layout, first: &ClusterConfig, peers: Vec<NamenodeAddr>) -> Result<Founded> {
        let config = ClusterConfig { namenodes: client_addrs(&peers), mounts: Vec::new(), ..first.clone() };
        Ok(Founded { authority: Authority::load(&layout.pki())?, config, peers, public_http: false })
    }
}

/// Gives IDs and names to the first namenodes of a group. `addrs` has the client address and the Raft address of each.
pub fn first_peers(group: GroupId, addrs: impl IntoIterator<Item = (SocketAddr, SocketAddr)>) -> Vec<NamenodeAddr> {
    let peer = |(number, (addr, raft_addr))| {
        let node = group.namenode(number);
        NamenodeAddr { node, name: Member::namenode(node).name(), addr, raft_addr }
    };
    (1..).zip(addrs).map(peer).collect()
}

fn client_addrs(peers: &[NamenodeAddr]) -> Vec<NodeAddr> {
    peers.iter().map(|peer| NodeAddr { id: peer.node, name: peer.name.clone(), addr: peer.addr }).collect()
}

/// Creates a cluster's authority and its administrator's certificate in `dir`, and gives each node an ID and a name.
/// Certificates last for `lifetime`. Those of `dfs up` never expire, because the authority's key is stored beside them
/// anyway.
pub fn found(dir: &Path, replication: u8, ports: &Ports, lifetime: Option<Duration>) -> Result<Founded> {
    let pki = dir.join(PKI);
    make_private_dir(&pki)?;
    let authority = Authority::create(ClusterId(rand::random()))?.with_lifetime(lifetime);
    authority.save(&pki)?;
    authority.issue(Role::Admin, ADMIN_ID)?.save(&pki, "admin")?;

    let peers = first_peers(GroupId::FIRST, ports.meta.iter().copied().zip(ports.raft.iter().copied()));
    let datanodes = Member::all(Kind::Datanode, ports.data.len()).into_iter().zip(&ports.data);
    let config = ClusterConfig {
        cluster: authority.cluster(),
        replication,
        tls: TlsFiles { ca: pki.join("ca.pem"), cert: pki.join("admin.pem"), key: pki.join("admin.key") },
        namenodes: client_addrs(&peers),
        datanodes: datanodes
            .map(|(member, addr)| NodeAddr { id: member.id(), name: member.name(), addr: *addr })
            .collect(),
        mounts: Vec::new(),
    };
    Ok(Founded { authority, config, peers, public_http: false })
}

/// Syncs a node's files. A node with its own file system exists for power cut tests, and its certificate and
/// configuration must survive even an immediate cut.
fn sync(folder: &Path) -> Result {
    let synced = fs::File::open(folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?));
    synced.map_err(|error| Failure::local(folder, &error))
}

/// Creates a node's directory, certificate and configuration. A datanode needs no `peers`, and `rack` is its rack, if
/// it has one.
pub fn make_node(layout: &Layout, fs: Option<Filesystem>, founded: &Founded, member: Member, rack: &str) -> Result {
    let Founded { authority, config, peers, public_http, .. } = founded;
    match fs {
        Some(fs) => images::make(layout, member, fs)?,
        None if group_of(config).is_first() => make_private_dir(&layout.folder(member))?,
        // For a further group, no caller has checked that the directory is absent.
        None => make_private_dir(&layout.folder(member))
            .map_err(|failure| failure.hint("if an interrupted command has left this directory, remove it"))?,
    }
    give_certificate(layout, authority, member)?;
    let text = match peers.iter().find(|peer| peer.node == member.id()) {
        Some(own) => namenode_toml(config, own, peers, *public_http),
        None => datanode_toml(founded, member, rack),
    };
    let path = layout.config(member);
    fs::write(&path, text).map_err(|error| Failure::local(&path, &error))?;
    if member.kind == Kind::Datanode {
        prepare_datanode(&path)?;
    }
    if fs.is_some() {
        sync(&layout.folder(member))?;
    }
    Ok(())
}

/// Adds datanodes until the cluster has `count`. Each is entered in `cluster.toml` when it is complete. Their IDs
/// follow all that were ever assigned, so none is used twice.
pub fn add_datanodes(layout: &Layout, settings: &mut Settings, config: &mut ClusterConfig, count: usize) -> Result {
    let authority = Authority::load(&layout.pki())?;
    let mut founded = Founded { authority, config: config.clone(), peers: Vec::new(), public_http: false };
    while config.datanodes.len() < count {
        let member = Member { kind: Kind::Datanode, index: config.datanodes.len() + 1 };
        let folder = layout.folder(member);
        if folder.exists() {
            return Err(Failure::failed(format!("cannot create a new datanode: {} already exists", folder.display()))
                .cause("cluster.toml does not list it; an earlier `dfs up` may have been interrupted while creating it")
                .hint(
                    "move it elsewhere; if it has chunks, `dfs volume add` can give its volume to another datanode",
                ));
        }
        let highest = config.datanodes.iter().chain(&config.namenodes).map(|node| node.addr.port()).max();
        let addr = ports::pick_above(highest.unwrap_or(ports::DEFAULT_BASE))?;
        founded.config.datanodes.push(NodeAddr { id: member.id(), name: member.name(), addr });
        make_node(layout, settings.fs, &founded, member, "")?;
        settings.datanodes = founded.config.datanodes.len();
        settings.save(layout)?;
        founded.config.save(&layout.cluster_toml())?;
        config.clone_from(&founded.config);
    }
    Ok(())
}

/// Creates the node's data directories now, because `must_exist` makes it refuse an empty one from here on. An
/// unmounted disk must not look like a node that has lost everything.
fn prepare_datanode(config: &Path) -> Result {
    let failed = |error: anyhow::Error| Failure::failed(format!("cannot create the datanode's directories: {error:#}"));
    dfs_datanode::Config::load(config).map_err(failed).and_then(|config| dfs_datanode::prepare(&config).map_err(failed))
}

/// Removes what a failed `create` has left. The directory was empty before.
pub fn discard(layout: &Layout, settings: &Settings) {
    let mut members = Member::all(Kind::Namenode, settings.namenodes);
    members.extend(Member::all(Kind::Datanode, settings.datanodes));
    for member in members {
        // This is best effort: the command reports the original failure, and `up` names what remains.
        if settings.fs.is_none() || images::unmount(layout, member).is_ok() {
            let _ = fs::remove_dir_all(layout.folder(member));
            let _ = fs::remove_file(layout.image(member));
        }
    }
    let _ = fs::remove_dir_all(layout.pki());
    let _ = fs::remove_file(layout.up_toml());
}

/// Gives the cluster one more mount.
pub fn add_mount(layout: &Layout, config: &mut ClusterConfig, dir: PathBuf, options: &[String]) -> Result {
    let member = Member { kind: Kind::Mount, index: config.mounts.len() + 1 };
    let folder = layout.folder(member);
    // An `up` that was interrupted at this point may have left the directory.
    if !folder.is_dir() {
        make_private_dir(&folder)?;
    }
    give_certificate(layout, &Authority::load(&layout.pki())?, member)?;
    config.mounts.push(MountDir { name: member.name(), dir, options: options.to_vec() });
    write_client_config(layout, config, member)?;
    config.save(&layout.cluster_toml())?;
    Ok(())
}

/// A node's UDP address and monitoring keys, if its configuration file can be read.
fn monitoring(layout: &Layout, member: Member) -> Option<(SocketAddr, dfs_metrics::Settings)> {
    let path = layout.config(member);
    match member.kind {
        Kind::Namenode => dfs_namenode::Config::load(&path).map(|node| (node.listen, node.monitoring)).ok(),
        Kind::Datanode => dfs_datanode::Config::load(&path).map(|node| (node.listen, node.monitoring)).ok(),
        Kind::Mount | Kind::Gateway => None,
    }
}

/// Where a node serves HTTP, according to its configuration file.
pub fn http_addr(layout: &Layout, member: Member) -> Option<SocketAddr> {
    monitoring(layout, member).and_then(|(listen, keys)| keys.addr(listen))
}

/// Whether a node that is about to start will get the HTTP port that its file demands.
pub fn check_http_free(layout: &Layout, member: Member) -> Result {
    let Some(Listen::At(addr)) = monitoring(layout, member).map(|(_, keys)| keys.http_listen) else { return Ok(()) };
    let hint = || format!("change http_listen in {}", layout.config(member).display());
    ports::check_http_free(addr).map_err(|failure| failure.at(member.name()).hint(hint()))
}

/// Every namenode and datanode.
pub fn nodes(config: &ClusterConfig) -> Vec<Member> {
    let mut nodes = namenodes(config);
    nodes.extend(Member::all(Kind::Datanode, config.datanodes.len()));
    nodes
}

/// Every namenode. Numbers are never used again, so there may be gaps.
pub fn namenodes(config: &ClusterConfig) -> Vec<Member> {
    config.namenodes.iter().map(|node| Member { kind: Kind::Namenode, index: node.id.0 as usize }).collect()
}

/// The processes of one kind.
pub fn members(config: &ClusterConfig, kind: Kind) -> Vec<Member> {
    match kind {
        Kind::Namenode => namenodes(config),
        Kind::Datanode => Member::all(kind, config.datanodes.len()),
        Kind::Mount => Member::all(kind, config.mounts.len()),
        // `cluster.toml` does not say whether it exists.
        Kind::Gateway => vec![gateway::MEMBER],
    }
}

/// The cluster file of a mount or gateway: the same cluster, its own certificate.
pub fn write_client_config(layout: &Layout, config: &ClusterConfig, member: Member) -> Result {
    let folder = layout.folder(member);
    let tls = TlsFiles {
        ca: folder.join("ca.pem"),
        cert: folder.join(format!("{}.pem", member.name())),
        key: folder.join(format!("{}.key", member.name())),
    };
    let own = ClusterConfig { tls, mounts: Vec::new(), ..config.clone() };
    Ok(own.save(&layout.config(member))?)
}

/// Writes the script that starts `member`. Every `up` rewrites it, because this program may have moved.
pub fn write_start_script(
    layout: &Layout,
    settings: &Settings,
    config: &ClusterConfig,
    member: Member,
    log: Option<&str>,
) -> Result {
    // If the binary was replaced while it ran, the new one has the old name.
    let binary = this_program()?.to_string_lossy().trim_end_matches(" (deleted)").to_owned();
    let config_file = layout.config(member);
    let mut command = settings.network_of(member).map_or_else(Vec::new, |network| network.prefix(member));
    command.push(binary);
    command.extend(log.map(|filter| format!("--log={filter}")));
    command.extend(dfs_cli::logging::format_flag().map(str::to_owned));
    match member.kind {
        Kind::Namenode => command.extend(["namenode".into(), "--config".into(), text(&config_file)?]),
        Kind::Datanode => command.extend(["datanode".into(), "--config".into(), text(&config_file)?]),
        Kind::Mount => {
            let mount = config.mounts.iter().find(|mount| mount.name == member.name());
            let mount = mount
                .ok_or_else(|| Failure::failed(format!("cluster.toml does not list the mount {}", member.name())))?;
            command.extend(["mount".into(), "-f".into(), "--cluster".into(), text(&config_file)?]);
            command.extend(mount.options.iter().flat_map(|option| ["-o".into(), option.clone()]));
            command.push(text(&mount.dir)?);
        }
        Kind::Gateway => {
            command.extend(["gateway".into(), "--cluster".into(), text(&config_file)?]);
            command.extend(Gateway::load(layout)?.flags());
        }
    }
    let image = settings.fs.is_some() && matches!(member.kind, Kind::Namenode | Kind::Datanode);
    let script = start_script(&text(&layout.dir)?, &member.name(), &command, image);
    let path = layout.start(member);
    // Create a new inode, so that a shell that is reading the old script does not see the new text.
    small_file::replace(&path, script, 0o755).map_err(|error| Failure::local(&path, &error))
}

fn start_script(dir: &str, name: &str, command: &[String], image: bool) -> String {
    let dir = quote(dir);
    let command: Vec<_> = command.iter().map(|word| quote(word)).collect();
    let command = command.join(" ");
    let mount = if image {
        format!("mountpoint -q {name} || mount -o loop,nosuid,nodev {name}.img {name}\n")
    } else {
        String::new()
    };
    // The inner shell writes its own PID and then executes the program. The PID file therefore exists before the
    // process does anything, and names no other process.
    format!(
        r#"#!/bin/sh
# Starts {name} as `dfs up` does. Returns once the process has started; see {name}.log.
set -eu
dir={dir}
cd "$dir"
if [ -s {name}.pid ] && tr '\0' '\n' 2>/dev/null <"/proc/$(cat {name}.pid)/cmdline" | grep -qF "$dir/{name}/"; then
    echo "{name} is already running" >&2
    exit 0
fi
rm -f {name}.pid
{mount}unset DFS_LOG DFS_LOG_FORMAT DFS_CLUSTER
ulimit -n 65536 2>/dev/null || true
setsid sh -c 'echo $$ >{name}.pid.new && mv {name}.pid.new {name}.pid && exec "$@"' sh \
    {command} </dev/null >>{name}.log 2>&1 &
tries=0
while [ ! -s {name}.pid ]; do
    tries=$((tries + 1))
    if [ $tries -gt 200 ]; then
        printf '%s\n' "{name} did not start; see $dir/{name}.log" >&2
        exit 1
    fi
    sleep 0.02
done
"#
    )
}

pub fn namenode_toml(config: &ClusterConfig, own: &NamenodeAddr, peers: &[NamenodeAddr], public_http: bool) -> String {
    let mut file = node_file(config, Member::namenode(own.node), own.addr, public_http);
    file["raft_listen"] = value(own.raft_addr.to_string());
    file["peers"] = peer_tables(peers).into();
    file.to_string()
}

/// The `[[peers]]` of a namenode's configuration.
pub fn peer_tables(peers: &[NamenodeAddr]) -> ArrayOfTables {
    let table = |peer: &NamenodeAddr| {
        let mut table = node_table(peer.node, &peer.name, peer.addr);
        table["raft_addr"] = value(peer.raft_addr.to_string());
        table
    };
    peers.iter().map(table).collect()
}

fn datanode_toml(founded: &Founded, member: Member, rack: &str) -> String {
    let config = &founded.config;
    let mut file = node_file(config, member, config.datanodes[member.index - 1].addr, founded.public_http);
    file["must_exist"] = value(true);
    if !rack.is_empty() {
        file["rack"] = value(rack);
    }
    file["namenodes"] = namenode_tables(&config.namenodes).into();
    file.to_string()
}

/// The `[[namenodes]]` of a datanode's configuration.
pub fn namenode_tables(namenodes: &[NodeAddr]) -> ArrayOfTables {
    namenodes.iter().map(|node| node_table(node.id, &node.name, node.addr)).collect()
}

fn node_table(id: NodeId, name: &str, addr: SocketAddr) -> Table {
    let mut table = Table::new();
    table["id"] = value(id.0 as i64);
    table["name"] = value(name);
    table["addr"] = value(dfs_rpc::address::text(addr));
    table
}

/// The keys that both kinds of node have. Paths are relative to the file, so the directory can be moved.
fn node_file(config: &ClusterConfig, member: Member, listen: SocketAddr, public_http: bool) -> DocumentMut {
    let mut http = dfs_metrics::default_addr(listen);
    if public_http {
        http.set_ip(listen.ip());
    }
    let name = member.name();
    let mut file = DocumentMut::new();
    file["node"] = value(member.id().0 as i64);
    file["name"] = value(&name);
    file["cluster"] = value(config.cluster.to_string());
    file["data_dir"] = value("data");
    file["listen"] = value(listen.to_string());
    // Without the key, the node takes another loopback address if a node on the same host has the default one.
    if public_http || listen.ip().is_loopback() {
        file["http_listen"] = value(http.to_string());
    }
    let tls = [("ca", "ca.pem".to_owned()), ("cert", format!("{name}.pem")), ("key", format!("{name}.key"))];
    file["tls"] = Table::from_iter(tls).into();
    file
}

pub fn give_certificate(layout: &Layout, authority: &Authority, member: Member) -> Result {
    let folder = layout.folder(member);
    let ca = folder.join("ca.pem");
    fs::write(&ca, authority.cert_pem()).map_err(|error| Failure::local(&ca, &error))?;
    Ok(authority.issue(member.role(), member.id())?.save(&folder, &member.name())?)
}

/// Creates a directory that only its owner can enter, because it holds private keys.
pub fn make_private_dir(path: &Path) -> Result {
    fs::DirBuilder::new().mode(0o700).create(path).map_err(|error| Failure::local(path, &error))
}

fn text(path: &Path) -> Result<String> {
    let text = path.to_str().ok_or_else(|| Failure::usage(format!("{} is not UTF-8", path.display())))?;
    Ok(text.to_owned())
}

/// One word of a start script. Any `sh` reads it, unlike a word from `text::quote`. Paths and arguments have no NUL.
fn quote(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::local::settings::Wishes;

    fn ports() -> Ports {
        let addrs = |base: u16, count: u16| (base..base + count).map(|port| ([127, 0, 0, 1], port).into()).collect();
        Ports { meta: addrs(8020, 3), raft: addrs(8030, 3), data: addrs(8040, 4) }
    }

    fn cluster(dir: &Path) -> (Layout, Settings, ClusterConfig) {
        let layout = Layout::of(Some(dir), Path::new("")).unwrap();
        let settings = Settings::new(&Wishes::default()).unwrap();
        let config = create(&layout, &settings, &ports()).unwrap();
        (layout, settings, config)
    }

    #[test]
    fn the_roles_read_what_up_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, _, config) = cluster(dir.path());
        for member in nodes(&config) {
            let path = layout.config(member);
            let tls = match member.kind {
                Kind::Namenode => {
                    let read = dfs_namenode::Config::load(&path).unwrap();
                    assert_eq!((read.node, read.peers.len()), (member.id().0, 3));
                    assert_eq!(read.cluster, config.cluster.to_string());
                    assert_eq!(read.data_dir, layout.folder(member).join("data"));
                    read.tls
                }
                _ => {
                    let read = dfs_datanode::Config::load(&path).unwrap();
                    assert_eq!((read.node, read.namenodes.len()), (member.id(), 3));
                    read.tls
                }
            };
            let identity = dfs_rpc::Tls::load(&tls).unwrap().identity();
            assert_eq!((identity.cluster, identity.role, identity.id), (config.cluster, member.role(), member.id()));
        }
    }

    #[test]
    fn the_cluster_file_is_whole_and_mounts_have_their_own() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, _, mut config) = cluster(dir.path());
        assert_eq!(ClusterConfig::load(&layout.cluster_toml()).unwrap(), config);
        add_mount(&layout, &mut config, "/mnt/x y".into(), &["dirsync".to_owned()]).unwrap();
        assert_eq!(ClusterConfig::load(&layout.cluster_toml()).unwrap().mounts, config.mounts);
        let member = Member { kind: Kind::Mount, index: 1 };
        let own = ClusterConfig::load(&layout.config(member)).unwrap();
        assert_eq!(dfs_rpc::Tls::load(&own.tls).unwrap().identity().role, Role::Client);
        assert_eq!(own.namenodes, config.namenodes);
    }

    #[test]
    fn keys_are_readable_by_the_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let (layout, _, _) = cluster(dir.path());
        for key in [layout.pki().join("admin.key"), layout.pki().join("ca.key"), layout.dir.join("nn1/nn1.key")] {
            assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600, "{}", key.display());
        }
    }

    #[test]
    fn a_start_script_detaches_writes_the_pid_and_starts_nothing_twice() {
        let dir = tempfile::Builder::new().prefix("it's a folder ").tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let layout = Layout::of(Some(&dir), Path::new("")).unwrap();
        let member = Member { kind: Kind::Namenode, index: 1 };
        // A stand-in for the process, which ends when its pipe is closed.
        let pipe = dir.join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let words = ["sh", "-c", "echo started; read x <pipe; echo \"$1\"", "sh", &format!("{}/nn1/x", dir.display())];
        let script = start_script(dir.to_str().unwrap(), "nn1", &words.map(str::to_owned), false);
        let path = layout.start(member);
        fs::write(&path, script).unwrap();
        let run = || Command::new("sh").arg(&path).output().unwrap();
        let first = run();
        assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
        let pid = fs::read_to_string(layout.pid(member)).unwrap();
        assert!(Path::new(&format!("/proc/{}", pid.trim())).exists());
        let second = run();
        assert!(String::from_utf8_lossy(&second.stderr).contains("is already running"));
        assert_eq!(fs::read_to_string(layout.pid(member)).unwrap(), pid);
        fs::write(&pipe, "go\n").unwrap();
        // Appending to the log, and only once.
        for _ in 0..500 {
            if fs::read_to_string(layout.log(member)).unwrap().contains("/nn1/x") {
                break;
            }
            std::thread::yield_now();
        }
        assert_eq!(fs::read_to_string(layout.log(member)).unwrap().matches("started").count(), 1);
    }
}
