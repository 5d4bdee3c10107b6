//! A node's data directory.
//!
//! Its `IDENTITY` file names the node that owns it, and no other node can open it. A lock ensures that only one process
//! uses it at a time.

use std::fs::{self, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use dfs_proto::version::IDENTITY_VERSION;
use dfs_proto::{NodeId, PeerIdentity, Role};
use serde::{Deserialize, Serialize};

use crate::encryption::{self, NewKey};
use crate::file_lock::FileLock;
use crate::small_file;

/// The version of `IDENTITY` in an encrypted directory, which programs without encryption refuse.
const ENCRYPTED_VERSION: u32 = 2;

pub(crate) const IDENTITY: &str = "IDENTITY";
const LOCK: &str = "LOCK";

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error("{} belongs to {found}, but this node is {me}", .dir.display())]
    Foreign { dir: PathBuf, found: String, me: String },
    #[error("{} has no {IDENTITY} file: the directory is empty, or its disk is not mounted", .0.display())]
    Empty(PathBuf),
    #[error("{} is not empty and has no {IDENTITY} file; choose another directory", .0.display())]
    NotOurs(PathBuf),
    #[error("{} cannot be read: {reason}", .path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("{}: {source}", .path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// A data directory whose identity has been checked and whose lock is held. The lock ends with the process, even after
/// a crash.
#[derive(Debug)]
pub struct DataDir {
    dir: PathBuf,
    disk: u64,
    pub(crate) is_encrypted: bool,
    _lock: FileLock,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct IdentityFile {
    version: u32,
    cluster: String,
    role: String,
    node: u64,
    /// A random ID, chosen when the directory was created. It distinguishes a copy or a replacement from the original.
    disk: String,
}

impl IdentityFile {
    fn parse(&self, dir: &Path) -> Result<(PeerIdentity, u64), DataDirError> {
        let damaged = |reason: String| DataDirError::Damaged { path: dir.join(IDENTITY), reason };
        let disk = u64::from_str_radix(&self.disk, 16).map_err(|e| damaged(e.to_string()))?;
        Role::parse(&self.role)
            .zip(self.cluster.parse().ok())
            .map(|(role, cluster)| (PeerIdentity { cluster, role, id: NodeId(self.node) }, disk))
            .ok_or_else(|| damaged("the role or cluster id is invalid".into()))
    }

    pub fn is_encrypted(&self) -> bool {
        self.version == ENCRYPTED_VERSION
    }
}

impl DataDir {
    /// Opens an existing directory that belongs to `me`.
    pub fn open(dir: &Path, me: PeerIdentity) -> Result<DataDir, DataDirError> {
        let file = read_identity(dir)?;
        let (found, disk) = file.parse(dir)?;
        if found != me {
            return Err(DataDirError::Foreign { dir: dir.to_owned(), found: found.to_string(), me: me.to_string() });
        }
        let unreadable = |reason: String| DataDirError::Damaged { path: dir.to_owned(), reason };
        if file.is_encrypted() && encryption::is_locked(dir).map_err(|error| unreadable(error.to_string()))? {
            return Err(unreadable(format!("it is {}", encryption::LOCKED)));
        }
        DataDir::locked(dir, disk, file.is_encrypted())
    }

    /// Opens the directory, or creates it for `me` if it is missing or empty.
    pub fn create_or_open(dir: &Path, me: PeerIdentity) -> Result<DataDir, DataDirError> {
        DataDir::create_or_open_with(dir, me, None)
    }

    /// With a key, a new directory is encrypted.
    pub(crate) fn create_or_open_with(
        dir: &Path,
        me: PeerIdentity,
        key: Option<&NewKey>,
    ) -> Result<DataDir, DataDirError> {
        let io = |source| DataDirError::Io { path: dir.to_owned(), source };
        fs::create_dir_all(dir).map_err(io)?;
        if dir.join(IDENTITY).exists() {
            return DataDir::open(dir, me);
        }
        let mut ours = vec![LOCK, "lost+found", "IDENTITY.new"];
        if key.is_some() {
            ours.extend(NewKey::leftovers(dir));
        }
        for entry in fs::read_dir(dir).map_err(io)? {
            if !ours.iter().any(|name| entry.as_ref().is_ok_and(|entry| entry.file_name() == *name)) {
                return Err(DataDirError::NotOurs(dir.to_owned()));
            }
        }
        let mut data_dir = DataDir::locked(dir, rand::random(), false)?;
        data_dir.identify(me, key).map_err(io)?;
        Ok(data_dir)
    }

