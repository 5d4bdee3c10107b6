//! The content of `datanode.toml`, with its defaults and bounds.
//!
//! Loading refuses unknown keys and values that are out of bounds, and makes relative paths absolute.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, ensure};
use dfs_metrics::Settings;
use dfs_proto::class::Class;
use dfs_proto::limits::NODE_NAME_MAX;
use dfs_proto::{ClusterId, NodeId, PeerIdentity, Role};
use dfs_rpc::address::require_resolved;
use dfs_rpc::encryption::Encryption;
use dfs_rpc::other_addresses::OtherAddresses;
use dfs_rpc::{Network, TlsFiles};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

/// A datanode's configuration. Relative paths are relative to the directory of the file.
#[derive(Clone, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The node ID in this datanode's certificate.
    pub node: NodeId,
    /// A human-readable name, for logs.
    pub name: String,
    #[serde(deserialize_with = "from_text")]
    pub cluster: ClusterId,
    /// The datanode's own directory, which holds its identity, its lock and the register of its volumes.
    pub data_dir: PathBuf,
    /// The directories that hold chunks, each normally on its own disk. If the list is empty, the datanode uses
    /// `volume1` in `data_dir`.
    #[serde(default)]
    pub volumes: Vec<PathBuf>,
    /// UDP address of the data plane.
    #[serde(with = "dfs_rpc::address")]
    pub listen: SocketAddr,
    /// Deprecated. Has no effect: data travels between machines over QUIC.
    #[serde(default)]
    pub bulk_tcp: bool,
    /// The address that other nodes and clients connect to, if it differs from `listen`.
    #[serde(default, deserialize_with = "dfs_rpc::address::deserialize_optional")]
    pub advertise: Option<SocketAddr>,
    /// This datanode's failure domain: its rack, room, switch or power strip. The replicas of a chunk go to different
    /// racks as far as there are enough. All datanodes without a rack count as one rack.
    #[serde(default)]
    pub rack: String,
    pub namenodes: Vec<NamenodeAddr>,
    pub tls: TlsFiles,
    /// From 100 to 10,000. Namenodes suspect a datanode after a few intervals without a heartbeat.
    #[serde(default = "default::heartbeat_interval_ms")]
    pub heartbeat_interval_ms: u64,
    /// The longest time for which written bytes stay unsynced if no client asks for a sync. Lazily synced replicas may
    /// take about ten seconds longer. From 100 to 60,000.
    #[serde(default = "default::sync_interval_ms")]
    pub sync_interval_ms: u64,
    /// How long an administrator can recover a deleted replica from the trash. The time is shorter when space runs out.
    #[serde(default = "default::trash_delay_s")]
    pub trash_delay_s: u64,
    /// The space to leave free on each volume, capped at 5 % of the volume. Compactions may use it.
    #[serde(default = "default::reserve_bytes")]
    pub reserve_bytes: u64,
    /// The number of chunks that this datanode copies in concurrently on the leader's orders. From 1 to 16, or 0 for
    /// one per volume (2 to 16).
    #[serde(default)]
    pub copy_parallel: usize,
    /// The datanode reads and verifies every sealed replica at least once in this period.
    #[serde(default = "default::scrub_period_s")]
    pub scrub_period_s: u64,
    /// Refuses to start if a directory is missing or empty, instead of creating it. Set this when `prepare` has created
    /// the directories.
    #[serde(default)]
    pub must_exist: bool,
    /// The storage class of each volume that the file lists.
    #[serde(default, deserialize_with = "by_volume")]
    pub classes: BTreeMap<PathBuf, Class>,
    /// The node's addresses in other networks.
    #[serde(default)]
    pub also_advertise: OtherAddresses,
    /// The key commands for the volumes.
    #[serde(default)]
    pub encryption: Encryption,
    /// The top-level keys that begin with `http` or `slow`.
    #[serde(skip)]
    pub monitoring: Settings,
    /// The network that the datanode's connections use. A configuration file cannot set it, and always gives UDP.
    #[serde(skip)]
    pub network: Network,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct NamenodeAddr {
    pub id: NodeId,
    pub name: String,
    #[serde(with = "dfs_rpc::address")]
    pub addr: SocketAddr,
}

mod default {
    pub fn heartbeat_interval_ms() -> u64 {
        1000
    }

    pub fn sync_interval_ms() -> u64 {
        2000
    }

    pub fn trash_delay_s() -> u64 {
        3600
    }

    pub fn reserve_bytes() -> u64 {
        256 << 20
    }

    pub fn scrub_period_s() -> u64 {
        14 * 24 * 3600
    }
}

