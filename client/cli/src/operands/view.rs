//! The part of a cluster that one mount shows, and the translation between its local paths and cluster paths.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dfs_fuse::mountinfo::Mounted;
use dfs_proto::limits::PATH_MAX;
use dfs_proto::{ErrorKind, InodeId};

use super::kernel::{self, Table};
use super::mounts::{Origin, origin_of};
use crate::error::{Exit, Failure, Result};
use crate::path::{DfsPath, parse_name};
use crate::remote::Remote;

#[derive(Debug)]
pub struct View {
    table: Table,
    mount: Mounted,
    cluster: String,
    /// The path of the mounted directory, as the command's key sees the cluster.
    top: DfsPath,
}

impl View {
    /// Finds the mounted directory by its inode. Its path can differ from the mount's `subdir`: the directory may have
    /// been renamed, and the mount's key and the command's key may be restricted to different subtrees.
    pub async fn open(remote: &Remote, table: &Table, mount: &Mounted, origin: &Origin) -> Result<View> {
        let mountpoint = mount.mountpoint.clone();
        let inode = kernel::blocking(move || std::fs::metadata(mountpoint)).await;
        let inode = InodeId(inode.map_err(|failure| failure.at(mount.mountpoint.display()))?.ino());
        let named = origin.subdir.join(mount.root.strip_prefix("/").unwrap_or(&mount.root));
        let named = DfsPath::from_bytes(named.as_os_str().as_bytes())?;
        let top = match remote.dfs.resolve_nofollow(&remote.caller, named.to_bytes()).await {
            Ok(attr) if attr.inode == inode => named,
            Err(error) if error.kind.retryable() => return Err(error.into()),
            _ => path_of(remote, inode).await.map_err(|failure| match failure.exit {
                Exit::Temporary => failure,
                _ => {
                    Failure::of(ErrorKind::AccessDenied, "the command cannot reach the directory that is mounted here")
                        .at(mount.mountpoint.display())
                        .cause(failure.message())
                        .hint("pass the mount's cluster file with `--cluster`, or write the path as dfs:/PATH")
                }
            })?,
        };
        Ok(View { table: table.clone(), mount: mount.clone(), cluster: origin.cluster.clone(), top })
    }

    pub fn top(&self) -> &DfsPath {
        &self.top
    }

    /// The cluster path of a resolved local path in this mount.
    pub fn cluster_path(&self, local: &Path) -> Result<DfsPath> {
        let mut below = local.iter().skip(self.mount.mountpoint.iter().count());
        below.try_fold(self.top.clone(), |path, name| Ok(path.join(&parse_name(name.as_bytes())?)))
    }

    /// Follows the symbolic links in a cluster path as the kernel does in this mount.
    pub async fn resolve(&self, remote: &Remote, path: &DfsPath, follow_last: bool) -> Result<DfsPath> {
        match self.local_path(path) {
            Some(local) => self.resolve_local(remote, local, follow_last).await,
            None => Ok(path.clone().seen_through(None)),
        }
    }

    /// A path that cannot be resolved counts for this mount. The command reports that failure later.
    async fn is_read_only(&self, path: &DfsPath, follow_last: bool) -> bool {
        let resolved = match self.local_path(path).filter(|_| follow_last) {
            Some(local) => kernel::resolve(local, true).await.ok(),
            None => None,
        };
        let mount = resolved.and_then(|resolved| self.table.covering(&resolved.path)).unwrap_or(&self.mount);
        is_read_only(mount)
    }

    /// Whether any path can lead to a hidden file or into a read-only mount.
    fn has_obstacles(&self) -> bool {
        self.table.inside(&self.mount).next().is_some() || self.table.dfs_mounts().any(is_read_only)
    }

    /// Refuses a path that another mount hides, or with `is_tree` one that contains such a path. The command would change
    /// other files than the user sees there.
    pub fn require_visible(&self, path: &DfsPath, is_tree: bool) -> Result {
        let Some(local) = self.local_path(path) else { return Ok(()) };
        let local = Path::new(OsStr::from_bytes(&local));
        match self
            .table
            .inside(&self.mount)
            .find(|point| local.starts_with(point) || (is_tree && point.starts_with(local)))
        {
            None => Ok(()),
            Some(point) => Err(Failure::usage(format!("another mount covers {}", point.display()))
                .at(path)
                .hint("name the entries beside that mount, or write dfs:/PATH to include the files that it hides")),
        }
    }

