//! The cluster as one side of a copy.
//!
//! While a copy runs, its session locks one byte of the root directory, at an offset given by the token in its temporary
//! names. A temporary file is abandoned if no other session holds that lock.

mod file;

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dfs_client::files::{entries, keep, record, replace};
use dfs_client::{File, MakeOptions, OpenMode};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::msg::meta::{DirEntry, DirPage, NewNode, RenameMode};
use dfs_proto::{
    Attr, ErrorKind, FileKind, InodeId, Name, SessionId, SetAttr, SetTime, XattrKinds, XattrMode, XattrName, XattrValue,
};
use futures::future::join_all;
use parking_lot::Mutex;

use self::file::{ClusterReader, ClusterWriter};
use super::engine::Bridge;
use super::temporary::{self, RESUME_XATTR};
use super::tree::{Access, Change, Entries, FileId, Meta, NewFile, Node, Reader, Readers, Tree, Unreachable, Writer};
use super::{outage, path_of};
use crate::error::{Failure, Result};
use crate::groups::promptly;
use crate::operands::View;
use crate::path::{DfsPath, parse_name};
use crate::remote::Remote;
use crate::users;

/// Attempts to find a token that no running copy has.
const TOKEN_ATTEMPTS: usize = 4;

pub struct ClusterTree {
    remote: Remote,
    /// The mount through which the user named this side.
    view: Option<Arc<View>>,
    bridge: Bridge,
    /// The token, and the session that has locked it.
    claim: Mutex<Option<(SessionId, u32)>>,
    in_use: InUse,
    /// A reader has met data without a live replica, so every further file is checked when it is opened.
    has_outage: Arc<AtomicBool>,
}

/// The temporary names that this copy is writing. Symbolic links can lead two of its files to one name.
type InUse = Arc<Mutex<HashSet<(InodeId, OsString)>>>;

/// Keeps a name in `InUse` until it is dropped.
pub struct Reservation(InUse, (InodeId, OsString));

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

pub fn meta_of(attr: &Attr) -> Meta {
    Meta {
        id: (0, attr.inode.0),
        kind: attr.kind,
        mode: attr.mode,
        uid: attr.uid,
        gid: attr.gid,
        nlink: attr.nlink,
        rdev: attr.rdev,
        size_bytes: attr.size_bytes,
        data_bytes: attr.mapped_bytes.min(attr.size_bytes),
        atime: attr.atime,
        mtime: attr.mtime,
        ctime: attr.ctime,
        born: Some(attr.crtime),
        replication: (attr.kind == FileKind::File).then_some(attr.replication),
        may_have_xattrs: !attr.xattrs.is_empty(),
        may_have_acl: [XattrKinds::ACCESS_ACL, XattrKinds::DEFAULT_ACL].iter().any(|kind| attr.xattrs.contains(*kind)),
        access: Access::Direct,
    }
}

fn inode(node: &Node) -> InodeId {
    InodeId(node.meta.id.1)
}

fn failure(path: &Path, error: impl Into<Failure>) -> Failure {
    error.into().at(temporary::shown(path))
}

fn name_in(dir: &Node, name: &OsStr) -> Result<Name> {
    parse_name(name.as_bytes()).map_err(|error| failure(&dir.path.join(name), error))
}

fn xattr_name(node: &Node, name: &[u8]) -> Result<XattrName> {
    XattrName::new(name).map_err(|error| failure(&node.path, Failure::failed(error.to_string())))
}

/// The lock that stands for a token. Its offset is beyond what `fcntl` can name.
fn claim_of(token: u32) -> LockClaim {
    let offset = (1 << 63) + u64::from(token);
    LockClaim {
        owner: LockOwner { space: LockSpace::Range, number: 1 },
        range: LockRange { first: offset, last: offset },
        mode: LockMode::Exclusive,
        process: std::process::id(),
    }
}

impl ClusterTree {
    pub fn new(remote: &Remote, view: Option<Arc<View>>, bridge: &Bridge) -> ClusterTree {
        ClusterTree {
            remote: remote.clone(),
            view,
            bridge: bridge.clone(),
            claim: Mutex::new(None),
            in_use: InUse::default(),
            has_outage: Arc::default(),
        }
    }

