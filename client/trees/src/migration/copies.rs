//! Ties the directories of a moved tree to their copies, for the mounts, snapshots and trash entries that still name them.

use std::collections::BTreeMap;

use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::Purpose;
use dfs_client::{Dfs, Result};
use dfs_proto::msg::history::present;
use dfs_proto::msg::migration::{EXAMINED_MAX, MigrationRequest};
use dfs_proto::{Caller, FileKind, InodeId, Name};
use parking_lot::Mutex;

use super::ROOT;
use crate::clone::require_free;
use crate::parallel::for_each;
use crate::restore::{Restore, Restored};

/// Directories that are listed at the same time.
const PARALLEL: usize = 32;

/// Records all directories of a tree. `tops` are the tree and its copy, in two snapshots that are equal.
pub(crate) async fn record(dfs: &Dfs, tops: (InodeId, InodeId)) -> Result<()> {
    let (top, mut level) = (present(tops.0), vec![tops]);
    while !level.is_empty() {
        for page in level.chunks(EXAMINED_MAX) {
            let pairs = page.iter().map(|(old, new)| (present(*old), present(*new))).collect();
            dfs.ask_about_migration(MigrationRequest::RecordCopies { top, pairs }).await?;
        }
        let next = Mutex::new(Vec::new());
        let pair = async |(old, new): (InodeId, InodeId)| {
            let originals = subdirectories(dfs, old).await?;
            if !originals.is_empty() {
                let copies = subdirectories(dfs, new).await?;
                next.lock().extend(originals.iter().filter_map(|(name, old)| Some((*old, *copies.get(name)?))));
            }
            Ok(())
        };
        for_each(level, PARALLEL, |one| Box::pin(pair(one))).await?;
        level = next.into_inner();
    }
    Ok(())
}

async fn subdirectories(dfs: &Dfs, directory: InodeId) -> Result<BTreeMap<Name, InodeId>> {
    let (mut entries, mut found) = (Entries::read(dfs, &ROOT, directory, Purpose::All, false), BTreeMap::new());
    while let Some(page) = entries.next().await? {
        found.extend(page.into_iter().filter(|it| it.kind == FileKind::Directory).map(|it| (it.name, it.inode)));
    }
    Ok(found)
}

/// Copies an entry of the trash to a free name in another group. A directory in the trash is empty.
pub async fn copy_removed(dfs: &Dfs, caller: &Caller, entry: InodeId, to: (InodeId, &Name)) -> Result<Restored> {
    require_free(dfs, caller, to.0, to.1).await?;
    Restore::plan(dfs, caller, Purpose::Copy, Some((to.0, to.1.clone())), None, entry).await?.run().await
}
