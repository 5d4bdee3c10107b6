//! The paths in a local cluster's directory, and the names and IDs of its nodes.

use std::fs;
use std::path::{Path, PathBuf};

use dfs_proto::msg::groups::GroupId;
use dfs_proto::{NodeId, Role};
use dfs_rpc::file_lock::FileLock;

use crate::error::{Failure, Result};
use crate::text;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Namenode,
    Datanode,
    Mount,
    Gateway,
}

/// What the members of one kind have in common.
struct Traits {
    prefix: &'static str,
    base_id: u64,
    role: Role,
    config: &'static str,
}

impl Kind {
    fn traits(self) -> Traits {
        match self {
            Kind::Namenode => Traits { prefix: "nn", base_id: 0, role: Role::Namenode, config: "namenode.toml" },
            Kind::Datanode => Traits { prefix: "dn", base_id: 100, role: Role::Datanode, config: "datanode.toml" },
            Kind::Mount => Traits { prefix: "m", base_id: ADMIN_ID.0, role: Role::Client, config: "cluster.toml" },
            Kind::Gateway => Traits { prefix: "gw", base_id: 1900, role: Role::Client, config: "cluster.toml" },
        }
    }
}

/// A process of the cluster: `nn1`, `dn4`, `m1`, `gw1`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Member {
    pub kind: Kind,
    /// Counted from 1. For a namenode it is the ID, which also names the metadata group.
    pub index: usize,
}

/// The ID in the administrator's certificate. The IDs of mounts follow it.
pub const ADMIN_ID: NodeId = NodeId(1000);

/// The subdirectory that holds the cluster's certificate authority.
pub const PKI: &str = "pki";

impl Member {
    pub fn all(kind: Kind, count: usize) -> Vec<Member> {
        (1..=count).map(|index| Member { kind, index }).collect()
    }

    /// The namenode or datanode that has this ID.
    pub fn of_node(id: NodeId) -> Option<Member> {
        match id.0 as usize {
            index @ 1..=100 => Some(Member { kind: Kind::Namenode, index }),
            id @ 101..1000 => Some(Member { kind: Kind::Datanode, index: id - 100 }),
            _ => Some(Member::namenode(id)).filter(|member| !member.group().is_first()),
        }
    }

    pub fn namenode(id: NodeId) -> Member {
        Member { kind: Kind::Namenode, index: id.0 as usize }
    }

    fn group(self) -> GroupId {
        GroupId::of_namenode(self.id())
    }

    /// The datanode with a name such as `dn4`, in any case.
    pub fn datanode_named(name: &str) -> Option<Member> {
        let index = name.to_ascii_lowercase().strip_prefix("dn")?.parse().ok()?;
        (1..900).contains(&index).then_some(Member { kind: Kind::Datanode, index })
    }

    pub fn name(self) -> String {
        let prefix = self.kind.traits().prefix;
        match self.group() {
            GroupId::FIRST => format!("{prefix}{}", self.index),
            group => format!("{prefix}{}-g{group}", self.id().0 - group.namenode(0).0),
        }
    }

    /// Namenodes from 1, datanodes from 101, mounts from 1001, gateways from 1901: no number is used twice.
    pub fn id(self) -> NodeId {
        NodeId(self.kind.traits().base_id + self.index as u64)
    }

    pub fn role(self) -> Role {
        self.kind.traits().role
    }
}

#[derive(Clone, Debug)]
pub struct Layout {
    /// Absolute.
    pub dir: PathBuf,
}

impl Layout {
    /// The directory given by `--dir`, or else that of the cluster file that the other commands use.
    pub fn of(dir: Option<&Path>, cluster_file: &Path) -> Result<Layout> {
        let dir = dir.or(cluster_file.parent()).filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let dir = std::path::absolute(dir).map_err(|error| Failure::local(dir, &error))?;
        // Resolve symlinks if the directory exists, because processes are identified by the paths on their command
        // lines.
        let dir = dir.canonicalize().unwrap_or(dir);
        if dir.to_str().is_none() {
            return Err(Failure::usage(format!(
                "the path {} is not UTF-8, so cluster.toml cannot hold it",
                dir.display()
            )));
        }
        Ok(Layout { dir })
    }

