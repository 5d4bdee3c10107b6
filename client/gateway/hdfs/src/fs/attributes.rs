//! Owners, permissions, times, replication and extended attributes.

use dfs_client::proto::attr::mode_bits::SET_GID;
use dfs_client::{
    Attr, Caller, ErrorKind, FileKind, SetAttr, SetTime, Timestamp, XattrMode, XattrName, XattrValue, is_secret_xattr,
};

use super::{Fs, leases};
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;

impl Fs {
    async fn set(&self, caller: &Caller, path: &Path, attr: &Attr, set: SetAttr) -> Result<()> {
        Box::pin(self.dfs.setattr(caller, attr.inode, set, None)).await.map(drop).at(path)
    }

    /// The inode whose owner, mode or ACL the caller may change. Hadoop's recursive commands take a symlink for a file
    /// with mode 777, so following it would open up a target that the link's creator chose.
    pub(super) async fn owned(&self, caller: &Caller, path: &Path) -> Result<Attr> {
        let attr = match path.inode() {
            Some(_) => self.existing(caller, path).await?,
            None => self.lookup_link(caller, path).await?.ok_or_else(|| Exception::not_found(path))?,
        };
        if attr.kind == FileKind::Symlink {
            return Err(Class::AccessControl.with(format!("{path} is a symlink; name its target instead")));
        }
        // The leader checks this too, but by then an unknown name in the request has taken an ID.
        if caller.uid != 0 && caller.uid != attr.uid {
            return Err(Class::AccessControl.with(format!("{path}: only the owner or root may do this")));
        }
        Ok(attr)
    }

    /// A directory keeps its set-group-ID bit, which HDFS cannot express.
    pub async fn set_permission(&self, caller: &Caller, path: &Path, permission: u64) -> Result<()> {
        let attr = self.owned(caller, path).await?;
        let kept = if attr.kind == FileKind::Directory { attr.mode & SET_GID } else { 0 };
        let set = SetAttr { mode: Some((permission & 0o1777) as u16 | kept), ..SetAttr::default() };
        self.set(caller, path, &attr, set).await
    }

    /// An empty name changes nothing.
    pub async fn set_owner(&self, caller: &Caller, path: &Path, user: &str, group: &str) -> Result<()> {
        let attr = self.owned(caller, path).await?;
        let uid = if user.is_empty() { None } else { Some(self.users.uid(user).await?) };
        let gid = if group.is_empty() { None } else { Some(self.users.gid(group).await?) };
        self.set(caller, path, &attr, SetAttr { uid, gid, ..SetAttr::default() }).await
    }

    /// A negative time changes nothing.
    pub async fn set_times(&self, caller: &Caller, path: &Path, mtime_ms: i64, atime_ms: i64) -> Result<()> {
        let set = SetAttr { mtime: set_time(mtime_ms), atime: set_time(atime_ms), ..SetAttr::default() };
        self.set(caller, path, &self.existing(caller, path).await?, set).await
    }

    /// Returns `false` unless the path is a file.
    pub async fn set_replication(&self, caller: &Caller, path: &Path, wanted: u64) -> Result<bool> {
        let set = SetAttr { replication: Some(leases::replication(wanted)?), ..SetAttr::default() };
        let Some(attr) = self.lookup(caller, path).await?.filter(|attr| attr.kind == FileKind::File) else {
            return Ok(false);
        };
        Box::pin(self.dfs.setattr(caller, attr.inode, set, None)).await.map(|_| true).at(path)
    }

    pub async fn check_access(&self, caller: &Caller, path: &Path, mask: u8) -> Result<()> {
        let attr = self.existing(caller, path).await?;
        self.require(caller, &attr, mask).await.at(path)
    }

    pub async fn set_xattr(
        &self,
        caller: &Caller,
        path: &Path,
        name: &str,
        value: Vec<u8>,
        mode: XattrMode,
    ) -> Result<()> {
        let (name, value) = (xattr_name(name)?, XattrValue::new(value).map_err(dfs_client::Error::from)?);
        let inode = self.existing(caller, path).await?.inode;
        match Box::pin(self.dfs.set_xattr(caller, inode, &name, value, mode)).await {
            Err(error) if error.kind == ErrorKind::Exists => Err(Class::Io.with(error.message)),
            set => set.map(drop).at(path),
        }
    }

    pub async fn remove_xattr(&self, caller: &Caller, path: &Path, name: &str) -> Result<()> {
        let (name, inode) = (xattr_name(name)?, self.existing(caller, path).await?.inode);
        self.dfs.remove_xattr(caller, inode, &name).await.map(drop).at(path)
    }

    pub async fn xattr_names(&self, caller: &Caller, path: &Path) -> Result<Vec<String>> {
        let inode = self.existing(caller, path).await?.inode;
        let names = self.dfs.list_xattrs(caller, inode).await.at(path)?;
        let names = names.into_iter().filter_map(|name| String::from_utf8(name.into()).ok());
        Ok(names.filter(|name| xattr_name(name).is_ok()).collect())
    }

    /// The named attributes, or all if `names` is empty.
    pub async fn xattrs(&self, caller: &Caller, path: &Path, mut names: Vec<String>) -> Result<Vec<(String, Vec<u8>)>> {
        if names.is_empty() {
            names = self.xattr_names(caller, path).await?;
        }
        // A name that is repeated must not multiply the size of the reply.
        names.sort();
        names.dedup();
        let (inode, mut found) = (self.existing(caller, path).await?.inode, Vec::new());
        for name in names {
            match self.dfs.get_xattr(caller, inode, &xattr_name(&name)?).await {
                Err(error) if error.kind == ErrorKind::NoAttribute => {
                    return Err(Class::Io.with("At least one of the attributes provided was not found."));
                }
                value => found.push((name, value.at(path)?.into())),
            }
        }
        Ok(found)
    }
}

pub fn set_time(ms: i64) -> Option<SetTime> {
    (ms >= 0).then(|| SetTime::At(Timestamp { secs: ms / 1000, nanos: (ms % 1000) as u32 * 1_000_000 }))
}

/// As in HDFS, clients reach only two namespaces.
fn xattr_name(name: &str) -> Result<XattrName> {
    // Not even the superuser may read the gateways' secrets.
    if is_secret_xattr(name.as_bytes()) || !(name.starts_with("user.") || name.starts_with("trusted.")) {
        return Err(Class::AccessControl.with("only user. and trusted. attributes are available, except trusted.dfs."));
    }
    XattrName::new(name).map_err(|bad| Exception::from(dfs_client::Error::from(bad)))
}

/// Converts the flags that permit creating and replacing an attribute.
pub fn xattr_mode(create: bool, replace: bool) -> XattrMode {
    match (create, replace) {
        (true, false) => XattrMode::Create,
        (false, true) => XattrMode::Replace,
        _ => XattrMode::Set,
    }
}
