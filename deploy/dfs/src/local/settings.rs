//! The options of `dfs up`. They are saved in `up.toml`, so that a later `up` in the same directory agrees with them.

use std::str::FromStr;
use std::{fmt, fs};

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout, Member};
use dfs_cli::units::parse_size;
use dfs_proto::limits::REPLICATION_MAX;
use serde::{Deserialize, Serialize};

use super::netns::Network;

/// mkfs.xfs refuses anything smaller.
const XFS_MIN_BYTES: u64 = 300 << 20;

/// The settings of an existing cluster can have this size.
const EXT4_MIN_BYTES: u64 = 128 << 20;

/// A namenode's log and reserve fill a smaller image, and the namenode then refuses every change.
const NEW_IMAGE_MIN_BYTES: u64 = 192 << 20;

/// The IDs of datanodes must end where those of mounts begin.
pub const DATANODES_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub namenodes: usize,
    pub datanodes: usize,
    pub replication: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs: Option<Filesystem>,
    /// With `--netns`: the number of the cluster's own network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<u16>,
}

/// The options from the command line. `None` means that an option was not given.
#[derive(Clone, Default, Debug)]
pub struct Wishes {
    pub namenodes: Option<usize>,
    pub datanodes: Option<usize>,
    pub replication: Option<u8>,
    pub fs: Option<Filesystem>,
    /// Whether `--netns` was given.
    pub netns: bool,
}

/// Fails unless a new group may have this many namenodes.
pub fn check_group(namenodes: usize) -> Result {
    if matches!(namenodes, 1 | 3 | 5) {
        return Ok(());
    }
    Err(Failure::usage(format!("--namenodes {namenodes}: a cluster has 1, 3 or 5 namenodes"))
        .hint("an even number tolerates no more failures than the odd number below it"))
}

pub fn check_replication(copies: u8) -> Result {
    match (1..=REPLICATION_MAX).contains(&copies) {
        true => Ok(()),
        false => Err(Failure::usage(format!("--replication must be from 1 to {REPLICATION_MAX}"))),
    }
}

impl Settings {
    /// For a new cluster.
    pub fn new(wishes: &Wishes) -> Result<Settings> {
        let settings = Settings {
            namenodes: wishes.namenodes.unwrap_or(3),
            datanodes: wishes.datanodes.unwrap_or(4),
            replication: wishes.replication.unwrap_or(3),
            fs: wishes.fs,
            network: if wishes.netns { Some(Network::pick()?.number) } else { None },
        };
        check_group(settings.namenodes)?;
        if !(1..=DATANODES_MAX).contains(&settings.datanodes) {
            return Err(Failure::usage(format!("--datanodes must be from 1 to {DATANODES_MAX}")));
        }
        check_replication(settings.replication)?;
        if settings.fs.is_some_and(|fs| fs.size_bytes < NEW_IMAGE_MIN_BYTES) {
            let min = NEW_IMAGE_MIN_BYTES >> 20;
            return Err(Failure::usage(format!("--fs needs at least {min} MiB: a namenode fills a smaller image")));
        }
        Ok(settings)
    }

    pub fn network(&self) -> Option<Network> {
        self.network.map(|number| Network { number })
    }

    /// The network in which a process has a namespace of its own. The gateway has none, because it serves on loopback.
    pub fn network_of(&self, member: Member) -> Option<Network> {
        self.network().filter(|_| member.kind != Kind::Gateway)
    }

    pub fn load(layout: &Layout) -> Result<Settings> {
        let path = layout.up_toml();
        let text = dfs_rpc::config_file::read(&path).map_err(|error| {
            Failure::usage(format!("{} was not created by `dfs up`", layout.dir.display()))
                .cause(Failure::local(&path, &error).message())
        })?;
        toml::from_str(&text).map_err(|error| {
            Failure::usage(format!("cannot read {}", path.display())).cause(error.message().to_owned())
        })
    }

    pub fn save(&self, layout: &Layout) -> Result {
        let path = layout.up_toml();
        let text = toml::to_string(self).map_err(|error| Failure::failed(error.to_string()))?;
        fs::write(&path, text).map_err(|error| Failure::local(&path, &error))
    }

