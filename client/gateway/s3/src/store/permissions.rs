//! Keeps the permissions and quotas that were set on files and directories, although S3 replaces and removes them.

use dfs_client::internal::AccessAcl;
use dfs_client::proto::msg::gateway::FilePermissions;
use dfs_client::proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_client::{Attr, Caller, FileKind, Result, SetAttr, XattrKinds, XattrMode, XattrName, XattrValue};

use super::{Store, UMASK};
use crate::error::is_gone;
use crate::record::XATTR;

const SET_GID: u16 = 0o2000;
pub const STICKY: u16 = 0o1000;

/// How a directory compares with the one that an upload would create in its place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    None,
    /// It has wider permissions, another owner or further attributes.
    Other,
    /// It has a quota or a policy, or its replacement could give a user more access.
    Protects,
}

/// What a new file takes over from the one that it replaces.
#[derive(Default)]
pub struct Inheritance {
    /// To be set after the record, because it can take the permission to write attributes away.
    pub acl: Option<(XattrName, XattrValue)>,
    /// To be set after the publication, which only the file's owner can do.
    owner: Option<u32>,
    /// What the old file must still have at the publication.
    pub expected: Option<FilePermissions>,
}

/// The permission bits that a copy of this file must not have. As with `cp`, a private file has private copies.
pub fn withheld_from_copy(source: &Attr) -> u16 {
    if source.mode & 0o004 != 0 {
        0
    } else if source.mode & 0o040 != 0 {
        0o007
    } else {
        0o077
    }
}

pub fn is_private_to_root(attr: &Attr) -> bool {
    attr.kind == FileKind::Directory && attr.uid == 0 && attr.mode & 0o077 == 0
}

impl Store {
    pub async fn access_acl(&self, attr: &Attr) -> Result<AccessAcl> {
        Ok(AccessAcl::new(attr.mode, self.xattr(attr, &XattrName::new(ACCESS_ACL)?).await?.as_ref())?)
    }

    pub async fn edit_acl(
        &self,
        caller: &Caller,
        attr: &Attr,
        edit: impl FnOnce(AccessAcl) -> AccessAcl,
    ) -> crate::error::Result {
        let name = XattrName::new(ACCESS_ACL).map_err(dfs_client::Error::from)?;
        let acl = edit(self.access_acl(attr).await?).encode()?;
        self.dfs.set_xattr(caller, attr.inode, &name, acl, XattrMode::Set).await?;
        Ok(())
    }

    /// Gives the nameless file `new` the group of `old`, and returns the rest of its permissions.
    pub(super) async fn inherit(&self, caller: &Caller, old: &Attr, new: &mut Attr) -> Result<Inheritance> {
        let acl = self.xattr(old, &XattrName::new(ACCESS_ACL)?).await?;
        let mut inheritance =
            Inheritance { expected: Some(FilePermissions::new(old, acl.clone())), ..Inheritance::default() };
        if old.mode != new.mode || old.xattrs.with(new.xattrs).contains(XattrKinds::ACCESS_ACL) {
            inheritance.acl = Some((XattrName::new(ACCESS_ACL)?, AccessAcl::new(old.mode, acl.as_ref())?.encode()?));
        }
        if old.gid != new.gid {
            let group = SetAttr { gid: Some(old.gid), ..SetAttr::default() };
            *new = self.dfs.setattr(&Caller::ROOT, new.inode, group, None).await?;
        }
        if old.uid != new.uid {
            // A caller who may not write to the old file must not put content under its owner's name.
            inheritance.owner = match self.dfs.access(caller, old.inode, 2).await {
                Err(error) if error.kind == dfs_client::ErrorKind::AccessDenied => None,
                allowed => allowed.map(|()| Some(old.uid))?,
            };
        }
        Ok(inheritance)
    }

    pub(super) async fn restore_owner(&self, published: Attr, inheritance: &Inheritance) -> Result<Attr> {
        let Some(uid) = inheritance.owner else { return Ok(published) };
        let owner = SetAttr { uid: Some(uid), ..SetAttr::default() };
        match self.dfs.setattr(&Caller::ROOT, published.inode, owner, None).await {
            Err(error) if is_gone(&error) => Ok(published),
            attr => attr,
        }
    }

    pub(super) async fn difference(&self, parent: &Attr, directory: &Attr) -> Result<Difference> {
        let default_acl = XattrName::new(DEFAULT_ACL)?;
        let inherited = self.xattr(parent, &default_acl).await?;
        let (usual, actual) = (AccessAcl::new(0o777 & !UMASK, inherited.as_ref())?, self.access_acl(directory).await?);
        let group = |attr: &Attr| (attr.mode & SET_GID != 0).then_some(attr.gid);
        if !actual.includes(&usual)
            || directory.mode & STICKY != 0
            || group(directory) != group(parent)
            || self.xattr(directory, &default_acl).await? != inherited
            || self.dfs.governance(directory.inode).await?.own(directory.inode).is_some()
        {
            return Ok(Difference::Protects);
        }
        let owner_could_create_it = [0, parent.uid].contains(&directory.uid) || parent.mode & 0o022 != 0;
        let names = self.dfs.list_xattrs(&Caller::ROOT, directory.inode).await?;
        let has_attributes = names.iter().any(|name| name.kind() == XattrKinds::OTHER && *name != *XATTR);
        Ok(if actual == usual && owner_could_create_it && !has_attributes {
            Difference::None
        } else {
            Difference::Other
        })
    }
}
