//! Keeps the permissions and quotas that were set on files and directories, although S3 replaces and removes them.

use dfs_client::files::keep::{self, Access};
use dfs_client::files::reserved::S3_TIME;
use dfs_client::proto::attr::mode_bits::{SET_GID, STICKY};
use dfs_client::proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_client::{AccessAcl, Attr, Caller, FileKind, Result, XattrKinds, XattrMode, XattrName};

use super::{Store, UMASK};
use crate::object_key::ObjectKey;
use crate::record::XATTR;
use crate::versions::entry::{READ, SEARCH};

/// How a directory compares with the one that an upload would create in its place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    None,
    /// It has wider permissions, another owner or further attributes.
    Other,
    /// It has a quota or a policy, or its replacement could give a user more access.
    Protects,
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

    /// The permission bits that a copy of `source` must not have. S3 cannot name a mode, so unlike other front ends the
    /// gateway does not let a default ACL add readers.
    pub async fn withheld_from_copy(
        &self,
        caller: &Caller,
        source: &Attr,
        (bucket, key): (&str, &ObjectKey),
    ) -> crate::error::Result<u16> {
        let source = Access::read(&self.dfs, &Caller::ROOT, source).await?;
        if source.acl.permits_all(READ) {
            return Ok(0);
        }
        let place = self.locate(&Caller::ROOT, bucket, key.parents()).await?;
        let directory = Access::read(&self.dfs, &Caller::ROOT, place.last()).await?;
        let excess = keep::excess(&source, &directory.of_new_file((caller.uid, caller.gid), 0o666, UMASK));
        Ok(if excess & 0o040 == 0 { excess & 0o007 } else { 0o077 })
    }

    /// The permission bits that a copy must not have because it leaves directories that not all users may search. S3 renames
    /// a directory by copying its files. The bucket does not count, because copying out of one is how S3 users publish.
    pub async fn withheld_by_directories(
        &self,
        source: (&str, &ObjectKey),
        target: (&str, &ObjectKey),
    ) -> crate::error::Result<u16> {
        let (from, to) = (source.1.parents(), target.1.parents());
        let common = from.iter().zip(to).take_while(|(from, to)| source.0 == target.0 && from == to).count();
        if common == from.len() {
            return Ok(0);
        }
        let place = self.locate(&Caller::ROOT, source.0, from).await?;
        let mut withheld = 0;
        for left in place.attrs.iter().skip(1 + common).filter(|attr| attr.kind == FileKind::Directory) {
            let left = Access::read(&self.dfs, &Caller::ROOT, left).await?;
            if !left.acl.permits_all(SEARCH) {
                // Under a default ACL or in a team's tree, the target's directories are often just as restrictive.
                let entered = self.locate(&Caller::ROOT, target.0, target.1.parents()).await?;
                let mut is_matched = false;
                for directory in &entered.attrs {
                    let directory = Access::read(&self.dfs, &Caller::ROOT, directory).await?;
                    is_matched |= keep::excess(&left, &directory) & 0o011 == 0;
                }
                withheld |= if is_matched { 0 } else { 0o077 };
            }
        }
        Ok(withheld)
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
            || self.dfs.effective_policy(directory.inode).await?.own(directory.inode).is_some()
        {
            return Ok(Difference::Protects);
        }
        let owner_could_create_it = [0, parent.uid].contains(&directory.uid) || parent.mode & 0o022 != 0;
        let names = self.dfs.list_xattrs(&Caller::ROOT, directory.inode).await?;
        let own = [XATTR.clone(), crate::settings::Kind::Arrival.xattr(), XattrName::new(S3_TIME)?];
        let has_attributes = names.iter().any(|name| name.kind() == XattrKinds::OTHER && !own.contains(name));
        Ok(if actual == usual && owner_could_create_it && !has_attributes {
            Difference::None
        } else {
            Difference::Other
        })
    }
}
