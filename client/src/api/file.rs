//! Open files.

use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::msg::blame::root_for_writers;
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, SetAttr, XattrKinds};
use tracing::{Instrument, debug_span};

use crate::engine::delegated::syncs;
use crate::engine::open::Handle;
use crate::error::{Error, Result};
use crate::inode::write_errors::Failures;
use crate::mode::{Fallocate, OpenMode};

/// An open file, read and written at explicit offsets. [`File::into_stream`] adds a position and tokio's I/O traits.
///
/// Clones are the same handle, which closes when the last clone is closed or dropped. If it is dropped without
/// [`close`](File::close), the client stores its writes in the background and cannot report errors.
///
/// # Waiting for writes
///
/// Data is *durable* when `min_copies` datanodes have synced it, and *committed* when the namenodes have made it part
/// of the file. Other clients read only committed data.
///
/// | Method | Waits until earlier writes are | Reports an earlier write error |
/// |---|---|---|
/// | [`flush`](File::flush) | durable and committed | on every call, until `sync` has reported it |
/// | [`close`](File::close) | as for `flush`; then drops the handle | as `flush` does |
/// | [`settle`](File::settle) | as for `sync` with [`Options::sync_on_close`](crate::Options::sync_on_close); otherwise as for `flush`, but not under a delegation | as `flush` does |
/// | [`store`](File::store) | as for `settle` | no; a later call does |
/// | [`sync`](File::sync) | durable together with the file's name, and committed or journaled | once |
///
/// Delegations and journals exist only with [`Options::write_behind`](crate::Options::write_behind). Without
/// it, all five methods wait for the same thing.
#[derive(Clone)]
pub struct File {
    pub(crate) handle: Arc<Handle>,
}

impl File {
    pub(crate) fn new(handle: Handle) -> File {
        File { handle: Arc::new(handle) }
    }

    /// The file's inode number.
    pub fn inode(&self) -> InodeId {
        self.handle.file.inode
    }

    /// A user that has this file open for writing, or else for reading. With a key that cannot act as root, this is the
    /// caller with which to open the file again.
    pub fn opener(&self) -> dfs_proto::Caller {
        self.handle.file.inner.lock().opener(true)
    }

    /// The mode with which the handle was opened.
    pub fn mode(&self) -> OpenMode {
        self.handle.mode
    }

    /// The attributes as this client last saw them, including the size and mtime of its uncommitted writes. Does not
    /// contact the cluster.
    pub fn attr(&self) -> Attr {
        self.handle.file.inner.lock().merged_attr()
    }

    /// How many times this client has noticed that another client changed the file's content.
    pub fn foreign_changes(&self) -> u64 {
        self.handle.file.inner.lock().foreign_changes
    }

    /// Reads `len` bytes at `offset`, or fewer at the end of the file. The result includes this client's uncommitted
    /// writes.
    ///
    /// # Errors
    /// `InvalidArgument` if the handle is not open for reading, `Corrupt` if no good replica is left, and `Timeout` if
    /// none answers in time.
    pub async fn read(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.require(self.handle.mode.read, "reading")?;
        self.handle.charge_read(offset, len).await;
        let span = debug_span!("read", inode = %self.inode(), offset, len);
        self.handle.client.read(&self.handle, offset, len).instrument(span).await?.complete()
    }

    /// Like [`File::read`], but if only the start of the range is readable, returns that part. Only an empty result
    /// means the end of the file.
    ///
    /// # Errors
    /// Those of [`File::read`], if the first byte is unreadable.
    pub async fn read_front(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.require(self.handle.mode.read, "reading")?;
        self.handle.charge_read(offset, len).await;
        let span = debug_span!("read front", inode = %self.inode(), offset, len);
        self.handle.client.read(&self.handle, offset, len).instrument(span).await?.some()
    }