    pub fn cluster_toml(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// The cluster file of one metadata group.
    pub fn group_toml(&self, group: GroupId) -> PathBuf {
        if group.is_first() { self.cluster_toml() } else { self.dir.join(format!("group{group}.toml")) }
    }

    pub fn up_toml(&self) -> PathBuf {
        self.dir.join("up.toml")
    }

    /// The file that records the installation paths on the machines of a multi-machine cluster.
    pub fn setup_toml(&self) -> PathBuf {
        self.dir.join("setup.toml")
    }

    pub fn lock(&self) -> PathBuf {
        self.dir.join("up.lock")
    }

    pub fn initialized(&self) -> PathBuf {
        self.dir.join("initialized")
    }

    /// Exists from `dfs cluster new` until a command sees that the cluster is formed.
    pub fn unformed(&self) -> PathBuf {
        self.dir.join("unformed")
    }

    pub fn pki(&self) -> PathBuf {
        self.dir.join(PKI)
    }

    pub fn folder(&self, member: Member) -> PathBuf {
        self.dir.join(member.name())
    }

    pub fn config(&self, member: Member) -> PathBuf {
        self.folder(member).join(member.kind.traits().config)
    }

    pub fn pid(&self, member: Member) -> PathBuf {
        self.dir.join(format!("{}.pid", member.name()))
    }

    pub fn log(&self, member: Member) -> PathBuf {
        self.dir.join(format!("{}.log", member.name()))
    }

    pub fn start(&self, member: Member) -> PathBuf {
        self.dir.join(format!("{}.start", member.name()))
    }

    pub fn image(&self, member: Member) -> PathBuf {
        self.dir.join(format!("{}.img", member.name()))
    }

    pub fn exists(&self) -> bool {
        self.cluster_toml().exists()
    }

    /// Creates the directory. Fails if it holds files that do not belong to a cluster.
    pub fn claim(&self) -> Result {
        let io = |error: std::io::Error| Failure::local(&self.dir, &error);
        fs::create_dir_all(&self.dir).map_err(io)?;
        if self.exists() {
            return Ok(());
        }
        if self.up_toml().exists() {
            return Err(Failure::failed(format!("an earlier `dfs up` did not finish creating {}", self.dir.display()))
                .cause("it has no cluster.toml, so no cluster was ever started from it")
                .hint(format!("remove it with `rm -r {}`", text::quote_path(&self.dir))));
        }
        let lock = self.lock();
        for entry in fs::read_dir(&self.dir).map_err(io)? {
            if entry.map_err(io)?.path() != lock {
                return Err(Failure::usage(format!(
                    "{} is not empty and contains no cluster.toml",
                    self.dir.display()
                ))
                .hint("pass an empty or new directory with --dir"));
            }
        }
        Ok(())
    }

    /// Locks the directory until the result is dropped, so that only one `up` or `down` works on it at a time.
    pub fn lock_folder(&self) -> Result<FileLock> {
        let path = self.lock();
        let file = fs::OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(|error| Failure::local(&path, &error))?;
        match FileLock::try_new(file) {
            Ok(lock) => Ok(lock),
            Err(fs::TryLockError::WouldBlock) => Err(Failure::temporary(format!(
                "another dfs command is changing the cluster in {}",
                self.dir.display()
            ))),
            Err(fs::TryLockError::Error(error)) => Err(Failure::local(&path, &error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_never_meet() {
        let members = [Kind::Namenode, Kind::Datanode, Kind::Mount].map(|kind| Member { kind, index: 2 });
        assert_eq!(members.map(Member::name), ["nn2", "dn2", "m2"]);
        assert_eq!(members.map(Member::id), [NodeId(2), NodeId(102), NodeId(1002)]);
    }

    #[test]
    fn a_folder_of_something_else_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::of(Some(dir.path()), Path::new("x/cluster.toml")).unwrap();
        layout.claim().unwrap();
        let lock = layout.lock_folder().unwrap();
        layout.claim().unwrap();
        assert_eq!(layout.lock_folder().unwrap_err().exit, crate::error::Exit::Temporary);
        drop(lock);
        fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        assert_eq!(layout.claim().unwrap_err().exit, crate::error::Exit::Usage);
    }

    #[test]
    fn the_folder_is_that_of_the_cluster_file_unless_named() {
        let layout = Layout::of(None, Path::new("/nowhere/data/cluster.toml")).unwrap();
        assert_eq!(layout.dir, Path::new("/nowhere/data"));
        let layout = Layout::of(Some(Path::new("/nowhere/else")), Path::new("/nowhere/data/cluster.toml")).unwrap();
        assert_eq!(layout.dir, Path::new("/nowhere/else"));
    }
}
