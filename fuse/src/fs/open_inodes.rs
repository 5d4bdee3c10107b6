//! Tracks the state of each open file's pages in the kernel's cache.

use std::collections::HashMap;
use std::ops::Range;

use dfs_client::{OpenMode, capacity};
use dfs_proto::InodeId;
use dfs_proto::ranges::RangeSet;
use parking_lot::Mutex;

use super::page_cache::Fills;

/// Files without a handle whose version is remembered. Each entry is about 40 bytes; forgetting one costs
/// one more read from the cluster.
const CLOSED_MAX: usize = 65_536;
/// The threads that are remembered as writers of one file.
const WRITING_THREADS_MAX: usize = 64;
/// Separate ranges of cached pages that are tracked for one file.
const RANGES_MAX: usize = 1024;

/// Decides at each open whether the kernel may keep its cached pages. A version here is the client's `content_tag`.
///
/// The pages of a file *have version v* if all of them were read through handles that were opened at version v. A
/// handle may keep reading the content from the time of its open. The pages' version is therefore unknown while handles
/// of two versions are open, or after a write on this mount, until all handles are closed.
///
/// The kernel drops older pages when it gets the reply to an open, and the mount cannot tell when that happens. A
/// concurrent open must not rely on it. Pages therefore get a version only when a handle of that version has been
/// closed, which proves that the kernel has processed its open.
#[derive(Default)]
pub struct OpenInodes {
    inodes: Mutex<HashMap<InodeId, Pages>>,
}

#[derive(Default)]
struct Pages {
    version: Option<u64>,
    /// The version of all open handles. The kernel may not have dropped the older pages yet.
    dropping: Option<u64>,
    handles: usize,
    /// The number of handles that may write.
    writers: usize,
    /// The threads that have written through them. 0 stands for one that the mount cannot see or has not remembered.
    writing_threads: Vec<u32>,
    readers: usize,
    /// The number of handles that may read and write, and so allow stores through a mapping.
    mappers: usize,
    /// While a task follows the file's size: whether a token was recalled since it last looked.
    following: Option<bool>,
    /// How often this mount has extended the file, and how many of those times the other mounts know of.
    extensions: u64,
    announced: u64,
    /// `None` while the file has no writer.
    fills: Option<Box<Fills>>,
    /// The pages that the kernel may have. `None` stands for all, until the mount first drops some.
    cached: Option<Box<RangeSet>>,
    /// How often pages were added to them.
    cached_count: u64,
    /// The pages that a release has dropped, and that the kernel has not read or written since. It does either only after the
    /// write-back of the page has ended, so a write-back of one of these is older than the release.
    released: Option<Box<RangeSet>>,
}

impl Pages {
    fn cached_mut(&mut self) -> &mut RangeSet {
        self.cached.get_or_insert_with(|| {
            let mut all = RangeSet::default();
            all.insert(0, u64::MAX);
            Box::new(all)
        })
    }
}

impl OpenInodes {
    /// Counts a handle that was opened at `version`, and returns whether the cached pages have that version. If not,
    /// the kernel must drop them, which it does before the open returns.
    pub fn opened(&self, inode: InodeId, version: u64, mode: OpenMode) -> bool {
        let mut inodes = self.inodes.lock();
        if inodes.len() >= 2 * capacity(CLOSED_MAX) {
            forget_closed(&mut inodes);
        }
        let pages = inodes.entry(inode).or_default();
        let keep = pages.version == Some(version);
        if !keep {
            pages.version = None;
            pages.dropping = (pages.handles == 0 || pages.dropping == Some(version)).then_some(version);
        }
        pages.handles += 1;
        if mode.write {
            pages.fills.get_or_insert_default();
        }
        pages.writers += usize::from(mode.write);
        pages.readers += usize::from(mode.read);
        pages.mappers += usize::from(mode.read && mode.write);
        keep
    }

