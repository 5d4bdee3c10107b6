//! The semantics of HDFS, which both protocols share. This file resolves paths; the submodules hold the operations.

pub mod acl;
mod attributes;
mod blocks;
mod junctions;
mod leases;
mod namespace;
pub mod own;
mod quotas;
pub mod snapshots;
mod status;
mod trash;

use bytes::Bytes;
use dfs_client::api::rates;
use dfs_client::{Attr, Caller, Dfs, ErrorKind, File, FileKind, InodeId};
use tokio::sync::Semaphore;

pub use attributes::{set_time, xattr_mode};
pub use blocks::{Host, Span, write_hosts};
pub use leases::{Creation, Writer, lease_error};
pub use namespace::Mode;
pub use quotas::{Limits, UNCHANGED, write_within_quota};
pub use status::{Page, Status};

use crate::config::Config;
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;
use crate::users::Users;
use crate::users::registry::Registry;

/// How much file data a connection holds at a time. A multiple of the bytes that one CRC covers.
pub const PIECE_BYTES: usize = 256 << 10;

pub struct Fs {
    pub dfs: Dfs,
    pub config: Config,
    pub users: Users,
    diffs: Semaphore,
}

/// How far a path leads.
enum Found {
    Exists {
        parent: InodeId,
        attr: Attr,
    },
    /// The first `depth` components lead to `dir`, which lacks the next one.
    Missing {
        dir: Attr,
        depth: usize,
    },
    /// The first `depth` components lead to something other than a directory, and more follow.
    Blocked {
        depth: usize,
    },
}

impl Fs {
    pub fn new(dfs: Dfs, config: Config) -> Fs {
        dfs.cache_paths();
        dfs.declare_front_end(rates::FrontEnd::Gateway);
        let registry = config.id_range.clone().map(|range| Registry::new(dfs.clone(), range));
        Fs { dfs, users: Users::new(&config, registry), config, diffs: Semaphore::new(snapshots::diff::RUNNING_MAX) }
    }

    /// Follows symlinks, except in the last component. Costs at most one query if the path has none and enters no snapshot.
    async fn find(&self, caller: &Caller, path: &Path) -> Result<Found> {
        let (mut start, mut depth, mut ordinary) = (InodeId::ROOT, 0, None);
        loop {
            // Stops before each `.snapshot`, so that a real entry of that name cannot pose as a directory's snapshots.
            let names = path.names();
            let end = (depth..names.len()).find(|at| snapshots::is_listing(&names[*at]) && ordinary != Some(*at));
            let part = &names[depth..end.unwrap_or(names.len())];
            let resolved = self.dfs.resolve_from(caller, start, part, None).await.at(path)?;
            let attr = resolved.last().clone();
            depth += resolved.found();
            if resolved.complete && end.is_none() {
                let parent = resolved.attrs.iter().rev().nth(1).map_or(start, |parent| parent.inode);
                return Ok(Found::Exists { parent, attr });
            }
            match attr.kind {
                FileKind::Directory if end == Some(depth) && self.is_snapshottable(&attr).await? => {
                    match Box::pin(self.find_snapshot(caller, path, attr.inode, depth)).await? {
                        Found::Exists { attr, .. } if depth + 2 < path.names().len() => {
                            (start, depth) = (attr.inode, depth + 2)
                        }
                        found => return Ok(found),
                    }
                }
                FileKind::Directory if end == Some(depth) => (start, ordinary) = (attr.inode, end),
                FileKind::Directory => return Ok(Found::Missing { dir: attr, depth }),
                FileKind::Symlink => match self.follow(caller, &path.prefix(depth)).await? {
                    Some(target) if target.kind == FileKind::Directory => start = target.inode,
                    _ => return Ok(Found::Blocked { depth }),
                },
                _ => return Ok(Found::Blocked { depth }),
            }
        }
    }

    /// The directory of the path's last name, if the cache has that directory but cannot tell whether the name exists.
    /// A new name is usually free, so the caller attempts its change instead of asking first.
    fn parent_of_uncached(&self, caller: &Caller, path: &Path) -> Option<InodeId> {
        if self.dfs.resolve_cached(caller, path.names()).is_some() || path.names().iter().any(snapshots::is_listing) {
            return None;
        }
        let above = self.dfs.resolve_cached(caller, path.names().split_last()?.1)?;
        above.target().filter(|attr| attr.kind == FileKind::Directory).map(|attr| attr.inode)
    }

