//! Carries out the steps of a restore with ordinary operations, so permissions, quotas and the trash apply as usual.

use std::collections::{HashMap, HashSet};

use dfs_client::files::keep::Access;
use dfs_client::files::reserved::S3_HISTORY;
use dfs_client::{Dfs, Error, MakeOptions, OpenMode, Result, Tolerate};
use dfs_proto::msg::gateway::{Condition, NewFile};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::msg::meta::{NewNode, Op, RenameMode};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SetAttr};
use parking_lot::Mutex;

use super::plan::{Action, Slot, Step};
use super::{Restored, attributes};
use crate::buckets::Carrier;
use crate::buckets::grants::restored_access;
use crate::pairing::OUTSIDE;
use crate::parallel::for_each;
use crate::walk::shown;

/// Steps in flight, which share the leader's log entries.
pub(super) const PARALLEL: usize = 32;

pub(super) struct Restorer<'a> {
    dfs: &'a Dfs,
    caller: &'a Caller,
    top: Option<&'a (InodeId, Name)>,
    carrier: &'a Carrier<'a>,
    /// The new inodes by their identities.
    created: Mutex<HashMap<InodeId, InodeId>>,
    moved_by_copy: Mutex<HashSet<InodeId>>,
    result: Mutex<Restored>,
    pub keeps_replication: bool,
    pub creates_junctions: bool,
}

