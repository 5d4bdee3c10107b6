//! Recounts the usage of users and groups.

use dfs_proto::msg::owners::Owner;

use super::Findings;
use super::tally::{self, Mismatch};
use crate::machine::domain::owners::ownership;
use crate::state::rows::{self, owners};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    for (directory, row) in owners::counting_directories(view)? {
        let limits = owners::limits(view, (directory, Owner::FIRST), usize::MAX)?.len();
        if limits != row.limits as usize {
            let text =
                format!("directory {directory} has {limits} limits of owners, but the counter is {}", row.limits);
            found.broken_inode(directory, text);
        }
    }
    let mismatches = tally::compare(found, &mut |tally, found| {
        owners::all_usages(view, |directory, owner, row| {
            tally.stored((directory, owner, "bytes"), row.bytes);
            tally.stored((directory, owner, "files"), row.files);
        })?;
        owners::all_charged(view, |inode, charged| {
            let member = rows::member(view, inode)?;
            if member.domain.is_none() || rows::inode(view, inode)?.as_ref().map(ownership) != Some(charged.ownership) {
                found.broken_inode(inode, format!("inode {inode} is wrongly charged to {:?}", charged.ownership));
            }
            for owner in charged.ownership.owners() {
                tally.counted((charged.directory, owner, "bytes"), member.charge.usage.bytes);
                tally.counted((charged.directory, owner, "files"), member.charge.usage.files);
            }
            Ok(())
        })
    })?;
    for Mismatch { key: (directory, owner, unit), stored, counted } in mismatches {
        let text = format!("{owner} uses {stored} {unit} in directory {directory}, but a recount gives {counted}");
        found.broken_inode(directory, text);
    }
    Ok(())
}
