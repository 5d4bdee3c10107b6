//! Keeps a copy from overwriting, deleting or endlessly copying its own source.
//!
//! At most one side of a copy is local, so they can overlap only in the cluster. Files are compared by their inode
//! numbers in the cluster. A local file has one if it lies in any mount of that cluster, however the path leads there.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_proto::msg::keys::Users;
use dfs_proto::{Caller, InodeId};
use parking_lot::{Mutex, RwLock};

use super::dir::{DEPTH_MAX, Dir};
use super::engine::Engine;
use super::tree::{FileId, Meta, Node, Tree};
use crate::error::{Failure, Result};
use crate::operands::mounts::Devices;
use crate::remote::Remote;

pub struct Overlap {
    /// `None` if the source is a backup, which overlaps with nothing.
    remote: Option<Remote>,
    /// What `/` means to the command's key.
    root: InodeId,
    devices: Arc<Devices>,
    /// The root directory of this machine.
    local_root: Option<FileId>,
    known: RwLock<Known>,
    /// The destination, or its parent, until its ancestry is needed. Reading that recalls delegations.
    unread: Mutex<Option<Node>>,
}

#[derive(Default)]
struct Known {
    /// The directories that are sources, or are mounted inside one.
    sources: HashSet<InodeId>,
    /// With `--delete`: the sources and the directories above them, each with the path of such a source.
    above_sources: HashMap<InodeId, PathBuf>,
    /// The directory that receives the copies.
    destination: Option<InodeId>,
    /// That directory and those above it.
    above_destination: HashSet<InodeId>,
}

impl Overlap {
    pub fn new(remote: Option<&Remote>, root: InodeId, devices: Arc<Devices>) -> Overlap {
        let local_root = super::local::stat(Path::new("/"), true).ok().map(|node| node.meta.id);
        Overlap {
            remote: remote.cloned(),
            root,
            devices,
            local_root,
            known: RwLock::default(),
            unread: Mutex::default(),
        }
    }

    fn inode(&self, tree: &dyn Tree, meta: &Meta) -> Option<InodeId> {
        (tree.is_cluster() || self.devices.is_own_cluster(meta.id.0)).then_some(InodeId(meta.id.1))
    }

    /// Whether a file of this side lies in this or another cluster.
    pub fn is_dfs(&self, tree: &dyn Tree, meta: &Meta) -> bool {
        tree.is_cluster() || self.devices.is_dfs(meta.id.0)
    }

    pub fn is_backup(&self) -> bool {
        self.remote.is_none()
    }

    /// Whether a directory of the target is the root of this or another cluster.
    fn is_root(&self, engine: &Engine, meta: &Meta) -> bool {
        self.is_dfs(&*engine.target, meta) && meta.id.1 == InodeId::ROOT.0
    }

    /// A directory and those above it, as far as the command's key can see.
    fn ancestry(&self, engine: &Engine, tree: &dyn Tree, dir: &Node) -> Result<Vec<InodeId>> {
        // Nothing can change a snapshot.
        let Some(mut at) = self.inode(tree, &dir.meta).filter(|inode| inode.snapshot().is_none()) else {
            return Ok(Vec::new());
        };
        let Some(Remote { dfs, caller }) = &self.remote else { return Ok(Vec::new()) };
        // Only the parent is used, so the caller needs no permission to read the directory, unless the key maps root.
        let caller = if engine.bridge.wait(dfs.scope())??.users == Users::Any { &Caller::ROOT } else { caller };
        let mut line = vec![at];
        while at != self.root && at != InodeId::ROOT && line.len() <= DEPTH_MAX {
            at = match engine.bridge.wait(dfs.read_dir(caller, at, 0, 1, false))? {
                Ok(page) => page.parent,
                Err(error) if error.kind.retryable() => return Err(Failure::from(error).at(dir.path.display())),
                // The walk checks each directory that it enters or deletes, so the line need not be complete.
                Err(_) => break,
            };
            line.push(at);
        }
        Ok(line)
    }

    pub fn add_destination(&self, engine: &Engine, dir: &Node) {
        self.known.write().destination = self.inode(&*engine.target, &dir.meta);
        self.add_above_destination(dir);
    }

    pub fn add_above_destination(&self, dir: &Node) {
        *self.unread.lock() = Some(dir.clone());
    }

    fn holds_destination(&self, engine: &Engine, inode: InodeId) -> Result<bool> {
        let mut unread = self.unread.lock();
        if let Some(dir) = &*unread {
            let line = self.ancestry(engine, &*engine.target, dir)?;
            self.known.write().above_destination.extend(line);
        }
        *unread = None;
        Ok(self.known.read().above_destination.contains(&inode))
    }

