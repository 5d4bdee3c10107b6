//! This group's stubs, targets and parts of snapshots. The client compares the groups with each other.

use dfs_proto::InodeId;

use super::Findings;
use crate::machine::junctions::is_under_quota;
use crate::state::rows::{self, junctions};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    for id in junctions::stubs(view)? {
        if rows::has_entries(view, id.stub())? {
            found.broken_inode(id.stub(), format!("the stub of junction {id} has entries"));
        }
        if is_under_quota(view, id.stub())? {
            found.broken_inode(id.stub(), format!("junction {id} lies below a quota, which does not count its files"));
        }
    }
    for (id, row) in junctions::targets(view)? {
        if rows::dentry(view, InodeId::ROOT, &id.target_name())?.is_none_or(|entry| entry.inode != id.target()) {
            found.broken(format!("the target of junction {id} lacks its directory"));
        } else if !row.takes_entries() && rows::has_entries(view, id.target())? {
            found.broken_inode(id.target(), format!("the removed junction {id} has entries"));
        }
    }
    for (id, _) in junctions::spans(view)? {
        if rows::snapshot(view, id)?.is_none() {
            found.broken(format!("snapshot {id} spans metadata groups, but does not exist"));
        }
    }
    Ok(())
}
