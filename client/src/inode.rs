//! The state that the client keeps for one inode: dirty data, the extent map, prefetched blocks and write errors.
//!
//! All handles on an inode share one `FileState`. This layer sends no requests; `engine` does that and applies the
//! replies here.

pub(crate) mod allowance;
pub(crate) mod content_hash;
pub(crate) mod delegation;
pub(crate) mod dirty;
pub(crate) mod epochs;
pub(crate) mod extent_map;
pub(crate) mod readahead;
pub(crate) mod state;
pub(crate) mod table;
pub(crate) mod truncations;

pub(crate) mod write_errors;

/// The attributes of an empty file.
#[cfg(test)]
pub(crate) fn test_attr(inode: dfs_proto::InodeId) -> dfs_proto::Attr {
    use dfs_proto::{Attr, FileKind, Timestamp, XattrKinds};

    let epoch = Timestamp::default();
    Attr {
        inode,
        kind: FileKind::File,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        size_bytes: 0,
        mapped_bytes: 0,
        atime: epoch,
        mtime: epoch,
        ctime: epoch,
        crtime: epoch,
        version: 1,
        replication: 3,
        xattrs: XattrKinds::default(),
    }
}