    /// Buffers `bytes` for writing at `offset`, and waits only while the client's write buffer is full. On an append
    /// handle it ignores `offset` and calls [`File::append`].
    ///
    /// # Errors
    /// `InvalidArgument` if the handle is not open for writing, `FileTooLarge` beyond the maximum file size,
    /// `QuotaExceeded` if the bytes do not fit in a quota, and with write-behind `NoSpace` if the cluster is full.
    /// If earlier writes to the file were lost, each handle returns
    /// that error until two writes in a row have failed with it.
    pub async fn write(&self, offset: u64, bytes: Bytes) -> Result<()> {
        if self.handle.mode.append {
            return Box::pin(self.append(bytes)).await.map(|_| ());
        }
        self.require(self.handle.mode.write, "writing")?;
        self.reported(self.handle.report(Failures::report_write))?;
        self.handle.charge_write(bytes.len()).await;
        let span = debug_span!("write", inode = %self.inode(), offset, len = bytes.len());
        let written = self.handle.client.write_within_quota(&self.handle.file, offset, bytes).instrument(span).await;
        self.reported(self.changed(written))
    }

    /// Appends atomically across clients, and returns the offset at which the bytes were placed. They are durable and
    /// committed on return.
    ///
    /// # Errors
    /// Those of [`File::write`] and [`File::flush`]. After `Timeout` the bytes may still have been appended.
    pub async fn append(&self, bytes: Bytes) -> Result<u64> {
        self.require(self.handle.mode.write, "writing")?;
        self.handle.report(Failures::report_write)?;
        self.handle.charge_write(bytes.len()).await;
        let span = debug_span!("append", inode = %self.inode(), len = bytes.len());
        let _admitted = self.handle.client.admit_bytes(&self.handle.file, None, bytes.len()).await?;
        self.changed(self.handle.client.append(&self.handle.file, bytes).instrument(span).await)
    }

    /// Appends atomically across clients, as `write(2)` does with `O_APPEND` on a mount. A client that appends to a file
    /// often and alone gets the file's delegation, and then buffers the bytes like [`File::write`]. Otherwise this is
    /// [`File::append`].
    ///
    /// # Errors
    /// Those of [`File::append`].
    pub async fn append_buffered(&self, bytes: Bytes) -> Result<()> {
        self.require(self.handle.mode.write, "writing")?;
        self.reported(self.handle.report(Failures::report_write))?;
        self.handle.charge_write(bytes.len()).await;
        let span = debug_span!("append", inode = %self.inode(), len = bytes.len());
        let _admitted = self.handle.client.admit_bytes(&self.handle.file, None, bytes.len()).await?;
        self.reported(self.changed(self.handle.client.append_buffered(&self.handle.file, bytes).instrument(span).await))
    }

    /// Waits until all earlier writes are durable and committed.
    ///
    /// # Errors
    /// `NoSpace` if the datanodes are full, and `Timeout` if the upload stalls; after a timeout the client keeps
    /// trying. If earlier writes were lost, every call returns that error until [`File::sync`] has reported it.
    pub async fn flush(&self) -> Result<()> {
        let flushed = self.flush_bytes().await;
        self.handle.report(|failures, heard| failures.report_close(heard))?;
        flushed
    }

    /// Drops the writes that are not committed yet, also those of this client's other handles of the file. It reports no
    /// error for them later.
    pub fn discard(&self) {
        self.handle.client.discard(&self.handle.file);
    }

    /// What `close(2)` does on a mount. With [`Options::sync_on_close`](crate::Options::sync_on_close), it waits as
    /// [`File::sync`] does, unless nothing has changed since the last wait or the file has no name.
    ///
    /// Without that option it returns at once in a delegated directory, and on an append handle of a file with buffered
    /// appends. The client then commits the data before, or together with, any later namespace change. Elsewhere, after a
    /// truncation, without reserved space, and while uploads are falling behind, it is a [`File::flush`], unless the
    /// session's journal makes the data durable.
    ///
    /// # Errors
    /// Those of [`File::flush`]. A call that waits as a sync does also fails once after an earlier namespace change was lost.
    pub async fn settle(&self) -> Result<()> {
        let (client, must_sync) = (&self.handle.client, self.must_sync());
        if !self.handle.mode.write && !must_sync {
            return Ok(());
        }
        let losses = client.delegated.losses();
        let settled = self.store().await;
        let earlier = if must_sync { client.delegated.report_to_close(losses) } else { Ok(()) };
        client.record_unreported(&self.handle.file);
        self.handle.report(|failures, heard| failures.report_close(heard))?;
        settled.and(earlier)
    }

