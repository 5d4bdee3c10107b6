//! TTLs for the names of directories that path lookups traverse frequently.
//!
//! These names rarely change. A rename or removal waits for the TTL to expire, and the client then grants no such TTLs
//! for a while, so removing a tree waits once and not for each directory.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::{InodeId, Name};
use dfs_rpc::Moment;

/// A name gets a TTL after this many look-ups within a second. A program that creates, lists and removes a directory
/// needs fewer.
const OFTEN: u32 = 16;

/// After this long without a look-up, a directory no longer counts as frequently traversed.
const PAUSE: Duration = Duration::from_secs(1);

/// How long these names get no TTL after a change had to wait.
const REST: Duration = Duration::from_secs(5);

/// The most directories that are tracked at one time.
const WALKED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Walked {
    directories: HashMap<InodeId, Walk>,
    rests_until: Option<Moment>,
}

/// A directory, and the name that leads to it.
struct Walk {
    parent: InodeId,
    name: Name,
    looked_up: u32,
    /// When the count began or, once the name has a TTL, when it was last looked up.
    since: Moment,
    leased_until: Moment,
}

impl Walk {
    fn new(parent: InodeId, name: &Name, now: Moment) -> Walk {
        Walk { parent, name: name.clone(), looked_up: 0, since: now, leased_until: now }
    }
}

impl Walked {
    /// Records a look-up that found this directory. Returns whether the kernel may cache the name until `end`.
    pub fn looked_up(&mut self, parent: InodeId, name: &Name, directory: InodeId, now: Moment, end: Moment) -> bool {
        if self.directories.len() >= WALKED_MAX && !self.directories.contains_key(&directory) {
            self.directories.retain(|_, walk| walk.leased_until > now || now.since(walk.since) < PAUSE);
            if self.directories.len() >= WALKED_MAX {
                return false;
            }
        }
        let walk = self.directories.entry(directory).or_insert_with(|| Walk::new(parent, name, now));
        if (walk.parent, &walk.name) != (parent, name) {
            // The kernel may still cache the directory under its old name.
            if walk.leased_until > now {
                return false;
            }
            *walk = Walk::new(parent, name, now);
        }
        if now.since(walk.since) >= PAUSE {
            walk.looked_up = 0;
        }
        if walk.looked_up == 0 || walk.looked_up >= OFTEN {
            walk.since = now;
        }
        walk.looked_up = walk.looked_up.saturating_add(1);
        let grants_lease = walk.looked_up > OFTEN && self.rests_until.is_none_or(|until| until <= now);
        if grants_lease {
            walk.leased_until = walk.leased_until.max(end);
        }
        grants_lease
    }

    /// Whether the name of this directory is looked up frequently.
    pub fn is_walked(&self, directory: InodeId, now: Moment) -> bool {
        self.directories.get(&directory).is_some_and(|walk| walk.looked_up > OFTEN && now.since(walk.since) < PAUSE)
    }

    /// Call before these names change. Returns when the last of them expires in the kernel.
    pub fn take(&mut self, names: &[(InodeId, Name)], now: Moment) -> Option<Moment> {
        self.rest(now, |_, walk| names.iter().any(|(parent, name)| *parent == walk.parent && *name == walk.name))
    }

    /// As `take`, for any names in `parents`, and the names of the `moved` directories.
    pub fn take_in(&mut self, parents: &[InodeId], moved: &[InodeId], now: Moment) -> Option<Moment> {
        self.rest(now, |directory, walk| parents.contains(&walk.parent) || moved.contains(directory))
    }

    /// When the last cached name expires.
    pub fn last(&self) -> Option<Moment> {
        self.directories.values().map(|walk| walk.leased_until).max()
    }

    /// As `last`, for the names in one directory.
    pub fn last_in(&self, parent: InodeId) -> Option<Moment> {
        self.directories.values().filter(|walk| walk.parent == parent).map(|walk| walk.leased_until).max()
    }