    /// Waits for a request about `path`.
    fn ask<T, E: Into<Failure>>(
        &self,
        path: &Path,
        request: impl Future<Output = std::result::Result<T, E>>,
    ) -> Result<T> {
        self.bridge.wait(request)?.map_err(|error| failure(path, error))
    }

    /// Where the path leads if this side was named through a mount.
    fn through_mount(&self, path: &Path) -> Result<Option<DfsPath>> {
        let Some(view) = &self.view else { return Ok(None) };
        let named = DfsPath::from_bytes(path.as_os_str().as_bytes())?;
        self.ask(path, view.resolve(&self.remote, &named, true)).map(Some)
    }

    fn reserve(&self, dir: &Node, name: &OsStr) -> Option<Reservation> {
        let key = (inode(dir), name.to_owned());
        let is_free = self.in_use.lock().insert(key.clone());
        is_free.then(|| Reservation(Arc::clone(&self.in_use), key))
    }

    fn writer(&self, file: File, node: Node, _name: Reservation) -> Box<dyn Writer> {
        let session = self.claim.lock().map(|(session, _)| session);
        Box::new(ClusterWriter { remote: self.remote.clone(), bridge: self.bridge.clone(), file, node, session, _name })
    }

    /// The page lacks attributes if a junction in it is out of reach, so that only the junction fails.
    async fn page(&self, directory: InodeId, after: u64) -> Result<DirPage> {
        let Remote { dfs, caller } = &self.remote;
        match dfs.scan_dir(caller, directory, after, true).await {
            Err(error) if error.kind.retryable() || error.kind == ErrorKind::Corrupt => {
                let names = promptly(GroupId::FIRST, Box::pin(dfs.scan_dir(caller, directory, after, false))).await;
                let has_junction = |page: &DirPage| page.entries.iter().any(|entry| dfs.is_junction(entry.inode));
                names.ok().filter(has_junction).ok_or_else(|| error.into())
            }
            page => Ok(page?),
        }
    }

    fn listing<'a>(
        &'a self,
        dir: &Node,
        wanted: &'a dyn Fn(&OsStr) -> bool,
        unreachable: Option<Unreachable<'a>>,
    ) -> Entries<'a> {
        let dir = dir.clone();
        // The engine applies the table of reserved names, because a local tree can be a mount.
        let (mut page, mut after) = (Vec::<DirEntry>::new().into_iter(), Some(0));
        Box::new(std::iter::from_fn(move || {
            loop {
                if let Some(entry) = page.find(|entry| wanted(OsStr::from_bytes(entry.name.as_bytes()))) {
                    match self.entry(&dir, entry, unreachable).transpose() {
                        None => continue,
                        found => return found,
                    }
                }
                match self.ask(&dir.path, self.page(inode(&dir), after.take()?)) {
                    Ok(next) => {
                        after = next.entries.last().filter(|_| !next.end).map(|last| last.cookie);
                        page = next.entries.into_iter();
                    }
                    Err(failure) => return Some(Err(failure)),
                }
            }
        }))
    }

    fn entry(
        &self,
        dir: &Node,
        entry: DirEntry,
        unreachable: Option<Unreachable<'_>>,
    ) -> Result<Option<(OsString, Meta)>> {
        let name = OsString::from_vec(entry.name.into());
        let meta = match entry.attr {
            Some(attr) => Some(meta_of(&attr)),
            None if self.remote.dfs.is_junction(entry.inode) => {
                let own = name_in(dir, &name)?;
                let asked = promptly(GroupId::of_inode(entry.inode), self.remote.lookup(inode(dir), &own));
                match (self.ask(&dir.path.join(&name), asked), unreachable) {
                    (Err(failure), Some(report)) => {
                        report(name.clone(), failure);
                        None
                    }
                    (found, _) => found?.as_ref().map(meta_of),
                }
            }
            // The directory may be read but not searched, or the entry is gone.
            None => self.child(dir, &name)?.map(|node| node.meta),
        };
        Ok(meta.map(|meta| (name, meta)))
    }
}

impl Tree for ClusterTree {
    fn is_cluster(&self) -> bool {
        true
    }

