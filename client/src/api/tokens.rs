//! What a mount needs to keep open files coherent with other mounts. See `namenode/CONSISTENCY.md`, section 16.

use std::ops::Range;
use std::sync::Arc;

use dfs_proto::{Attr, Caller, InodeId};

use crate::api::dfs::Dfs;
use crate::engine::tokens;
pub use crate::engine::tokens::sizes::SIZES_WAIT;
pub use crate::engine::tokens::stale::StalePages;
pub use crate::engine::tokens::{KernelFiles, Pinned};
use crate::error::Result;
pub use crate::rights::tokens::Use;

impl Dfs {
    /// Makes the client use tokens. From then on, the caller must [`Dfs::pin_token`] one for each use of a file's content.
    pub fn use_tokens(&self, kernel: Arc<dyn KernelFiles>) {
        self.set_up("tokens", move |client| tokens::stream::start(client, kernel.clone()));
    }

    /// Call it, without a pinned token, when a file that this mount has extended is synced. It returns when the kernels of the other
    /// mounts have the size.
    ///
    /// # Errors
    /// `Timeout` if a mount does not answer within [`SIZES_WAIT`].
    pub async fn announce_size(&self, inode: InodeId) -> Result<()> {
        tokens::sizes::announce(&self.local(inode).client, inode).await
    }

    /// Returns at once unless the file is open here and shared with another mount. A caller that needs two pins takes them in
    /// the order of their inode numbers.
    ///
    /// # Errors
    /// `Timeout` if another mount does not release the token in time.
    pub async fn pin_token(&self, inode: InodeId, call: Use) -> Result<Pinned> {
        tokens::pin(&self.local(inode).client, inode, call).await
    }

    /// As [`Dfs::getattr`], with every write that has returned on any mount.
    pub async fn getattr_coherent(&self, caller: &Caller, inode: InodeId) -> Result<Attr> {
        let inode = if inode == InodeId::ROOT { self.root().await? } else { inode };
        tokens::stat(&self.at(inode).await?.client, caller, inode).await
    }

    /// Whether a call on this open file could run without a request.
    pub fn has_token(&self, inode: InodeId, call: Use) -> bool {
        let token = call.token(self.known_size(inode).unwrap_or(0));
        self.local(inode).client.rights.with(|table| table.has_token(inode, token))
    }

    /// Whether another client may have used this open file.
    pub fn is_shared(&self, inode: InodeId) -> bool {
        self.local(inode).client.rights.with(|table| table.is_shared(inode))
    }

    /// Whether another client's use of this file has conflicted with this one's in the last ten seconds.
    pub fn is_contended(&self, inode: InodeId) -> bool {
        self.local(inode).client.rights.with(|table| table.is_contended(inode))
    }

    /// The files for which [`Dfs::is_shared`] is true, including some that are closed. It leaves out a metadata group whose
    /// lease has run out, because no call can use its files.
    pub fn shared_files(&self) -> Vec<InodeId> {
        let clients = self.group_clients().filter(|client| client.lease_lasts());
        clients.flat_map(|client| client.rights.with(|table| table.shared_files())).collect()
    }

    /// The size of an open file as the client last saw it, with its buffered writes.
    pub fn known_size(&self, inode: InodeId) -> Option<u64> {
        self.local(inode).client.files.get(inode).map(|file| file.inner.lock().size())
    }

    /// Call it before a token is given up while the kernel may still have these pages.
    pub fn mark_pages_stale(&self, inode: InodeId, pages: Range<u64>) -> StalePages {
        tokens::stale::mark(&self.local(inode).client, inode, pages)
    }

    /// Call it before pages of a mapping are written.
    ///
    /// # Errors
    /// `Stale` if they have outlived their token, and another client has changed the file since.
    pub async fn require_fresh_pages(&self, inode: InodeId, pages: Range<u64>) -> Result<()> {
        tokens::stale::require_fresh(&self.local(inode).client, inode, pages).await
    }
}
