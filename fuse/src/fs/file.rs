//! Open files: reading, writing, and the guarantees of `flush` and `fsync`.

use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dfs_client::api::restart::SavedHandle;
use dfs_client::api::tokens::Use;
use dfs_client::{Dfs, File, MakeOptions, NewFile, OpenMode};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Attr, Caller, InodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::Fs;
use super::caller::Requester;
use super::errno::Errno;
use super::handles::{Handle, HandleId};
use super::names::parse;
use super::open_inodes::OpenInodes;
use super::payload::Payload;
use super::recalled_pages::{PageLock, page_bytes, pages_around, pages_within};
use super::rights::is_refusal;
use super::sizes::ShortRead;
use crate::ledger::Record;

/// The kernel opens a program in order to run it (`__FMODE_EXEC`; the number is part of the protocol).
const OPEN_TO_EXECUTE: i32 = 0x20;

/// The offset and the length of a read into the page cache are multiples of this, whatever the kernel's page size.
const PAGE: u64 = 4096;

/// One bit of an access mask: execute.
const EXECUTE: u8 = 1;

/// One open of a file.
pub struct OpenFile {
    file: File,
    /// For an append handle, a second file that writes at explicit offsets. See [`OpenFile::positioned`].
    positioned: OnceCell<File>,
    open_inodes: Arc<OpenInodes>,
    /// The number of other clients' changes that the client had seen when the kernel's pages were last dropped.
    foreign_changes: AtomicU64,
    /// The lock delegation under which a lock through this handle last refreshed the sizes of the other open files, or 0.
    pub(super) sizes_refreshed_under: AtomicU64,
    /// The `Fills::mark` at the open.
    first_fill: u64,
    /// The user and the group that opened it.
    user: (u32, u32),
}

#[derive(Serialize, Deserialize)]
pub struct SavedOpenFile {
    file: SavedHandle,
    positioned: Option<SavedHandle>,
    foreign_changes: u64,
    user: (u32, u32),
}

/// A file that is open but has no handle yet. Dropping it closes the file.
pub struct Opened {
    file: OpenFile,
    /// The kernel's cached pages of the file are still valid.
    pub keep_cache: bool,
    /// Reads and writes must not go through the kernel's cache.
    pub direct: bool,
    /// This open has created the file.
    pub is_new: bool,
}

/// Where the bytes of a write go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    At(u64),
    /// As `At`, for pages of a shared mapping that the kernel writes back.
    Mapped(u64),
    /// O_APPEND: the bytes go to the file's end in the cluster. `seen` is the end that the kernel knows, which may be
    /// out of date.
    End {
        seen: u64,
    },
}

impl Fs {
    /// `flags` are those of open(2), and can request a truncation.
    pub async fn open(&self, who: Requester, inode: InodeId, flags: i32) -> Result<Opened, Errno> {
        let file = if flags & OPEN_TO_EXECUTE != 0 {
            // An executable program need not be readable.
            self.permitted(who, move |caller: Caller| async move { self.dfs.access(&caller, inode, EXECUTE).await })
                .await?;
            let reader = if self.lacks_root { who.caller() } else { Caller::ROOT };
            self.dfs.open(&reader, inode, OpenMode::READ).await?
        } else {
            let mode = open_mode(flags)?;
            self.permitted(who, move |caller: Caller| async move { self.dfs.open(&caller, inode, mode).await }).await?
        };
        self.finish_open(who, file, flags, true).await
    }

    /// Creates the file unless it exists, and opens it. `umask` applies unless the parent has a default ACL.
    pub async fn create(
        &self,
        who: Requester,
        parent: InodeId,
        name: &OsStr,
        mode: u16,
        umask: u16,
        flags: i32,
    ) -> Result<(Attr, Opened), Errno> {
        let (name, parent) = (parse(name)?, self.changeable(who, parent).await?);
        let exclusive = flags & libc::O_EXCL != 0;
        let options = MakeOptions { exclusive, open: Some(open_mode(flags)?), replication: None, umask };
        let made = self.make_permitted(who, (parent, &name), NewNode::File, mode, options).await?;
        let file = match made.file {
            Some(file) => file,
            // The file already existed, and the reply has no grant, so it needs an ordinary open.
            None => self.dfs.open(&who.caller(), made.attr.inode, open_mode(flags)?).await?,
        };
        let opened = Opened { is_new: made.created, ..self.finish_open(who, file, flags, !made.created).await? };
        // A new file may have been given to its owner after it was opened.
        let attr = if made.created { made.attr } else { opened.file.file.attr() };
        if !made.created {
            self.prepare_size(who, &attr, false).await;
        }
        Ok((attr, opened))
    }

