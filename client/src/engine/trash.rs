//! Prepares removals so that the trash gets whole files and whole trees. See CONSISTENCY.md, section 7.1.
//!
//! A program removes its temporary files by name, but lists a directory to remove a tree. The client therefore asks the
//! trash to keep a name that it has listed, even if the file is younger than the minimum age.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::{Answer, Hold, Op, Query};
use dfs_proto::trash::records::{REPORT_XATTR, Report};
use dfs_proto::{Attr, Caller, InodeId, Name, SetAttr, SetTime, XattrName, codec};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::deadline::Deadline;
use crate::engine::client::Client;

/// Names in each of the two generations. GNU `rm` reads 100,000 entries before it removes the first.
const LISTED_MAX: usize = 1 << 17;

/// How long the client uses the trash's settings, and how long after the leader has failed to tell them.
const SETTINGS_VALID: Duration = Duration::from_secs(1);
const SETTINGS_RETRY: Duration = Duration::from_secs(5);

/// Changes in a delegated directory continue during an election, so the client waits only this long for the settings.
const SETTINGS_WAIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Removals {
    /// Hashes of the names that were listed: the newer generation and the older one.
    listed: Mutex<[HashSet<u64>; 2]>,
    /// With the time at which the client asks again.
    settings: Mutex<Option<(Trash, Instant)>>,
}

impl Removals {
    pub fn note_listed<'a>(&self, directory: InodeId, names: impl IntoIterator<Item = &'a Name>) {
        let mut listed = self.listed.lock();
        if listed[0].len() >= LISTED_MAX {
            listed.swap(0, 1);
            listed[0].clear();
        }
        listed[0].extend(names.into_iter().map(|name| hash(directory, name)));
    }

    /// Whether the name was listed. The next file with that name has to be listed again.
    fn take_listed(&self, parent: InodeId, name: &Name) -> bool {
        let (hash, mut listed) = (hash(parent, name), self.listed.lock());
        let is_new = listed[0].remove(&hash);
        listed[1].remove(&hash) || is_new
    }
}

fn hash(parent: InodeId, name: &Name) -> u64 {
    let mut hasher = DefaultHasher::new();
    (parent, name.as_bytes()).hash(&mut hasher);
    hasher.finish()
}

fn age_s(attr: &Attr) -> u64 {
    crate::clock::now().secs.saturating_sub(attr.crtime.secs).max(0) as u64
}

impl Client {
    /// Returns the `hold` for an unlink. In a delegated directory, it first commits the data of a file that the trash will
    /// keep, which the client would otherwise drop.
    pub async fn prepare_unlink(self: &Arc<Self>, parent: InodeId, name: &Name) -> Option<Hold> {
        let is_listed = self.removals.take_listed(parent, name);
        let Some(attr) = self.delegated.entry(parent, name) else { return is_listed.then_some(Hold::KeepInTrash) };
        let is_dirty = self.writes.dirty_file(attr.inode).is_some();
        if !is_listed && !is_dirty && !self.files.is_open(attr.inode) && !self.delegated.keeps(attr.inode) {
            return None;
        }
        self.store_if_kept(&attr, is_listed).await
    }

    /// Sets the `hold` of a replacing rename to `KeepInTrash` if the trash may keep the replaced file. In a delegated
    /// directory, the client otherwise holds that file, and the trash does not get it.
    pub async fn prepare_replacement(self: &Arc<Self>, op: &mut Op) {
        let will_acquire = self.will_acquire(op);
        let Op::Rename { to_parent, to_name, hold, .. } = op else { return };
        *hold = match self.delegated.entry(*to_parent, to_name) {
            Some(attr) if attr.kind == dfs_proto::FileKind::Directory => None,
            Some(attr) => self.store_if_kept(&attr, false).await,
            None if will_acquire => (self.trash_settings().await.keep_s > 0).then_some(Hold::KeepInTrash),
            // Another call may still get the delegation first.
            None => Some(Hold::KeepInTrash),
        };
    }

    /// If the trash will keep this file of a delegated directory, commits its data and returns `KeepInTrash`.
    async fn store_if_kept(self: &Arc<Self>, attr: &Attr, is_listed: bool) -> Option<Hold> {
        let settings = self.trash_settings().await;
        if settings.keep_s == 0 || !is_listed && age_s(attr) < settings.min_age_s {
            return None;
        }
        if let Some(file) = self.writes.dirty_file(attr.inode)
            && let Err(error) = Box::pin(self.flush(&file, Deadline::after(self.options.op_deadline))).await
        {
            // The removal may be what frees space, and the file reports its own loss.
            debug!(inode = %attr.inode, %error, "failed to flush a file before it moves to the trash");
        }
        Some(Hold::KeepInTrash)
    }

    /// Sets the access time of a young directory that the trash should keep. The leader takes that as the request to keep
    /// it, and the client no longer omits the directory's creation from its batch.
    pub async fn prepare_rmdir(self: &Arc<Self>, caller: &Caller, parent: InodeId, name: &Name) {
        let is_listed = self.removals.take_listed(parent, name);
        if !is_listed && self.delegated.entry(parent, name).is_none_or(|attr| !self.delegated.keeps(attr.inode)) {
            return;
        }
        let settings = self.trash_settings().await;
        if settings.keep_s == 0 {
            return;
        }
        // The removal reports any error.
        let Ok(attr) = self.lookup(caller, parent, name).await else { return };
        // The leader's clock may be a little behind, and a creation stays in the queue for a few seconds at most.
        let is_young = age_s(&attr) < settings.min_age_s.saturating_add(5);
        let is_wanted = is_listed || age_s(&attr) >= settings.min_age_s;
        if is_young && is_wanted && attr.kind == dfs_proto::FileKind::Directory && attr.atime == attr.crtime {
            let set = SetAttr { atime: Some(SetTime::Now), ..SetAttr::default() };
            if let Err(error) = self.mutate(caller, Op::SetAttr { inode: attr.inode, set, grant: None }).await {
                debug!(inode = %attr.inode, %error, "failed to mark a directory for the trash");
            }
        }
    }

    fn trash_settings(self: &Arc<Self>) -> Boxed<'_, Trash> {
        Box::pin(async move {
            let known = *self.removals.settings.lock();
            if let Some((settings, _)) = known.filter(|(_, until)| Instant::now() < *until) {
                return settings;
            }
            let (settings, valid) = match Box::pin(self.ask_trash_settings()).await {
                Some(settings) => (settings, SETTINGS_VALID),
                // Preparing for a trash that is off loses nothing.
                None => {
                    (known.map_or(Trash { keep_s: 1, ..Trash::default() }, |(settings, _)| settings), SETTINGS_RETRY)
                }
            };
            *self.removals.settings.lock() = Some((settings, Instant::now() + valid));
            settings
        })
    }

    async fn ask_trash_settings(&self) -> Option<Trash> {
        let session = self.sessions.current()?;
        // The key's root may lie in another group. Every group but the first answers for its own root.
        let inode = if self.group_id().is_first() { self.key.known_scope().root() } else { InodeId::ROOT };
        let query = Query::GetXattr { inode, name: XattrName::new(REPORT_XATTR).ok()? };
        match self.query_in(&session, &Caller::ROOT, query, Deadline::after(SETTINGS_WAIT)).await {
            Ok(Answer::Xattr(value)) => codec::decode::<Report>(value.as_bytes()).ok().map(|report| report.settings),
            _ => None,
        }
    }
}
