//! Write leases belong to regular files, and each holder's row counts its leases.

use dfs_proto::{FileKind, InodeId};

use super::tree::number_at;
use super::{Findings, tally};
use crate::state::rows::{self, LeaseHolderRow, LeaseRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let wrong = tally::compare::<Vec<u8>>(found, &mut |tally, found| {
        rows::try_scan_all::<LeaseRow>(view, &mut |key, row| {
            let inode = number_at(key, 0).map(|inode| rows::inode(view, InodeId(inode))).transpose()?.flatten();
            if inode.is_none_or(|inode| inode.kind() != FileKind::File) {
                found.broken(format!("a write lease belongs to no regular file: {key:02x?}"));
            }
            if let Some(held) = row.held {
                tally.counted(LeaseHolderRow::key(&held.holder).into_bytes(), 1);
            }
            Ok(())
        })?;
        rows::scan_all::<LeaseHolderRow>(view, &mut |key, row| {
            if row.leases == 0 {
                found.broken(format!("the lease holder under key {key:02x?} has no leases"));
            }
            tally.stored(key.to_vec(), row.leases);
        })
    })?;
    if !wrong.is_empty() {
        found.broken("the stored numbers of write leases per holder differ from a recount".into());
    }
    Ok(())
}