    /// `O_TMPFILE`.
    pub async fn create_temporary(
        &self,
        who: Requester,
        parent: InodeId,
        mode: u16,
        umask: u16,
        flags: i32,
    ) -> Result<(Attr, Opened), Errno> {
        let new = NewFile { mode, umask, replication: None };
        let file = match self.dfs.create_temporary(&who.caller(), parent, new, open_mode(flags)?).await {
            // Programs then create a named file, for which the kernel's decision counts.
            Err(error) if is_refusal(&error) && self.kernel_decides(who) => return Err(Errno::NOT_SUPPORTED),
            created => created.map_err(|error| self.in_directory(parent, error))?,
        };
        Ok((file.attr(), self.opened(file, (who.uid, who.gid))))
    }

    async fn finish_open(&self, who: Requester, file: File, flags: i32, has_existed: bool) -> Result<Opened, Errno> {
        if has_existed && flags & libc::O_TRUNC != 0 && file.mode().write {
            self.open_inodes.changed(file.inode());
            // Unlike `ftruncate`, this leaves the inode unlocked. Pinned writes would wait for it, and keep a release waiting.
            let _pinned = self.pin(file.inode(), Use::WRITE_ALL).await?;
            // Some kernels would write the pages of a mapping back after the truncation.
            if self.open_inodes.is_mappable(file.inode()) {
                Box::pin(self.drop_recalled(file.inode(), 0..u64::MAX)).await;
            }
            let _shortening = self.begin_truncation(file.inode(), 0);
            let attr = file.set_size(0).await?;
            self.drop_privilege(who, &attr).await?;
            self.truncated(who, &attr).await;
        }
        self.distrust_cache_if_shared(file.inode()).await;
        if has_existed && file.mode().read {
            self.refresh_size(file.inode()).await?;
        }
        Ok(self.opened(file, (who.uid, who.gid)))
    }

    /// A file that an earlier worker opened. The version of the kernel's pages is unknown.
    pub(super) fn inherit_file(&self, file: File, user: (u32, u32)) -> OpenFile {
        let open = self.opened(file, user).file;
        self.open_inodes.changed(open.file.inode());
        open
    }

    pub(super) fn restore_file(&self, saved: SavedOpenFile) -> dfs_client::Result<OpenFile> {
        let mut open = self.inherit_file(self.dfs.restore_handle(saved.file)?, saved.user);
        open.positioned = OnceCell::new_with(saved.positioned.map(|file| self.dfs.restore_handle(file)).transpose()?);
        open.foreign_changes = AtomicU64::new(saved.foreign_changes);
        Ok(open)
    }

    fn opened(&self, file: File, user: (u32, u32)) -> Opened {
        let keep_cache = self.open_inodes.opened(file.inode(), file.content_tag(), file.mode());
        // The kernel would also write an append into its cache, at the end that it knows, but the bytes may land
        // elsewhere.
        let direct = file.mode().append || !file.mode().write && self.reads_directly(file.inode());
        let file = OpenFile {
            first_fill: self.open_inodes.fills(file.inode(), |fills| fills.mark()).unwrap_or(0),
            file,
            positioned: OnceCell::new(),
            open_inodes: self.open_inodes.clone(),
            foreign_changes: AtomicU64::new(u64::MAX),
            sizes_refreshed_under: AtomicU64::new(0),
            user,
        };
        Opened { file, keep_cache, direct, is_new: false }
    }

    /// Gives an opened file its handle.
    pub fn admit(&self, opened: Opened) -> HandleId {
        self.handles.insert(Handle::File(Arc::new(opened.file)))
    }