    fn local_path(&self, path: &DfsPath) -> Option<Vec<u8>> {
        let below = path.names().strip_prefix(self.top.names())?;
        let mut local = self.mount.mountpoint.clone();
        local.extend(below.iter().map(|name| OsStr::from_bytes(name.as_bytes())));
        Some(local.into_os_string().into_vec())
    }

    /// The path in this mount's cluster that a local path leads to.
    pub async fn resolve_local(&self, remote: &Remote, local: Vec<u8>, follow_last: bool) -> Result<DfsPath> {
        let resolved = kernel::resolve(local, follow_last).await?;
        match self.table.covering(&resolved.path) {
            Some(mount) if *mount == self.mount => return self.cluster_path(&resolved.path),
            Some(mount) => {
                let origin = origin_of(mount)?;
                if origin.cluster == self.cluster {
                    return View::open(remote, &self.table, mount, &origin).await?.cluster_path(&resolved.path);
                }
            }
            None => {}
        }
        if resolved.is_missing {
            return Err(Failure::of(ErrorKind::NotFound, "no such file or directory"));
        }
        Err(outside(&resolved.path))
    }
}

/// Refuses located paths that lead into a read-only mount, for a command that follows their last name and changes them.
pub async fn require_writable<'a>(paths: impl IntoIterator<Item = &'a DfsPath>) -> Result {
    refuse_read_only(paths.into_iter().collect(), true).await
}

/// As [`require_writable`], for a command that acts on a symbolic link itself.
pub async fn require_writable_entries<'a>(paths: impl IntoIterator<Item = &'a DfsPath>) -> Result {
    refuse_read_only(paths.into_iter().collect(), false).await
}

/// For the expanded operands of a command that changes them, and with `is_tree` all below them. `follow` says whether it
/// follows their last name.
pub async fn require_changeable(remote: &Remote, paths: &[DfsPath], follow: bool, is_tree: bool) -> Result {
    for path in paths {
        let Some(view) = path.view().filter(|view| view.has_obstacles()) else { continue };
        let followed = path.split().filter(|_| !follow).map_or_else(|| path.clone(), |(parent, _)| parent);
        refuse_read_only(vec![&followed], true).await?;
        view.require_visible(path, is_tree)?;
        // The command reports a path that cannot be resolved.
        if let Ok(real) = view.resolve(remote, path, follow).await {
            view.require_visible(&real, is_tree)?;
        }
    }
    Ok(())
}

async fn refuse_read_only(paths: Vec<&DfsPath>, follow_last: bool) -> Result {
    for path in paths {
        if let Some(view) = path.view()
            && view.is_read_only(path, follow_last).await
        {
            return Err(Failure::of(ErrorKind::ReadOnly, "the path leads into a read-only mount")
                .at(path)
                .hint("to change it with this command's key, write its cluster path as dfs:/PATH"));
        }
    }
    Ok(())
}

fn is_read_only(mount: &Mounted) -> bool {
    mount.options.split(',').any(|option| option == "ro")
}

pub fn outside(resolved: &Path) -> Failure {
    Failure::usage(format!("leads out of the mount, to {}", resolved.display()))
        .hint("write dfs:/PATH for a path in the cluster")
}

/// The path of a directory, found by listing the directories above it.
pub async fn path_of(remote: &Remote, mut inode: InodeId) -> Result<DfsPath> {
    let (root, mut names) = (remote.dfs.root().await?, Vec::new());
    while inode != root {
        let parent = remote.dfs.read_dir(&remote.caller, inode, 0, 1, false).await?.parent;
        if parent == inode || names.len() > PATH_MAX / 2 {
            return Err(Failure::failed("it is outside the subtree of the command's key"));
        }
        let mut listing = remote.list(parent, false);
        names.push(loop {
            let page = listing.next().await?.ok_or_else(|| Failure::failed("it has been moved or removed"))?;
            if let Some(entry) = page.into_iter().find(|entry| entry.inode == inode) {
                break entry.name;
            }
        });
        inode = parent;
    }
    Ok(names.iter().rev().fold(DfsPath::root(), |path, name| path.join(name)))
}
