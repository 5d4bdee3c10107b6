//! Operations on names and attributes, addressed by inode.

use dfs_proto::msg::blame::on_behalf;
use dfs_proto::msg::history::listed_directory;
use dfs_proto::msg::meta::{Answer, DirPage, NewNode, Op, OpReply, Query, RenameMode, StatFs};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Attr, Caller, InodeId, Name, SetAttr, XattrKinds, XattrMode, XattrName, XattrValue};

use crate::api::crossing::Silence;
use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::boxed::Boxed;
use crate::engine::quota::changes_owner;
use crate::engine::write::file::is_part;
use crate::error::{Result, expect_reply, unexpected_answer};
use crate::files::record;
use crate::mode::OpenMode;

/// The options of [`Dfs::make`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MakeOptions {
    /// Fails with `Exists` instead of returning an existing file.
    pub exclusive: bool,
    /// Opens the file in the same request.
    pub open: Option<OpenMode>,
    /// The number of replicas, or `None` for the default.
    pub replication: Option<u8>,
    /// Bits to clear in the mode, unless the parent has a default ACL.
    pub umask: u16,
}

/// The result of [`Dfs::make`].
pub struct Made {
    /// The attributes of the new or existing inode.
    pub attr: Attr,
    /// `false` if the file already existed.
    pub created: bool,
    /// The handle, if [`MakeOptions::open`] was set.
    pub file: Option<File>,
}