impl<'a> Restorer<'a> {
    pub fn new(
        dfs: &'a Dfs,
        caller: &'a Caller,
        top: Option<&'a (InodeId, Name)>,
        carrier: &'a Carrier<'a>,
    ) -> Restorer<'a> {
        Restorer {
            dfs,
            caller,
            top,
            carrier,
            created: Mutex::default(),
            moved_by_copy: Mutex::default(),
            result: Mutex::default(),
            keeps_replication: false,
            creates_junctions: false,
        }
    }

    pub fn into_result(self) -> Restored {
        let mut result = self.result.into_inner();
        result.inexact.sort_unstable();
        result.separated.sort_unstable();
        result
    }

    pub async fn run_all(&self, wave: Vec<Step<'_>>) -> Result<()> {
        let wave = &wave;
        let run = |at: usize| async move {
            let path = &wave[at].entry.path;
            self.run(&wave[at]).await.map_err(|error| if path.is_empty() { error } else { error.context(shown(path)) })
        };
        for_each((0..wave.len()).rev(), PARALLEL, run).await
    }

    async fn run(&self, Step { identity, entry, action }: &Step<'_>) -> Result<()> {
        let (dfs, caller, inode, attr) = (self.dfs, self.caller, self.inode(*identity), &entry.attr);
        match action {
            Action::Close => {
                let (mode, uid) = (Some(private_mode(attr)), (caller.uid == 0).then_some(attr.uid));
                dfs.setattr(caller, inode, SetAttr { mode, uid, ..SetAttr::default() }, None).await?;
            }
            Action::Unlock => {
                let mode = attr.mode | private_mode(attr);
                if caller.uid != 0 && caller.uid == attr.uid && mode != attr.mode {
                    dfs.setattr(caller, inode, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await?;
                }
            }
            Action::Remove(slot) => match (self.place(slot)?, attr.kind) {
                ((parent, name), FileKind::Directory) => dfs.rmdir(caller, parent, &name).await?,
                // In the trash, its owner could read an old version whatever the permissions of its key.
                ((parent, name), _) if entry.path.split(|byte| *byte == b'/').any(|above| above == S3_HISTORY) => {
                    let condition = Condition::Is { inode, version: attr.version };
                    dfs.at(parent)
                        .await?
                        .mutate_at_leader(caller, Op::UnlinkIf { parent, name, condition, skip_trash: true })
                        .await?;
                }
                ((parent, name), _) => dfs.unlink_if(caller, parent, &name, inode, attr.version).await?,
            },
            Action::Move(from, to) => {
                let (from, to) = (self.place(from)?, self.place(to)?);
                match dfs.rename(caller, from.0, &from.1, to.0, &to.1, RenameMode::NoReplace).await {
                    Err(error) if error.kind == ErrorKind::CrossQuota && attr.kind != FileKind::Directory => {
                        self.separate(to, entry).await?;
                        self.moved_by_copy.lock().insert(inode);
                        let version = dfs.getattr(caller, inode).await?.version;
                        dfs.unlink_if(caller, from.0, &from.1, inode, version).await?;
                    }
                    moved => moved.map(drop)?,
                }
            }
            Action::Create(slot) => {
                let new = Box::pin(self.create(self.place(slot)?, entry)).await?;
                self.created.lock().insert(*identity, new);
            }
            Action::Link(slot) => {
                let (parent, name) = self.place(slot)?;
                match dfs.link(caller, inode, parent, &name).await {
                    Err(error) if error.kind == ErrorKind::CrossQuota => self.separate((parent, name), entry).await?,
                    linked => linked.map(drop)?,
                }
            }
            // The removal of its last name can follow a separation.
            Action::Rewrite(_) | Action::SetAttributes if self.is_gone(inode).await => {}
            Action::Rewrite(expected) => {
                let file = dfs.open(caller, inode, OpenMode::WRITE).await?;
                if file.attr().version != expected.version {
                    return Err(Error::new(
                        ErrorKind::Exists,
                        "another client has changed the file during the restore",
                    ));
                }
                Box::pin(dfs.share_content(caller, &file, attr)).await?;
            }
            Action::SetAttributes => {
                let (current, existed) = (dfs.getattr(caller, inode).await?, inode == *identity);
                let model = if existed { Box::pin(restored_access(dfs, caller, &current, attr)).await? } else { None };
                self.set_attributes(&current, entry, model).await?;
            }
        }
        Ok(())
    }

    /// Creates a file of its own in place of a hard link that a quota forbids.
    async fn separate(&self, place: (InodeId, Name), want: &TreeEntry) -> Result<()> {
        Box::pin(self.create(place, want)).await?;
        self.result.lock().separated.push(want.path.clone());
        Ok(())
    }

    /// A file appears complete. A directory stays private until `Action::SetAttributes`.
    async fn create(&self, (parent, name): (InodeId, Name), want: &TreeEntry) -> Result<InodeId> {
        let (dfs, caller, mode) = (self.dfs, self.caller, private_mode(&want.attr));
        let node = match want.attr.kind {
            FileKind::File => {
                let replication = self.keeps_replication.then_some(want.attr.replication);
                let file =
                    dfs.create_nameless(caller, parent, NewFile { mode, replication, ..NewFile::default() }).await?;
                dfs.share_content(caller, &file, &want.attr).await?;
                self.set_attributes(&file.attr(), want, None).await?;
                self.carrier.carry_past(want, file.inode()).await?;
                return Ok(dfs.publish(caller, &file, parent, &name, Condition::Absent, Vec::new()).await?.inode);
            }
            FileKind::Directory => NewNode::Directory,
            FileKind::Symlink => NewNode::Symlink(dfs.readlink(caller, want.attr.inode).await?),
            kind => NewNode::Special(kind, want.attr.rdev),
        };
        let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
        let made = if self.creates_junctions && dfs.is_junction(want.attr.inode) {
            Box::pin(dfs.admin().add_junction(caller, parent, &name, GroupId::of_inode(want.attr.inode), mode, 0))
                .await?
        } else {
            dfs.make(caller, parent, &name, node, mode, options).await?.attr
        };
        match made.kind {
            FileKind::Directory => Box::pin(self.carrier.carry(want, &made, true)).await?,
            _ => self.set_attributes(&made, want, None).await?,
        }
        Ok(made.inode)
    }

    async fn set_attributes(&self, current: &Attr, want: &TreeEntry, model: Option<Access>) -> Result<()> {
        // The final mode can take away the write permission that an object's record needs.
        let carried = Box::pin(self.carrier.carry(want, current, false)).await;
        let is_carried = carried.tolerate(&[ErrorKind::AccessDenied])?.is_some();
        let copied = attributes::copy(self.dfs, self.dfs, self.caller, (&want.attr, model), current);
        if !(Box::pin(copied).await? && is_carried) {
            self.result.lock().inexact.push(want.path.clone());
        }
        Ok(())
    }

    async fn is_gone(&self, inode: InodeId) -> bool {
        let is_moved = self.moved_by_copy.lock().contains(&inode);
        is_moved && self.dfs.getattr(self.caller, inode).await.is_err_and(|error| error.kind == ErrorKind::Stale)
    }

    pub fn inode(&self, identity: InodeId) -> InodeId {
        self.created.lock().get(&identity).copied().unwrap_or(identity)
    }

    fn place(&self, (parent, name): &Slot) -> Result<(InodeId, Name)> {
        Ok(match self.top.filter(|_| *parent == OUTSIDE) {
            Some(top) if name.is_empty() => top.clone(),
            Some((outside, _)) => (*outside, Name::new(name.clone())?),
            None => (self.inode(*parent), Name::new(name.clone())?),
        })
    }
}

fn private_mode(attr: &Attr) -> u16 {
    if attr.kind == FileKind::Directory { 0o700 } else { 0o600 }
}
