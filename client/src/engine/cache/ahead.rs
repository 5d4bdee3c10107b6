//! Prefetches a directory listing, one page at a time, when a program looks up its names in turn.

use std::collections::HashMap;

use dfs_proto::InodeId;

use crate::capacity::capacity;

/// The client fetches a page after this many successful look-ups in a directory have missed the cache. A page costs the
/// namenode about as much as ten look-ups.
const MISSES: u32 = 4;

/// The most pages that are fetched of one directory. Random look-ups in a huge directory would otherwise fetch useless
/// pages.
const PAGES_MAX: u32 = 16;

/// The most directories that are tracked. Beyond this number, all counts are reset.
const DIRECTORIES_MAX: usize = 256;

/// Listing stops at this debt, which is about the number of files that the cache holds. A program that looks up names
/// at random in a larger set loses most entries of each page before it needs them.
const DEBT_MAX: usize = 64 << 10;

/// A look-up that the cache answers pays for this many listed entries. A miss pays for one, so that listing resumes.
const PAID_BY_HIT: usize = 8;

#[derive(Default)]
pub(crate) struct Ahead {
    directories: HashMap<InodeId, Progress>,
    /// The listed entries that look-ups have not paid for. It remains when the cache is emptied.
    debt: usize,
}

#[derive(Default)]
struct Progress {
    misses: u32,
    pages: u32,
    /// The cookie after which the next page begins.
    after: u64,
    ended: bool,
}

impl Ahead {
    /// Counts a successful look-up in the directory that missed the cache.
    pub fn missed(&mut self, directory: InodeId) {
        if self.directories.len() >= DIRECTORIES_MAX && !self.directories.contains_key(&directory) {
            self.directories.clear();
        }
        let progress = self.directories.entry(directory).or_default();
        progress.misses = progress.misses.saturating_add(1);
        self.debt = self.debt.saturating_sub(1);
    }

    /// The cache has answered the look-up of a file.
    pub fn hit(&mut self) {
        self.debt = self.debt.saturating_sub(PAID_BY_HIT);
    }

    /// The cookie after which to list the directory now, if that is worthwhile.
    pub fn next(&mut self, directory: InodeId) -> Option<u64> {
        let progress = self.directories.get_mut(&directory)?;
        let is_paid_for = self.debt < capacity(DEBT_MAX);
        if progress.misses < MISSES || progress.ended || progress.pages >= PAGES_MAX || !is_paid_for {
            return None;
        }
        progress.misses = 0;
        progress.pages += 1;
        Some(progress.after)
    }

    /// Records a fetched page. `after` is the cookie of its last entry, or `None` if no further page exists or is
    /// available.
    pub fn listed(&mut self, directory: InodeId, entries: usize, after: Option<u64>) {
        self.debt += entries;
        if let Some(progress) = self.directories.get_mut(&directory) {
            progress.after = after.unwrap_or(progress.after);
            progress.ended = after.is_none();
        }
    }

    pub fn forget(&mut self, directory: InodeId) {
        self.directories.remove(&directory);
    }

    pub fn clear(&mut self) {
        self.directories.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeId = InodeId(1);

    #[test]
    fn a_directory_is_listed_once_names_of_it_are_asked_for_one_by_one() {
        let mut ahead = Ahead::default();
        (1..MISSES).for_each(|_| ahead.missed(DIR));
        assert_eq!(ahead.next(DIR), None);
        ahead.missed(DIR);
        assert_eq!(ahead.next(DIR), Some(0));
        assert_eq!(ahead.next(DIR), None, "a page is being fetched for somebody else");
        ahead.listed(DIR, 70, Some(70));
        (0..MISSES).for_each(|_| ahead.missed(DIR));
        assert_eq!(ahead.next(DIR), Some(70));
        ahead.listed(DIR, 5, None);
        (0..MISSES).for_each(|_| ahead.missed(DIR));
        assert_eq!(ahead.next(DIR), None, "all of it was listed");
        ahead.forget(DIR);
        (0..MISSES).for_each(|_| ahead.missed(DIR));
        assert_eq!(ahead.next(DIR), Some(0));
    }

    #[test]
    fn a_huge_directory_is_not_listed_whole() {
        let mut ahead = Ahead::default();
        for page in 0..PAGES_MAX {
            (0..MISSES).for_each(|_| ahead.missed(DIR));
            assert!(ahead.next(DIR).is_some(), "page {page}");
            ahead.listed(DIR, 1, Some(u64::from(page) + 1));
        }
        (0..MISSES).for_each(|_| ahead.missed(DIR));
        assert_eq!(ahead.next(DIR), None);
    }

    #[test]
    fn pages_that_no_look_up_uses_become_rare_and_useful_ones_do_not() {
        const PAGE: usize = 1024;
        const ROUNDS: usize = 1024;
        let mut ahead = Ahead::default();
        let mut pages = |hits_per_page: usize| {
            let lists = |_: &usize| {
                // The cache overflows.
                ahead.clear();
                (0..MISSES).for_each(|_| ahead.missed(DIR));
                let is_due = ahead.next(DIR).is_some();
                if is_due {
                    ahead.listed(DIR, PAGE, None);
                    (0..hits_per_page).for_each(|_| ahead.hit());
                }
                is_due
            };
            (0..ROUNDS).filter(lists).count()
        };
        assert_eq!(pages(PAGE / PAID_BY_HIT), ROUNDS);
        assert_eq!(pages(0), DEBT_MAX / PAGE + MISSES as usize);
        assert!(pages(PAGE) >= ROUNDS - PAGE / MISSES as usize);
    }

    #[test]
    fn counts_are_bounded() {
        let mut ahead = Ahead::default();
        (0..10 * DIRECTORIES_MAX as u64).for_each(|directory| ahead.missed(InodeId(directory)));
        assert!(ahead.directories.len() <= DIRECTORIES_MAX);
    }
}
