//! TTLs for names in a directory that a program lists and then examines.
//!
//! A change in such a directory may have to wait for the TTLs to expire. The client therefore grants none while this
//! mount is removing names, as in `rm -r`, or for a while after a change had to wait.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_rpc::Moment;

use super::note;

/// Listed names get a TTL after this many look-ups. Until then, the kernel looks up each name of a listing separately.
const LOOKS: u32 = 16;

/// After this long without a look-up or another listing, the client assumes that the program has finished.
const PAUSE: Duration = Duration::from_secs(1);

/// How long listed names get no TTL after this mount has removed a name, or a change had to wait.
const REST: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Listed {
    /// For each directory, when the kernel's cached names in it expire.
    leased: HashMap<InodeId, Moment>,
    looks: u32,
    looked_at: Option<Moment>,
    rests_until: Option<Moment>,
}

impl Listed {
    /// Counts a successful look-up.
    pub fn looked_up(&mut self, now: Moment) {
        if !self.looking(now) {
            self.looks = 0;
        }
        self.looks = self.looks.saturating_add(1);
        self.looked_at = Some(now);
    }

    /// Records a listing of the directory. Returns whether the kernel may cache its names until `end`.
    pub fn listed(&mut self, directory: InodeId, now: Moment, end: Moment) -> bool {
        let grants_lease = self.looks >= LOOKS
            && self.looking(now)
            && self.rests_until.is_none_or(|until| until <= now)
            && note(&mut self.leased, directory, now, end);
        if grants_lease {
            self.looked_at = Some(now);
        }
        grants_lease
    }

    /// Call before this mount removes names in these directories. Returns when the last cached name in them expires.
    pub fn take_for_removal(&mut self, directories: impl Iterator<Item = InodeId>, now: Moment) -> Option<Moment> {
        self.rests_until = Some(now + REST);
        self.leased_until(directories, now)
    }

    /// As `take_for_removal`, for any change by another client.
    pub fn take_for_others(&mut self, directories: &[InodeId], now: Moment) -> Option<Moment> {
        let last = self.leased_until(directories.iter().copied(), now)?;
        self.rests_until = Some(now + REST);
        Some(last)
    }

    /// When the last cached name expires.
    pub fn last(&self) -> Option<Moment> {
        self.leased.values().copied().max()
    }

    fn looking(&self, now: Moment) -> bool {
        self.looked_at.is_some_and(|at| now.since(at) < PAUSE)
    }

    pub fn leased_until(&self, directories: impl Iterator<Item = InodeId>, now: Moment) -> Option<Moment> {
        directories.filter_map(|directory| self.leased.get(&directory).copied()).filter(|until| *until > now).max()
    }
}

#[cfg(test)]
mod tests {
    use super::super::LEASED_MAX;
    use super::*;

    const DIR: InodeId = InodeId(2);
    const OTHER: InodeId = InodeId(3);
    const TERM: Duration = Duration::from_millis(300);

    fn list(listed: &mut Listed, directory: InodeId, now: Moment) -> bool {
        listed.listed(directory, now, now + TERM)
    }

    fn look(listed: &mut Listed, now: Moment) {
        (0..LOOKS).for_each(|_| listed.looked_up(now));
    }

    #[test]
    fn names_are_leased_to_who_looks_at_them_and_as_long_as_he_does() {
        let (mut listed, start) = (Listed::default(), Moment::now());
        assert!(!list(&mut listed, DIR, start));
        (1..LOOKS).for_each(|_| listed.looked_up(start));
        assert!(!list(&mut listed, DIR, start));
        listed.looked_up(start);
        let mut times = (0..10).map(|nth| start + nth * TERM);
        assert!(times.all(|now| list(&mut listed, DIR, now)));
        assert_eq!(listed.last(), Some(start + 10 * TERM));
        let later = start + 9 * TERM + PAUSE;
        assert!(!list(&mut listed, DIR, later));
        listed.looked_up(later);
        assert!(!list(&mut listed, DIR, later), "one look is not many");
    }

    #[test]
    fn nothing_is_leased_while_names_are_removed() {
        let (mut listed, start) = (Listed::default(), Moment::now());
        look(&mut listed, start);
        assert!(list(&mut listed, DIR, start));
        assert_eq!(listed.take_for_removal([OTHER].into_iter(), start), None);
        let mut times = (0..50).map(|nth| start + nth * REST / 50);
        assert!(times.all(|now| {
            look(&mut listed, now);
            !list(&mut listed, OTHER, now)
        }));
        assert_eq!(listed.take_for_removal([OTHER, DIR].into_iter(), start), Some(start + TERM));
        assert_eq!(listed.take_for_removal([DIR].into_iter(), start + TERM), None, "it is over");
    }

    #[test]
    fn changes_of_others_wait_and_then_nothing_is_leased_for_a_while() {
        let (mut listed, start) = (Listed::default(), Moment::now());
        look(&mut listed, start);
        assert!(list(&mut listed, DIR, start));
        assert_eq!(listed.take_for_others(&[OTHER], start), None);
        assert!(list(&mut listed, OTHER, start), "nobody had to wait");
        assert_eq!(listed.take_for_others(&[OTHER, DIR], start), Some(start + TERM));
        assert!(!list(&mut listed, DIR, start));
        look(&mut listed, start + REST);
        assert!(list(&mut listed, DIR, start + REST));
    }

    #[test]
    fn no_more_directories_are_leased_than_there_is_room_for() {
        let (mut listed, start) = (Listed::default(), Moment::now());
        look(&mut listed, start);
        let leased = (0..LEASED_MAX as u64 + 10).filter(|inode| list(&mut listed, InodeId(*inode), start)).count();
        assert_eq!((leased, listed.leased.len()), (LEASED_MAX, LEASED_MAX));
    }
}
