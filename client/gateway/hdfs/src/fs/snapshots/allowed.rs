//! The directories in which the superuser has allowed snapshots.
//!
//! Such a directory has the empty attribute `trusted.dfs.hdfs-snapshottable`. Before the gateway sets that, it creates the
//! empty file `/.hdfs-snapshottable/INODE`, by which a listing finds the directory. A listing removes the files of
//! deleted directories.

use std::collections::HashMap;

use dfs_client::proto::limits::{READDIR_PAGE_MAX, RESOLVE_NAMES_MAX};
use dfs_client::proto::trash;
use dfs_client::{
    Attr, Caller, ErrorKind, FileKind, InodeId, Name, NewNode, Tolerate, XattrKinds, XattrMode, XattrName, XattrValue,
};

use crate::exception::{At, Class, Exception, Result};
use crate::fs::own::{ensure, ensure_private, next_entries, private, unless_raced, unlink};
use crate::fs::{Fs, Status};
use crate::path::Path;

pub const INDEX: &str = dfs_client::files::reserved::HDFS_SNAPSHOTTABLE;
/// The cluster's limit of manual snapshots, which listings give as each directory's quota.
pub const SNAPSHOT_QUOTA: u32 = 4096;

pub struct Snapshottable {
    pub parent: String,
    pub status: Status,
    pub snapshots: u32,
}

/// The parent and the name of each directory that a listing has come across.
type Places = HashMap<InodeId, (InodeId, Name)>;

impl Fs {
    pub async fn allow_snapshots(&self, caller: &Caller, path: &Path, is_allowed: bool) -> Result<()> {
        if caller.uid != 0 {
            return Err(Class::AccessControl.with("only the superuser may allow or disallow snapshots"));
        }
        let dir = self.directory(caller, path).await?;
        if !is_allowed {
            self.require_no_snapshots(&dir, path).await?;
            let removed = self.dfs.remove_xattr(caller, dir.inode, &marker()).await;
            return removed.tolerate(&[ErrorKind::NoAttribute]).map(drop).at(path);
        }
        if dir.inode == InodeId::ROOT {
            return Err(Class::Snapshot.with("/ cannot be snapshottable; use `dfs snapshot create` and /.snapshots"));
        }
        let index = ensure_private(&self.dfs, INDEX).await?;
        ensure(&self.dfs, index, &dir.inode.0.to_string(), NewNode::File, 0o600).await?;
        let empty = XattrValue::new(Vec::new()).expect("an empty value is valid");
        self.dfs.set_xattr(caller, dir.inode, &marker(), empty, XattrMode::Set).await.map(drop).at(path)
    }

    /// Costs a query only for a directory with extended attributes.
    pub(in crate::fs) async fn is_snapshottable(&self, attr: &Attr) -> Result<bool> {
        if attr.kind != FileKind::Directory
            || attr.inode.snapshot().is_some()
            || !attr.xattrs.contains(XattrKinds::OTHER)
        {
            return Ok(false);
        }
        let value = Box::pin(self.dfs.get_xattr(&Caller::ROOT, attr.inode, &marker())).await;
        Ok(unless_raced(value).tolerate(&[ErrorKind::NoAttribute])?.flatten().is_some())
    }

    pub(super) async fn snapshottable(&self, caller: &Caller, path: &Path) -> Result<Attr> {
        let dir = self.directory(caller, path).await?;
        if self.is_snapshottable(&dir).await? { Ok(dir) } else { Err(not_snapshottable(path)) }
    }

    pub(super) async fn directory(&self, caller: &Caller, path: &Path) -> Result<Attr> {
        let attr = Box::pin(self.existing(caller, path)).await?;
        if attr.kind != FileKind::Directory {
            return Err(Class::NotDirectory.with(format!("Path is not a directory: {path}")));
        }
        Ok(attr)
    }

    /// Those that the caller owns, or all for the superuser.
    pub async fn snapshottable_directories(&self, caller: &Caller) -> Result<Vec<Snapshottable>> {
        let (mut found, mut places, mut after) = (Vec::new(), Places::new(), Some(Vec::new()));
        let Some(index) = private(&self.dfs, INDEX).await? else { return Ok(found) };
        while after.is_some() {
            for entry in next_entries(&self.dfs, index, FileKind::File, &mut after).await? {
                let Ok(inode) = entry.name.to_string().parse().map(InodeId) else { continue };
                let Some(dir) = unless_raced(self.dfs.getattr(&Caller::ROOT, inode).await)? else {
                    // A later listing tries again.
                    _ = unlink(&self.dfs, index, &entry.name).await;
                    continue;
                };
                if (caller.uid == 0 || caller.uid == dir.uid)
                    && self.is_snapshottable(&dir).await?
                    && let Some(mut names) = unless_raced(self.names_to(inode, &mut places).await)?.flatten()
                    && let Some(name) = names.pop()
                {
                    let (status, snapshots) =
                        (self.describe(caller, dir, name).await, self.snapshots_of(inode).await?.len() as u32);
                    found.push(Snapshottable { parent: format!("/{}", names.join("/")), status, snapshots });
                }
            }
        }
        found.sort_by(|a, b| (&a.parent, &a.status.name).cmp(&(&b.parent, &b.status.name)));
        Ok(found)
    }

    /// Finds a directory's path by listing those above it. `None` if Hadoop's clients do not see the directory.
    async fn names_to(&self, mut inode: InodeId, places: &mut Places) -> dfs_client::Result<Option<Vec<String>>> {
        let mut names = Vec::new();
        while inode != InodeId::ROOT && names.len() < RESOLVE_NAMES_MAX {
            if !places.contains_key(&inode) {
                let (parent, mut position) =
                    (self.dfs.read_dir(&Caller::ROOT, inode, 0, 1, false).await?.parent, Some(0));
                while let Some(after) = position.filter(|_| !places.contains_key(&inode)) {
                    let page = self.dfs.read_dir(&Caller::ROOT, parent, after, READDIR_PAGE_MAX, false).await?;
                    position = page.entries.last().filter(|_| !page.end).map(|last| last.cookie);
                    if page.entries.iter().any(|entry| entry.inode == inode) {
                        places.extend(page.entries.into_iter().map(|entry| (entry.inode, (parent, entry.name))));
                    }
                }
            }
            let Some((parent, name)) = places.get(&inode) else { break };
            let Ok(name) = str::from_utf8(name.as_bytes()) else { break };
            names.insert(0, name.to_owned());
            inode = *parent;
        }
        Ok((inode == InodeId::ROOT && names.first().is_some_and(|top| top != trash::DIRECTORY)).then_some(names))
    }
}

pub(super) fn not_snapshottable(path: &Path) -> Exception {
    Class::Snapshot.with(format!("{path} is not a snapshottable directory; see `hdfs dfsadmin -allowSnapshot`"))
}

fn marker() -> XattrName {
    XattrName::new(dfs_client::files::reserved::HDFS_SNAPSHOTTABLE_MARK).expect("the name is valid")
}
