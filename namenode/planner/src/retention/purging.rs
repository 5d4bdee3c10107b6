//! Whether purging a trash entry before its time frees space on the datanodes.
//!
//! Snapshots are no reason to spare an entry. Every new snapshot of the whole tree contains the trash, so the space of a
//! spared entry would never return. That of a purged entry returns when the present snapshots expire.

use std::collections::BTreeMap;

use dfs_meta::machine::backup::retention;
use dfs_meta::state::extents::mapped_bytes;
use dfs_meta::state::rows::{self, ChunkFileRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::trash::Removed;
use dfs_proto::{ChunkId, InodeId, Name, Timestamp};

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
    /// Entries that stay because a backup has their data.
    pub held: u64,
    /// The bytes of the files that were selected because that can free space.
    pub bytes: u64,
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
        for extent in &extents {
            let chunk = extent.chunk;
            if retention::outlives_its_files(&backups, chunk) {
                is_held = true;
                continue;
            }
            let Some(row) = rows::chunk(view, chunk)? else { continue };
            let own = rows::get(view, &ChunkFileRow::key(chunk, inode))?.map_or(0, |row| row.bytes);
            let spared = self.shared.get(&chunk).copied().unwrap_or(0);
            let in_snapshots = rows::kept_of(view, chunk)?.map_or(0, |row| row.bytes);
            if row.live_bytes.saturating_sub(own + spared + in_snapshots) < u64::from(row.len) {
                self.bytes += mapped_bytes(&extents);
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