    /// Up to `len` bytes; fewer only at the end of the file. `cached_by` is the reading thread and its locked pages, unless
    /// the read bypasses the page cache.
    pub async fn read(
        &self,
        handle: HandleId,
        offset: u64,
        len: u32,
        cached_by: Option<(u32, PageLock)>,
    ) -> Result<Bytes, Errno> {
        let open = self.handles.file(handle)?;
        let range = offset..offset.saturating_add(len.into());
        let inode = open.file.inode();
        let size_before = open.file.attr().size_bytes;
        self.check_locks(handle, inode).await?;
        let pinned = self.pin(inode, Use::Read(offset, len.into())).await?;
        let _filling = cached_by.as_ref().map(|(thread, locked)| {
            locked.fill(offset);
            self.open_inodes.cached(inode, pages_around(range.clone()));
            self.open_inodes.fills(inode, |fills| fills.begin(*thread, range.clone()))
        });
        // The page cache treats a short reply as the end of the file, and fills the rest of the page with zeros. It
        // always asks for whole pages. Any other request is a direct read, which can accept a short reply.
        let for_pages = offset.is_multiple_of(PAGE) && u64::from(len).is_multiple_of(PAGE);
        let bytes = match for_pages {
            true => open.file.read(offset, len as usize).await?,
            false => open.file.read_front(offset, len as usize).await?,
        };
        let end = offset + bytes.len() as u64;
        if let Some((_, locked)) = cached_by.as_ref().filter(|_| bytes.len() < len as usize) {
            drop(pinned);
            let read = ShortRead { asked: range, end, size_before };
            Box::pin(self.settle_short_read(inode, read, locked)).await?;
            return Ok(bytes);
        }
        if bytes.is_empty() {
            Box::pin(self.require_unmoved(inode)).await?;
        }
        // The kernel does not ask for the size before a direct read, and a mapping would end before these bytes.
        if cached_by.is_none() && self.lagging_size(inode).is_some_and(|least| least < end) {
            drop(pinned);
            Box::pin(self.raise_size(inode)).await;
        }
        Ok(bytes)
    }

    /// The end of a file whose tree has moved to another group need not be the end of its copy. Before a cached read
    /// at the end, the kernel asks for the attributes itself, but a direct read has no other check.
    async fn require_unmoved(&self, inode: InodeId) -> Result<(), Errno> {
        match self.dfs.getattr(&Caller::ROOT, inode).await {
            Err(error) if dfs_client::api::moved::has_moved(&error) => Err(Errno::STALE),
            _ => Ok(()),
        }
    }