    /// Records that a handle was closed.
    pub fn closed(&self, inode: InodeId, mode: OpenMode) {
        let mut inodes = self.inodes.lock();
        let Some(pages) = inodes.get_mut(&inode) else { return };
        pages.handles = pages.handles.saturating_sub(1);
        pages.writers = pages.writers.saturating_sub(usize::from(mode.write));
        pages.readers = pages.readers.saturating_sub(usize::from(mode.read));
        pages.mappers = pages.mappers.saturating_sub(usize::from(mode.read && mode.write));
        // The kernel releases a handle only after its write-backs.
        pages.released.take_if(|_| pages.mappers == 0);
        pages.fills.take_if(|_| pages.writers == 0);
        if pages.writers == 0 {
            pages.writing_threads = Vec::new();
        }
        if let Some(version) = pages.dropping.take() {
            pages.version = Some(version);
        }
        if pages.handles == 0 && pages.version.is_none() {
            inodes.remove(&inode);
        }
    }

    /// Records a change through this mount. The file's next version may also include other mounts' bytes, which the
    /// cached pages lack.
    pub fn changed(&self, inode: InodeId) {
        let mut inodes = self.inodes.lock();
        let Some(pages) = inodes.get_mut(&inode) else { return };
        pages.version = None;
        pages.dropping = None;
        if pages.handles == 0 {
            inodes.remove(&inode);
        }
    }

    pub fn written_by(&self, inode: InodeId, thread: u32) {
        if let Some(Pages { writing_threads: threads, .. }) = self.inodes.lock().get_mut(&inode)
            && !threads.contains(&thread)
            && threads.len() <= WRITING_THREADS_MAX
        {
            threads.push(if threads.len() < WRITING_THREADS_MAX { thread } else { 0 });
        }
    }

    /// Empty if the file is not open for writing.
    pub fn writing_threads(&self, inode: InodeId) -> Vec<u32> {
        self.inodes.lock().get(&inode).map(|pages| pages.writing_threads.clone()).unwrap_or_default()
    }

    /// The kernel is about to cache these pages.
    pub fn cached(&self, inode: InodeId, range: Range<u64>) {
        if let Some(pages) = self.inodes.lock().get_mut(&inode) {
            pages.cached.iter_mut().for_each(|cached| cached.insert(range.start, range.end));
            pages.cached.take_if(|cached| cached.len() > RANGES_MAX);
            pages.cached_count += 1;
            pages.released.iter_mut().for_each(|released| released.remove(range.start, range.end));
            // So many requests have passed through the kernel's queue that it has no older one.
            pages.released.take_if(|released| released.len() > 2 * RANGES_MAX);
        }
    }

    pub fn cached_count(&self, inode: InodeId) -> u64 {
        self.inodes.lock().get(&inode).map_or(0, |pages| pages.cached_count)
    }

    /// The kernel has dropped these pages, unless it has cached some since `cached_count` returned `count`.
    pub fn dropped(&self, inode: InodeId, range: Range<u64>, count: u64) {
        if let Some(pages) = self.inodes.lock().get_mut(&inode).filter(|pages| pages.cached_count == count) {
            pages.cached_mut().remove(range.start, range.end);
        }
    }

    /// Whether the kernel may have a page with some of these bytes.
    pub fn may_cache(&self, inode: InodeId, range: &Range<u64>) -> bool {
        let overlaps = |cached: &RangeSet| cached.overlaps(range.start, range.end);
        !range.is_empty()
            && self.inodes.lock().get(&inode).is_some_and(|pages| pages.cached.as_deref().is_none_or(overlaps))
    }

    /// The pages in `range` that the kernel may have. The caller drops them.
    pub fn take_cached(&self, inode: InodeId, Range { start, end }: Range<u64>) -> RangeSet {
        let mut inodes = self.inodes.lock();
        let Some(pages) = inodes.get_mut(&inode) else { return RangeSet::default() };
        let cached = pages.cached_mut();
        let mut taken = RangeSet::clone(cached);
        taken.remove(0, start);
        taken.remove(end, u64::MAX);
        cached.remove(start, end);
        taken
    }