    pub fn add_sources<'a>(&self, engine: &Engine, sources: impl Iterator<Item = &'a Node>) -> Result {
        let (tree, mut last_parent) = (&*engine.source, None);
        for source in sources {
            let Some(inode) = self.inode(tree, &source.meta) else { continue };
            if source.meta.is_dir() {
                self.known.write().sources.insert(inode);
            }
            if engine.options.delete.is_none() {
                continue;
            }
            let mut line = Vec::new();
            if source.meta.is_dir() {
                line = self.ancestry(engine, tree, source)?;
            } else {
                let parent = source.path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
                if last_parent.replace(parent) != Some(parent)
                    && let Some(parent) = tree.resolve(parent)?
                {
                    line = self.ancestry(engine, tree, &parent)?;
                }
                // Another name of the file may go.
                line.extend((source.meta.nlink == 1).then_some(inode));
            }
            self.known.write().above_sources.extend(line.into_iter().map(|inode| (inode, source.path.clone())));
        }
        Ok(())
    }

    /// Refuses a source directory that holds the destination. If a filter or a list may leave the destination out,
    /// the refusal waits until the walk gets there.
    pub fn require_outside(&self, engine: &Engine, source: &Node) -> Result {
        let Some(inode) = self.inode(&*engine.source, &source.meta).filter(|_| source.meta.is_dir()) else {
            return Ok(());
        };
        let is_destination = self.known.read().destination == Some(inode);
        let is_whole = engine.options.filter.is_empty() && engine.options.files_from.is_none();
        if is_destination || is_whole && self.holds_destination(engine, inode)? {
            return Err(into_itself(source));
        }
        Ok(())
    }

    pub fn require_other_file(&self, engine: &Engine, source: &Node, target: Option<&Node>) -> Result {
        let target = target.and_then(|target| self.inode(&*engine.target, &target.meta));
        if target.is_some() && target == self.inode(&*engine.source, &source.meta) {
            return Err(Failure::usage(format!("{} cannot be copied onto itself", source.path.display())));
        }
        Ok(())
    }

    /// Refuses a target that the copy of a directory must not change.
    pub fn require_distinct(&self, engine: &Engine, source: &Node, target: Option<&Node>) -> Result {
        self.require_other_file(engine, source, target)?;
        let Some(target) = target.filter(|target| target.meta.is_dir()) else { return Ok(()) };
        let inode = self.inode(&*engine.target, &target.meta);
        if inode.is_some_and(|inode| self.known.read().sources.contains(&inode)) {
            let (source, target) = (source.path.display(), target.path.display());
            return Err(Failure::usage(format!("the copy of {source} would overwrite {target}, which is a source")));
        }
        self.require_spared(engine, target)?;
        let is_root =
            inode == Some(self.root) || self.is_root(engine, &target.meta) || Some(target.meta.id) == self.local_root;
        if is_root && engine.options.delete.is_some_and(|delete| !delete.in_root) {
            return Err(Failure::usage("refusing to use --delete on a root directory")
                .at(target.path.display())
                .hint("name a directory below the root, or pass --no-preserve-root"));
        }
        Ok(())
    }

    /// Refuses to let `--delete` work on a source, or on a directory that holds one.
    pub fn require_spared(&self, engine: &Engine, target: &Node) -> Result {
        let Some(inode) = self.inode(&*engine.target, &target.meta) else { return Ok(()) };
        let Some(source) = self.known.read().above_sources.get(&inode).cloned() else { return Ok(()) };
        let (source, target) = (source.display(), target.path.display());
        Err(Failure::usage(format!("--delete would remove {source}, because it is inside {target}")))
    }

    /// Checks a subdirectory of `parent` before the walk enters it. A mount inside a local tree leads to a further part
    /// of the cluster.
    pub fn enter(&self, engine: &Engine, parent: &Dir<'_>, source: &Node, target: Option<&Node>) -> Result {
        let is_mount = |tree: &dyn Tree, parent: &Option<Node>, node: &Node| {
            self.inode(tree, &node.meta).is_some() && parent.as_ref().is_some_and(|it| tree.is_mount_point(it, node))
        };
        self.require_outside(engine, source)?;
        if is_mount(&*engine.source, &parent.source, source) {
            self.add_sources(engine, [source].into_iter())?;
        }
        self.require_distinct(engine, source, target)?;
        if let Some(target) = target.filter(|target| is_mount(&*engine.target, &parent.existing, target)) {
            let line = self.ancestry(engine, &*engine.target, target)?;
            if line.iter().any(|inode| self.known.read().sources.contains(inode)) {
                return Err(into_itself(source));
            }
        }
        Ok(())
    }
}

fn into_itself(source: &Node) -> Failure {
    Failure::usage(format!("{} cannot be copied into itself", source.path.display()))
}
