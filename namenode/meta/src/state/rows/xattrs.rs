//! Extended attributes.

use dfs_proto::{InodeId, XattrName, XattrValue};
use serde::{Deserialize, Serialize};

use super::{get, row, scan_prefix};
use crate::state::view::{Fault, Table, View};

/// One extended attribute. The inode's row also records which kinds of attributes it has.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct XattrRow {
    pub value: XattrValue,
}

row!(XattrRow in Xattrs, key(inode: InodeId, name: &XattrName) = [inode, name.as_bytes()]);

pub fn xattr(view: &dyn View, inode: InodeId, name: &XattrName) -> Result<Option<XattrRow>, Fault> {
    get(view, &XattrRow::key(inode, name))
}

/// Visits an inode's extended attributes in name order, until `visit` returns false.
pub fn xattrs(
    view: &dyn View,
    inode: InodeId,
    visit: &mut dyn FnMut(XattrName, XattrValue) -> bool,
) -> Result<(), Fault> {
    scan_prefix::<XattrRow>(view, &inode.0.to_be_bytes(), |key, row| {
        let malformed = || Fault(format!("{} key {key:02x?} is malformed", Table::Xattrs.name()));
        Ok(visit(xattr_key(key).ok_or_else(malformed)?.1, row.value))
    })
}

/// Inode and name of a key.
pub(crate) fn xattr_key(key: &[u8]) -> Option<(InodeId, XattrName)> {
    let (inode, name) = key.split_first_chunk::<8>()?;
    Some((InodeId(u64::from_be_bytes(*inode)), XattrName::new(name).ok()?))
}
