//! The oldest entries of the trash that exceed the quota of the tree from which they were removed.

use dfs_proto::limits::TRASH_EMPTIED_MAX;
use dfs_proto::{InodeId, Name, Timestamp};

use crate::machine::domain::retained::is_limited;
use crate::machine::domain::{is_within, trashed};
use crate::machine::links;
use crate::state::rows;
use crate::state::rows::retained::{self, TotalRow, TrashMarginRow, TrashedRow};
use crate::state::view::{Fault, View};

/// The entries for one `Command::EmptyTrash`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BeyondQuota {
    pub domain: InodeId,
    pub entries: Vec<(InodeId, Name)>,
}

/// Finds the first domain from `from` on of which the trash has too much.
pub fn beyond_quota(view: &dyn View, now: Timestamp, from: InodeId) -> Result<Option<BeyondQuota>, Fault> {
    let mut totals = if is_limited(view)? { retained::totals(view)? } else { Vec::new() };
    totals.retain(|(_, total)| total.trash_files > 0);
    for (domain, total) in totals.iter().filter(|(domain, _)| *domain >= from) {
        let (mut bytes, mut files) = excess(view, *domain, total, now)?;
        if (bytes, files) == (0, 0) {
            continue;
        }
        let mut entries = Vec::new();
        for inode in oldest(view, *domain, &totals)? {
            if (bytes, files) == (0, 0) {
                break;
            }
            let size = rows::get(view, &TrashedRow::key(inode))?.map_or(0, |row| row.bytes);
            (bytes, files) = (bytes.saturating_sub(size), files.saturating_sub(1));
            entries.extend(links::first_name(view, inode)?);
        }
        return Ok(Some(BeyondQuota { domain: *domain, entries }));
    }
    Ok(None)
}

fn excess(view: &dyn View, domain: InodeId, total: &TotalRow, now: Timestamp) -> Result<(u64, u64), Fault> {
    let quota = rows::domain(view, domain)?.map(|row| row.quota).unwrap_or_default();
    let (bytes, files) = trashed::excess(quota, total.trash_bytes, total.trash_files);
    let margin = if (bytes, files) == (0, 0) {
        Default::default()
    } else {
        trashed::margin(view, &TrashMarginRow::key(domain), now)?
    };
    Ok((bytes.saturating_sub(margin.bytes), files.saturating_sub(margin.files)))
}

/// The oldest entries from a domain and the domains below it, which are among `totals`.
fn oldest(view: &dyn View, domain: InodeId, totals: &[(InodeId, TotalRow)]) -> Result<Vec<InodeId>, Fault> {
    let mut found = Vec::new();
    for (other, _) in totals {
        if is_within(view, Some(*other), domain)? {
            found.extend(retained::oldest_trashed(view, *other, TRASH_EMPTIED_MAX)?);
            found.sort_unstable();
            found.truncate(TRASH_EMPTIED_MAX);
        }
    }
    Ok(found.into_iter().map(|(_, inode)| inode).collect())
}
