//! Write leases belong to regular files, and each holder's row counts its leases.

use std::collections::BTreeMap;

use dfs_proto::{FileKind, InodeId};

use super::Findings;
use super::tree::{Tree, number_at};
use crate::rows::{self, LeaseHolderRow, LeaseRow};
use crate::view::{Fault, View};

pub(super) fn check(view: &dyn View, tree: &Tree, found: &mut Findings) -> Result<(), Fault> {
    let mut counted: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
    rows::scan_all::<LeaseRow>(view, &mut |key, row| {
        let inode = number_at(key, 0).and_then(|inode| tree.inodes.get(&InodeId(inode)));
        if inode.is_none_or(|inode| inode.kind() != FileKind::File) {
            found.broken(format!("a write lease belongs to no regular file: {key:02x?}"));
        }
        if let Some(held) = row.held {
            *counted.entry(LeaseHolderRow::key(&held.holder).into_bytes()).or_default() += 1;
        }
    })?;
    let mut stored = BTreeMap::new();
    rows::scan_all::<LeaseHolderRow>(view, &mut |key, row| {
        stored.insert(key.to_vec(), row.leases);
    })?;
    if stored != counted {
        found.broken("the stored numbers of write leases per holder differ from a recount".into());
    }
    Ok(())
}