    /// A release has finished with the pages that `take_cached` returned for this range.
    pub fn released(&self, inode: InodeId, Range { start, end }: Range<u64>) {
        if let Some(Pages { mappers: 1.., cached: Some(cached), released, .. }) = self.inodes.lock().get_mut(&inode) {
            let released = released.get_or_insert_default();
            released.insert(start, end);
            cached.iter().for_each(|(start, end)| released.remove(start, end));
        }
    }

    /// Whether a write-back of this range has a page that is older than a release.
    pub fn is_released(&self, inode: InodeId, range: &Range<u64>) -> bool {
        let inodes = self.inodes.lock();
        let released = inodes.get(&inode).and_then(|pages| pages.released.as_ref());
        released.is_some_and(|released| released.overlaps(range.start, range.end))
    }

    /// `None` if the file is not open for writing.
    pub fn fills<T>(&self, inode: InodeId, visit: impl FnOnce(&mut Fills) -> T) -> Option<T> {
        self.inodes.lock().get_mut(&inode)?.fills.as_deref_mut().map(visit)
    }

    /// Returns whether the caller has to start a task that follows the file's size.
    pub fn begin_following(&self, inode: InodeId) -> bool {
        let mut inodes = self.inodes.lock();
        let Some(pages) = inodes.get_mut(&inode).filter(|pages| pages.readers > 0) else { return false };
        let is_first = pages.following.is_none();
        pages.following = Some(!is_first);
        is_first
    }

    /// Returns whether that task has to go on. `is_current`: it found the token for the size in place.
    pub fn keep_following(&self, inode: InodeId, is_current: bool) -> bool {
        let mut inodes = self.inodes.lock();
        let Some(pages) = inodes.get_mut(&inode) else { return false };
        let goes_on = pages.readers > 0 && pages.following.is_some_and(|is_recalled| is_recalled || !is_current);
        pages.following = goes_on.then_some(false);
        goes_on
    }

    pub fn extended(&self, inode: InodeId) {
        self.inodes.lock().entry(inode).and_modify(|pages| pages.extensions += 1);
    }

    /// The number of extensions, unless the other mounts know of all.
    pub fn unannounced(&self, inode: InodeId) -> Option<u64> {
        self.inodes.lock().get(&inode).filter(|pages| pages.extensions > pages.announced).map(|pages| pages.extensions)
    }

    pub fn announced(&self, inode: InodeId, extensions: u64) {
        self.inodes.lock().entry(inode).and_modify(|pages| pages.announced = extensions.max(pages.announced));
    }

    pub fn is_open(&self, inode: InodeId) -> bool {
        self.inodes.lock().get(&inode).is_some_and(|pages| pages.handles > 0)
    }

    pub fn is_readable(&self, inode: InodeId) -> bool {
        self.inodes.lock().get(&inode).is_some_and(|pages| pages.readers > 0)
    }

    /// Whether a program may have a shared, writable mapping of the file.
    pub fn is_mappable(&self, inode: InodeId) -> bool {
        self.inodes.lock().get(&inode).is_some_and(|pages| pages.mappers > 0)
    }

    pub fn has_writers(&self) -> bool {
        self.inodes.lock().values().any(|pages| pages.writers > 0)
    }

    /// Whether some handle may write the file.
    pub fn is_writable(&self, inode: InodeId) -> bool {
        self.inodes.lock().get(&inode).is_some_and(|pages| pages.writers > 0)
    }
}

