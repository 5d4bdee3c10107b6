//! A key's former file can survive under another name, and return. It is then a new version, and must not hide the entries
//! that were pending on it. So a change *settles* those entries after its commit.

use dfs_client::Result;
use tracing::{debug, warn};

use super::change::Change;
use super::entry::Entry;
use super::id::VersionId;
use super::{ROOT, names};
use crate::record::{Object, XATTR, encode};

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
            // This change may have narrowed the entry's permissions since it read them.
            let mut scan = self.history().scan(names::of_version(&self.key, position));
            if let Some(old) = scan.next_if(|_| true).await? {
                self.rewrite(old.attr.inode, &Entry { pending: None, promoted: None, ..old.entry }).await?;
            }
        }
        Ok(())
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

    /// Records the corrected ID of the key's file, which would otherwise take over the ID of a deleted version.
    pub(super) async fn record_id(&mut self) -> Result<()> {
        let Some(Object { attr, record }) = self.current.clone() else { return Ok(()) };
        self.set_xattr(&ROOT, attr.inode, XATTR.clone(), encode(&record.for_file(&attr))?).await
    }
}
