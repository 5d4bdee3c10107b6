//! A key's former file can survive under another name, and return. It is then a new version, and must not hide the entries
//! that were pending on it. So a change *settles* those entries after its commit. If it has not, the first change
//! after the return does, and until then readers treat the entries as settled.

use dfs_client::Result;
use tracing::{debug, warn};

use super::ROOT;
use super::change::Change;
use super::entry::{Content, Entry};
use super::history::Archived;
use super::id::VersionId;
use crate::record::{Object, XATTR, encode};

fn settled(entry: Entry) -> Entry {
    Entry { pending: None, promoted: None, ..entry }
}

/// Whether the file got its key after a change had prepared `old` to replace it. In doubt the answer is yes, which at worst
/// keeps the same content as two versions.
fn has_arrived_after(file: &Object, old: &Archived) -> bool {
    let prepared_s = old.replaced_at().secs;
    match file.record.time_s {
        Some(time_s) if time_s != prepared_s => time_s > prepared_s,
        // A promoted clone always gets its key after its entry has changed.
        _ => file.attr.ctime > old.attr.ctime && old.entry.promoted != Some(Content::of(&file.attr)),
    }
}

/// Whether `old` is the version that a reader's file was before it returned, although no change has settled it yet. A
/// change identifies the file without its time, and then uses [`Change::settle_if_returned`].
pub(super) fn is_unsettled_version_of(old: &Archived, file: &Object) -> bool {
    let Entry { marker, is_copy, pending, promoted, .. } = old.entry;
    file.record.time_s.is_some()
        && !marker
        && !is_copy
        && [pending, promoted].contains(&Some(Content::of(&file.attr)))
        && has_arrived_after(file, old)
}

impl Change<'_> {
    /// Settles the former file's entries, and frees the version `null` that a new one has replaced.
    pub(super) async fn committed(&mut self, current: Option<Object>) {
        if let Err(error) = Box::pin(self.settle()).await {
            warn!(%error, "cannot record that a version was replaced; its file would hide it by returning to the key");
        }
        self.current = current;
        if !self.is_enabled
            && let Err(error) = self.clean_up().await
        {
            debug!(%error, "cannot remove a replaced version; the next change of its key does");
        }
    }

    /// Call it after the commit, while [`Change::current`] is still the former file.
    async fn settle(&mut self) -> Result<()> {
        let mut positions = Vec::new();
        if self.current.as_ref().is_some_and(|former| former.attr.nlink > 1) {
            positions.extend(self.prepared.iter().chain(&self.copy).map(|old| old.entry.position));
        }
        // Another protocol has taken this version's file away.
        positions.extend(self.newest.as_ref().filter(|old| old.entry.is_copy).map(|old| old.entry.position));
        for position in positions {
            self.edit(position, settled).await?;
        }
        Ok(())
    }

    /// Settles the `hidden` entries that are pending on the key's file, if that file has returned to the key. Returns
    /// whether it has.
    pub(super) async fn settle_if_returned(&mut self, hidden: &[Archived]) -> Result<bool> {
        let Some(mut file) = self.current.clone() else { return Ok(false) };
        let content = Some(Content::of(&file.attr));
        let pending =
            Vec::from_iter(hidden.iter().filter(|old| [old.entry.pending, old.entry.promoted].contains(&content)));
        let Some(version) = pending.iter().copied().find(|old| !old.entry.marker && !old.entry.is_copy) else {
            return Ok(false);
        };
        self.store.add_times(&mut [&mut file]).await?;
        if !has_arrived_after(&file, version) {
            return Ok(false);
        }
        // The version comes after its marker, so that the next change can finish this work.
        for old in pending {
            self.rewrite(old.attr.inode, &settled(old.entry.clone())).await?;
        }
        // `copy_of` would leave the ID `null`.
        if file.version_id() == version.entry.id() {
            file.record.version_id = Some(VersionId::of_file(&file.attr, version.entry.position));
        }
        self.copy = self.history().copy_of(&self.key, &mut file).await?;
        self.current = Some(file);
        Ok(true)
    }

    /// Gives a file that has returned an ID of its own. `recorded` is the one that follows from its record.
    pub(super) async fn correct_id(&mut self, recorded: Option<VersionId>) -> Result<()> {
        let history = self.history();
        if self.may_have_returned()
            && let Some(current) = &mut self.current
        {
            history.copy_of(&self.key, current).await?;
        }
        self.has_corrected_id = self.current.as_ref().map(Object::version_id) != recorded;
        Ok(())
    }

    /// Records the ID of the key's file. A file with a corrected ID would otherwise take over that of a deleted version.
    pub(super) async fn record_id(&mut self) -> Result<()> {
        let Some(Object { attr, record }) = self.current.clone() else { return Ok(()) };
        self.set_xattr(&ROOT, attr.inode, XATTR.clone(), encode(&record.for_file(&attr))?).await
    }
}
