//! What is due to leave the trash for good.

pub mod owners;
pub mod quotas;

use dfs_proto::limits::TRASH_EMPTIED_MAX;
use dfs_proto::trash::Removed;
use dfs_proto::{InodeId, Name, Timestamp};

use crate::machine::ops::trash::own_name;
use crate::state::rows;
use crate::state::view::{Fault, View};

/// How far a pass through the trash has come: behind which directory of it, and behind which name in the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reached {
    bin: u64,
    entry: u64,
}

/// The next things that were removed at least `kept_s` ago, each told by its directory and name, at most
/// `TRASH_EMPTIED_MAX`; none at the end of the pass. With 0, of a trash that is off, also the directories in it, and itself
/// last.
pub fn due(view: &dyn View, now: Timestamp, kept_s: u64, reached: &mut Reached) -> Result<Vec<(InodeId, Name)>, Fault> {
    let mut due = Vec::new();
    let Some(row) = rows::trash(view)? else { return Ok(due) };
    let Some(trash) = row.directory else { return Ok(due) };
    let is_off = row.wanted.keep_s == 0;
    while let Some((cookie, bin)) = rows::list_dir(view, trash, reached.bin, 1)?.pop() {
        let room = TRASH_EMPTIED_MAX - due.len();
        let entries = rows::list_dir(view, bin.inode, reached.entry, room)?;
        let mut is_last = entries.len() < room;
        for (cookie, entry) in entries {
            let age_s = Removed::parse(&entry.name).map(|removed| now.secs.saturating_sub(removed.at_s));
            // They were added in the order of time; a clock that was ahead is in nobody's way.
            if age_s.is_some_and(|age_s| (0..kept_s as i64).contains(&age_s)) {
                is_last = true;
                break;
            }
            reached.entry = cookie;
            if kept_s == 0 || age_s.is_none_or(|age_s| age_s >= 0) {
                due.push((bin.inode, entry.name));
            }
        }
        if due.len() == TRASH_EMPTIED_MAX {
            return Ok(due);
        }
        if !is_last {
            continue;
        }
        *reached = Reached { bin: cookie, entry: 0 };
        if is_off {
            due.push((trash, bin.name));
        }
    }
    if is_off
        && due.is_empty()
        && rows::dentry(view, InodeId::ROOT, &own_name()?)?.is_some_and(|entry| entry.inode == trash)
    {
        due.push((InodeId::ROOT, own_name()?));
    }
    Ok(due)
}

#[cfg(test)]
mod tests;
