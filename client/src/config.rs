//! `cluster.toml`, which tells a client how to reach and authenticate its cluster, and the options of one `Dfs`.

pub mod discovery;
pub(crate) mod remembered;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ClusterId, ErrorKind, NodeId};
use dfs_rpc::address::require_resolved;
use dfs_rpc::{Network, TlsFiles, small_file};
use serde::{Deserialize, Serialize};

use self::remembered::Remembered;
use crate::error::{Error, Result};

/// The content of `cluster.toml`. Relative certificate paths are resolved against the file's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// The cluster's ID, which must match the certificates.
    pub cluster: ClusterId,
    /// The default number of replicas with which the cluster is initialized.
    pub replication: u8,
    /// The client's certificate and key, and the cluster's CA certificate.
    pub tls: TlsFiles,
    /// The namenodes to contact first. The client learns the current members from them. If those differ, it saves them
    /// beside its certificate or in the user's cache directory, and later clients try them too.
    pub namenodes: Vec<NodeAddr>,
    /// Used only to show datanodes by name. The client locates data through the namenodes.
    pub datanodes: Vec<NodeAddr>,
    /// The mounts that `dfs up` starts.
    pub mounts: Vec<MountDir>,
}

/// A namenode or datanode.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct NodeAddr {
    /// The ID in the node's certificate.
    pub id: NodeId,
    /// The name shown to users, such as `dn2`.
    pub name: String,
    /// The address at which clients reach the node.
    #[serde(with = "dfs_rpc::address")]
    pub addr: SocketAddr,
}

/// A mount that `dfs up` starts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct MountDir {
    /// The name shown to users.
    pub name: String,
    /// The mount point.
    pub dir: PathBuf,
    /// Options in the form that `dfs mount -o` takes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
}

pub(crate) fn group_of(namenodes: &[NodeAddr]) -> GroupId {
    namenodes.first().map_or(GroupId::FIRST, |node| GroupId::of_namenode(node.id))
}

/// The file as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterToml {
    cluster: String,
    replication: u8,
    tls: TlsFiles,
    namenodes: Vec<NodeAddr>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    datanodes: Vec<NodeAddr>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    mounts: Vec<MountDir>,
}

impl ClusterConfig {
    /// Reads a `cluster.toml`.
    ///
    /// # Errors
    /// `NotFound` or `AccessDenied` if the file cannot be read, and the errors of [`ClusterConfig::parse`].
    pub fn load(path: &Path) -> Result<ClusterConfig> {
        let text = dfs_rpc::config_file::read(path).map_err(|e| {
            let kind = match e.kind() {
                std::io::ErrorKind::NotFound => ErrorKind::NotFound,
                std::io::ErrorKind::PermissionDenied => ErrorKind::AccessDenied,
                _ => ErrorKind::Internal,
            };
            Error::new(kind, format!("cannot read {}: {e}", path.display())).with_hint(
                "give the path of cluster.toml with --cluster FILE or DFS_CLUSTER, or create a cluster with `dfs up`",
            )
        })?;
        let folder = path.parent().unwrap_or(Path::new(""));
        ClusterConfig::parse(&text, folder).map_err(|e| e.context(path.display()))
    }

    /// Parses the text of a `cluster.toml` that is in `folder`.
    ///
    /// # Errors
    /// `InvalidArgument` for bad syntax, an unknown key or an invalid value.
    pub fn parse(text: &str, folder: &Path) -> Result<ClusterConfig> {
        let invalid = |message: String| Error::new(ErrorKind::InvalidArgument, message);
        let toml: ClusterToml = dfs_rpc::config_file::parse(text).map_err(invalid)?;
        if toml.namenodes.is_empty() {
            return Err(invalid("no namenodes are listed".into()));
        }
        let group = group_of(&toml.namenodes);
        if toml.namenodes.iter().any(|node| GroupId::of_namenode(node.id) != group) {
            return Err(invalid("the namenodes belong to different metadata groups".into()));
        }
        let cluster: ClusterId = toml.cluster.parse().map_err(|e| invalid(format!("cluster: {e}")))?;
        if toml.namenodes.iter().all(|node| require_resolved(node.addr).is_err())
            && Remembered::of(cluster, group, &folder.join(&toml.tls.cert)).load().is_empty()
        {
            require_resolved(toml.namenodes[0].addr).map_err(invalid)?;
        }
        if toml.replication == 0 || toml.replication > REPLICATION_MAX {
            return Err(invalid(format!(
                "replication is {}, but must be between 1 and {REPLICATION_MAX}",
                toml.replication
            )));
        }
        let mut ids = BTreeSet::new();
        for node in toml.namenodes.iter().chain(&toml.datanodes) {
            if !ids.insert(node.id) {
                return Err(invalid(format!("two nodes have the id {}", node.id)));
            }
        }
        // `join` leaves an absolute path as it is.
        let TlsFiles { ca, cert, key } = toml.tls;
        Ok(ClusterConfig {
            cluster,
            replication: toml.replication,
            tls: TlsFiles { ca: folder.join(ca), cert: folder.join(cert), key: folder.join(key) },
            namenodes: toml.namenodes,
            datanodes: toml.datanodes,
            mounts: toml.mounts,
        })
    }

