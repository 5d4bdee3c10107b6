//! Keeps a rename from succeeding on a mount that lost the race for its source.
//!
//! The kernel looks up the source of a rename and then its target. If another mount makes the same rename in between, both
//! names lead to one inode, and the kernel reports success without asking the mount. The mount therefore answers ESTALE
//! when a renaming thread finds an inode that had another name a moment ago. The kernel then resolves both paths again,
//! which is harmless if there was no race.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use dfs_proto::{Attr, FileKind, InodeId};
use parking_lot::Mutex;

/// Slots in each table. An entry is lost when another one takes its slot, and its rename is then unprotected.
const SLOTS: usize = 1 << 15;

/// Longer than the kernel caches a name, and than it takes to resolve two paths again.
const RECENT: Duration = Duration::from_secs(2);

/// Per thread. Only the latest refusals can belong to calls that are still running.
const REFUSALS_MAX: usize = 1024;

/// The hash of a name and its directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place(u64);

impl Place {
    pub fn new(parent: InodeId, name: &OsStr) -> Place {
        let mut hasher = DefaultHasher::new();
        (parent, name).hash(&mut hasher);
        Place(hasher.finish())
    }
}

pub struct Moves(Mutex<Tables>);

struct Tables {
    /// Where the kernel last found an inode, and when.
    by_inode: Vec<Option<(InodeId, Place, Instant)>>,
    /// What the kernel last found under a name.
    by_place: Vec<Option<(Place, InodeId)>>,
    /// By thread. The kernel retries a call only once, so the mount refuses nothing during the retry.
    refusals: HashMap<u32, Refusals>,
}

#[derive(Default)]
struct Refusals {
    /// The refused look-ups, oldest first.
    recent: VecDeque<(InodeId, Place, Instant)>,
    /// The kernel probably has this name cached. It hides the first error, drops its entry and asks again.
    repeated: Option<Place>,
}

fn slot(key: u64) -> usize {
    key as usize % SLOTS
}

impl Tables {
    fn inode_at(&self, place: Place) -> Option<InodeId> {
        self.by_place[slot(place.0)].filter(|(known, _)| *known == place).map(|(_, inode)| inode)
    }

    /// All callers outside the mount's PID namespace are thread 0, so the retry of another one may still be running.
    fn end_retry(&mut self, thread: u32) {
        if thread != 0 {
            self.refusals.remove(&thread);
        }
    }

    /// `None` says that the kernel has no entry for the name.
    fn set(&mut self, place: Place, inode: Option<InodeId>, now: Instant) {
        match inode {
            Some(inode) => {
                self.by_inode[slot(inode.0)] = Some((inode, place, now));
                self.by_place[slot(place.0)] = Some((place, inode));
            }
            None => _ = self.by_place[slot(place.0)].take_if(|(known, _)| *known == place),
        }
    }
}

impl Moves {
    pub fn new() -> Moves {
        Moves(Mutex::new(Tables { by_inode: vec![None; SLOTS], by_place: vec![None; SLOTS], refusals: HashMap::new() }))
    }

    pub fn told(&self, place: Place, inode: InodeId, now: Instant) {
        self.0.lock().set(place, Some(inode), now);
    }

    /// A thread has not found the name, or removes it. Its retry, if any, is over.
    pub fn missing(&self, thread: u32, place: Place) {
        let mut tables = self.0.lock();
        tables.set(place, None, Instant::now());
        tables.end_retry(thread);
    }

    /// A thread has found the name. If it is not the refused one, the kernel had not cached that, and is retrying the call.
    pub fn found(&self, thread: u32, place: Place) {
        if let Some(refusal) = self.0.lock().refusals.get_mut(&thread) {
            refusal.repeated.take_if(|repeated| *repeated != place);
        }
    }

    /// Records a rename by this mount.
    pub fn renamed(&self, thread: u32, from: Place, to: Place, is_exchange: bool, now: Instant) {
        let mut tables = self.0.lock();
        let (moved, other) = (tables.inode_at(from), tables.inode_at(to));
        tables.set(to, moved, now);
        tables.set(from, other.filter(|_| is_exchange), now);
        tables.end_retry(thread);
    }

    pub fn inode_at(&self, place: Place) -> Option<InodeId> {
        self.0.lock().inode_at(place)
    }

