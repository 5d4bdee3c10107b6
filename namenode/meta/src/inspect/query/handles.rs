//! Requests that name an inode by its number while other clients create or replace it.

use dfs_proto::msg::policy::{ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX};
use dfs_proto::{InodeId, SessionId, Timestamp};

use crate::machine::domain;
use crate::state::rows::{self, SessionInodesRow};
use crate::state::view::{Fault, View};

/// A file whose ctime is this recent may have got its name while a client was resolving that name for the second time.
const RECENT_S: i64 = 2;

/// The session that may have created this inode in a delegated directory without telling the leader yet.
pub fn reserved_by(view: &dyn View, inode: InodeId) -> Result<Option<SessionId>, Fault> {
    let mut found = None;
    rows::try_scan_all::<SessionInodesRow>(view, &mut |key, row| {
        if (row.next..row.end).contains(&inode) {
            found = Some(SessionId(rows::key_number::<SessionInodesRow>(key, 0)?));
        }
        Ok(())
    })?;
    Ok(found)
}

/// Whether a file that is being replaced should stay for a moment, for clients that have just looked its name up. The
/// kernel resolves a path again if the inode is gone, but only once, so this matters for a name that is replaced often.
/// A file that stays counts against its quotas, so none does under a quota with little left.
pub fn needs_grace(view: &dyn View, inode: InodeId, now: Timestamp) -> Result<bool, Fault> {
    let Some(row) = rows::inode(view, inode)? else { return Ok(false) };
    if row.is_directory() || row.nlink != 1 || now.secs.saturating_sub(row.ctime.secs) > RECENT_S {
        return Ok(false);
    }
    let Ok(left) = super::settle(domain::owners::allowance(view, inode, None).map(|left| left.all))? else {
        return Ok(false);
    };
    // A client cannot replace a file much more often than this within the grace period.
    let needed = row.attr(inode).mapped_bytes.saturating_mul(ALLOWANCE_FILES_MAX);
    let has_bytes = left.bytes.is_none_or(|(_, free)| free >= needed.min(ALLOWANCE_BYTES_MAX));
    Ok(has_bytes && left.files.is_none_or(|free| free >= ALLOWANCE_FILES_MAX))
}
