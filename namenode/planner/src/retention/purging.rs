//! Whether purging a trash entry before its time frees space on the datanodes.

use std::collections::BTreeMap;

use dfs_meta::machine::backup::retention;
use dfs_meta::machine::pre_images;
use dfs_meta::state::rows::{self, ChunkFileRow, ExtentRow, InodeRow, PreImageRow};
use dfs_meta::state::view::{Fault, Table, View};
use dfs_proto::trash::Removed;
use dfs_proto::{ChunkId, Extent, InodeId, Name, SnapshotId, Timestamp};

/// Extents of one file that are examined. If none of them can be freed, the file stays.
const EXTENTS_MAX: usize = 4096;
/// Shared chunks that one pass remembers.
const SHARED_MAX: usize = 1 << 16;

/// One pass through the trash while the datanodes are short of space.
#[derive(Default)]
pub struct EarlyPurge {
    /// The bytes that spared entries have in chunks that they share with clones. If all clones are in the trash, the last
    /// one is purged, and the others follow in later passes.
    shared: BTreeMap<ChunkId, u64>,
    /// Entries that stay because a backup or a snapshot has their data.
    pub held: u64,
}

impl EarlyPurge {
    /// Those of the entries that are at least `keep_s` old, or whose removal can free space.
    pub fn select(
        &mut self,
        view: &dyn View,
        now: Timestamp,
        keep_s: u64,
        entries: Vec<(InodeId, Name)>,
    ) -> Result<Vec<(InodeId, Name)>, Fault> {
        let mut selected = Vec::new();
        for (bin, name) in entries {
            let age_s =
                Removed::parse(&name).and_then(|removed| u64::try_from(now.secs.saturating_sub(removed.at_s)).ok());
            let is_due = match rows::dentry(view, bin, &name)? {
                Some(entry) if age_s.is_some_and(|age_s| age_s < keep_s) => self.frees_space(view, entry.inode)?,
                _ => true,
            };
            selected.extend(is_due.then_some((bin, name)));
        }
        Ok(selected)
    }

    fn frees_space(&mut self, view: &dyn View, inode: InodeId) -> Result<bool, Fault> {
        let Some(file) = rows::inode(view, inode)?.filter(|row| matches!(row.content, rows::Content::File { .. }))
        else {
            return Ok(false);
        };
        let mut extents = Vec::new();
        rows::extents_past(view, file.span(inode), 0, &mut |extent| {
            extents.push(extent);
            extents.len() < EXTENTS_MAX
        })?;
        let (backups, mut shared, mut is_held) = (rows::backups(view)?, BTreeMap::new(), false);
        let keeper = newest_covering(view, inode)?;
        for extent in extents {
            let chunk = extent.chunk;
            if retention::outlives_its_files(&backups, chunk) || is_in_snapshot(view, keeper, inode, &extent)? {
                is_held = true;
                continue;
            }
            let Some(row) = rows::chunk(view, chunk)? else { continue };
            let own = rows::get(view, &ChunkFileRow::key(chunk, inode))?.map_or(0, |row| row.bytes);
            let spared = self.shared.get(&chunk).copied().unwrap_or(0);
            if row.live_bytes.saturating_sub(own + spared) < u64::from(row.len) {
                return Ok(true);
            }
            shared.insert(chunk, own + spared);
        }
        if self.shared.len() < SHARED_MAX {
            self.shared.extend(shared);
        }
        self.held += u64::from(is_held);
        Ok(false)
    }
}

fn newest_covering(view: &dyn View, inode: InodeId) -> Result<Option<SnapshotId>, Fault> {
    for (snapshot, _) in rows::snapshots(view)?.into_iter().rev() {
        if pre_images::SnapshotView::at(view, snapshot)?.covers(inode)? {
            return Ok(Some(snapshot));
        }
    }
    Ok(None)
}

/// Whether the extent is unchanged since the snapshot `keeper`, which would therefore keep it.
fn is_in_snapshot(view: &dyn View, keeper: Option<SnapshotId>, inode: InodeId, extent: &Extent) -> Result<bool, Fault> {
    let Some((keeper, row)) = keeper.zip(rows::snapshots_row(view)?) else { return Ok(false) };
    let noted = |table, key: &[u8]| pre_images::noted(view, table, key, (keeper, row.last));
    let is_new = noted(Table::Inodes, InodeRow::key(inode).bytes())? == Some(PreImageRow(None));
    Ok(!is_new && noted(Table::Extents, ExtentRow::key(inode, extent).bytes())?.is_none())
}