    /// Whether the kernel found this inode elsewhere shortly before the look-up `began`. A file with several names can be
    /// in two places without having moved.
    pub fn has_moved(&self, attr: &Attr, place: Place, began: Instant) -> bool {
        let is_elsewhere = |(inode, earlier, at): (InodeId, Place, Instant)| {
            inode == attr.inode && earlier != place && began.saturating_duration_since(at) < RECENT
        };
        (attr.nlink == 1 || attr.kind == FileKind::Directory)
            && self.0.lock().by_inode[slot(attr.inode.0)].is_some_and(is_elsewhere)
    }

    /// Whether to refuse a thread the look-up of an inode that has moved. `is_rename` is false if the mount cannot see the
    /// thread's call. An earlier refusal may then have hit any call, so it counts only for the same inode and name.
    pub fn refuse(
        &self,
        thread: u32,
        is_rename: bool,
        (inode, place): (InodeId, Place),
        is_cached: bool,
        now: Instant,
    ) -> bool {
        let mut tables = self.0.lock();
        tables.refusals.retain(|_, refusals| {
            refusals.recent.retain(|(_, _, at)| now.saturating_duration_since(*at) < RECENT);
            !refusals.recent.is_empty()
        });
        let refusals = tables.refusals.entry(thread).or_default();
        if refusals.recent.iter().any(|(refused, name, _)| is_rename || (*refused, *name) == (inode, place)) {
            return refusals.repeated.take() == Some(place);
        }
        if refusals.recent.len() == REFUSALS_MAX {
            refusals.recent.pop_front();
        }
        refusals.recent.push_back((inode, place, now));
        refusals.repeated = is_cached.then_some(place);
        tables.set(place, None, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::attributes::tests::attr;

    fn place(name: &str) -> Place {
        Place::new(InodeId::ROOT, OsStr::new(name))
    }

    fn found(name: &str) -> (InodeId, Place) {
        (InodeId(name.as_bytes()[0].into()), place(name))
    }

    #[test]
    fn the_retry_of_an_unseen_caller_passes_whatever_the_others_do() {
        let (moves, now) = (Moves::new(), Instant::now());
        assert!(moves.refuse(0, false, found("a"), false, now));
        moves.missing(0, place("b"));
        moves.renamed(0, place("c"), place("d"), false, now);
        assert!(moves.refuse(0, false, found("e"), false, now));
        assert!(!moves.refuse(0, false, found("a"), false, now));
        assert!(moves.refuse(0, false, found("a"), false, now + RECENT));
    }

    #[test]
    fn an_unseen_call_leaves_the_refusal_for_a_rename_of_another_file() {
        let (moves, now) = (Moves::new(), Instant::now());
        assert_eq!(
            ["a", "a", "b", "b"].map(|name| moves.refuse(1, false, found(name), false, now)),
            [true, false, true, false]
        );
    }

    #[test]
    fn only_a_recent_move_by_another_mount_counts() {
        let (moves, file, now) = (Moves::new(), attr(0o644), Instant::now());
        moves.told(place("a"), file.inode, now);
        assert!(moves.has_moved(&file, place("b"), now));
        assert!(!moves.has_moved(&file, place("a"), now) && !moves.has_moved(&file, place("b"), now + RECENT));
        assert!(!moves.has_moved(&Attr { nlink: 2, ..file.clone() }, place("b"), now));
        moves.renamed(1, place("a"), place("b"), false, now);
        assert!(!moves.has_moved(&file, place("b"), now));
        assert_eq!([place("a"), place("b")].map(|place| moves.inode_at(place)), [None, Some(file.inode)]);
    }

    #[test]
    fn one_call_sees_one_error() {
        let (moves, now) = (Moves::new(), Instant::now());
        assert_eq!([(); 3].map(|()| moves.refuse(1, true, found("a"), false, now)), [true, false, false]);
        assert_eq!([(); 3].map(|()| moves.refuse(2, true, found("a"), true, now)), [true, true, false]);
        assert!(!moves.refuse(1, true, found("b"), false, now));
        moves.missing(1, place("c"));
        assert!(moves.refuse(1, true, found("b"), false, now));
    }

    #[test]
    fn a_retry_is_not_refused_if_the_kernel_had_dropped_the_name() {
        let (moves, now) = (Moves::new(), Instant::now());
        for (thread, next, is_refused) in [(1, "a", true), (2, "parent", false)] {
            assert!(moves.refuse(thread, true, found("a"), true, now));
            moves.found(thread, place(next));
            assert_eq!(moves.refuse(thread, true, found("a"), true, now), is_refused);
        }
    }
}