    /// Writes `IDENTITY`. With a key, it first creates the encrypted part, in which the node keeps its data from then on.
    pub(crate) fn identify(&mut self, me: PeerIdentity, key: Option<&NewKey>) -> io::Result<()> {
        if let Some(key) = key {
            key.install(&self.dir)?;
            self.is_encrypted = true;
        }
        let file = IdentityFile {
            version: if self.is_encrypted { ENCRYPTED_VERSION } else { IDENTITY_VERSION },
            cluster: me.cluster.to_string(),
            role: me.role.as_str().into(),
            node: me.id.0,
            disk: format!("{:016x}", self.disk),
        };
        small_file::replace(&self.dir.join(IDENTITY), toml::to_string(&file).map_err(io::Error::other)?, 0o666)
    }

    fn locked(dir: &Path, disk: u64, is_encrypted: bool) -> Result<DataDir, DataDirError> {
        let path = dir.join(LOCK);
        let io = |source| DataDirError::Io { path: path.clone(), source };
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(io)?;
        // Any user who can open the file can lock it, which would keep the node from starting.
        lock.set_permissions(Permissions::from_mode(0o600)).map_err(io)?;
        match FileLock::try_new(lock) {
            Ok(lock) => Ok(DataDir { dir: dir.to_owned(), disk, is_encrypted, _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(dir.to_owned())),
            Err(TryLockError::Error(source)) => Err(io(source)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The random ID that was chosen when the directory was created.
    pub fn disk(&self) -> u64 {
        self.disk
    }
}

/// The node that owns a directory, and its disk ID.
pub fn identity_of(dir: &Path) -> Result<(PeerIdentity, u64), DataDirError> {
    read_identity(dir)?.parse(dir)
}

/// Atomically gives a directory another owner and disk ID.
pub fn reassign(mut data_dir: DataDir, owner: PeerIdentity, disk: u64) -> Result<(), DataDirError> {
    data_dir.disk = disk;
    data_dir.identify(owner, None).map_err(|source| DataDirError::Io { path: data_dir.dir.clone(), source })
}

pub(crate) fn read_identity(dir: &Path) -> Result<IdentityFile, DataDirError> {
    let path = dir.join(IDENTITY);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(DataDirError::Empty(dir.to_owned())),
        Err(source) => return Err(DataDirError::Io { path, source }),
    };
    let damaged = |reason: String| DataDirError::Damaged { path: path.clone(), reason };
    let file: IdentityFile = toml::from_str(&text).map_err(|e| damaged(e.message().to_owned()))?;
    if file.version > ENCRYPTED_VERSION {
        return Err(damaged(format!("format version {} is newer than this program supports", file.version)));
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::ClusterId;

    fn me(id: u64) -> PeerIdentity {
        PeerIdentity { cluster: ClusterId([1; 16]), role: Role::Datanode, id: NodeId(id) }
    }

    #[test]
    fn a_folder_belongs_to_one_node_and_one_process() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(DataDir::open(dir.path(), me(1)), Err(DataDirError::Empty(_))));
        let first = DataDir::create_or_open(dir.path(), me(1)).unwrap();
        assert!(matches!(DataDir::open(dir.path(), me(1)), Err(DataDirError::InUse(_))));
        assert!(matches!(DataDir::create_or_open(dir.path(), me(2)), Err(DataDirError::Foreign { .. })));
        let disk = first.disk();
        drop(first);
        assert_eq!(DataDir::open(dir.path(), me(1)).unwrap().disk(), disk);
    }

    #[test]
    fn a_folder_with_other_files_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        assert!(matches!(DataDir::create_or_open(dir.path(), me(1)), Err(DataDirError::NotOurs(_))));
    }
}