    /// Returns the text of the file. Paths of certificates inside `folder` are made relative to it.
    pub fn to_toml(&self, folder: &Path) -> Result<String> {
        let relative = |path: &PathBuf| path.strip_prefix(folder).unwrap_or(path).to_path_buf();
        let toml = ClusterToml {
            cluster: self.cluster.to_string(),
            replication: self.replication,
            tls: TlsFiles { ca: relative(&self.tls.ca), cert: relative(&self.tls.cert), key: relative(&self.tls.key) },
            namenodes: self.namenodes.clone(),
            datanodes: self.datanodes.clone(),
            mounts: self.mounts.clone(),
        };
        toml::to_string(&toml).map_err(|e| Error::new(ErrorKind::Internal, format!("cannot write cluster.toml: {e}")))
    }

    /// Replaces the file atomically and durably, through a temporary file in the same directory.
    pub fn save(&self, path: &Path) -> Result<()> {
        let text = self.to_toml(path.parent().unwrap_or(Path::new("")))?;
        small_file::replace(path, text, 0o666)
            .map_err(|e| Error::new(ErrorKind::Internal, format!("cannot write {}: {e}", path.display())))
    }

    /// Finds a namenode or datanode by its name, such as `dn2`.
    pub fn node(&self, name: &str) -> Option<&NodeAddr> {
        self.namenodes.iter().chain(&self.datanodes).find(|node| node.name == name)
    }
}

/// The settings of one [`Dfs`](crate::Dfs).
#[derive(Clone, Debug)]
pub struct Options {
    /// How long one operation retries while nodes are unreachable. Default: 30 s.
    pub op_deadline: Duration,
    /// Retries without a deadline, like a hard NFS mount. Default: off.
    pub hard: bool,
    /// The limit for written but uncommitted bytes; writers wait when it is reached. The client uses at most an eighth of
    /// the memory of its machine or its cgroup for them. Default: 256 MiB.
    pub dirty_max_bytes: usize,
    /// The limit for bytes prefetched for sequential readers and for files that are opened ahead, over all files.
    /// The client uses at most a sixteenth of that memory for them. Default: 128 MiB.
    pub readahead_max_bytes: usize,
    /// Caches names and attributes, which the leader invalidates. The application must then check by itself that the
    /// caller may search a directory, as the kernel does for a mount. Default: off.
    pub cache_metadata: bool,
    /// Has new directories delegated to this client until another client accesses them. The client applies changes in
    /// them locally and sends them in batches. If the cluster setting `directory-delegations` is on, the same applies to
    /// existing directories that it changes repeatedly. Requires `cache_metadata`. Default: off.
    pub write_behind: bool,
    /// Makes [`File::settle`](crate::File::settle) wait as a sync does, and stores other changes of names and attributes
    /// within about 50 ms instead of two seconds. It matters only with `write_behind`. Default: off; mounts turn it on.
    pub sync_on_close: bool,
    /// Updates access times on reads. Default: off; mounts turn it on.
    pub atime: bool,
    /// Identifies the client to administrators, for example by host, process and mount point. Truncated to 255 bytes.
    /// Default: the host name and the process ID.
    pub description: String,
    /// A local directory in which clients record their sessions, so that a later client can close the session of a
    /// killed one. It must be private to the user and must not survive a reboot. Default: none.
    pub session_folder: Option<PathBuf>,
    /// The transport: UDP by default, or an in-memory network for simulations.
    pub network: Network,
}

