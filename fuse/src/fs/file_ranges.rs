//! Operations on ranges of open files: allocating, punching holes, seeking data and holes, and cloning.

use dfs_client::Fallocate;
use dfs_client::api::tokens::Use;
use dfs_proto::limits::FILE_MAX;

use super::caller::Requester;
use super::errno::Errno;
use super::handles::HandleId;
use super::{Fs, holes};

/// Bytes that one request copies at most: its reply has 32 bits for them. A multiple of every page size.
const COPY_MAX: u64 = 1 << 31;

/// Where in a file a range begins.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    pub handle: HandleId,
    pub offset: u64,
}

impl Fs {
    /// `mode` is that of fallocate(2). No space is reserved, because a chunk takes space only when its bytes are
    /// written.
    pub async fn allocate(
        &self,
        who: Requester,
        handle: HandleId,
        offset: u64,
        len: u64,
        mode: i32,
    ) -> Result<(), Errno> {
        let how = allocation(mode)?;
        offset.checked_add(len).filter(|&end| end <= FILE_MAX).ok_or(Errno::TOO_LARGE)?;
        let open = self.handles.file(handle)?;
        let file = open.client_file();

        self.open_inodes.changed(file.inode());
        self.open_inodes.written_by(file.inode(), who.thread);
        self.raise_size(file.inode()).await;
        let pinned = self.pin_for_change(who, file, || self.pin(file.inode(), Use::WRITE_ALL)).await?;
        file.fallocate(&who.caller(), offset, len, how).await?;
        if !how.keep_size {
            self.open_inodes.extended(file.inode());
        }
        self.known.bounds(file.inode(), |bounds| bounds.grown(if how.keep_size { 0 } else { offset + len }));
        drop(pinned);
        if self.sync_flag.is_set() { self.sync_file(&open).await } else { Ok(()) }
    }

    /// `whence` is SEEK_DATA or SEEK_HOLE; the kernel does the others itself.
    pub async fn seek(&self, handle: HandleId, offset: u64, seeks_data: bool) -> Result<u64, Errno> {
        let open = self.handles.file(handle)?;
        let _pinned = self.pin(open.client_file().inode(), Use::READ_ALL).await?;
        let found = match seeks_data {
            true => holes::next_data(open.client_file(), offset).await?,
            false => holes::next_hole(open.client_file(), offset).await?,
        };
        found.ok_or(Errno::NO_SUCH_PLACE)
    }

    /// Returns the number of bytes copied, which is 0 only at the end of the source.
    pub async fn copy_range(&self, who: Requester, from: Start, to: Start, len: u64) -> Result<u64, Errno> {
        let source = self.handles.file(from.handle)?;
        let target = self.handles.file(to.handle)?;
        let file = target.client_file();

        self.open_inodes.changed(file.inode());
        let len = len.min(COPY_MAX);
        self.raise_size(file.inode()).await;
        let pinned =
            self.pin_for_change(who, file, || self.pin_copy(source.client_file().inode(), file.inode())).await?;
        let done = file.copy_from(&who.caller(), source.client_file(), from.offset, to.offset, len).await?;
        drop(pinned);
        self.open_inodes.extended(file.inode());
        // Before Linux 5.16, the kernel does not take the new size from the reply. No earlier capability shows that it does.
        if self.can_map_direct.get() != Some(&true) {
            self.raise_size(file.inode()).await;
        }
        self.known.bounds(file.inode(), |bounds| bounds.grown(if done == 0 { 0 } else { to.offset + done }));
        if self.sync_flag.is_set() {
            self.sync_file(&target).await?;
        }
        Ok(done)
    }
}

fn allocation(mode: i32) -> Result<Fallocate, Errno> {
    const PUNCH: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    const ZERO: i32 = libc::FALLOC_FL_ZERO_RANGE;
    const KEEP: i32 = libc::FALLOC_FL_KEEP_SIZE;
    const ZERO_KEEP: i32 = ZERO | KEEP;
    Ok(match mode {
        0 => Fallocate { zero: false, keep_size: false },
        KEEP => Fallocate { zero: false, keep_size: true },
        ZERO => Fallocate { zero: true, keep_size: false },
        PUNCH | ZERO_KEEP => Fallocate { zero: true, keep_size: true },
        _ => return Err(Errno::NOT_SUPPORTED),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_that_are_not_known_are_refused() {
        let punch = libc::FALLOC_FL_PUNCH_HOLE;
        assert_eq!(allocation(punch | libc::FALLOC_FL_KEEP_SIZE), Ok(Fallocate { zero: true, keep_size: true }));
        assert_eq!(allocation(punch), Err(Errno::NOT_SUPPORTED));
        for mode in
            [libc::FALLOC_FL_COLLAPSE_RANGE, libc::FALLOC_FL_INSERT_RANGE, libc::FALLOC_FL_UNSHARE_RANGE, 1 << 30]
        {
            assert_eq!(allocation(mode), Err(Errno::NOT_SUPPORTED));
            assert_eq!(allocation(mode | libc::FALLOC_FL_KEEP_SIZE), Err(Errno::NOT_SUPPORTED));
        }
    }
}