    /// Refuses options that conflict with the existing cluster. A higher number of datanodes is no conflict, because
    /// they are added.
    pub fn agree(&self, wishes: &Wishes, layout: &Layout) -> Result {
        if wishes.netns && self.network.is_none() {
            let message =
                format!("--netns conflicts with the cluster in {}, which was created without it", layout.dir.display());
            return Err(Failure::usage(message).hint("omit the flag, or create another cluster with --dir"));
        }
        if wishes.datanodes.is_some_and(|wished| wished > DATANODES_MAX) {
            return Err(Failure::usage(format!("--datanodes must be from 1 to {DATANODES_MAX}")));
        }
        let fewer = wishes.datanodes.filter(|wished| *wished < self.datanodes);
        let shown = |fs: Option<Filesystem>| fs.map_or("none".to_owned(), |fs| fs.to_string());
        if let Some(wished) = wishes.namenodes.filter(|wished| *wished != self.namenodes) {
            // Namenodes can be added, but to remove some, the user must choose which.
            if wished < self.namenodes {
                let message = format!(
                    "--namenodes {wished}: the cluster in {} already has {}",
                    layout.dir.display(),
                    self.namenodes
                );
                return Err(Failure::usage(message).hint("remove one with `dfs namenode remove NAME`"));
            }
            if !matches!(wished, 3 | 5) {
                return Err(Failure::usage(format!("--namenodes {wished}: a cluster has 1, 3 or 5 namenodes")));
            }
        }
        let pairs = [
            ("--datanodes", self.datanodes.to_string(), fewer.map(|n| n.to_string())),
            ("--replication", self.replication.to_string(), wishes.replication.map(|n| n.to_string())),
            ("--fs", shown(self.fs), wishes.fs.map(|fs| fs.to_string())),
        ];
        for (flag, is, wished) in pairs {
            if let Some(wished) = wished.filter(|wished| *wished != is) {
                let dir = layout.dir.display();
                return Err(Failure::usage(format!(
                    "{flag} {wished} conflicts with the cluster in {dir}, which has {is}"
                ))
                .hint(match flag {
                    "--datanodes" => "to shrink the cluster, run `dfs datanode decommission NODE`",
                    _ => "omit the flag, or create another cluster with --dir",
                }));
            }
        }
        Ok(())
    }
}

/// `xfs:400M`: the file system that each node's folder gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filesystem {
    /// `xfs` or `ext4`, as in the name of its `mkfs` program.
    pub kind: &'static str,
    pub size_bytes: u64,
}

impl FromStr for Filesystem {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Filesystem, String> {
        let (kind, size) = text.split_once(':').ok_or("write KIND:SIZE, such as xfs:400M or ext4:400M")?;
        let (kind, min) = match kind.to_ascii_lowercase().as_str() {
            "xfs" => ("xfs", XFS_MIN_BYTES),
            "ext4" => ("ext4", EXT4_MIN_BYTES),
            _ => return Err(format!("unknown file system `{kind}`; use xfs or ext4")),
        };
        let size_bytes = parse_size(size)?;
        if size_bytes < min {
            return Err(format!("{kind} needs at least {} MiB", min.max(NEW_IMAGE_MIN_BYTES) >> 20));
        }
        Ok(Filesystem { kind, size_bytes })
    }
}

impl fmt::Display for Filesystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.size_bytes {
            bytes if bytes % (1 << 20) == 0 => write!(f, "{}:{}M", self.kind, bytes >> 20),
            bytes => write!(f, "{}:{bytes}", self.kind),
        }
    }
}

impl Serialize for Filesystem {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Filesystem {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn file_systems_are_kind_and_size() {
        let fs: Filesystem = "xfs:400M".parse().unwrap();
        assert_eq!(fs, Filesystem { kind: "xfs", size_bytes: 400 << 20 });
        assert_eq!(fs.to_string(), "xfs:400M");
        assert_eq!("ext4:1G".parse::<Filesystem>().unwrap().to_string(), "ext4:1024M");
        for bad in ["xfs", "xfs:100M", "btrfs:1G", "xfs:lots"] {
            assert!(bad.parse::<Filesystem>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_new_cluster_needs_images_that_a_namenode_does_not_fill() {
        let is_accepted = |fs: &str| Settings::new(&Wishes { fs: fs.parse().ok(), ..Wishes::default() }).is_ok();
        assert_eq!(["ext4:128M", "ext4:191M", "ext4:192M"].map(is_accepted), [false, false, true]);
    }

    #[test]
    fn settings_survive_their_file_and_contradictions_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::of(Some(dir.path()), Path::new("")).unwrap();
        let wishes = Wishes { datanodes: Some(5), fs: Some("xfs:400M".parse().unwrap()), ..Wishes::default() };
        let settings = Settings::new(&wishes).unwrap();
        settings.save(&layout).unwrap();
        let settings = Settings::load(&layout).unwrap();
        assert_eq!((settings.namenodes, settings.datanodes, settings.replication), (3, 5, 3));
        settings.agree(&wishes, &layout).unwrap();
        settings.agree(&Wishes::default(), &layout).unwrap();
        let other = Wishes { datanodes: Some(4), ..Wishes::default() };
        let failure = settings.agree(&other, &layout).unwrap_err();
        assert!(failure.message().contains("--datanodes 4"), "{failure}");
        assert_eq!(failure.exit, dfs_cli::error::Exit::Usage);
        settings.agree(&Wishes { datanodes: Some(6), ..Wishes::default() }, &layout).unwrap();
        let many = Wishes { datanodes: Some(DATANODES_MAX + 1), ..Wishes::default() };
        assert!(settings.agree(&many, &layout).is_err());
    }

    #[test]
    fn groups_that_cannot_be_are_refused() {
        for wishes in [
            Wishes { namenodes: Some(2), ..Wishes::default() },
            Wishes { namenodes: Some(0), ..Wishes::default() },
            Wishes { datanodes: Some(0), ..Wishes::default() },
            Wishes { replication: Some(0), ..Wishes::default() },
            Wishes { replication: Some(9), ..Wishes::default() },
        ] {
            assert!(Settings::new(&wishes).is_err(), "{wishes:?}");
        }
    }
}
