//! Where the data of a file is stored, for schedulers that move work to the data.

use dfs_proto::msg::gateway::RangeLocation;
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{Caller, ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Error, Result, unexpected_answer};

impl Dfs {
    /// Returns the datanodes that store the committed data in `len` bytes at `offset`. The ranges are in order and omit
    /// holes. The caller needs read permission.
    ///
    /// # Errors
    /// `InvalidArgument` if the inode is not a regular file.
    pub async fn locations(
        &self,
        caller: &Caller,
        inode: InodeId,
        offset: u64,
        len: u64,
    ) -> Result<Vec<RangeLocation>> {
        let dfs = self.at(inode).await?;
        let (end, mut from) = (offset.saturating_add(len), Some(offset));
        let mut all: Vec<RangeLocation> = Vec::new();
        while let Some(offset) = from {
            let query = Query::Locations { inode, offset, len: end.saturating_sub(offset) };
            let Answer::Locations { ranges, next } = dfs.client.query(caller, query).await? else {
                return Err(unexpected_answer("Locations"));
            };
            for range in ranges {
                match all.last_mut() {
                    Some(last) if last.offset + last.len == range.offset && last.replicas == range.replicas => {
                        last.len += range.len;
                    }
                    _ => all.push(range),
                }
            }
            from = next;
        }
        Ok(all)
    }
}

impl File {
    /// [`Dfs::locations`] of this file.
    ///
    /// # Errors
    /// `InvalidArgument` if the handle is not open for reading.
    pub async fn locations(&self, offset: u64, len: u64) -> Result<Vec<RangeLocation>> {
        let caller = self.handle.file.inner.lock().reopener(false).filter(|_| self.mode().read);
        let caller =
            caller.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, "the file is not open for reading"))?;
        Dfs { client: self.handle.client.clone(), router: None }.locations(&caller, self.inode(), offset, len).await
    }
}