    async fn follow(&self, caller: &Caller, link: &Path) -> Result<Option<Attr>> {
        let text = link.to_string();
        let mut resolved = Box::pin(self.dfs.resolve(caller, &text)).await;
        if resolved.as_ref().is_err_and(|error| error.kind == ErrorKind::NotFound) && text.contains("/.snapshot/") {
            resolved = Box::pin(self.dfs.resolve(caller, text.replacen("/.snapshot/", "/.snapshots/", 1))).await;
        }
        match resolved {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            resolved => resolved.map(Some).at(link),
        }
    }

    /// Follows all symlinks, because Hadoop's clients have them disabled.
    pub async fn lookup(&self, caller: &Caller, path: &Path) -> Result<Option<Attr>> {
        if let Some(inode) = path.inode() {
            // This skips the permissions of the directories above, so it is only for a file's owner.
            return match self.dfs.getattr(caller, inode).await {
                Err(error) if matches!(error.kind, ErrorKind::Stale | ErrorKind::NotFound) => Ok(None),
                attr => Ok(Some(attr.at(path)?).filter(|attr| {
                    attr.kind == FileKind::File && attr.nlink > 0 && (caller.uid == 0 || caller.uid == attr.uid)
                })),
            };
        }
        match self.lookup_link(caller, path).await? {
            Some(attr) if attr.kind == FileKind::Symlink => self.follow(caller, path).await,
            attr => Ok(attr),
        }
    }

    pub async fn lookup_link(&self, caller: &Caller, path: &Path) -> Result<Option<Attr>> {
        match self.find(caller, path).await? {
            Found::Exists { attr, .. } => Ok(Some(attr)),
            Found::Missing { .. } | Found::Blocked { .. } => Ok(None),
        }
    }

    pub async fn existing(&self, caller: &Caller, path: &Path) -> Result<Attr> {
        self.lookup(caller, path).await?.ok_or_else(|| Exception::not_found(path))
    }

    pub async fn file(&self, caller: &Caller, path: &Path) -> Result<Attr> {
        let attr = self.existing(caller, path).await?;
        if attr.kind != FileKind::File {
            return Err(Class::FileNotFound.with(format!("Path is not a file: {path}")));
        }
        Ok(attr)
    }

    /// A regular file on which the caller has the permissions in `mask`.
    pub async fn permitted_file(&self, caller: &Caller, path: &Path, mask: u8) -> Result<Attr> {
        let attr = self.file(caller, path).await?;
        self.require(caller, &attr, mask).await.at(path)?;
        Ok(attr)
    }

    async fn require(&self, caller: &Caller, attr: &Attr, mask: u8) -> dfs_client::Result<()> {
        // The owner's bits decide for the owner, with or without an ACL, which saves most callers a query.
        if caller.uid == 0 || (caller.uid == attr.uid && (attr.mode >> 6) as u8 & mask == mask) {
            return Ok(());
        }
        self.dfs.access(caller, attr.inode, mask).await
    }
}

pub const READ: u8 = 4;
pub const WRITE: u8 = 2;

/// Whether an attempt certainly changed nothing. The caller then resolves the path, and decides as HDFS would.
fn was_refused<T>(attempt: &dfs_client::Result<T>) -> bool {
    use ErrorKind::{
        AccessDenied, CrossQuota, Exists, InvalidArgument, IsADirectory, NoSpace, NotADirectory, NotFound,
        NotPermitted, QuotaExceeded, ReadOnly, Stale,
    };
    let Err(error) = attempt else { return false };
    matches!(error.kind, Exists | IsADirectory | NotADirectory | NotFound | Stale | InvalidArgument)
        || matches!(error.kind, AccessDenied | NotPermitted | ReadOnly | NoSpace | QuotaExceeded | CrossQuota)
}

fn not_a_directory(path: &Path, depth: usize) -> Exception {
    Class::ParentNotDirectory.with(format!("{} (is not a directory)", path.prefix(depth)))
}

/// Reads a range of a file in pieces of `PIECE_BYTES`.
pub struct Pieces {
    file: File,
    offset: u64,
    left: u64,
}

impl Pieces {
    pub fn new(file: File, offset: u64, len: u64) -> Pieces {
        Pieces { file, offset, left: len }
    }

    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.left == 0 {
            return Ok(None);
        }
        let len = self.left.min(PIECE_BYTES as u64);
        let piece = self.file.read(self.offset, len as usize).await?;
        if (piece.len() as u64) < len {
            return Err(Class::Io.with("the file was truncated while it was being read"));
        }
        self.offset += len;
        self.left -= len;
        Ok(Some(piece))
    }
}
