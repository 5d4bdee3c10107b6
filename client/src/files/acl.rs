//! POSIX ACLs, and how to read those of an inode in the cluster.

pub use dfs_meta::state::acl::Who;
pub use dfs_meta::state::acl::access::PosixAcl;
use dfs_proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_proto::{Attr, Caller, ErrorKind, XattrName, XattrValue};

use super::keep::Access;
use crate::api::dfs::Dfs;
use crate::error::{Result, Tolerate};

/// Whether the extended attribute with this name is an ACL.
pub fn is_acl(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT_ACL
}

/// The stored ACL `name` of an inode. It costs no request if the inode has none.
async fn stored(dfs: &Dfs, caller: &Caller, attr: &Attr, name: &[u8]) -> Result<Option<XattrValue>> {
    let name = XattrName::new(name)?;
    if !attr.xattrs.contains(name.kind()) {
        return Ok(None);
    }
    dfs.get_xattr(caller, attr.inode, &name).await.tolerate(&[ErrorKind::NoAttribute])
}

impl Access {
    /// The permissions of an inode with these stored ACLs.
    fn of(attr: &Attr, acl: Option<&XattrValue>, default: Option<&XattrValue>) -> Result<Access> {
        Ok(Access {
            acl: PosixAcl::new(attr.mode, acl)?,
            default: PosixAcl::parse(default.map_or(&[], XattrValue::as_bytes))?,
            ..Access::of_mode(attr.kind, (attr.uid, attr.gid), attr.mode)
        })
    }

    /// Reads the ACLs that `attr` announces.
    pub async fn read(dfs: &Dfs, caller: &Caller, attr: &Attr) -> Result<Access> {
        let acl = stored(dfs, caller, attr, ACCESS_ACL).await?;
        Access::of(attr, acl.as_ref(), stored(dfs, caller, attr, DEFAULT_ACL).await?.as_ref())
    }
}