impl Options {
    /// Lowers the limits of the buffers, so that they fit a process with this much memory.
    pub(crate) fn within(self, memory_bytes: u64) -> Options {
        let memory_bytes = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        Options {
            dirty_max_bytes: self.dirty_max_bytes.min(memory_bytes / 8),
            readahead_max_bytes: self.readahead_max_bytes.min(memory_bytes / 16),
            ..self
        }
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            op_deadline: Duration::from_secs(30),
            hard: false,
            dirty_max_bytes: 256 << 20,
            readahead_max_bytes: 128 << 20,
            cache_metadata: false,
            write_behind: false,
            sync_on_close: false,
            atime: false,
            description: format!(
                "client on {}, process {}",
                rustix::system::uname().nodename().to_string_lossy(),
                std::process::id()
            ),
            session_folder: None,
            network: Network::Udp,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        cluster = "000102030405060708090a0b0c0d0e0f"
        replication = 3
        [tls]
        ca = "pki/ca.pem"
        cert = "/etc/dfs/client.pem"
        key = "pki/client.key"
        [[namenodes]]
        id = 1
        name = "nn1"
        addr = "127.0.0.1:7001"
    "#;

    #[test]
    fn paths_are_relative_to_the_file_and_survive_saving() {
        let config = ClusterConfig::parse(GOOD, Path::new("/data")).unwrap();
        assert_eq!(config.tls.ca, Path::new("/data/pki/ca.pem"));
        assert_eq!(config.tls.cert, Path::new("/etc/dfs/client.pem"));
        let text = config.to_toml(Path::new("/data")).unwrap();
        assert!(text.contains("\"pki/ca.pem\""), "{text}");
        assert_eq!(ClusterConfig::parse(&text, Path::new("/data")).unwrap(), config);
    }

    #[test]
    fn the_buffers_shrink_with_the_memory_and_never_grow() {
        let mib = |options: Options| (options.dirty_max_bytes >> 20, options.readahead_max_bytes >> 20);
        assert_eq!([512 << 20, u64::MAX].map(|memory| mib(Options::default().within(memory))), [(64, 32), (256, 128)]);
    }

    #[test]
    fn an_unknown_key_is_named_in_the_error() {
        for (text, key) in [
            (format!("replicatoin = 3\n{GOOD}"), "replicatoin"),
            (format!("{GOOD}\nrack = \"a\""), "rack"),
            (GOOD.replace("[tls]", "[tls]\npassword = \"x\""), "password"),
        ] {
            let error = ClusterConfig::parse(&text, Path::new("/data")).unwrap_err();
            assert!(error.message.contains(key), "{error}");
        }
    }

    #[test]
    fn nonsense_values_are_refused() {
        for (from, to) in
            [("replication = 3", "replication = 0"), ("replication = 3", "replication = 9"), ("0001", "01")]
        {
            assert!(ClusterConfig::parse(&GOOD.replace(from, to), Path::new("")).is_err(), "{to}");
        }
        let twice = format!("{GOOD}\n[[datanodes]]\nid = 1\nname = \"dn1\"\naddr = \"127.0.0.1:7002\"");
        assert!(ClusterConfig::parse(&twice, Path::new("")).unwrap_err().message.contains("id 1"));
    }

    #[test]
    fn a_host_name_is_resolved_and_survives_saving() {
        let config = ClusterConfig::parse(&GOOD.replace("127.0.0.1:7001", "localhost:7009"), Path::new("")).unwrap();
        assert_eq!(config.namenodes[0].addr, "127.0.0.1:7009".parse().unwrap());
        assert!(config.to_toml(Path::new("")).unwrap().contains("addr = \"localhost:7009\""));
    }

    #[test]
    fn the_default_description_names_the_host_as_blame_expects() {
        let client = Options::default().description;
        let author = dfs_proto::msg::blame::Author { session: dfs_proto::SessionId(1), key: None, uid: None, client };
        assert_eq!(author.host(), rustix::system::uname().nodename().to_str().ok());
    }
}