impl Dfs {
    /// Returns the attributes of `name` in the directory `parent`. Does not follow a symlink.
    ///
    /// # Errors
    /// `NotFound` if there is no such name, and `NotADirectory` if `parent` is not a directory.
    pub async fn lookup(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<Attr> {
        let client = &self.at(parent).await?.client;
        let attr = match client.lookup(caller, parent, name).await {
            Ok(attr) if self.may_be_stub(attr.inode) => {
                self.note_place(attr.inode, parent, name);
                Box::pin(self.enter(caller, attr)).await?
            }
            Ok(attr) => attr,
            Err(error) => {
                return match self.trash_named(name, &error) {
                    Some(group) => Box::pin(self.look_up_trash(caller, parent, group, error)).await,
                    None => match client.look_up_hidden(caller, parent, name, error).await {
                        Err(error) if self.may_be_former(parent, name) => {
                            self.look_up_former(caller, (parent, name), error).await
                        }
                        found => found,
                    },
                };
            }
        };
        client.record_name(parent, name, &attr);
        Ok(attr)
    }

    /// Returns the attributes of an inode, including the effect of this client's uncommitted writes.
    /// [`InodeId::ROOT`] stands for [`Dfs::root`].
    pub async fn getattr(&self, caller: &Caller, inode: InodeId) -> Result<Attr> {
        let inode = if inode == InodeId::ROOT { self.root().await? } else { inode };
        self.at(inode).await?.client.getattr(caller, inode).await
    }

    /// Changes attributes and returns the new ones. If `handle` is open for writing, it permits a change of size
    /// whatever the file's mode is now.
    ///
    /// # Errors
    /// `NotPermitted` if the change is reserved for the owner or root.
    pub async fn setattr(&self, caller: &Caller, inode: InodeId, set: SetAttr, handle: Option<&File>) -> Result<Attr> {
        let sets_time = set.mtime.is_some();
        let attr = self.at(inode).await?.change_attr(caller, inode, set, handle).await?;
        handle.inspect(|file| file.handle.changes.note());
        match sets_time.then(|| record::take_early(self, &attr)).flatten() {
            // After a failure the record does not count, which is safe.
            Some(early) => Ok(Box::pin(record::bind_early(self, caller, inode, early)).await.unwrap_or(attr)),
            None => Ok(attr),
        }
    }

    async fn change_attr(&self, caller: &Caller, inode: InodeId, set: SetAttr, handle: Option<&File>) -> Result<Attr> {
        if self.client.quotas.may_change_owner(&set)
            && let Some(file) = self.client.files.get(inode).filter(|file| !file.inner.lock().writes.is_empty())
            && self.client.delegated.attr(inode).is_none_or(|attr| changes_owner(&set, &attr))
        {
            // The leader must check the buffered data against the new owner's limit too.
            self.client.flush(&file, self.client.deadline()).await?;
        }
        let touches_bytes = set.size_bytes.is_some() || set.mtime.is_some();
        if set.size_bytes.is_none() && self.client.delegated.holds(inode) {
            return self.set_delegated_attr(caller, inode, set).await;
        }
        if let Some(file) = self.client.files.get(inode).filter(|_| touches_bytes) {
            // Earlier writes must not undo the change by being committed after it.
            let through_handle = set.size_bytes.is_some() && handle.is_some_and(|handle| handle.mode().write);
            return self.client.set_size(caller, &file, set, through_handle).await;
        }
        loop {
            match self.client.mutate(caller, Op::SetAttr { inode, set: set.clone(), grant: None }).await? {
                OpReply::Attr(attr) if is_part(&set, &attr) => {}
                OpReply::Attr(attr) => return Ok(self.client.merged(attr)),
                _ => return Err(unexpected_answer("SetAttr")),
            }
        }
    }

    /// Checks the caller's permissions. `mask` is a sum of 4 (read), 2 (write) and 1 (execute).
    ///
    /// # Errors
    /// `AccessDenied` if a permission is missing.
    pub async fn access(&self, caller: &Caller, inode: InodeId, mask: u8) -> Result<()> {
        self.at(inode).await?.attr_answer(caller, Query::Access { inode, mask }).await.map(|_| ())
    }

    /// Creates a file, directory, symlink or special file.
    ///
    /// # Errors
    /// `Exists` if the name is taken, unless it is a file and [`MakeOptions::exclusive`] is off. `NotADirectory` if
    /// `parent` is not a directory.
    pub async fn make(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        node: NewNode,
        mode: u16,
        options: MakeOptions,
    ) -> Result<Made> {
        self.at(parent).await?.make_qualified(caller, (parent, name), node, mode, options, None).await
    }

    fn make_qualified<'a>(
        &'a self,
        caller: &'a Caller,
        (parent, name): (InodeId, &'a Name),
        node: NewNode,
        mode: u16,
        options: MakeOptions,
        qualifier: Option<Qualifier>,
    ) -> Boxed<'a, Result<Made>> {
        Box::pin(async move {
            let op = Op::MakeMasked {
                parent,
                name: name.clone(),
                node,
                mode,
                umask: options.umask,
                exclusive: options.exclusive,
                open: options.open.map(|open| (open.read, open.write)),
                replication: options.replication,
                delegated: false,
            };
            let (tokens, group) = (&self.client.tokens, &self.client.group);
            let (before, began) = (tokens.before_open(group.leader()), tokio::time::Instant::now());
            // The creator of a file may open it, whatever its mode says.
            let root = &Caller::ROOT;
            let creator = || if self.client.key.lacks_root() { caller } else { root };
            let OpReply::Made { attr, created, grant } = self.client.mutate_qualified(caller, op, qualifier).await?
            else {
                return Err(unexpected_answer("Make"));
            };
            self.client.record_name(parent, name, &attr);
            let opener = if created { creator() } else { caller };
            let file = match (options.open, grant) {
                (Some(mode), Some(grant)) => {
                    let handle = self.client.opened(caller, &attr, &grant, mode);
                    match created {
                        true => tokens.opened(attr.inode, before, group.leader()),
                        // The report of an earlier close may have crossed the request.
                        false => tokens.doubt_open(attr.inode),
                    }
                    self.client.confirm_writer(opener, &handle, began).await?;
                    Some(File::new(handle))
                }
                // The file is still only in the local copy, or else the namenode knows it by now and can open it.
                (Some(mode), None) => match self.client.opened_locally(caller, &attr, mode, created)? {
                    Some(handle) => Some(File::new(handle)),
                    None => Some(File::new(self.client.open(opener, attr.inode, mode).await?)),
                },
                (None, _) => None,
            };
            if let Some(file) = file.as_ref().filter(|_| created) {
                self.client.inherit_allowance(parent, &attr, &file.handle.file);
                file.handle.changes.note();
            }
            Ok(Made { attr: self.client.merged(attr), created, file })
        })
    }

