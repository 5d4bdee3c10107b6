//! The namespaces of extended attributes, and the updates that keep their table consistent with the kinds in the
//! inode's row.

use dfs_proto::limits::{XATTR_LIST_MAX, XATTR_OVERHEAD, XATTRS_MAX};
use dfs_proto::xattr::{ACCESS_ACL, CAPABILITY, DEFAULT_ACL};
use dfs_proto::{ErrorKind, InodeId, XattrKinds, XattrName, XattrValue};

use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::acl::{self, Acl, Which};
use crate::state::rows::{self, InodeRow, XattrRow};
use crate::state::view::{Fault, View};

/// Gives a new inode its permissions from `mode` and its directory's default ACL.
pub(crate) fn inherit_acl(
    tx: &mut Tx<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    mode: u16,
    default: &Acl,
) -> Result<(), Fault> {
    let (mode, access) = default.inherited(mode);
    row.mode = mode;
    if access.is_some() {
        put_acl(tx, inode, row, Which::Access, access.as_ref())?;
    }
    if row.is_directory() {
        put_acl(tx, inode, row, Which::Default, Some(default))?;
    }
    Ok(())
}

/// The prefix of an attribute's name, which decides who may read and change it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Namespace {
    /// For files and directories. Their permission bits apply.
    User,
    /// Only root may read or write.
    Trusted,
    /// Any user may read, and only root may write.
    Security,
    /// An ACL, which the owner may change.
    Acl(Which),
}

impl Namespace {
    pub fn of(name: &XattrName) -> Result<Namespace, Failure> {
        let bytes = name.as_bytes();
        match bytes {
            ACCESS_ACL => return Ok(Namespace::Acl(Which::Access)),
            DEFAULT_ACL => return Ok(Namespace::Acl(Which::Default)),
            _ => {}
        }
        let spaces: [(&[u8], Namespace); 3] =
            [(b"user.", Namespace::User), (b"trusted.", Namespace::Trusted), (b"security.", Namespace::Security)];
        let found = spaces.into_iter().find_map(|(prefix, space)| Some((bytes.strip_prefix(prefix)?, space)));
        match found {
            Some((b"", _)) => {
                Err(refuse(ErrorKind::InvalidArgument, format!("`{name}` is a namespace without an attribute name")))
            }
            Some((_, space)) => Ok(space),
            None => Err(refuse(ErrorKind::NotSupported, format!("attribute `{name}` has an unsupported namespace"))),
        }
    }
}

/// Writes an attribute. The caller writes the inode's row.
pub(crate) fn put(
    tx: &mut Tx<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    name: &XattrName,
    value: XattrValue,
) -> Result<(), Fault> {
    row.xattrs = row.xattrs.with(name.kind());
    tx.put(XattrRow::key(inode, name), &XattrRow { value })
}

/// Removes an attribute, if it exists. The caller writes the inode's row.
pub(crate) fn remove(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow, name: &XattrName) -> Result<(), Fault> {
    tx.remove(XattrRow::key(inode, name))?;
    let mut others_left = false;
    if name.kind() == XattrKinds::OTHER {
        rows::xattrs(tx.view(), inode, &mut |left, _| {
            others_left = left.kind() == XattrKinds::OTHER;
            !others_left
        })?;
    }
    if !others_left {
        row.xattrs = row.xattrs.without(name.kind());
    }
    Ok(())
}

/// Sets or removes one of the inode's ACLs.
pub(crate) fn put_acl(
    tx: &mut Tx<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    which: Which,
    acl: Option<&Acl>,
) -> Result<(), Fault> {
    let name = which.name()?;
    let replaces_access_acl = which == Which::Access && row.xattrs.contains(XattrKinds::ACCESS_ACL);
    match acl {
        Some(acl) if replaces_access_acl && acl.names_s3_guest() && rules::hold(tx.view(), 7)? => {
            let acl = acl.clone().without_revived_guest(&acl::stored(tx.view(), inode, which)?);
            put(tx, inode, row, &name, acl.encode()?)
        }
        Some(acl) => put(tx, inode, row, &name, acl.encode()?),
        None => remove(tx, inode, row, &name),
    }
}

/// Updates the access ACL after a `chmod`.
pub(crate) fn follow_mode(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow) -> Result<(), Fault> {
    if !row.xattrs.contains(XattrKinds::ACCESS_ACL) {
        return Ok(());
    }
    let acl = acl::stored(tx.view(), inode, Which::Access)?.with_mode(row.mode);
    put_acl(tx, inode, row, Which::Access, Some(&acl))
}

/// Removes a file's capabilities after a write, a truncation or a change of owner, whichever user made it.
pub(crate) fn drop_capability(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow) -> Result<(), Fault> {
    if !row.xattrs.contains(XattrKinds::CAPABILITY) {
        return Ok(());
    }
    let name = XattrName::new(CAPABILITY).map_err(|bad| Fault(bad.to_string()))?;
    remove(tx, inode, row, &name)
}

/// Deletes the first attributes of an inode that is being deleted, at most `limit`. Returns how many.
pub(crate) fn take(tx: &mut Tx<'_>, inode: InodeId, row: &InodeRow, limit: usize) -> Result<usize, Fault> {
    let names = first_names(tx.view(), inode, row, limit)?;
    for name in &names {
        tx.remove(XattrRow::key(inode, name))?;
    }
    Ok(names.len())
}

/// The names of the first attributes, at most `limit`.
pub(crate) fn first_names(
    view: &dyn View,
    inode: InodeId,
    row: &InodeRow,
    limit: usize,
) -> Result<Vec<XattrName>, Fault> {
    let mut names = Vec::new();
    if !row.xattrs.is_empty() && limit > 0 {
        rows::xattrs(view, inode, &mut |name, _| {
            names.push(name);
            names.len() < limit
        })?;
    }
    Ok(names)
}

/// Checks that the inode has room for this attribute in place of its old value.
pub(crate) fn require_room(
    view: &dyn View,
    inode: InodeId,
    row: &InodeRow,
    name: &XattrName,
    value: &XattrValue,
) -> Result<(), Failure> {
    let mut size = Size::default();
    size.add(name, value);
    if !row.xattrs.is_empty() {
        rows::xattrs(view, inode, &mut |other, value| {
            if other != *name {
                size.add(&other, &value);
            }
            true
        })?;
    }
    match size.fits() {
        true => Ok(()),
        false => Err(refuse(ErrorKind::NoSpace, "the file has reached the size limit for extended attributes")),
    }
}

/// The total size of an inode's attributes.
#[derive(Default)]
pub(crate) struct Size {
    list_bytes: usize,
    total_bytes: usize,
}

impl Size {
    pub fn add(&mut self, name: &XattrName, value: &XattrValue) {
        self.list_bytes += name.as_bytes().len() + 1;
        self.total_bytes += name.as_bytes().len() + value.as_bytes().len() + XATTR_OVERHEAD;
    }

    pub fn fits(&self) -> bool {
        self.list_bytes <= XATTR_LIST_MAX && self.total_bytes <= XATTRS_MAX
    }
}