/// Evicts arbitrary closed files until `CLOSED_MAX` entries are left in total. The entries are only a cache.
fn forget_closed(inodes: &mut HashMap<InodeId, Pages>) {
    let mut excess = inodes.len() - capacity(CLOSED_MAX);
    inodes.retain(|_, pages| {
        let drop = excess > 0 && pages.handles == 0;
        excess -= usize::from(drop);
        !drop
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    #[test]
    fn pages_are_kept_only_at_the_version_they_were_read_at() {
        let open = OpenInodes::default();
        assert!(!open.opened(FILE, 1, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(open.opened(FILE, 1, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(!open.opened(FILE, 2, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(open.opened(FILE, 2, OpenMode::READ));
    }

    #[test]
    fn a_handle_of_an_older_version_spoils_the_pages_until_all_are_closed() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::READ);
        assert!(!open.opened(FILE, 2, OpenMode::READ));
        assert!(!open.opened(FILE, 2, OpenMode::READ), "the first handle may have filled pages of version 1 again");
        for _ in 0..3 {
            open.closed(FILE, OpenMode::READ);
        }
        assert!(!open.opened(FILE, 2, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(open.opened(FILE, 2, OpenMode::READ));
    }

    #[test]
    fn an_open_does_not_rely_on_pages_that_another_open_is_about_to_drop() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::READ);
        open.closed(FILE, OpenMode::READ);
        // Two opens find version 2 at the same time. The kernel may get the second answer first.
        assert!(!open.opened(FILE, 2, OpenMode::READ));
        assert!(!open.opened(FILE, 2, OpenMode::READ), "pages of version 1 may still be there");
        open.closed(FILE, OpenMode::READ);
        assert!(open.opened(FILE, 2, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        // A newer version comes up while one of these is still open.
        assert!(!open.opened(FILE, 3, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(!open.opened(FILE, 3, OpenMode::READ), "the handle of version 2 may have read pages of its own");
    }

    #[test]
    fn own_writes_spoil_the_pages() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::WRITE);
        open.changed(FILE);
        assert!(!open.opened(FILE, 1, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        open.closed(FILE, OpenMode::WRITE);
        assert!(!open.opened(FILE, 2, OpenMode::READ));
        open.closed(FILE, OpenMode::READ);
        assert!(open.opened(FILE, 2, OpenMode::READ));
    }

    #[test]
    fn a_change_of_a_closed_file_is_noticed() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::READ);
        open.closed(FILE, OpenMode::READ);
        open.changed(FILE);
        assert!(!open.opened(FILE, 1, OpenMode::READ));
    }

    #[test]
    fn a_write_back_is_late_from_a_release_until_the_kernel_has_the_page_again() {
        let open = OpenInodes::default();
        let late = || [0..10, 10..20, 20..30, 30..40].map(|page| open.is_released(FILE, &page));
        open.opened(FILE, 1, OpenMode::READ);
        open.opened(FILE, 1, OpenMode::READ_WRITE);
        open.take_cached(FILE, 10..40);
        assert_eq!(late(), [false; 4]);
        open.cached(FILE, 30..40);
        open.released(FILE, 10..40);
        assert_eq!(late(), [false, true, true, false]);
        open.cached(FILE, 10..20);
        assert_eq!(late(), [false, false, true, false]);
        open.closed(FILE, OpenMode::READ_WRITE);
        assert_eq!(late(), [false; 4]);
    }

    #[test]
    fn writers_are_counted() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::WRITE);
        open.opened(FILE, 1, OpenMode::READ);
        assert!(open.is_writable(FILE));
        open.closed(FILE, OpenMode::WRITE);
        assert!(!open.is_writable(FILE));
    }

    #[test]
    fn closed_files_are_forgotten_beyond_the_limit_and_open_ones_never() {
        let open = OpenInodes::default();
        open.opened(FILE, 1, OpenMode::WRITE);
        for number in 0..3 * CLOSED_MAX as u64 {
            let inode = InodeId(100 + number);
            open.opened(inode, 1, OpenMode::READ);
            open.closed(inode, OpenMode::READ);
        }
        assert!(open.inodes.lock().len() <= 2 * CLOSED_MAX);
        assert!(open.is_writable(FILE));
    }
}
