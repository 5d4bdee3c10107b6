//! Creating, appending to and truncating files, each under the lease of a single writer.

use dfs_client::proto::attr::mode_bits::SET_ID_BITS;
use dfs_client::proto::limits::REPLICATION_MAX;
use dfs_client::{
    Attr, Caller, Error, ErrorKind, FileKind, HadoopCall, InodeId, Leased, LeasedFile, NewFile, SetAttr, for_author,
};

use super::namespace::no_parent;
use super::{Found, Fs, Mode, WRITE, not_a_directory, was_refused};
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;

pub struct Creation {
    pub mode: Mode,
    pub overwrite: bool,
    pub parents: bool,
    /// `None` for the cluster's default.
    pub replication: Option<u64>,
}

/// A user, and the name of the client under which it holds leases.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub caller: &'a Caller,
    pub holder: &'a str,
}

impl Fs {
    /// Returns the error with which `create` would most likely fail, and changes nothing.
    pub async fn check_create(&self, caller: &Caller, path: &Path, how: &Creation) -> Result<()> {
        path.require_unreserved()?;
        match self.find(caller, path).await? {
            Found::Exists { attr, .. } => self.check_overwrite(caller, path, &attr, how).await,
            Found::Missing { depth, .. } if !how.parents && depth + 1 < path.names().len() => Err(no_parent(path)),
            Found::Missing { dir, .. } => self.require(caller, &dir, WRITE).await.at(path),
            Found::Blocked { depth } => Err(not_a_directory(path, depth)),
        }
    }

    async fn check_overwrite(&self, caller: &Caller, path: &Path, old: &Attr, how: &Creation) -> Result<()> {
        if old.kind == FileKind::Directory {
            return Err(Class::FileAlreadyExists.with(format!("{path} already exists as a directory")));
        }
        if how.overwrite {
            return self.require(caller, old, WRITE).await.at(path);
        }
        Err(match self.dfs.lease(caller, old.inode).await {
            Ok((_, Some(lease))) if !lease.expired => {
                Class::AlreadyBeingCreated.with(format!("{path} is being written by {}", lease.holder))
            }
            _ => Class::FileAlreadyExists.with(format!("{path} already exists")),
        })
    }

    /// Overwriting makes a new inode, and fences the writer of the old one.
    pub async fn create(&self, writer: Writer<'_>, path: &Path, how: &Creation) -> Result<Leased> {
        path.require_unreserved()?;
        let Writer { caller, holder } = writer;
        let replication = how.replication.map(replication).transpose()?;
        let new = NewFile { mode: how.mode.bits, umask: how.mode.umask, replication };
        if let (Some(parent), Some(name)) = (self.parent_of_uncached(caller, path), path.name()) {
            let created = Box::pin(self.dfs.create_leased(caller, parent, name, new, false, holder)).await;
            if !was_refused(&created) {
                return created.at(path);
            }
        }
        let parent = match self.find(caller, path).await? {
            Found::Exists { parent, attr } => self.check_overwrite(caller, path, &attr, how).await.map(|()| parent)?,
            Found::Missing { dir, depth } => {
                // As in HDFS, the new directories get the permissions of the one above them.
                let mode = Mode { bits: dir.mode, umask: 0 }.of_parent();
                self.make_parents(caller, path, &dir, depth, how.parents.then_some(mode)).await?
            }
            Found::Blocked { depth } => return Err(not_a_directory(path, depth)),
        };
        let name = path.name().expect("the root exists and is a directory");
        self.dfs.create_leased(caller, parent, name, new, how.overwrite, holder).await.at(path)
    }

    pub async fn append(&self, writer: Writer<'_>, path: &Path) -> Result<Leased> {
        let inode = self.file(writer.caller, path).await?.inode;
        self.dfs.acquire_lease(writer.caller, inode, writer.holder).await.at(path)
    }

    /// Clears the set-ID bits unless the writer is root. The client library commits as root, and leaves that to its caller.
    pub async fn open_leased(&self, caller: &Caller, inode: InodeId, epoch: u64) -> Result<LeasedFile> {
        let file = self.dfs.open_leased(caller, inode, epoch).await.map_err(lease_error)?;
        let mode = file.attr().mode;
        if caller.uid != 0 && mode & SET_ID_BITS != 0 {
            let set = SetAttr { mode: Some(mode & !SET_ID_BITS), ..SetAttr::default() };
            for_author(caller.uid, self.dfs.setattr(&Caller::ROOT, inode, set, None)).await.map_err(lease_error)?;
        }
        Ok(file)
    }

