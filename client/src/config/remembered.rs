//! The namenodes that a client has learned, kept on disk so that it finds its cluster after every namenode in its
//! cluster file has been replaced, and while their names do not resolve.
//!
//! The file only supplies addresses to try. The certificate of a peer decides whether it is a namenode of the cluster,
//! so a stale, damaged or foreign file can do no more than waste a connection attempt.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfs_proto::limits::NAMENODES_MAX;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ClusterId, NodeId};
use dfs_rpc::small_file::{self, Owner};
use serde::{Deserialize, Serialize, Serializer};

use crate::config::NodeAddr;

/// Several times the size of the largest group with the longest names.
const FILE_BYTES_MAX: u64 = 16 << 10;

const HEADER: &str = "# The namenodes that the leader last reported. dfs clients rewrite this file.\n";

#[derive(Serialize, Deserialize)]
struct Content {
    cluster: String,
    #[serde(serialize_with = "without_host_names")]
    namenodes: Vec<NodeAddr>,
}

/// The list must also serve while DNS is down.
fn without_host_names<S: Serializer>(namenodes: &[NodeAddr], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Entry<'a> {
        id: NodeId,
        name: &'a str,
        addr: String,
    }
    serializer.collect_seq(namenodes.iter().map(|node| Entry {
        id: node.id,
        name: &node.name,
        addr: node.addr.to_string(),
    }))
}

#[derive(Clone)]
pub(crate) struct Remembered {
    cluster: ClusterId,
    group: GroupId,
    /// In order of preference for writing.
    directories: Vec<PathBuf>,
}

impl Remembered {
    /// The file is beside the certificate or, if the client cannot write there, in the user's cache directory.
    pub fn of(cluster: ClusterId, group: GroupId, certificate: &Path) -> Remembered {
        let beside = std::path::absolute(certificate).ok().and_then(|path| path.parent().map(Path::to_owned));
        Remembered { cluster, group, directories: beside.into_iter().chain(cache_directory()).collect() }
    }

    fn path_in(&self, directory: &Path) -> PathBuf {
        let suffix = if self.group.is_first() { String::new() } else { format!("-g{}", self.group) };
        directory.join(format!("namenodes-{}{suffix}.toml", self.cluster))
    }

    /// The list in the newest valid file; empty if there is none.
    pub fn load(&self) -> Vec<NodeAddr> {
        let lists = self.directories.iter().filter_map(|directory| self.read(&self.path_in(directory)));
        lists.max_by_key(|(modified, _)| *modified).map(|(_, namenodes)| namenodes).unwrap_or_default()
    }

    fn read(&self, path: &Path) -> Option<(SystemTime, Vec<NodeAddr>)> {
        // Opening a FIFO must not block.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
        let found = file.metadata().ok().filter(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)?;
        let mut text = String::new();
        file.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
        let Content { cluster, namenodes } = toml::from_str(&text).ok()?;
        let is_valid = cluster == self.cluster.to_string() && (1..=NAMENODES_MAX).contains(&namenodes.len());
        is_valid.then_some((found.modified().ok()?, namenodes))
    }

    /// Writes the list to the first directory that accepts it. The error names every directory that did not.
    pub fn save(&self, namenodes: Vec<NodeAddr>) -> Result<(), String> {
        let is_known = self.load() == namenodes;
        let content = Content { cluster: self.cluster.to_string(), namenodes };
        let text = HEADER.to_owned() + &toml::to_string(&content).map_err(|error| error.to_string())?;
        let has_text = |directory: &PathBuf| {
            let path = self.path_in(directory);
            self.read(&path).is_some() && fs::read_to_string(path).is_ok_and(|found| found == text)
        };
        if is_known && self.directories.iter().any(has_text) {
            return Ok(());
        }
        let mut failures = Vec::new();
        for directory in &self.directories {
            match fs::create_dir_all(directory).and_then(|()| replace(&self.path_in(directory), &text)) {
                Ok(()) => return Ok(()),
                Err(error) => failures.push(format!("{}: {error}", directory.display())),
            }
        }
        Err(failures.join("; "))
    }
}

fn cache_directory() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    // systemd sets the first for a service with `CacheDirectory=`.
    variable("CACHE_DIRECTORY").or_else(|| match variable("XDG_CACHE_HOME") {
        Some(cache) => Some(cache.join("dfs")),
        None if rustix::process::geteuid().is_root() => Some("/var/cache/dfs".into()),
        None => variable("HOME").map(|home| home.join(".cache/dfs")),
    })
}

/// Atomic, also when several processes share the key.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    // A service must be able to read what root wrote while using the service's key.
    small_file::replace_shared(path, text, 0o644, Owner::Writer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: impl IntoIterator<Item = u16>) -> Vec<NodeAddr> {
        let node =
            |id: u16| NodeAddr { id: NodeId(id.into()), name: format!("nn{id}"), addr: ([192, 0, 2, 1], id).into() };
        ids.into_iter().map(node).collect()
    }

    fn remembered(cluster: u8, directories: &[&Path]) -> Remembered {
        Remembered {
            cluster: ClusterId([cluster; 16]),
            group: GroupId::FIRST,
            directories: directories.iter().map(PathBuf::from).collect(),
        }
    }

    #[test]
    fn each_cluster_has_its_own_list_and_a_new_list_replaces_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let (one, other) = (remembered(1, &[dir.path()]), remembered(2, &[dir.path()]));
        one.save(nodes([1, 2, 3])).unwrap();
        one.save(nodes([4])).unwrap();
        assert_eq!((one.load(), other.load()), (nodes([4]), nodes([])));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        fs::copy(one.path_in(dir.path()), other.path_in(dir.path())).unwrap();
        assert_eq!(other.load(), []);
    }

    #[test]
    fn a_damaged_file_counts_as_empty_and_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let list = remembered(1, &[dir.path()]);
        let path = list.path_in(dir.path());
        list.save(nodes([1, 2])).unwrap();
        let good = fs::read(&path).unwrap();
        let huge = [&good[..], &[b'\n'; FILE_BYTES_MAX as usize][..]].concat();
        for bytes in [&b""[..], &b"\xff\0"[..], &good[..good.len() - 5], &huge[..]] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(list.load(), []);
        }
        list.save(nodes(1..=NAMENODES_MAX as u16 + 1)).unwrap();
        assert_eq!(list.load(), []);
        fs::remove_file(&path).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, rustix::fs::Mode::RUSR, 0).unwrap();
        assert_eq!(list.load(), []);
        list.save(nodes([3])).unwrap();
        assert_eq!(list.load(), nodes([3]));
    }

    #[test]
    fn the_cache_takes_what_the_key_directory_refuses_and_the_newest_file_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (key, cache) = (dir.path().join("key"), dir.path().join("cache/dfs"));
        let list = remembered(1, &[&key, &cache]);
        fs::write(&key, "not a directory").unwrap();
        list.save(nodes([4])).unwrap();
        assert_eq!(list.load(), nodes([4]));
        assert!(remembered(1, &[&key]).save(nodes([4])).unwrap_err().starts_with(key.to_str().unwrap()));

        fs::remove_file(&key).unwrap();
        list.save(nodes([1])).unwrap();
        File::open(list.path_in(&key)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(list.load(), nodes([4]));
    }
}
