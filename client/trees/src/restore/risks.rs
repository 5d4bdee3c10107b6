//! Finds what a restore cannot bring back, and what undoing it cannot.

use std::collections::HashSet;

use dfs_client::error::unexpected_answer;
use dfs_client::{Dfs, Result, Tolerate};
use dfs_proto::msg::history::{HistoryReply, HistoryRequest, TreeEntry, UNREADABLE_MAX, present};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId};
use parking_lot::Mutex;

use super::steps::PARALLEL;
use crate::diff::Difference;
use crate::parallel::for_each;

/// A reason to warn before a restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RestoreRisk {
    /// No datanode can serve a part of the file's data in the snapshot.
    Damaged,
    /// The restore removes a directory with a quota, a policy or a schedule. Only an administrator's key is certain to
    /// return them when the restore is undone.
    LosesSettings,
    /// The restore removes or overwrites a file that the caller cannot read, so the caller cannot undo it.
    Irreversible,
}

/// Returns the risks of a restore with these differences, in order, each with its relative path.
pub async fn restore_risks(
    dfs: &Dfs,
    caller: &Caller,
    differences: &[Difference],
) -> Result<Vec<(RestoreRisk, Vec<u8>)>> {
    let caller = &dfs.mapped_caller(caller).await?;
    let scheduled = &scheduled_near(dfs, caller, differences).await?;
    let found = &Mutex::new(damaged(dfs, caller, differences).await?);
    let examine = |at: usize| async move {
        let Difference { before, after, data, .. } = &differences[at];
        let Some(lost) = before.as_ref().filter(|_| *data || after.is_none()) else { return Ok(()) };
        // Another client may have removed it.
        let risk = risk_of_losing(dfs, caller, lost, scheduled).await.tolerate(&[ErrorKind::Stale])?.flatten();
        found.lock().extend(risk.map(|risk| (risk, lost.path.clone())));
        Ok(())
    };
    for_each(0..differences.len(), PARALLEL, examine).await?;
    let mut found = std::mem::take(&mut *found.lock());
    found.sort_unstable();
    Ok(found)
}

/// The directories with a schedule, in the groups in which the restore changes an entry.
async fn scheduled_near(dfs: &Dfs, caller: &Caller, differences: &[Difference]) -> Result<HashSet<InodeId>> {
    let changed: Vec<_> = differences.iter().filter_map(|it| Some(it.before.as_ref()?.attr.inode)).collect();
    let mut scheduled = HashSet::new();
    for (dfs, _) in dfs.by_group(changed, |inode| *inode).await? {
        scheduled.extend(dfs.schedules_in_group(caller).await?.iter().map(|schedule| schedule.directory));
    }
    Ok(scheduled)
}

async fn risk_of_losing(
    dfs: &Dfs,
    caller: &Caller,
    lost: &TreeEntry,
    scheduled: &HashSet<InodeId>,
) -> Result<Option<RestoreRisk>> {
    let inode = present(lost.attr.inode);
    match lost.attr.kind {
        FileKind::Directory => {
            let has_settings = scheduled.contains(&inode) || dfs.effective_policy(inode).await?.own(inode).is_some();
            Ok(has_settings.then_some(RestoreRisk::LosesSettings))
        }
        FileKind::File if caller.uid != 0 => match dfs.access(caller, lost.attr.inode, 4).await {
            Err(error) if error.kind == ErrorKind::AccessDenied => Ok(Some(RestoreRisk::Irreversible)),
            allowed => allowed.map(|()| None),
        },
        _ => Ok(None),
    }
}

async fn damaged(dfs: &Dfs, caller: &Caller, differences: &[Difference]) -> Result<Vec<(RestoreRisk, Vec<u8>)>> {
    let mut written: Vec<_> =
        differences.iter().filter(|it| it.data || it.before.is_none()).map(Difference::entry).collect();
    written.retain(|entry| entry.attr.kind == FileKind::File && entry.attr.mapped_bytes > 0);
    let mut found = Vec::new();
    for (dfs, written) in dfs.by_group(written, |entry| entry.attr.inode).await? {
        for page in written.chunks(UNREADABLE_MAX) {
            let files = page.iter().map(|entry| entry.attr.inode).collect();
            let reply = dfs.ask_about_history(caller, HistoryRequest::Unreadable { files }).await?;
            let HistoryReply::Unreadable(files) = reply else { return Err(unexpected_answer("Unreadable")) };
            let damaged = page.iter().filter(|entry| files.contains(&entry.attr.inode));
            found.extend(damaged.map(|entry| (RestoreRisk::Damaged, entry.path.clone())));
        }
    }
    Ok(found)
}
