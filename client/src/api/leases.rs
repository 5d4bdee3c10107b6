//! Write leases: one named writer per file, whichever clients carry its requests and its data.

use bytes::Bytes;
use dfs_proto::msg::gateway::{Lease, LeaseChange, NewFile};
use dfs_proto::msg::meta::{Answer, Op, OpReply, Query};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name};
use tokio::sync::RwLockReadGuard;

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::engine::write::file::Syncing;
use crate::error::{Error, Result, expect_reply, unexpected_answer};
use crate::inode::dirty::STREAM_MIN;
use crate::inode::epochs::Epoch;
use crate::mode::OpenMode;

/// A write lease that has just been granted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leased {
    /// The file at that moment.
    pub attr: Attr,
    /// Identifies the lease in [`Dfs::open_leased`]. It is higher than every earlier epoch in the cluster.
    pub epoch: u64,
}

/// A file that is open for writing under a lease. Dropping it does not release the lease.
///
/// Once the lease has been recovered, no write of this handle is committed, and its methods fail with `NotPermitted`.
/// After the client's session has expired they fail with `SessionExpired`, and the file must be opened again.
#[derive(Clone)]
pub struct LeasedFile {
    file: File,
    epoch: u64,
    current: Epoch,
}

/// A write lease belongs to a *holder*, a name of 1 to 255 bytes, and not to a session. It excludes other leases, and the
/// writers that take none, such as mounts. It expires 60 s after the holder's last renewal, and then stays valid until
/// another writer takes it over. With [`Options::write_behind`](crate::Options::write_behind), changes of leases fail with
/// `NotSupported`.
impl Dfs {
    /// Creates an empty file and its lease in one command. With `replace`, a file of that name is removed first, without
    /// the trash, and its lease is recovered.
    ///
    /// # Errors
    /// `IsADirectory` if the name refers to a directory, and `Exists` if it is taken and `replace` is off.
    pub async fn create_leased(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        new: NewFile,
        replace: bool,
        holder: &str,
    ) -> Result<Leased> {
        self.at(parent)
            .await?
            .leased(caller, Op::MakeLeased { parent, name: name.clone(), new, replace, holder: holder.into() })
            .await
    }

    /// Takes the lease of a file that the caller may write. An expired lease is recovered first.
    ///
    /// # Errors
    /// `WouldBlock` if the file has a live lease, even one of this holder.
    pub async fn acquire_lease(&self, caller: &Caller, inode: InodeId, holder: &str) -> Result<Leased> {
        self.at(inode)
            .await?
            .leased(caller, Op::Lease { inode, change: LeaseChange::Acquire { holder: holder.into() } })
            .await
    }

    /// Renews all leases of the holder, if it has any. Those in a silent metadata group other than group 0 can expire.
    pub async fn renew_leases(&self, caller: &Caller, holder: &str) -> Result<()> {
        let (others, mut renewals) = (self.all_groups().await?.split_off(1), Vec::new());
        self.renew_in_group(caller, holder, !others.is_empty()).await?;
        for dfs in others {
            renewals.push(async move {
                // An error would make the holder give up its files in all groups.
                if let Err(error) = dfs.briefly(dfs.renew_in_group(caller, holder, true)).await {
                    tracing::warn!(group = %dfs.group_id(), %error, "failed to renew write leases");
                }
            });
        }
        futures::future::join_all(renewals).await;
        Ok(())
    }

    /// With `asks_first`, a group in which the holder has no lease logs nothing.
    async fn renew_in_group(&self, caller: &Caller, holder: &str, asks_first: bool) -> Result<()> {
        if asks_first && !Box::pin(self.may_have_leases(holder)).await? {
            return Ok(());
        }
        self.mutate_at_leader(caller, Op::RenewLeases { holder: holder.into() }).await.map(drop)
    }

    /// Ends the holder's lease. It fences no writer, so flush first. A repeated call succeeds.
    ///
    /// # Errors
    /// `NotPermitted` if the holder's lease was recovered, or another holder has the lease.
    pub async fn release_lease(&self, caller: &Caller, inode: InodeId, holder: &str) -> Result<Attr> {
        self.committed_attr(caller, inode, LeaseChange::Release { holder: holder.into() }).await
    }

    /// Ends the file's lease, if it has one, and fences every client that opened the file under it. Such a client can
    /// write to the file again only after [`Dfs::open_leased`] with a later lease. The caller must have write permission,
    /// or be the user who took the lease.
    pub async fn recover_lease(&self, caller: &Caller, inode: InodeId) -> Result<Attr> {
        self.committed_attr(caller, inode, LeaseChange::Recover).await
    }

    /// Returns the committed attributes of a file, and its lease.
    pub async fn lease(&self, caller: &Caller, inode: InodeId) -> Result<(Attr, Option<Lease>)> {
        let reply = self.at(inode).await?.client.query(caller, Query::Lease { inode }).await?;
        expect_reply!(reply, Answer::Lease { attr, lease } => (attr, lease), "Lease")
    }