impl Config {
    /// A configuration with every default, except that the node serves no HTTP.
    pub fn new(
        me: PeerIdentity,
        name: String,
        data_dir: PathBuf,
        listen: SocketAddr,
        namenodes: Vec<NamenodeAddr>,
        tls: TlsFiles,
    ) -> Config {
        Config {
            node: me.id,
            name,
            cluster: me.cluster,
            data_dir,
            volumes: Vec::new(),
            listen,
            bulk_tcp: false,
            advertise: None,
            rack: String::new(),
            namenodes,
            tls,
            heartbeat_interval_ms: default::heartbeat_interval_ms(),
            sync_interval_ms: default::sync_interval_ms(),
            trash_delay_s: default::trash_delay_s(),
            reserve_bytes: default::reserve_bytes(),
            copy_parallel: 0,
            scrub_period_s: default::scrub_period_s(),
            must_exist: false,
            classes: BTreeMap::new(),
            also_advertise: OtherAddresses::default(),
            encryption: Encryption::default(),
            monitoring: Settings::off(),
            network: Network::Udp,
        }
    }

    /// Reads and checks `path`. An unknown key is an error.
    pub fn load(path: &Path) -> anyhow::Result<Config> {
        let text = dfs_rpc::config_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        // The path is absolute so that the register of volumes does not depend on the working directory.
        let path = std::path::absolute(path)?;
        let (base, place) =
            (path.parent().unwrap_or(Path::new("/")), || format!("invalid configuration in {}", path.display()));
        let (config, monitoring) = Settings::split(&text, base).with_context(place)?;
        let mut config = Config { monitoring, ..config };
        config.encryption.locate(&path)?;
        config.resolve(base).and_then(|()| config.check()).with_context(place)?;
        ensure!(
            config.monitoring.http_cert.is_none() && config.monitoring.http_hosts.is_empty(),
            "http_cert, http_key and http_hosts are for the console, which only namenodes serve"
        );
        Ok(config)
    }

    /// Refuses values that are out of bounds.
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!((100..=10_000).contains(&self.heartbeat_interval_ms), "heartbeat_interval_ms must be 100 to 10000");
        ensure!((100..=60_000).contains(&self.sync_interval_ms), "sync_interval_ms must be 100 to 60000");
        ensure!(self.copy_parallel <= 16, "copy_parallel must be 1 to 16, or 0 to follow the number of volumes");
        ensure!(self.scrub_period_s >= 60, "scrub_period_s must be at least 60");
        ensure!(!self.namenodes.is_empty(), "`namenodes` must list at least one namenode");
        let is_name =
            self.rack.len() <= NODE_NAME_MAX && !self.rack.contains(|c: char| c.is_control() || c.is_whitespace());
        ensure!(is_name, "rack must have at most {NODE_NAME_MAX} bytes, and no spaces");
        let reachable = self.advertise.unwrap_or(self.listen);
        for addr in [self.listen, reachable] {
            require_resolved(addr).map_err(anyhow::Error::msg)?;
        }
        if self.namenodes.iter().all(|namenode| require_resolved(namenode.addr).is_err()) {
            require_resolved(self.namenodes[0].addr).map_err(anyhow::Error::msg)?;
        }
        ensure!(
            !reachable.ip().is_unspecified(),
            "`listen` is the wildcard address {}; set `advertise` to an address that other hosts can connect to",
            self.listen
        );
        Ok(())
    }

    pub fn identity(&self) -> PeerIdentity {
        PeerIdentity { cluster: self.cluster, role: Role::Datanode, id: self.node }
    }

    /// The directories that hold chunks.
    pub fn volume_dirs(&self) -> Vec<PathBuf> {
        if self.volumes.is_empty() { vec![self.default_volume()] } else { self.volumes.clone() }
    }

    pub(crate) fn default_volume(&self) -> PathBuf {
        self.data_dir.join("volume1")
    }

    fn resolve(&mut self, base: &Path) -> anyhow::Result<()> {
        let paths = [&mut self.data_dir, &mut self.tls.ca, &mut self.tls.cert, &mut self.tls.key];
        for path in paths.into_iter().chain(&mut self.volumes) {
            *path = base.join(&*path);
        }
        for (dir, class) in std::mem::take(&mut self.classes) {
            // Two spellings can name one directory.
            ensure!(self.classes.insert(base.join(&dir), class).is_none(), "`classes` lists {} twice", dir.display());
        }
        Ok(())
    }
}

/// Inverts the table `[classes]`, which lists the volumes of each class.
fn by_volume<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<PathBuf, Class>, D::Error> {
    let mut classes = BTreeMap::new();
    for (name, dirs) in BTreeMap::<String, Vec<PathBuf>>::deserialize(deserializer)? {
        let invalid = |error| D::Error::custom(format!("`classes` has {name:?}, but {error}"));
        let class: Class = name.parse().map_err(invalid)?;
        for dir in dirs {
            if classes.insert(dir.clone(), class.clone()).is_some() {
                return Err(D::Error::custom(format!("`classes` lists {} twice", dir.display())));
            }
        }
    }
    Ok(classes)
}

