//! Inodes that count against the quota of another directory than their own. The S3 gateway keeps parts and old versions
//! outside the directories of their keys.

use dfs_proto::{InodeId, XattrKinds, XattrName, XattrValue};

use crate::machine::rules;
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

pub(super) const ATTRIBUTE: &[u8] = b"trusted.dfs.quota-directory";

/// The value of the attribute. It applies only to this inode in this parent, so a copy or a move ends it.
#[derive(Clone, Copy)]
pub struct QuotaRedirect {
    pub inode: InodeId,
    pub parent: InodeId,
    /// The inode counts as if it were in this directory. Its policy stays that of its parent.
    pub directory: InodeId,
}

impl QuotaRedirect {
    pub fn name() -> XattrName {
        XattrName::new(ATTRIBUTE).expect("the name is valid")
    }

    pub fn value(self) -> XattrValue {
        let numbers = [self.inode, self.parent, self.directory].map(|inode| inode.0.to_be_bytes());
        XattrValue::new(numbers.concat()).expect("the value is short")
    }
}

#[derive(Clone, Copy)]
pub(super) struct Target {
    pub domain: InodeId,
    /// The directory that counts by owner there.
    pub counted_in: Option<InodeId>,
}

/// Where an inode in `parent` is redirected to. `None` accepts any parent.
pub(super) fn target(
    view: &dyn View,
    inode: InodeId,
    row: &InodeRow,
    parent: Option<InodeId>,
) -> Result<Option<Target>, Fault> {
    if !row.xattrs.contains(XattrKinds::OTHER) || !rules::hold(view, 7)? {
        return Ok(None);
    }
    let Some(stored) = rows::xattr(view, inode, &QuotaRedirect::name())? else { return Ok(None) };
    let numbers = stored.value.as_bytes().as_chunks::<8>().0.iter().map(|bytes| InodeId(u64::from_be_bytes(*bytes)));
    match numbers.collect::<Vec<_>>()[..] {
        // A domain could otherwise come to lie within itself.
        [own, above, directory]
            if (own, above) == (inode, parent.unwrap_or(above)) && rows::domain(view, inode)?.is_none() =>
        {
            let counted_in = rows::owners::counted_in(view, directory)?;
            Ok(rows::member(view, directory)?.domain.map(|domain| Target { domain, counted_in }))
        }
        _ => Ok(None),
    }
}