    /// Opens a file for writing under its lease, whatever its mode is. Any number of clients can do so.
    ///
    /// # Errors
    /// `NotPermitted` if `epoch` is not that of the current lease, and `AccessDenied` if the caller is neither root nor the
    /// user who took it.
    pub async fn open_leased(&self, caller: &Caller, inode: InodeId, epoch: u64) -> Result<LeasedFile> {
        let dfs = self.at(inode).await?;
        let (client, current) = (&dfs.client, dfs.client.epochs.of(inode));
        let mut guard = client.deadline().bound("waiting for writes to the file to finish", current.write()).await?;
        let before = *guard;
        if epoch < before {
            return Err(lost(inode));
        }
        if epoch > before {
            dfs.drain(inode).await?;
            // The command lifts the session's fence, even if its reply never arrives.
            *guard = 0;
        }
        let _opening = client.opening(inode).await;
        let reply = dfs.mutate_at_leader(caller, Op::Lease { inode, change: LeaseChange::Open { epoch } }).await;
        if reply.as_ref().is_err_and(|error| matches!(error.kind, ErrorKind::NotPermitted | ErrorKind::AccessDenied)) {
            *guard = before;
        }
        let OpReply::Made { attr, grant: Some(grant), .. } = reply? else { return Err(unexpected_answer("Lease")) };
        let handle = client.opened(caller, &attr, &grant, OpenMode::WRITE);
        handle.file.inner.lock().leased_in = Some(grant.session);
        *guard = epoch;
        drop(guard);
        Ok(LeasedFile { file: File::new(handle), epoch, current })
    }

    /// Waits until the leader has committed or refused all buffered writes of an earlier epoch. Their errors do not concern
    /// the next handle.
    async fn drain(&self, inode: InodeId) -> Result<()> {
        let Some(file) = self.client.files.get(inode) else { return Ok(()) };
        let flushed = self.client.flush(&file, self.client.deadline()).await;
        let mut inner = file.inner.lock();
        if !inner.writes.is_empty() {
            return flushed;
        }
        let heard = inner.failures.heard();
        inner.failures.report_close(&heard);
        Ok(())
    }

    pub(super) async fn leased(&self, caller: &Caller, op: Op) -> Result<Leased> {
        let reply = self.mutate_at_leader(caller, op).await?;
        expect_reply!(reply, OpReply::Leased { attr, epoch } => Leased { attr, epoch }, "a request for a lease")
    }

    /// The size excludes this client's buffered writes, which a fenced client cannot commit.
    async fn committed_attr(&self, caller: &Caller, inode: InodeId, change: LeaseChange) -> Result<Attr> {
        let reply = self.at(inode).await?.mutate_at_leader(caller, Op::Lease { inode, change }).await?;
        expect_reply!(reply, OpReply::Attr(attr) => attr, "Lease")
    }
}

impl LeasedFile {
    /// As [`File::attr`].
    pub fn attr(&self) -> Attr {
        self.file.attr()
    }

    /// The epoch of the lease.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// As [`File::write`].
    pub async fn write(&self, offset: u64, bytes: Bytes) -> Result<()> {
        let _current = self.require_current().await?;
        self.file.write(offset, bytes).await
    }

    /// As [`File::flush`]: all earlier writes are durable and committed on return.
    pub async fn flush(&self) -> Result<()> {
        let _current = self.require_current().await?;
        // A small write carries its request for a sync, which saves a round trip. A stream would sync too often that way.
        let state = &self.file.handle.file;
        let is_small = state.inner.lock().writes.bytes() < STREAM_MIN;
        let _syncing = is_small.then(|| Syncing::start(state));
        self.file.flush().await
    }

    /// As [`File::set_size`].
    pub async fn set_size(&self, size_bytes: u64) -> Result<Attr> {
        let _current = self.require_current().await?;
        self.file.set_size(size_bytes).await
    }

    async fn require_current(&self) -> Result<RwLockReadGuard<'_, u64>> {
        let current = self.current.read().await;
        if *current == self.epoch { Ok(current) } else { Err(lost(self.file.inode())) }
    }

    /// As [`LeasedFile::flush`], but frequent small writes go to a journal and are committed later. They are durable on return,
    /// and any request for the file waits for their commit.
    pub async fn sync(&self) -> Result<()> {
        let is_small = {
            let writes = &self.file.handle.file.inner.lock().writes;
            let journaled_bytes = if writes.has_journaled_writes() { writes.acked_bytes() } else { 0 };
            writes.bytes() - journaled_bytes < STREAM_MIN
        };
        if !is_small {
            return self.flush().await;
        }
        let _current = self.require_current().await?;
        let handle = &self.file.handle;
        let synced = handle.client.sync_data(&handle.file).await;
        // Unlike `fsync`, every later call also reports a lost write.
        handle.report(|failures, heard| failures.report_close(heard)).and(synced)
    }
}

fn lost(inode: InodeId) -> Error {
    Error::new(ErrorKind::NotPermitted, format!("the writer no longer holds the lease on inode {inode}"))
}