fn from_text<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"
        node = 11
        name = "dn1"
        cluster = "000102030405060708090a0b0c0d0e0f"
        data_dir = "data"
        listen = "127.0.0.1:7101"
        namenodes = [{ id = 1, name = "nn1", addr = "127.0.0.1:7001" }]
        tls = { ca = "tls/ca.pem", cert = "tls/dn1.pem", key = "tls/dn1.key" }
    "#;

    #[test]
    fn a_minimal_file_gets_the_defaults_and_its_own_folder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("datanode.toml");
        std::fs::write(&path, SAMPLE).unwrap();
        let config = Config::load(&path).unwrap();
        assert_eq!(config.data_dir, dir.path().join("data"));
        assert_eq!(config.volume_dirs(), [dir.path().join("data/volume1")]);
        assert_eq!(config.heartbeat_interval_ms, 1000);
        assert_eq!(config.cluster.0[15], 15);
    }

    #[test]
    fn classes_are_read_beside_the_other_keys_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("datanode.toml");
        let load = |classes: &str| {
            std::fs::write(&path, format!("{SAMPLE}\n{classes}")).unwrap();
            Config::load(&path).map(|config| config.classes).map_err(|error| format!("{error:#}"))
        };
        assert_eq!(load(""), Ok(BTreeMap::new()));
        let classes = load("[classes]\nSSD = ['fast']\nhdd = ['/mnt/a', '/mnt/b']").unwrap();
        assert_eq!((classes.len(), classes[&dir.path().join("fast")].as_str()), (3, "ssd"));
        assert!(load("classes = { ssd = ['a'], hdd = ['a'] }").unwrap_err().contains("twice"));
        assert!(load("classes = { 'a b' = ['a'] }").unwrap_err().contains("letters"));
    }

    #[test]
    fn one_load_reads_and_checks_the_keys_of_every_part() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("datanode.toml");
        let load = |keys: &str| {
            std::fs::write(&path, format!("{SAMPLE}\n{keys}")).unwrap();
            Config::load(&path).map_err(|error| format!("{error:#}"))
        };
        let table = "[encryption]\nwrap_command = 'tee wrapped | tr 0-9a-f g-v'\nunwrap_command = 'tr g-v 0-9a-f'";
        let config = load(&format!("http_listen = 'off'\nalso_advertise = ['192.0.2.1:7']\n{table}")).unwrap();
        assert_eq!(config.monitoring, Settings::off());
        assert_eq!(config.also_advertise.checked().unwrap(), [SocketAddr::from(([192, 0, 2, 1], 7))]);
        config.encryption.prepare(&config.data_dir).unwrap();
        assert!(dir.path().join("wrapped").exists(), "the commands run beside the file");
        for (keys, cause) in [
            (&*format!("{table}\ntimeout_s = '11 min'"), "timeout_s must be 1 to 600"),
            (&*format!("{table}\nalso_advertise = []"), "is a top-level key"),
            (&*format!("{table}\nwrap = 'a'"), "unknown key `wrap`"),
            ("wrap_command = 'a'", "belongs in a [encryption] section"),
            ("http_hosts = ['a']", "only namenodes serve"),
        ] {
            assert!(load(keys).unwrap_err().contains(cause), "{keys}");
        }
    }

    #[test]
    fn an_unknown_key_and_a_value_out_of_bounds_are_errors() {
        assert!(toml::from_str::<Config>(&format!("{SAMPLE}\nheartbeat = 1")).is_err());
        let config: Config = toml::from_str(&format!("{SAMPLE}\nheartbeat_interval_ms = 1")).unwrap();
        assert!(config.check().is_err());
        let config: Config = toml::from_str(&format!("rack = \"two words\"\n{SAMPLE}")).unwrap();
        assert!(config.check().is_err());
        let config: Config = toml::from_str(&SAMPLE.replace("127.0.0.1:7101", "0.0.0.0:7101")).unwrap();
        assert!(config.check().is_err());
    }

    #[test]
    fn every_address_may_be_a_host_name() {
        let text = format!("advertise = \"localhost:7202\"\n{}", SAMPLE.replace("127.0.0.1:7", "localhost:8"));
        let config: Config = toml::from_str(&text).unwrap();
        config.check().unwrap();
        let addrs = [config.listen, config.advertise.unwrap(), config.namenodes[0].addr];
        assert_eq!(addrs, [8101, 7202, 8001].map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
    }
}