    fn rest(&mut self, now: Moment, concerned: impl Fn(&InodeId, &Walk) -> bool) -> Option<Moment> {
        let leased =
            self.directories.iter().filter(|(directory, walk)| walk.leased_until > now && concerned(directory, walk));
        let last = leased.map(|(_, walk)| walk.leased_until).max()?;
        self.rests_until = Some(now + REST);
        Some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOP: InodeId = InodeId(1);
    const DIR: InodeId = InodeId(2);
    const TERM: Duration = Duration::from_millis(300);

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn look_up(walked: &mut Walked, called: &str, directory: InodeId, now: Moment) -> bool {
        walked.looked_up(TOP, &name(called), directory, now, now + TERM)
    }

    fn leased(walked: &mut Walked, called: &str, directory: InodeId, now: Moment) {
        let leased = (0..=OFTEN).map(|_| look_up(walked, called, directory, now)).filter(|leased| *leased).count();
        assert_eq!(leased, 1, "the last one");
    }

    #[test]
    fn only_what_is_looked_up_often_is_leased_and_as_long_as_it_is() {
        let (mut walked, start) = (Walked::default(), Moment::now());
        for nth in 0..4 * OFTEN {
            assert!(!look_up(&mut walked, "rare", InodeId(3), start + nth * PAUSE / OFTEN), "{nth}");
        }
        assert!(!walked.is_walked(InodeId(3), start));
        leased(&mut walked, "dir", DIR, start);
        assert!(walked.is_walked(DIR, start) && !walked.is_walked(DIR, start + PAUSE));
        // The kernel repeats the look-up only after the TTL has expired.
        let times = (1..20).map(|nth| start + nth * TERM);
        assert!(times.into_iter().all(|now| look_up(&mut walked, "dir", DIR, now)));
        assert!(!look_up(&mut walked, "dir", DIR, start + 20 * TERM + PAUSE), "nobody walks there any more");
    }

    #[test]
    fn a_change_waits_for_the_name_that_it_changes_and_then_none_is_leased_for_a_while() {
        let (mut walked, start) = (Walked::default(), Moment::now());
        leased(&mut walked, "dir", DIR, start);
        assert_eq!(walked.take(&[(TOP, name("other")), (DIR, name("dir"))], start), None);
        assert_eq!(walked.take_in(&[DIR], &[TOP], start), None);
        assert!(look_up(&mut walked, "dir", DIR, start), "nobody had to wait");
        assert_eq!(walked.take(&[(TOP, name("dir"))], start), Some(start + TERM));
        assert_eq!(walked.take_in(&[DIR, TOP], &[], start), Some(start + TERM));
        assert!(!look_up(&mut walked, "dir", DIR, start));
        assert!((0..2 * OFTEN).all(|_| !look_up(&mut walked, "another", InodeId(3), start)));
        assert_eq!(walked.take(&[(TOP, name("dir"))], start + TERM), None, "it is over");
        leased(&mut walked, "dir", DIR, start + REST);
        assert_eq!(walked.last(), Some(start + REST + TERM));
    }

    #[test]
    fn under_a_new_name_it_is_leased_when_the_old_one_is_over() {
        let (mut walked, start) = (Walked::default(), Moment::now());
        leased(&mut walked, "dir", DIR, start);
        assert!((0..2 * OFTEN).all(|_| !look_up(&mut walked, "moved", DIR, start)));
        assert_eq!(walked.take(&[(TOP, name("dir"))], start), Some(start + TERM));
        leased(&mut walked, "moved", DIR, start + REST);
        assert_eq!(walked.take(&[(TOP, name("dir"))], start + REST), None);
    }

    #[test]
    fn no_more_directories_are_counted_than_there_is_room_for() {
        let (mut walked, start) = (Walked::default(), Moment::now());
        let fill = |walked: &mut Walked, now| {
            let inodes = 0..2 * WALKED_MAX as u64;
            assert!(inodes.into_iter().all(|inode| !look_up(walked, &inode.to_string(), InodeId(inode), now)));
        };
        fill(&mut walked, start);
        assert_eq!(walked.directories.len(), WALKED_MAX);
        assert!((0..2 * OFTEN).all(|_| !look_up(&mut walked, "late", InodeId(u64::MAX), start)));
        fill(&mut walked, start + PAUSE);
        assert_eq!(walked.directories.len(), WALKED_MAX);
        leased(&mut walked, "late", InodeId(u64::MAX), start + PAUSE + PAUSE);
    }
}
