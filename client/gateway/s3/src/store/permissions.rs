//! Keeps the permissions and quotas that were set on files and directories, although S3 replaces and removes them.

use dfs_client::internal::AccessAcl;
use dfs_client::proto::msg::gateway::FilePermissions;
use dfs_client::proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_client::{Attr, Caller, FileKind, Result, SetAttr, XattrKinds, XattrMode, XattrName, XattrValue};

use super::{Store, UMASK};
use crate::error::is_gone;
use crate::object_key::ObjectKey;
use crate::record::XATTR;
use crate::versions::entry::READ;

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

    /// The permission bits that a copy of `source` must not have. A file that not all may read has private copies,
    /// unless the copy gets the same group, or from a default ACL the same entries.
    pub async fn withheld_from_copy(
        &self,
        caller: &Caller,
        source: &Attr,
        (bucket, key): (&str, &ObjectKey),
    ) -> crate::error::Result<u16> {
        let acl = self.access_acl(source).await?;
        if acl.permits_all(READ) {
            return Ok(0);
        }
        let place = self.locate(&Caller::ROOT, bucket, key.parents()).await?;
        let directory = place.last();
        let default_acl = self.xattr(directory, &XattrName::new(DEFAULT_ACL).map_err(dfs_client::Error::from)?).await?;
        let group = if directory.mode & SET_GID == 0 { caller.gid } else { directory.gid };
        let has_same_readers = (default_acl.is_some() || group == source.gid)
            && acl.has_group_class_of(&AccessAcl::new(0o666 & !UMASK, default_acl.as_ref())?, READ);
        Ok(if has_same_readers { !source.mode & 0o007 } else { 0o077 })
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
        let own = [XATTR.clone(), crate::settings::Kind::Arrival.xattr()];
        let has_attributes = names.iter().any(|name| name.kind() == XattrKinds::OTHER && !own.contains(name));
        Ok(if actual == usual && owner_could_create_it && !has_attributes {
            Difference::None
        } else {
            Difference::Other
        })
    }
}