    /// Unlike in HDFS, the file has its new length at once. `begun` is the file whose lease an earlier attempt took.
    pub async fn truncate(&self, writer: Writer<'_>, path: &Path, len: u64, begun: Option<InodeId>) -> Result<()> {
        let held = match begun {
            Some(inode) => self.resume_lease(writer, inode).await?,
            None => None,
        };
        let leased = match held {
            Some(leased) => leased,
            None => self.append(writer, path).await?,
        };
        let cut = self.cut(writer.caller, &leased, len).await;
        let release = Box::pin(self.complete(writer, leased.attr.inode));
        // A recorded release tells a retry that the call has succeeded.
        let released = if cut.is_ok() { release.await } else { HadoopCall::default().scope(release).await };
        cut.and(released.map(drop))
    }

    /// Fences the other gateways, if the writer still holds the file's lease.
    async fn resume_lease(&self, writer: Writer<'_>, inode: InodeId) -> Result<Option<Leased>> {
        match self.held(writer, inode).await {
            Ok((_, epoch)) => self.dfs.advance_lease(writer.caller, inode, epoch).await.map(Some).map_err(lease_error),
            Err(exception) if exception.class == Class::LeaseExpired => Ok(None),
            Err(exception) => Err(exception),
        }
    }

    async fn cut(&self, caller: &Caller, leased: &Leased, len: u64) -> Result<()> {
        let size = leased.attr.size_bytes;
        if len > size {
            let message = format!("Cannot truncate to a larger file size. Current size: {size}, truncate size: {len}.");
            return Err(Class::IllegalArgument.with(message));
        }
        if len < size {
            let file = self.open_leased(caller, leased.attr.inode, leased.epoch).await?;
            Box::pin(file.set_size(len)).await.map_err(lease_error)?;
        }
        Ok(())
    }

    /// Finds the file that a writer refers to. It may have been renamed, so the path is used only for clients that send
    /// no ID.
    pub async fn written_file(&self, caller: &Caller, path: &str, file_id: u64) -> Result<InodeId> {
        match file_id {
            0 => Ok(self.file(caller, &Path::parse(path)?).await?.inode),
            id => Ok(InodeId(id)),
        }
    }

    /// The attributes of a file and the epoch of its lease, which the writer must hold.
    pub async fn held(&self, writer: Writer<'_>, inode: InodeId) -> Result<(Attr, u64)> {
        match self.dfs.lease(writer.caller, inode).await.map_err(lease_error)? {
            (attr, Some(lease)) if lease.holder == writer.holder => Ok((attr, lease.epoch)),
            _ => Err(Class::LeaseExpired.with(format!("the client no longer holds the lease on inode {}", inode.0))),
        }
    }

    /// Closes the file. Its data is durable already, since a data port acknowledges nothing else.
    pub async fn complete(&self, writer: Writer<'_>, inode: InodeId) -> Result<Attr> {
        self.dfs.release_lease(writer.caller, inode, writer.holder).await.map_err(lease_error)
    }

    /// Closes the file at once, and fences its writer on every gateway.
    pub async fn recover_lease(&self, caller: &Caller, path: &Path) -> Result<()> {
        let inode = self.file(caller, path).await?.inode;
        self.dfs.recover_lease(caller, inode).await.map(drop).at(path)
    }

    pub async fn is_closed(&self, caller: &Caller, path: &Path) -> Result<bool> {
        let inode = self.file(caller, path).await?.inode;
        Ok(self.dfs.lease(caller, inode).await.at(path)?.1.is_none())
    }
}

/// Converts the error of an operation under a lease. After any other exception, HBase repeats `complete` for ever.
pub fn lease_error(error: Error) -> Exception {
    match error.kind {
        ErrorKind::NotPermitted | ErrorKind::Stale => Class::LeaseExpired.with(error.message),
        _ => error.into(),
    }
}

/// MapReduce asks for ten replicas of its job files, so a number above the maximum is lowered.
pub(super) fn replication(wanted: u64) -> Result<u8> {
    match wanted {
        0 => Err(Class::IllegalArgument.with("the replication must be at least 1")),
        _ => Ok(wanted.min(u64::from(REPLICATION_MAX)) as u8),
    }
}