    /// Writes all the bytes and returns their number, or fails. `synced` means that the descriptor has O_DSYNC or
    /// O_SYNC.
    pub async fn write(
        &self,
        who: Requester,
        handle: HandleId,
        place: Place,
        synced: bool,
        payload: Payload,
    ) -> Result<u32, Errno> {
        let open = self.handles.file(handle)?;
        self.check_locks(handle, open.file.inode()).await?;
        let len = payload.size() as u32;
        self.open_inodes.changed(open.file.inode());
        self.open_inodes.written_by(open.file.inode(), who.thread);
        let (Place::At(offset) | Place::Mapped(offset) | Place::End { seen: offset }) = place;
        let inode = open.file.inode();
        let is_mapped = matches!(place, Place::Mapped(_));
        let is_direct = open.file.mode().append && !is_mapped;
        let written = offset..offset + u64::from(len);
        if is_direct {
            self.drop_bypassed(inode, offset.min(open.size_bytes())).await;
        } else if !is_mapped {
            self.require_uncleared(who, inode, offset, &payload.peek()?)?;
            self.drop_cleared(inode, offset).await;
        }
        let pin = || async {
            match place {
                Place::At(_) => self.pin(inode, Use::Write(offset, len.into())).await,
                Place::Mapped(_) => self.pin_mapped(&open.file, written.clone()).await,
                Place::End { .. } => self.pin(inode, Use::Append).await,
            }
        };
        let pinned = self.pin_for_change(who, &open.file, pin).await?;
        let (bytes, room) = self.payloads.load(payload).await?;
        // The mount may have lost a lock during the wait.
        self.handles.require_intact(handle)?;
        if !is_direct && !is_mapped {
            self.open_inodes.cached(inode, pages_within(written.clone()));
        }
        let size = open.file.attr().size_bytes;
        // An `open` can drop the page that has these bytes, so readers meet the same zeros as during an append.
        let extends_page = !is_mapped && written.contains(&size) && !size.is_multiple_of(page_bytes());
        let appending = (is_direct || extends_page).then(|| {
            self.open_inodes.fills(inode, |fills| {
                fills.append_at = size;
                fills.begin_append(if is_direct { offset } else { size })
            })
        });
        let mut is_misplaced = false;
        match place {
            Place::End { .. } if is_direct => open.file.append_buffered(bytes).await?,
            // If O_APPEND was set by `fcntl`, the kernel has the bytes in its pages, where it saw the end.
            Place::End { seen } => {
                open.file.append_buffered(bytes).await?;
                is_misplaced = open.file.attr().size_bytes != seen + u64::from(len);
            }
            _ => open.positioned(&self.dfs).await?.write(offset, bytes).await?,
        }
        drop((pinned, room));
        if written.end > size || matches!(place, Place::End { .. }) {
            self.open_inodes.extended(inode);
        }
        if !is_mapped {
            self.written(who, inode, written.end).await;
        }
        if is_misplaced {
            Box::pin(self.drop_range(inode, 0..u64::MAX)).await;
        }
        if !is_mapped {
            self.drop_overtaken(inode, who.thread, open.first_fill, written, is_direct).await;
        }
        drop(appending);
        // After a write that goes through its cache, the kernel requests the sync itself.
        if self.sync_flag.is_set() || synced && open.file.mode().append {
            self.sync_file(&open).await?;
        }
        Ok(len)
    }

    /// Called when a descriptor is closed. It stores the file's changes and the mount's earlier changes of names, or
    /// returns the reason why it cannot. `closer` is the kernel's lock owner ID of the process.
    pub async fn flush(&self, handle: HandleId, closer: u64) -> Result<(), Errno> {
        if let Some(broken) = self.handles.broken(handle) {
            // This reports the loss, so a program that opens the file again does not fail a second time.
            let _ = self.dfs.take_sync_error(broken.inode);
            let _ = self.unlock_process(broken.inode, closer).await;
        }
        let open = self.handles.file(handle)?;
        let inode = open.file.inode();
        let kept = self.check_locks(handle, inode).await;
        let flushed = open.settle().await.and(self.store_for_release(handle, inode).await);
        // Unlock after storing the data, because the next holder of the lock must see it.
        let unlocked = self.unlock_process(inode, closer).await;
        if flushed.is_ok() && open.file.mode().write {
            self.announce_size(inode).await;
        }
        flushed.and(kept).and(unlocked)
    }

    /// Provides the guarantee of `fsync`.
    pub(super) async fn sync_file(&self, open: &OpenFile) -> Result<(), Errno> {
        open.sync().await?;
        self.announce_size(open.file.inode()).await;
        Ok(())
    }

    pub async fn fsync(&self, handle: HandleId) -> Result<(), Errno> {
        let open = self.handles.file(handle)?;
        self.check_locks(handle, open.file.inode()).await?;
        let synced = self.sync_file(&open).await;
        // After a timeout the data is still buffered.
        if synced.is_err_and(|errno| errno != Errno::TIMED_OUT) {
            Box::pin(self.drop_range(open.file.inode(), 0..u64::MAX)).await;
        }
        synced
    }

    /// Called when the last descriptor is gone. Pages of a shared mapping may have been written after the last flush.
    /// No program can receive an error any more, so errors are logged.
    pub async fn release(&self, handle: HandleId) -> Result<(), Errno> {
        match self.handles.remove(handle) {
            Some(Handle::File(open)) => {
                let flushed = open.store().await;
                self.unlock_handle(handle, open.file.inode()).await;
                flushed
            }
            Some(Handle::Broken(broken)) => {
                self.unlock_handle(handle, broken.inode).await;
                Ok(())
            }
            Some(Handle::Directory(_)) => Ok(()),
            None => Err(Errno::BAD_HANDLE),
        }
    }
}