    fn resolve(&self, path: &Path) -> Result<Option<Node>> {
        let real =
            self.through_mount(path)?.map_or_else(|| path.as_os_str().as_bytes().to_vec(), |real| real.to_bytes());
        match self.bridge.wait(self.remote.dfs.resolve(&self.remote.caller, real))? {
            Ok(attr) => Ok(Some(Node { path: path.to_owned(), meta: meta_of(&attr) })),
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failure(path, error)),
        }
    }

    fn child(&self, dir: &Node, name: &OsStr) -> Result<Option<Node>> {
        let path = dir.path.join(name);
        let attr = self.ask(&path, self.remote.lookup(inode(dir), &name_in(dir, name)?))?;
        Ok(attr.map(|attr| Node { path, meta: meta_of(&attr) }))
    }

    fn list<'a>(&'a self, dir: &Node, wanted: &'a dyn Fn(&OsStr) -> bool) -> Entries<'a> {
        self.listing(dir, wanted, None)
    }

    fn list_reachable<'a>(
        &'a self,
        dir: &Node,
        wanted: &'a dyn Fn(&OsStr) -> bool,
        unreachable: Unreachable<'a>,
    ) -> Entries<'a> {
        self.listing(dir, wanted, Some(unreachable))
    }

    fn first_names(&self, dir: &Node) -> Vec<OsString> {
        let page = self.ask(&dir.path, self.remote.dfs.scan_dir(&self.remote.caller, inode(dir), 0, false));
        page.into_iter().flat_map(|page| page.entries).map(|entry| OsString::from_vec(entry.name.into())).collect()
    }

    fn link_end(&self, path: &Path) -> Result<Option<(Node, OsString)>> {
        let real = self.through_mount(path)?;
        let Some((above, name)) = real.as_ref().and_then(DfsPath::split) else { return Ok(None) };
        let meta = meta_of(&self.ask(path, self.remote.stat(&above))?);
        Ok(Some((Node { path: path_of(above.to_bytes()), meta }, OsStr::from_bytes(name.as_bytes()).to_owned())))
    }

    fn read_link(&self, node: &Node) -> Result<Vec<u8>> {
        self.ask(&node.path, self.remote.dfs.readlink(&self.remote.caller, inode(node)))
    }

    fn xattr_names(&self, node: &Node) -> Result<Vec<Vec<u8>>> {
        if !node.meta.may_have_xattrs {
            return Ok(Vec::new());
        }
        let names = self.ask(&node.path, self.remote.dfs.list_xattrs(&self.remote.caller, inode(node)))?;
        Ok(names.into_iter().map(Vec::from).collect())
    }

    fn xattr(&self, node: &Node, name: &[u8]) -> Result<Vec<u8>> {
        let name = xattr_name(node, name)?;
        self.ask(&node.path, record::get_xattr(&self.remote.dfs, &self.remote.caller, inode(node), &name))
            .map(Vec::from)
    }

    fn hash(&self, node: &Node) -> Result<[u8; 32]> {
        let hash = self.bridge.transfer(self.remote.dfs.content_hash(&self.remote.caller, inode(node)))?;
        hash.map_err(|error| failure(&node.path, error))
    }

    fn open<'a>(&'a self, nodes: &'a [Node]) -> Readers<'a> {
        let inodes: Vec<InodeId> = nodes.iter().map(inode).collect();
        let files = self.bridge.transfer(self.remote.dfs.open_all(&self.remote.caller, &inodes));
        let mut files = files.unwrap_or_default().into_iter();
        // For the files that are left, from the moment at which a reader has met an outage.
        let mut lacking: Option<std::vec::IntoIter<bool>> = None;
        Box::new(nodes.iter().map(move |node| {
            if lacking.is_none() && self.has_outage.load(Ordering::Relaxed) {
                let checks = files.as_slice().iter().map(|file| async move {
                    let Ok(file) = file else { return false };
                    outage::lacks_data(file, 0).await
                });
                lacking = Some(self.bridge.transfer(join_all(checks))?.into_iter());
            }
            let lacks_data = lacking.as_mut().and_then(Iterator::next) == Some(true);
            let file = files.next().ok_or_else(Failure::interrupted)?.map_err(|error| failure(&node.path, error))?;
            if lacks_data {
                return Err(outage::unreachable(&node.path));
            }
            Ok(Box::new(ClusterReader::new(self, file, &node.path)) as Box<dyn Reader>)
        }))
    }

    fn make(&self, dir: &Node, name: &OsStr, node: NewNode, mode: u16) -> Result<Node> {
        let (Remote { dfs, caller, .. }, path) = (&self.remote, dir.path.join(name));
        let options = MakeOptions { exclusive: true, umask: users::umask(), ..MakeOptions::default() };
        let made = self.ask(&path, dfs.make(caller, inode(dir), &name_in(dir, name)?, node, mode, options))?;
        Ok(Node { path, meta: meta_of(&made.attr) })
    }

    fn link(&self, (_, (_, existing)): (&Path, FileId), dir: &Node, name: &OsStr) -> Result {
        let (Remote { dfs, caller, .. }, path) = (&self.remote, dir.path.join(name));
        self.ask(&path, dfs.link(caller, InodeId(existing), inode(dir), &name_in(dir, name)?)).map(drop)
    }

    fn rename(&self, dir: &Node, from: &OsStr, to: &OsStr) -> Result {
        let (Remote { dfs, caller, .. }, path) = (&self.remote, dir.path.join(to));
        let (from, to) = (name_in(dir, from)?, name_in(dir, to)?);
        self.ask(&path, dfs.rename(caller, inode(dir), &from, inode(dir), &to, RenameMode::NoReplace)).map(drop)
    }

    fn replace(&self, dir: &Node, from: &OsStr, to: &OsStr, expected: Option<&keep::Access>) -> Result {
        let (Remote { dfs, caller, .. }, path) = (&self.remote, dir.path.join(to));
        let (from, to) = (name_in(dir, from)?, name_in(dir, to)?);
        self.ask(&path, replace::rename_over(dfs, caller, (inode(dir), &from), (inode(dir), &to), expected))
    }

    fn remove(&self, dir: &Node, entries: &[(OsString, FileKind)]) -> Vec<Result> {
        let removals = entries.iter().map(|(name, kind)| async move {
            let own = name_in(dir, name)?;
            if temporary::parse(name).is_none() {
                entries::keep_in_trash(&self.remote.dfs, inode(dir), &own);
            }
            let removed = self.remote.remove(inode(dir), &own, *kind).await;
            removed.map_err(|error| failure(&dir.path.join(name), error))
        });
        self.bridge.wait(join_all(removals)).unwrap_or_else(|failure| vec![Err(failure); entries.len()])
    }

    fn store(&self, _dir: &Node) -> Result {
        Ok(self.bridge.transfer(self.remote.dfs.store_all())??)
    }

    fn free_quota(&self) {
        // After a failure, the next change reports the outage or the full quota.
        let _ = self.bridge.transfer(self.remote.dfs.await_freed_quota());
    }

    fn change(&self, node: &Node, change: Change) -> Result {
        let Change { uid, gid, mode, times } = change;
        let (atime, mtime) = times.map(|(atime, mtime)| (SetTime::At(atime), SetTime::At(mtime))).unzip();
        let set = SetAttr { uid, gid, mode, atime, mtime, ..SetAttr::default() };
        self.ask(&node.path, self.remote.dfs.setattr(&self.remote.caller, inode(node), set, None)).map(drop)
    }

    fn set_xattr(&self, node: &Node, name: &[u8], value: Option<&[u8]>) -> Result {
        let (Remote { dfs, caller, .. }, name) = (&self.remote, xattr_name(node, name)?);
        let Some(value) = value else {
            return match self.bridge.wait(dfs.remove_xattr(caller, inode(node), &name))? {
                Err(error) if error.kind != ErrorKind::NoAttribute => Err(failure(&node.path, error)),
                _ => Ok(()),
            };
        };
        let value = XattrValue::new(value).map_err(|error| failure(&node.path, Failure::failed(error.to_string())))?;
        self.ask(&node.path, record::set_xattr(dfs, caller, inode(node), &name, value, XattrMode::Set)).map(drop)
    }

    fn token(&self, preferred: u32) -> Result<u32> {
        let dfs = &self.remote.dfs;
        let root = self.bridge.wait(dfs.root())??;
        let session = self.bridge.wait(dfs.lock_session_for(root))??;
        let mut claim = self.claim.lock();
        let mut token = match *claim {
            Some((holder, token)) if holder == session => return Ok(token),
            // The session expired, and its files may still be open here.
            Some(_) => rand::random(),
            None => preferred,
        };
        for _ in 0..TOKEN_ATTEMPTS {
            match self.bridge.wait(dfs.lock(session, root, claim_of(token)))? {
                Ok(_) => break,
                // Without any lock the copy still works, but another copy may remove its temporary files.
                Err(error) if matches!(error.kind, ErrorKind::WouldBlock | ErrorKind::NoLocks) => {
                    token = rand::random()
                }
                Err(error) => return Err(error.into()),
            }
        }
        *claim = Some((session, token));
        Ok(token)
    }

    fn create(&self, new: NewFile<'_>) -> Result<Box<dyn Writer>> {
        let (Remote { dfs, caller, .. }, path) = (&self.remote, new.dir.path.join(new.name));
        let taken = || failure(&path, Failure::of(ErrorKind::Exists, "already exists"));
        let reserved = self.reserve(new.dir, new.name).ok_or_else(taken)?;
        let open = Some(OpenMode::WRITE);
        let options = MakeOptions { exclusive: true, open, replication: new.replication, umask: users::umask() };
        let name = name_in(new.dir, new.name)?;
        let made = self.ask(&path, dfs.make(caller, inode(new.dir), &name, NewNode::File, new.mode, options))?;
        let file = made.file.ok_or_else(|| failure(&path, Failure::failed("the new file was not opened")))?;
        let node = Node { path, meta: meta_of(&made.attr) };
        if let Some(fingerprint) = new.resume {
            // Without the mark, an interrupted copy starts this file again.
            let _ = self.set_xattr(&node, RESUME_XATTR, Some(&fingerprint));
        }
        Ok(self.writer(file, node, reserved))
    }

    fn reclaim(&self, dir: &Node, name: &OsStr, successor: Option<NewFile<'_>>) -> Result<Option<Box<dyn Writer>>> {
        let Remote { dfs, caller, .. } = &self.remote;
        let Some((_, token)) = temporary::parse(name) else { return Ok(None) };
        let Some(reserved) = self.reserve(dir, name) else { return Ok(None) };
        let root = self.ask(&dir.path, dfs.root())?;
        let holder = self.ask(&dir.path, dfs.test_lock(root, claim_of(token)))?;
        if holder.is_some_and(|(_, is_own)| !is_own) {
            return Ok(None);
        }
        let Some(found) = self.child(dir, name)?.filter(|found| !found.meta.is_dir()) else { return Ok(None) };
        let fits = |new: &NewFile<'_>| {
            let is_plain = found.meta.kind == FileKind::File && found.meta.uid == caller.uid && found.meta.nlink == 1;
            is_plain
                && new.replication.is_none_or(|wanted| Some(wanted) == found.meta.replication)
                && new.resume.is_some_and(|wanted| self.xattr(&found, RESUME_XATTR).is_ok_and(|mark| mark == wanted))
        };
        if let Some(new) = successor.filter(fits)
            && let Ok(file) = self.ask(&found.path, dfs.open(caller, inode(&found), OpenMode::READ_WRITE))
        {
            let node = Node { path: dir.path.join(new.name), meta: found.meta.clone() };
            if new.name == name {
                return Ok(Some(self.writer(file, node, reserved)));
            }
            // The rename decides between copies that want the same file.
            if let Some(renamed) = self.reserve(dir, new.name)
                && self.rename(dir, name, new.name).is_ok()
            {
                return Ok(Some(self.writer(file, node, renamed)));
            }
        }
        self.remove(dir, &[(name.to_owned(), found.meta.kind)]).remove(0).map(|()| None)
    }

    fn is_stream(&self, meta: &Meta) -> bool {
        meta.is_special()
    }

    fn open_stream(&self, node: &Node) -> Result<Box<dyn Writer>> {
        let refusal = Failure::of(ErrorKind::InvalidArgument, "is a device, FIFO or socket, and was not replaced");
        Err(failure(&node.path, refusal).hint("remove it first with `dfs rm`"))
    }
}
