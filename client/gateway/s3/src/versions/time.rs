//! The time at which a version became current. The leader knows it for a key's file, and the history for all others.

use dfs_client::api::history::protection::{FILES_MAX, VersionStamp};
use dfs_client::files::reserved::S3_TIME;
use dfs_client::{Attr, Result, XattrName};

use super::ROOT;
use super::change::Change;
use super::history::{Archived, History};
use crate::record::Object;
use crate::store::Store;

impl Store {
    /// Gives current objects of one versioned bucket their times.
    pub async fn add_times(&self, objects: &mut [&mut Object]) -> Result<()> {
        for page in objects.chunks_mut(FILES_MAX) {
            let inodes = Vec::from_iter(page.iter().map(|object| object.attr.inode));
            let times = Box::pin(self.dfs.version_times(inodes[0], &inodes)).await?;
            for (object, (stored, moved_s)) in page.iter_mut().zip(times) {
                let stamp = match object.is_directory() {
                    true => VersionStamp::of_directory(&object.attr, stored),
                    false => VersionStamp::of_file(&object.attr, stored),
                };
                object.record.time_s = Some(stamp.after_move(moved_s));
            }
        }
        Ok(())
    }
}

impl History<'_> {
    /// A lockable version keeps its time if its file leaves the key and returns, unless it is then above a later version.
    pub async fn keep_time(self, copy: &Archived, current: &mut Object) -> Result<()> {
        if current.modified_s() != copy.time_s()
            && self
                .newest(&copy.entry.key, Some(current), |_| true)
                .await?
                .is_none_or(|old| old.entry.position < copy.entry.position)
        {
            current.record.time_s = Some(copy.time_s());
        }
        Ok(())
    }
}

impl Change<'_> {
    /// Fixes the time of a file that is about to get the key.
    pub(super) async fn stamp(&mut self, file: &Attr, time_s: i64) -> Result<()> {
        let directory = self.place.directories().pop().unwrap_or(self.place.bucket());
        let (own, above_s) = Box::pin(self.store.dfs.version_times(directory, &[directory])).await?[0];
        let ignores_moves_s = own.map_or(above_s, |own| own.time_s.max(above_s));
        let stamp = VersionStamp { ignores_moves_s, ..VersionStamp::new(file, time_s) };
        self.set_xattr(&ROOT, file.inode, XattrName::new(S3_TIME)?, stamp.encode()).await
    }
}
