//! Listings of a tree in key order, for the S3 gateway.

use dfs_meta::inspect::query::keys::walk::{self, Directories};
use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::gateway::NamePage;
use dfs_proto::msg::listing::{KeyListing, KeyNode, KeyPage};
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{Caller, ErrorKind, InodeId, XattrName};

use crate::api::crossing::Silence;
use crate::api::dfs::Dfs;
use crate::api::moved::is_removed;
use crate::error::{Error, Result, unexpected_answer};

impl Dfs {
    /// Returns one page of the keys below `start`, which is the directory of the range's prefix. That takes one query, or
    /// one for each directory if the tree has a junction.
    pub async fn list_object_keys(&self, caller: &Caller, start: &KeyNode, listing: &KeyListing) -> Result<KeyPage> {
        let query = Query::ListKeys { inode: start.0.inode, listing: Box::new(listing.clone()) };
        match self.at(start.0.inode).await?.query_leader(caller, query).await {
            Ok(Answer::Keys(page)) => Ok(page),
            Ok(_) => Err(unexpected_answer("ListKeys")),
            Err(error) if error.kind == ErrorKind::CrossQuota => {
                walk::page(
                    &mut Queries { dfs: self.clone(), caller: caller.clone(), xattr: listing.xattr.clone() },
                    start,
                    listing,
                )
                .await
            }
            Err(error) => Err(error),
        }
    }
}

struct Queries {
    dfs: Dfs,
    caller: Caller,
    xattr: XattrName,
}

impl Directories for Queries {
    type Error = Error;

    const BATCH: u32 = READDIR_PAGE_MAX;

    fn is_refusal(error: &Error) -> bool {
        error.kind == ErrorKind::AccessDenied
    }

    async fn list(&mut self, directory: InodeId, after: &[u8], prefix: &[u8], limit: u32) -> Result<Option<NamePage>> {
        match self
            .dfs
            .list_names(&self.caller, directory, (after, prefix), limit, Some(&self.xattr), Silence::Fails)
            .await
        {
            Err(error) if is_removed(&error) => Ok(None),
            page => page.map(Some),
        }
    }
}
