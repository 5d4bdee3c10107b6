//! What a mount needs to keep open files coherent with other mounts. See `namenode/CONSISTENCY.md`, section 16.

use std::sync::Arc;

use dfs_proto::InodeId;

use crate::api::dfs::Dfs;
use crate::engine::tokens;
pub use crate::engine::tokens::{DropPages, Pinned};
use crate::error::Result;
pub use crate::inode::tokens::Use;

/// Makes the client use tokens. From then on, the caller must [`pin`] one for each use of a file's content.
pub fn start(dfs: &Dfs, drop_pages: DropPages) {
    let drop_pages = Arc::new(drop_pages);
    dfs.set_up("tokens", move |client| {
        let drop_pages = drop_pages.clone();
        tokens::stream::start(client, Box::new(move |inode, range| drop_pages(inode, range)));
    });
}

/// Returns at once unless the file is open here and shared with another mount. A caller that needs two pins takes them in
/// the order of their inode numbers.
///
/// # Errors
/// `Timeout` if another mount does not release the token in time.
pub async fn pin(dfs: &Dfs, inode: InodeId, call: Use) -> Result<Pinned> {
    tokens::pin(&dfs.local(inode).client, inode, call).await
}

/// Whether no other mount can have buffered a write to this open file.
pub fn may_read_all(dfs: &Dfs, inode: InodeId) -> bool {
    dfs.local(inode).client.tokens.may_read_all(inode)
}

/// Whether another mount may have tokens on this open file.
pub fn is_contended(dfs: &Dfs, inode: InodeId) -> bool {
    dfs.local(inode).client.tokens.is_contended(inode)
}
