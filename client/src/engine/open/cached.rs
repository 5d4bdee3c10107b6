//! Cached opens. The client keeps the reply to a read-only open, and opens the file again without the leader for as long
//! as the metadata cache shows the same attributes. The leader counts these files as open, and asks the client to close
//! them before it removes or delegates one. See `namenode/CONSISTENCY.md`, section 6.1.
//!
//! The client opens a delegated file by itself, and keeps the reply only for its grant and its extents.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::{OPENS_PER_SESSION_MAX, READDIR_PAGE_MAX};
use dfs_proto::msg::meta::{Answer, OpenedFile, Query};
use dfs_proto::{Caller, FileKind, InodeId, SessionId};
use dfs_rpc::Moment;
use parking_lot::Mutex;

use super::scan::Scan;
use crate::capacity::capacity;
use crate::engine::client::Client;

/// About as many as the metadata cache has files, in about 30 MiB. A full cache keeps its files, because replacing them
/// would gain nothing for a shuffled pass.
const FILES_MAX: usize = OPENS_PER_SESSION_MAX / 4;

/// A longer extent map is not kept.
const EXTENTS_MAX: usize = 8;

/// Together they are less than the ten minutes for which the read capabilities of a reply last.
const KEPT: Duration = Duration::from_secs(8 * 60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// How long the report of closed files may delay the client's answer to the leader.
const REPORT_WAIT: Duration = Duration::from_millis(100);

/// Lock order: this, then the metadata cache.
#[derive(Default)]
pub(crate) struct CachedOpens(Mutex<State>);

#[derive(Default)]
struct State {
    files: HashMap<InodeId, Cached>,
    scan: Scan,
    /// `MetadataCache::resets` when the state was last checked.
    resets: (u64, u64),
    swept: Option<Moment>,
}

struct Cached {
    file: OpenedFile,
    caller: Caller,
    since: Moment,
    /// The leader counts the file as open, and will invalidate it.
    is_open: bool,
}

impl CachedOpens {
    pub fn holds(&self, inode: InodeId) -> bool {
        self.0.lock().files.get(&inode).is_some_and(|cached| cached.is_open)
    }

    /// Whether a reply is cached, even if the leader does not count the file as open.
    pub(super) fn has_reply(&self, inode: InodeId) -> bool {
        self.0.lock().files.contains_key(&inode)
    }

    pub fn inodes(&self) -> Vec<InodeId> {
        self.0.lock().files.iter().filter(|(_, cached)| cached.is_open).map(|(inode, _)| *inode).collect()
    }

    pub(super) fn get(
        &self,
        inode: InodeId,
        caller: &Caller,
        session: SessionId,
        is_delegated: bool,
    ) -> Option<OpenedFile> {
        let State { files, scan, .. } = &mut *self.0.lock();
        let found = files.get(&inode).filter(|found| found.is_open || is_delegated);
        let found = found.filter(|found| found.caller == *caller && found.file.grant.session == session)?;
        scan.hit(Moment::now());
        Some(found.file.clone())
    }

    /// Whether the caller is to open the scan's next batch. It then has to call `end_batch`.
    pub(super) fn begin_batch(&self) -> bool {
        let State { files, scan, .. } = &mut *self.0.lock();
        files.len() < capacity(FILES_MAX) && scan.begin_batch(Moment::now())
    }

    pub(super) fn end_batch(&self) {
        self.0.lock().scan.end_batch();
    }

    /// Whether the look-up that is about to go to the leader should also open the file.
    pub(super) fn opens_with_lookup(&self) -> bool {
        let State { files, scan, .. } = &mut *self.0.lock();
        files.len() < capacity(FILES_MAX) && scan.opens_with_lookup(Moment::now())
    }
}

impl Client {
    /// Keeps a file that the leader has opened for reading, if this client will know when it changes.
    pub(super) fn cache_open(&self, caller: &Caller, file: &OpenedFile) {
        let inode = file.attr.inode;
        // The removal of a snapshot invalidates none of its files.
        if !self.options.cache_metadata || file.attr.nlink == 0 || inode.snapshot().is_some() {
            return;
        }
        self.expire_cached_opens();
        let mut file = file.clone();
        file.front.take_if(|front| front.extents.len() > EXTENTS_MAX);
        if let Some(front) = &mut file.front {
            // They would replace newer locations at each open.
            self.learn_chunks(&front.extents, std::mem::take(&mut front.chunks));
        }
        let is_delegated = self.delegated.holds(inode);
        let files = &mut self.cached_opens.0.lock().files;
        let is_open = !is_delegated && self.cache.has_attr(inode);
        if (is_open || is_delegated) && (files.len() < capacity(FILES_MAX) || files.contains_key(&inode)) {
            files.insert(inode, Cached { file, caller: caller.clone(), since: Moment::now(), is_open });
        }
    }

    /// Drops the cached and prefetched opens of these files, and returns whether there were any.
    pub(crate) fn drop_opens(&self, inodes: &[InodeId]) -> bool {
        let mut dropped = self.ahead.remove(inodes);
        let mut state = self.cached_opens.0.lock();
        dropped.extend(inodes.iter().filter(|inode| state.files.remove(inode).is_some_and(|cached| cached.is_open)));
        drop(state);
        dropped.iter().for_each(|inode| self.open_files.closed(*inode));
        !dropped.is_empty()
    }

    /// Their grants or their extents have turned out to be outdated.
    pub(crate) fn drop_cached_opens(&self) {
        let mut state = self.cached_opens.0.lock();
        state.scan.restart();
        let all: Vec<_> = state.files.keys().copied().collect();
        drop(state);
        self.drop_opens(&all);
    }

    /// The leader has invalidated these inodes. If it `is_waiting`, it is about to remove or delegate them.
    pub(crate) async fn close_invalidated(self: &Arc<Self>, inodes: &[InodeId], is_waiting: bool) {
        let has_dropped = self.drop_opens(inodes);
        if is_waiting && !inodes.is_empty() {
            let _ = tokio::time::timeout(REPORT_WAIT, self.report_closed_now()).await;
        } else if has_dropped {
            self.open_files.hurry();
        }
    }

    /// Drops the opens that are old, and all of them if the metadata cache has been emptied.
    pub(crate) fn expire_cached_opens(&self) {
        let (mut state, now) = (self.cached_opens.0.lock(), Moment::now());
        let resets = self.cache.resets();
        let before = std::mem::replace(&mut state.resets, resets);
        if before == resets && state.swept.is_some_and(|swept| now.since(swept) < SWEEP_INTERVAL) {
            return;
        }
        state.swept = Some(now);
        if before.1 != resets.1 {
            state.scan.overflowed(now);
        }
        let old = state.files.extract_if(|_, cached| before != resets || now.since(cached.since) >= KEPT);
        let old: Vec<_> = old.map(|(inode, _)| inode).collect();
        if !old.is_empty() {
            state.scan.restart();
        }
        drop(state);
        old.into_iter().for_each(|inode| self.open_files.closed(inode));
    }

    /// The leader has to open a file of this directory. If a program is reading many files, lists a page of the directory
    /// and returns true: other files are then worth opening with it.
    pub(super) async fn continue_scan(self: &Arc<Self>, caller: &Caller, directory: InodeId, inode: InodeId) -> bool {
        // The client would have to send its queued changes of the directory first.
        if !self.options.cache_metadata || directory.snapshot().is_some() || self.delegated.keeps(directory) {
            return false;
        }
        let page = {
            let State { files, scan, .. } = &mut *self.cached_opens.0.lock();
            if !scan.missed(inode, Moment::now()) || files.len() >= capacity(FILES_MAX) {
                return false;
            }
            scan.next_page(directory)
        };
        let Some(after) = page else { return true };
        let query = Query::ReadDir { inode: directory, after, limit: READDIR_PAGE_MAX, attrs: true };
        // The caller may be allowed to open the files but not to list them.
        if let Ok(Answer::Page(page)) = self.query_and_cache(caller, query).await {
            let next = page.entries.last().filter(|_| !page.end).map(|entry| entry.cookie);
            let files = page.entries.iter().filter(|entry| entry.kind == FileKind::File).map(|entry| entry.inode);
            self.cached_opens.0.lock().scan.listed(directory, files.collect(), next);
        }
        true
    }

    /// The next file that the scan has listed.
    pub(super) fn next_of_scan(&self) -> Option<InodeId> {
        self.cached_opens.0.lock().scan.next_file()
    }
}