    fn syncs_on_close(&self) -> bool {
        self.handle.client.options.sync_on_close && !self.handle.file.inner.lock().nameless
    }

    /// The kernel writes the pages of a mapping back through any handle for writing, so each of those waits for all writes.
    fn must_sync(&self) -> bool {
        let Handle { changes, mode, file, .. } = &*self.handle;
        self.syncs_on_close() && (changes.are_unsynced() || mode.write && file.inner.lock().has_unsynced())
    }

    /// Like [`File::settle`], but leaves earlier write errors for a later call to report.
    ///
    /// # Errors
    /// Those of [`File::flush`] that occur during this call.
    pub async fn store(&self) -> Result<()> {
        let (client, file) = (&self.handle.client, &self.handle.file);
        if self.syncs_on_close() {
            if !self.must_sync() {
                return Ok(());
            }
            file.inner.lock().writes.handle_closing();
            return self.sync_with(syncs::await_names(client)).await;
        }
        // What others do to such a file's bytes shows in its attributes, once they are there.
        let plain = |attr: &Attr| !attr.xattrs.contains(XattrKinds::CAPABILITY);
        let delegated = client.delegated.attr(file.inode).is_some_and(|attr| plain(&attr));
        let (may_defer, mark) = {
            let inner = file.inner.lock();
            (!inner.cut && inner.is_reserved(), inner.writes.mark())
        };
        let closes =
            || delegated && client.close_locally(file) || self.handle.mode.append && client.close_delegated(file);
        if may_defer && !client.writes.are_behind() && closes() {
            let mut inner = file.inner.lock();
            inner.closed_early = inner.closed_early.max(Some(mark));
            return Ok(());
        }
        if delegated && !may_defer && Box::pin(syncs::sync_held(client, file)).await? {
            return Ok(());
        }
        self.flush_bytes().await
    }

    async fn flush_bytes(&self) -> Result<()> {
        let client = &self.handle.client;
        let flushed = client.flush(&self.handle.file, client.deadline());
        flushed.instrument(debug_span!("flush", inode = %self.inode())).await
    }

    /// Like `fsync(2)`: waits until all earlier writes and this client's namespace changes are durable.
    ///
    /// # Errors
    /// Those of [`File::flush`] and [`Dfs::sync_names`](crate::Dfs::sync_names). Each handle reports lost writes once.
    pub async fn sync(&self) -> Result<()> {
        let synced = self.sync_with(self.handle.client.sync_queue(false)).await;
        self.reported(self.handle.report(Failures::report_sync).and(synced))
    }

    /// Syncs the data, and then waits for `names`.
    async fn sync_with(&self, names: impl Future<Output = Result<()>>) -> Result<()> {
        let Handle { client, file, changes, .. } = &*self.handle;
        let count = changes.count();
        client.sync_data(file).instrument(debug_span!("sync", inode = %self.inode())).await?;
        names.await.inspect(|()| changes.synced(count))
    }

    /// Truncates or extends the file, and returns its new attributes.
    ///
    /// # Errors
    /// `InvalidArgument` if the handle is not open for writing, `FileTooLarge`, and the errors of [`File::flush`].
    pub async fn set_size(&self, size_bytes: u64) -> Result<Attr> {
        self.require(self.handle.mode.write, "writing")?;
        let set = SetAttr { size_bytes: Some(size_bytes), ..SetAttr::default() };
        let caller = root_for_writers(vec![self.handle.file.inner.lock().writer]);
        self.changed(self.handle.client.set_size(&caller, &self.handle.file, set, true).await)
    }