impl OpenFile {
    pub(super) fn uid(&self) -> u32 {
        self.user.0
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.file.attr().size_bytes
    }

    pub(super) fn save(&self) -> SavedOpenFile {
        SavedOpenFile {
            file: self.file.save_handle(),
            positioned: self.positioned.get().map(File::save_handle),
            foreign_changes: self.foreign_changes.load(Ordering::Relaxed),
            user: self.user,
        }
    }

    pub(super) fn record(&self, handle: HandleId) -> Record {
        Record::File { handle, inode: self.file.inode(), mode: self.file.mode(), user: self.user }
    }

    /// The client's file from the original open.
    pub fn client_file(&self) -> &File {
        &self.file
    }

    /// The file for writes with an explicit offset. An append handle of the client ignores offsets, but such writes can
    /// arrive through one: the pages of a shared mapping, and all writes after `fcntl` has cleared O_APPEND. The write
    /// permission comes from the open, and is not checked again.
    async fn positioned(&self, dfs: &Dfs) -> Result<&File, Errno> {
        if !self.file.mode().append {
            return Ok(&self.file);
        }
        let open = async || {
            let has_root = dfs.scope().await?.users == dfs_proto::msg::keys::Users::Any;
            let caller = if has_root { Caller::ROOT } else { self.file.opener() };
            dfs.open(&caller, self.file.inode(), OpenMode::WRITE).await
        };
        Ok(self.positioned.get_or_try_init(open).await?)
    }

    /// Whether other clients have changed the file since the last call. The first call may return true in any case.
    pub(super) fn saw_foreign_change(&self) -> bool {
        let now = self.file.foreign_changes();
        self.foreign_changes.swap(now, Ordering::Relaxed) != now
    }

    /// Syncs both files.
    async fn sync(&self) -> Result<(), Errno> {
        let synced = match self.positioned.get() {
            Some(positioned) => positioned.sync().await,
            None => Ok(()),
        };
        Ok(synced.and(self.file.sync().await)?)
    }

    /// Provides the guarantee of `close` for both files. Each reports its own lost writes.
    pub(super) async fn settle(&self) -> Result<(), Errno> {
        let positioned = match self.positioned.get() {
            Some(positioned) => positioned.settle().await,
            None => Ok(()),
        };
        Ok(positioned.and(self.file.settle().await)?)
    }

    async fn store(&self) -> Result<(), Errno> {
        let positioned = match self.positioned.get() {
            Some(positioned) => positioned.store().await,
            None => Ok(()),
        };
        let stored = if self.file.mode().write { self.file.store().await } else { Ok(()) };
        Ok(positioned.and(stored)?)
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.open_inodes.closed(self.file.inode(), self.file.mode());
    }
}

fn open_mode(flags: i32) -> Result<OpenMode, Errno> {
    let append = flags & libc::O_APPEND != 0;
    let no_atime = flags & libc::O_NOATIME != 0;
    match flags & libc::O_ACCMODE {
        libc::O_RDONLY => Ok(OpenMode { no_atime, ..OpenMode::READ }),
        libc::O_WRONLY => Ok(OpenMode { append, ..OpenMode::WRITE }),
        libc::O_RDWR => Ok(OpenMode { append, no_atime, ..OpenMode::READ_WRITE }),
        _ => Err(Errno::INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_asks_for_what_its_flags_say_and_no_more() {
        assert_eq!(open_mode(libc::O_RDONLY), Ok(OpenMode::READ));
        assert_eq!(open_mode(libc::O_RDONLY | libc::O_APPEND), Ok(OpenMode::READ));
        assert_eq!(open_mode(libc::O_WRONLY | libc::O_APPEND), Ok(OpenMode::APPEND));
        assert_eq!(open_mode(libc::O_RDWR | libc::O_DIRECT), Ok(OpenMode::READ_WRITE));
        assert_eq!(open_mode(libc::O_ACCMODE), Err(Errno::INVALID));
    }
}