    /// Sets an extended attribute. An ACL must be in the kernel's binary format.
    ///
    /// # Errors
    /// `Exists` or `NoAttribute` if `mode` requires the attribute to be absent or present, and `NotPermitted` if a
    /// restricted key sets one of the gateways' secrets, whose names begin with `trusted.dfs.`.
    pub async fn set_xattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        name: &XattrName,
        value: XattrValue,
        mode: XattrMode,
    ) -> Result<Attr> {
        let dfs = self.at(inode).await?;
        if dfs.client.key.is_restricted() {
            dfs_meta::machine::scope::screen::require_unreserved(name)?;
        }
        if name.kind() == XattrKinds::CAPABILITY
            && let Some(file) = dfs.client.files.get(inode).filter(|file| !file.inner.lock().writes.is_empty())
        {
            // A write removes the capability, so commit the earlier writes first.
            dfs.client.flush(&file, dfs.client.deadline()).await?;
        }
        dfs.attr_reply(caller, Op::SetXattr { inode, name: name.clone(), value, mode }).await
    }

    /// Removes an extended attribute.
    ///
    /// # Errors
    /// `NoAttribute` if it does not exist.
    pub async fn remove_xattr(&self, caller: &Caller, inode: InodeId, name: &XattrName) -> Result<Attr> {
        self.at(inode).await?.attr_reply(caller, Op::RemoveXattr { inode, name: name.clone() }).await
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NoAttribute` if it does not exist.
    pub async fn get_xattr(&self, caller: &Caller, inode: InodeId, name: &XattrName) -> Result<XattrValue> {
        self.at(inode).await?.client.get_xattr(caller, inode, name).await
    }

    /// Lists the extended attributes that the caller may see.
    pub async fn list_xattrs(&self, caller: &Caller, inode: InodeId) -> Result<Vec<XattrName>> {
        self.at(inode).await?.client.list_xattrs(caller, inode).await
    }

    /// Creates a hard link to `inode`.
    ///
    /// # Errors
    /// `Exists` if the name is taken, and `TooManyLinks` at the link limit.
    pub async fn link(&self, caller: &Caller, inode: InodeId, parent: InodeId, name: &Name) -> Result<Attr> {
        self.at_both(inode, parent).await?.attr_reply(caller, Op::Link { inode, parent, name: name.clone() }).await
    }

    /// Removes a name, and returns the inode's attributes afterwards. A file that any client has open stays until its
    /// last handle is closed.
    ///
    /// # Errors
    /// `NotFound` if there is no such name, and `IsADirectory` for a directory.
    pub async fn unlink(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<Option<Attr>> {
        let dfs = self.at_for_removal(caller, parent, name).await?;
        let hold = dfs.client.prepare_unlink(parent, name).await;
        let removed = dfs.removed(caller, Op::Unlink { parent, name: name.clone(), hold }).await?;
        dfs.client.free_quota(parent, removed.as_ref()).await;
        Ok(removed)
    }

    /// Removes an empty directory or junction.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory` or `NotEmpty`.
    pub async fn rmdir(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        let client = &self.at_for_removal(caller, parent, name).await?.client;
        Box::pin(client.prepare_rmdir(caller, parent, name)).await;
        if let Err(refusal) = client.mutate(caller, Op::Rmdir { parent, name: name.clone() }).await {
            return Box::pin(self.rmdir_junction(caller, parent, name, refusal)).await;
        }
        client.free_quota(parent, None).await;
        Ok(())
    }

    /// Renames atomically. Returns the attributes of the inode that was replaced, if any. The trash keeps a replaced
    /// file that has reached its minimum age.
    ///
    /// # Errors
    /// `NotFound` if the source is missing, `Exists` if `mode` forbids replacing the target, `NotEmpty` if the target
    /// is a directory with entries, and `InvalidArgument` for a move of a directory into itself.
    pub async fn rename(
        &self,
        caller: &Caller,
        from_parent: InodeId,
        from_name: &Name,
        to_parent: InodeId,
        to_name: &Name,
        mode: RenameMode,
    ) -> Result<Option<Attr>> {
        let dfs = self.at_both(from_parent, to_parent).await.inspect_err(|_| self.record_refused_rename())?;
        let (from, to) = ((from_parent, from_name), (to_parent, to_name));
        if self.may_move_junction(from) {
            self.require_movable(caller, from, to_parent).await?;
        }
        if mode == RenameMode::Exchange && self.may_move_junction(to) {
            self.require_movable(caller, to, from_parent).await?;
        }
        let (from_name, to_name) = (from_name.clone(), to_name.clone());
        let mut op = Op::Rename { from_parent, from_name, to_parent, to_name, mode, hold: None };
        if mode == RenameMode::Replace {
            dfs.client.store_replacement(caller, from, to).await?;
            Box::pin(dfs.client.prepare_replacement(&mut op)).await;
        }
        dfs.removed(caller, op).await.inspect(|_| dfs.client.record_rename(from, to, mode == RenameMode::Exchange))
    }

    /// Returns the target of a symlink.
    ///
    /// # Errors
    /// `InvalidArgument` if the inode is not a symlink.
    pub async fn readlink(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>> {
        self.record_source(inode);
        let reply = self.at(inode).await?.client.query(caller, Query::ReadLink { inode }).await?;
        expect_reply!(reply, Answer::Target(target) => target, "ReadLink")
    }

    /// Returns one page of a directory: the entries after the cookie `after`, which is 0 for the first page. A page has
    /// at most `limit` entries, and at most [`READDIR_PAGE_MAX`](dfs_proto::limits::READDIR_PAGE_MAX). `attrs` asks for
    /// their attributes too. A junction lacks them if its group does not answer or refuses the key.
    ///
    /// # Errors
    /// `NotADirectory` if the inode is not a directory.
    pub async fn read_dir(
        &self,
        caller: &Caller,
        inode: InodeId,
        after: u64,
        limit: u32,
        attrs: bool,
    ) -> Result<DirPage> {
        let dfs = self.at(inode).await?;
        let mut page = dfs.client.read_page(caller, inode, after, limit, attrs).await?;
        dfs.client.removals.note_listed(inode, page.entries.iter().map(|entry| &entry.name));
        for entry in &mut page.entries {
            if let Some(attr) = &entry.attr {
                dfs.client.found(inode, attr);
                dfs.client.record_name(inode, &entry.name, attr);
            }
            entry.attr = entry.attr.take().map(|attr| dfs.client.merged(attr));
        }
        self.cross_page(caller, inode, &mut page, Silence::Omits).await?;
        if let Some(directory) = listed_directory(inode).filter(|_| page.end) {
            self.list_former(caller, directory, (after, limit, attrs), &mut page).await?;
        }
        Ok(page)
    }

    /// Opens an inode. Only a regular file can be read or written. [`Dfs::open_file`] takes a path.
    ///
    /// # Errors
    /// `TooManyOpen` at the limit of open files.
    pub async fn open(&self, caller: &Caller, inode: InodeId, mode: OpenMode) -> Result<File> {
        if mode.read {
            self.record_source(inode);
        }
        self.at(inode).await?.client.open(caller, inode, mode).await.map(File::new)
    }

    /// Returns the cluster's capacity, free space and number of files. It asks every metadata group.
    pub async fn statfs(&self) -> Result<StatFs> {
        let mut total = self.statfs_of_group().await?;
        for dfs in self.all_groups().await?.split_off(1) {
            total.files += dfs.statfs_of_group().await?.files;
        }
        Ok(total)
    }

    /// As [`Dfs::statfs`], for this handle's metadata group alone.
    pub async fn statfs_of_group(&self) -> Result<StatFs> {
        let reply = self.client.query(&Caller::ROOT, Query::StatFs).await?;
        expect_reply!(reply, Answer::StatFs(statfs) => statfs, "StatFs")
    }

    /// Sets attributes of a file in a delegated directory. If that sets the mtime, the commit of buffered writes no
    /// longer changes it.
    async fn set_delegated_attr(&self, caller: &Caller, inode: InodeId, set: SetAttr) -> Result<Attr> {
        let file = self.client.files.get(inode).filter(|_| set.mtime.is_some());
        let written = file.as_ref().and_then(|file| file.inner.lock().writes.replace_mtime(None));
        let changed = self.attr_reply(caller, Op::SetAttr { inode, set, grant: None }).await;
        if let (Err(_), Some(file), Some(written)) = (&changed, file, written) {
            let mut inner = file.inner.lock();
            let later = inner.writes.mtime();
            inner.writes.replace_mtime(later.or(Some(written)));
            drop(inner);
            // The kernel may have cached the attributes without the writes' mtime.
            self.client.cache.kernel_leases.invalidate_soon(vec![inode]);
        }
        changed
    }

    /// Like `fsync(2)` on a directory: waits until all of this client's namespace changes are committed or journaled.
    ///
    /// # Errors
    /// The error with which changes in a delegated directory were lost.
    pub async fn sync_names(&self) -> Result<()> {
        self.on_all(|client| client.sync_queue(false)).await
    }

    async fn removed(&self, caller: &Caller, op: Op) -> Result<Option<Attr>> {
        let unlinks = matches!(op, Op::Unlink { .. });
        let OpReply::Removed { inode } = self.client.mutate(caller, op).await? else {
            return Err(unexpected_answer("an unlink or rename"));
        };
        // This skips a file that a rename replaces. A program that has just looked it up may still open it, even if its
        // current user is about to close it. It is deleted a moment later, by `release_replaced` or when the leader
        // learns of its close.
        if let Some(attr) = inode.as_ref().filter(|attr| attr.nlink == 0 && unlinks) {
            let releasing = self.client.releasing(attr.inode).await;
            if releasing.is_none() {
                self.client.lost_its_name(attr.inode).await;
            } else if let Some(file) = self.client.files.get(attr.inode) {
                // The file was closed before its data was stored. Another client may have it open, and must find the synced part.
                if !self.client.delegated.keeps(attr.inode) {
                    let _ = Box::pin(self.client.end_journal(&file, self.client.deadline())).await;
                }
                self.client.discard_removed(&file);
            }
        }
        Ok(inode.map(|attr| self.client.merged(attr)))
    }

    async fn attr_answer(&self, caller: &Caller, query: Query) -> Result<Attr> {
        let reply = self.client.query(caller, query).await?;
        expect_reply!(reply, Answer::Attr(attr) => self.client.merged(attr), "an attribute query")
    }

    async fn attr_reply(&self, caller: &Caller, op: Op) -> Result<Attr> {
        let reply = self.client.mutate(caller, op).await?;
        expect_reply!(reply, OpReply::Attr(attr) => self.client.merged(attr), "an attribute change")
    }

    /// Like an exclusive [`Dfs::make`] by `owner`, but with root's permissions.
    pub async fn make_for(
        &self,
        owner: &Caller,
        place: (InodeId, &Name),
        node: NewNode,
        mode: u16,
        options: MakeOptions,
    ) -> Result<Made> {
        let (root, options) =
            (on_behalf(Caller { uid: 0, ..owner.clone() }, owner.uid), MakeOptions { exclusive: true, ..options });
        self.at(place.0)
            .await?
            .make_qualified(&root, place, node, mode, options, Some(Qualifier::Owner { uid: owner.uid }))
            .await
    }
}