    /// Extends the file to cover `len` bytes at `offset`, or zeroes that range. Clears the set-user-ID and set-group-ID
    /// bits unless `caller` is root. With [`Options::write_behind`](crate::Options::write_behind), frequent extensions
    /// of one file are buffered like writes.
    ///
    /// # Errors
    /// Those of [`File::set_size`].
    pub async fn fallocate(&self, caller: &Caller, offset: u64, len: u64, how: Fallocate) -> Result<()> {
        self.require(self.handle.mode.write, "writing")?;
        let span = debug_span!("fallocate", inode = %self.inode(), offset, len, ?how);
        let (client, file) = (&self.handle.client, &self.handle.file);
        if client.extend_buffered(file, offset, len, how).instrument(span.clone()).await? {
            return self.changed(Ok(()));
        }
        self.changed(client.fallocate(caller, file, offset, len, how).instrument(span).await)
    }

    /// Like `SEEK_DATA`: the first offset at or after `offset` that is not in a hole, or `None` if only holes follow.
    pub async fn seek_data(&self, offset: u64) -> Result<Option<u64>> {
        let span = debug_span!("seek data", inode = %self.inode(), offset);
        self.handle.client.seek_data(&self.handle.file, offset).instrument(span).await
    }

    /// Like `SEEK_HOLE`: the first hole at or after `offset`, or `None` past the end. The end of the file counts as a
    /// hole.
    pub async fn seek_hole(&self, offset: u64) -> Result<Option<u64>> {
        let span = debug_span!("seek hole", inode = %self.inode(), offset);
        self.handle.client.seek_hole(&self.handle.file, offset).instrument(span).await
    }

    /// Like `copy_file_range(2)`: copies up to `len` bytes from `source`, sharing chunks where possible. Returns the
    /// number of bytes copied, which can be less than `len` and is 0 at the end of the source.
    ///
    /// # Errors
    /// `InvalidArgument` if the ranges overlap in one file or a handle has the wrong mode, and the errors of
    /// [`File::read`] and [`File::flush`].
    pub async fn copy_from(
        &self,
        caller: &Caller,
        source: &File,
        source_offset: u64,
        offset: u64,
        len: u64,
    ) -> Result<u64> {
        source.require(source.handle.mode.read, "reading")?;
        self.require(self.handle.mode.write, "writing")?;
        let span = debug_span!("copy range", from = %source.inode(), source_offset, to = %self.inode(), offset, len);
        let (from, to) = (&source.handle, &self.handle.file);
        self.changed(self.handle.client.copy_range(caller, from, source_offset, to, offset, len).instrument(span).await)
    }

    /// Repeats [`File::copy_from`] until `len` bytes are copied or the source ends, and returns their number.
    ///
    /// # Errors
    /// Those of [`File::copy_from`]. A part of the range may have been copied.
    pub async fn copy_all_from(
        &self,
        caller: &Caller,
        source: &File,
        source_offset: u64,
        offset: u64,
        len: u64,
    ) -> Result<u64> {
        let (mut done, len) = (0, len.min(source.attr().size_bytes.saturating_sub(source_offset)));
        while done < len {
            match self.copy_from(caller, source, source_offset + done, offset + done, len - done).await? {
                0 => break,
                copied => done += copied,
            }
        }
        Ok(done)
    }

    /// Flushes the file and drops this handle.
    ///
    /// # Errors
    /// Those of [`File::flush`].
    pub async fn close(self) -> Result<()> {
        self.flush().await
    }

    /// A call that has failed may have made a part of its change.
    fn changed<T>(&self, result: Result<T>) -> Result<T> {
        self.handle.changes.note();
        result
    }

    /// Notes that a write or a sync tells its caller that the cluster is full.
    fn reported(&self, result: Result<()>) -> Result<()> {
        if result.as_ref().is_err_and(|error| error.kind == ErrorKind::NoSpace) {
            self.handle.file.inner.lock().got_no_space = true;
        }
        result
    }

    fn require(&self, allowed: bool, access: &str) -> Result<()> {
        if allowed {
            return Ok(());
        }
        let message = format!("inode {} is not open for {access}", self.inode());
        Err(Error::new(ErrorKind::InvalidArgument, message))
    }

    /// A number that is the same for two opens of a file only if they see the same committed content. The version alone can
    /// repeat after a restore, which also ends the session.
    pub fn content_tag(&self) -> u64 {
        self.attr().version ^ self.handle.client.files.expired_sessions().reverse_bits()
    }
}
