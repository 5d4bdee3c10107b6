//! Opens files ahead: when a program opens the files of a directory in turn, the reply also opens the next ones. The
//! leader counts them as open, so the client closes those that are not used in time.
//!
//! A *run* is such a series of opens in one directory, and a *walk* continues across directories.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::OPEN_AHEAD_MAX;
use dfs_proto::msg::meta::{Answer, OpenedFile, Query};
use dfs_proto::{Attr, Caller, FileKind, Grant, InodeId, SessionId};
use dfs_rpc::Moment;
use parking_lot::Mutex;

use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::open::tracking::Opening;
use crate::error::{Result, expect_reply, unexpected_answer};
use crate::inode::state::FileState;
use crate::mode::OpenMode;

/// A file that was opened ahead is closed after this long. If it is unlinked meanwhile, its deletion is delayed by as
/// much.
const KEPT: Duration = Duration::from_secs(1);

/// The most files that are open ahead at one time. Each takes about a kilobyte.
const KEPT_MAX: usize = 2048;

/// The number of files that are first opened ahead in a directory. It doubles each time while the program uses them.
const FIRST: usize = 4;

/// A walk's counts are halved when it has opened more files than this, so that recent opens weigh more.
const WALK_MAX: usize = 128;

/// After a directory's files went unused, this many opens pass before the client opens ahead there again.
const REST: u32 = 64;

/// The client does not search a larger directory for files to open ahead.
const DIRECTORY_MAX: usize = 4096;

/// The most directories with a run. Beyond this number, all runs are reset.
const RUNS_MAX: usize = 256;

/// The most files whose directory is recorded, about 2 MiB. Beyond this number, the table is cleared.
const PARENTS_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct OpenedAhead(Mutex<State>);

#[derive(Default)]
struct State {
    kept: HashMap<InodeId, Kept>,
    /// The directory in which each file was found. It serves only to predict the next opens.
    parents: HashMap<InodeId, InodeId>,
    /// By directory.
    runs: HashMap<InodeId, Run>,
    walk: Walk,
}

struct Kept {
    file: OpenedFile,
    caller: Caller,
    directory: InodeId,
    until: Moment,
    wanted: bool,
    /// The file was opened in the background while earlier ones were being used, and not together with a miss.
    on_the_way: bool,
}

/// The state of sequential opens in one directory.
#[derive(Default)]
struct Run {
    /// The number of files that the last request opened ahead. `wanted` counts the files used since then.
    opened: usize,
    wanted: usize,
    rest: u32,
}

/// How many of the files that were recently opened ahead were used, over all directories.
#[derive(Default)]
struct Walk {
    opened: usize,
    wanted: usize,
    /// The number of files that the walk's last request opened ahead, or 0 if there is no walk.
    last: usize,
    /// The number of files used since that request.
    since: usize,
    /// Whether a request for the next files is in flight.
    is_asked: bool,
}

/// Which files to open together with a requested file.
#[derive(PartialEq, Eq, Debug)]
struct Next {
    directory: InodeId,
    count: usize,
    /// Whether to include files outside the directory that a walk of the whole tree would reach.
    beyond: bool,
}

impl Walk {
    fn opened(&mut self, count: usize) {
        if self.opened > WALK_MAX {
            (self.opened, self.wanted) = (self.opened / 2, self.wanted / 2);
        }
        self.opened += count;
    }

    /// How many files to open ahead if a program opens all files of one directory after another. The first file of the
    /// next directory then also brings others, because few directories have enough files to fill a request.
    fn next(&mut self) -> Option<usize> {
        let goes_on = self.opened >= 2 * FIRST && self.wanted * 4 >= self.opened * 3;
        self.last = if goes_on { (2 * self.last).clamp(2 * FIRST, OPEN_AHEAD_MAX) } else { 0 };
        goes_on.then_some(self.last)
    }

    /// How many more files to open now, so that they arrive before those of the last request are used up.
    fn due(&mut self) -> Option<usize> {
        let is_due = !self.is_asked && self.last > 0 && 2 * self.since >= self.last;
        if is_due {
            (self.is_asked, self.last) = (true, (2 * self.last).min(OPEN_AHEAD_MAX));
        }
        is_due.then_some(self.last)
    }
}

impl Run {
    /// How many files to open ahead at the next miss.
    fn next(&mut self) -> usize {
        if self.rest > 0 {
            self.rest -= 1;
            return 0;
        }
        let next = match self.opened {
            0 => FIRST,
            opened if self.wanted * 2 >= opened => (opened * 2).min(OPEN_AHEAD_MAX),
            opened => opened / 2,
        };
        *self = Run { opened: next, wanted: 0, rest: if next == 0 { REST } else { 0 } };
        next
    }
}

impl OpenedAhead {
    /// Records the directory in which a file was found.
    fn found(&self, directory: InodeId, inode: InodeId) {
        let parents = &mut self.0.lock().parents;
        if parents.len() >= PARENTS_MAX && !parents.contains_key(&inode) {
            parents.clear();
        }
        parents.insert(inode, directory);
    }

    /// Handles the open of a file that was not opened ahead. Returns its directory and how many more files to open.
    /// Returns `None` for the first file of a directory outside a walk, and in a directory whose files went unused.
    fn missed(&self, inode: InodeId) -> Option<Next> {
        let State { kept, parents, runs, walk } = &mut *self.0.lock();
        let directory = *parents.get(&inode)?;
        if runs.len() >= RUNS_MAX && !runs.contains_key(&directory) {
            runs.clear();
        }
        let room = KEPT_MAX.saturating_sub(kept.len());
        // Random opens in one directory are not part of a walk, although another program may be on one.
        let rests = runs.get(&directory).is_some_and(|run| run.rest > 0);
        let of_walk = if rests { None } else { walk.next() };
        let of_run = match runs.get_mut(&directory) {
            Some(run) => run.next(),
            None => {
                runs.insert(directory, Run::default());
                0
            }
        };
        let count = of_run.max(of_walk.unwrap_or(0)).min(room);
        Some(Next { directory, count, beyond: of_walk.is_some() }).filter(|next| next.count > 0)
    }

    /// Handles the use of a file that was opened ahead. Returns what to open now, if a walk is running out of files.
    fn due(&self, inode: InodeId) -> Option<Next> {
        let State { kept, parents, walk, .. } = &mut *self.0.lock();
        let directory = *parents.get(&inode)?;
        let room = KEPT_MAX.saturating_sub(kept.len());
        let count = if room < OPEN_AHEAD_MAX { None } else { walk.due() };
        count.map(|count| Next { directory, count, beyond: true })
    }

    /// Records the end of the request that `due` called for. The walk ends if the request found no files.
    fn asked(&self, found: bool) {
        let walk = &mut self.0.lock().walk;
        walk.is_asked = false;
        if !found {
            walk.last = 0;
        }
    }

    fn keep(&self, directory: InodeId, caller: &Caller, files: Vec<OpenedFile>, until: Moment, on_the_way: bool) {
        let State { kept, walk, .. } = &mut *self.0.lock();
        walk.since = 0;
        if !on_the_way {
            walk.opened(files.len());
        }
        for file in files {
            let inode = file.attr.inode;
            kept.insert(inode, Kept { file, caller: caller.clone(), directory, until, wanted: false, on_the_way });
        }
    }

    /// The file, if it was opened ahead for this caller. The entry stays, because the file may be opened again, and
    /// because the caller does not count as having it open yet.
    fn get(&self, inode: InodeId, caller: &Caller, session: SessionId, now: Moment) -> Option<OpenedFile> {
        let State { kept, runs, walk, .. } = &mut *self.0.lock();
        let found = kept.get_mut(&inode)?;
        if found.caller != *caller || found.file.grant.session != session || found.until <= now {
            return None;
        }
        if !std::mem::replace(&mut found.wanted, true) {
            if found.on_the_way {
                // Count the file only now. The last files of a walk are never used, which says nothing about the next
                // walk.
                walk.opened(1);
            }
            walk.wanted += 1;
            walk.since += 1;
            if let Some(run) = runs.get_mut(&found.directory) {
                run.wanted += 1;
            }
        }
        Some(found.file.clone())
    }

    pub fn holds(&self, inode: InodeId) -> bool {
        self.0.lock().kept.contains_key(&inode)
    }

    pub fn inodes(&self) -> Vec<InodeId> {
        self.0.lock().kept.keys().copied().collect()
    }

    /// Forgets these files, and returns those that were kept.
    pub fn remove(&self, inodes: &[InodeId]) -> Vec<InodeId> {
        let kept = &mut self.0.lock().kept;
        inodes.iter().copied().filter(|inode| kept.remove(inode).is_some()).collect()
    }

    /// Removes those of these files that have expired, and returns them.
    fn end(&self, inodes: &[InodeId], now: Moment) -> Vec<InodeId> {
        let kept = &mut self.0.lock().kept;
        let over = |inode: &&InodeId| kept.get(inode).is_some_and(|kept| kept.until <= now);
        let over: Vec<InodeId> = inodes.iter().filter(over).copied().collect();
        over.iter().for_each(|inode| drop(kept.remove(inode)));
        over
    }
}

impl Client {
    /// Records an entry that a look-up or a listing has returned.
    pub(crate) fn found(&self, directory: InodeId, attr: &Attr) {
        if attr.kind == FileKind::File {
            self.ahead.found(directory, attr.inode);
        }
    }

    /// A handle on a file that was opened ahead or earlier, if the leader would answer now what it answered then.
    pub(crate) fn open_from_ahead(self: &Arc<Self>, caller: &Caller, inode: InodeId, mode: OpenMode) -> Option<Handle> {
        // While this guard lives, the client does not report the file as closed.
        let _opening = self.try_opening(inode)?;
        let session = self.sessions.current()?;
        let now = Moment::now();
        let prefetched = self.ahead.get(inode, caller, session.id(), now);
        let OpenedFile { attr, grant, front } =
            self.cached_opens.get(inode, caller, session.id(), false).or(prefetched)?;
        if self.files.get(inode).is_some_and(|file| !file.inner.lock().writes.is_empty()) {
            return None;
        }
        let attr = self.cache.unchanged(&attr, now)?;
        let handle = self.opened(caller, &attr, &grant, mode);
        self.learn_front(&handle.file, front);
        self.open_more(caller, inode);
        Some(handle)
    }

    /// The grant of a file that is open here without one, if it was opened ahead.
    pub(crate) fn grant_from_ahead(
        self: &Arc<Self>,
        file: &FileState,
        caller: &Caller,
        session: SessionId,
    ) -> Option<Grant> {
        let prefetched = self.ahead.get(file.inode, caller, session, Moment::now());
        // The client knows the version of a delegated file, and `learn_front` ignores the extents of an older one.
        let cached = self.delegated.holds(file.inode).then(|| self.cached_opens.get(file.inode, caller, session, true));
        let OpenedFile { grant, front, .. } = prefetched.or(cached.flatten())?;
        file.inner.lock().prove(grant.clone());
        self.learn_front(file, front);
        self.open_more(caller, file.inode);
        Some(grant)
    }

    /// Opens a file for reading, together with those that the program will probably open next.
    pub(crate) async fn open_with_next(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<OpenedFile> {
        let Some(directory) = self.ahead.0.lock().parents.get(&inode).copied() else {
            return self.open_alone(caller, inode).await;
        };
        let next = self.ahead.missed(inode);
        let is_walk = next.as_ref().is_some_and(|next| next.beyond);
        let in_order = next.map(|next| self.next_files(inode, next)).unwrap_or_default();
        let mut opening: Vec<_> = in_order.iter().filter_map(|inode| self.try_opening(*inode)).collect();
        if (!is_walk || in_order.len() < 2 * FIRST) && Box::pin(self.continue_scan(caller, directory, inode)).await {
            opening.extend(self.take_listed(OPEN_AHEAD_MAX - opening.len()));
        }
        if opening.is_empty() {
            return self.open_alone(caller, inode).await;
        }
        let (opened, mut others) = self.open_together(caller, inode, &opening).await?;
        // The files of a scan say nothing about the order in which the program reads.
        others.retain(|other| in_order.contains(&other.attr.inode));
        self.keep_open(caller, directory, others, false);
        // This closes the files that the leader has recorded as open but did not return.
        drop(opening);
        Ok(opened)
    }

    /// Begins to open the next files that the scan has listed.
    fn take_listed(self: &Arc<Self>, count: usize) -> Vec<Opening> {
        let listed = std::iter::from_fn(|| self.next_of_scan()).filter(|other| self.is_unused(*other));
        listed.filter_map(|other| self.try_opening(other)).take(count).collect()
    }

    /// Opens the next files of a walk or a scan in the background, so that no program waits for them.
    fn open_more(self: &Arc<Self>, caller: &Caller, inode: InodeId) {
        let of_walk = self.ahead.due(inode);
        if of_walk.is_none() && !self.cached_opens.begin_batch() {
            return;
        }
        let (client, caller) = (self.clone(), caller.clone());
        tokio::spawn(async move {
            match of_walk {
                Some(next) => {
                    let found = client.open_behind(&caller, inode, next).await;
                    client.ahead.asked(found);
                }
                None => {
                    client.open_batch_of_scan(&caller, inode).await;
                    client.cached_opens.end_batch();
                }
            }
        });
    }

    /// As in `open_behind`, the request names a file that the caller has opened. After a failure, the files are opened
    /// when a program needs them.
    async fn open_batch_of_scan(self: &Arc<Self>, caller: &Caller, inode: InodeId) {
        let Some(_opening) = self.try_opening(inode) else { return };
        let others = self.take_listed(OPEN_AHEAD_MAX);
        if !others.is_empty() {
            let _ = self.open_together(caller, inode, &others).await;
        }
    }

    /// Opens the files that probably follow an open file. Returns whether it got any.
    async fn open_behind(self: &Arc<Self>, caller: &Caller, inode: InodeId, next: Next) -> bool {
        let directory = next.directory;
        let next = self.next_files(inode, next).into_iter();
        let opening: Vec<_> = next.filter_map(|inode| self.try_opening(inode)).collect();
        let Some(_opening) = self.try_opening(inode).filter(|_| !opening.is_empty()) else { return false };
        // The request names the open file again as its main file, so that an error with one of the others does not fail
        // the rest.
        let Ok((_, others)) = self.open_together(caller, inode, &opening).await else { return false };
        let found = !others.is_empty();
        self.keep_open(caller, directory, others, true);
        found
    }

    /// Asks the leader to open a file for reading together with others. The result has those of the others that it
    /// could open.
    async fn open_together(
        self: &Arc<Self>,
        caller: &Caller,
        inode: InodeId,
        others: &[Opening],
    ) -> Result<(OpenedFile, Vec<OpenedFile>)> {
        let others = others.iter().map(|opening| opening.inode).collect();
        let Answer::OpenedAhead { opened, others } = self.query(caller, Query::OpenAhead { inode, others }).await?
        else {
            return Err(unexpected_answer("OpenAhead"));
        };
        others.iter().chain([&opened]).for_each(|file| self.cache_open(caller, file));
        self.note_opened_ahead(&others);
        Ok((opened, others))
    }

    /// Keeps files that the leader has opened, for a program that may need them soon.
    fn keep_open(self: &Arc<Self>, caller: &Caller, directory: InodeId, files: Vec<OpenedFile>, on_the_way: bool) {
        let inodes: Vec<InodeId> = files.iter().map(|file| file.attr.inode).collect();
        self.ahead.keep(directory, caller, files, Moment::now() + KEPT, on_the_way);
        let client = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(KEPT).await;
            if let Some(client) = client.upgrade() {
                let over = client.ahead.end(&inodes, Moment::now());
                over.into_iter().for_each(|inode| client.open_files.closed(inode));
            }
        });
    }

    async fn open_alone(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<OpenedFile> {
        let reply = self.query(caller, Query::Open { inode, read: true, write: false }).await?;
        expect_reply!(reply, Answer::Opened(opened) => opened, "Open").inspect(|opened| self.cache_open(caller, opened))
    }

    /// Known files that are not open here, beginning with those that were created next after this one. Most programs
    /// traverse a directory or a tree in the order in which it was filled.
    fn next_files(&self, inode: InodeId, Next { directory, count, beyond }: Next) -> Vec<InodeId> {
        let mut next = match self.delegated.holds(directory) {
            true => self.delegated.files_in(directory, DIRECTORY_MAX),
            false => self.cache.known_files(directory, DIRECTORY_MAX),
        };
        next.retain(|other| *other > inode);
        next.sort_unstable();
        if beyond {
            // A tree that is copied or unpacked gets consecutive inode numbers, some of which belong to directories.
            let numbers = (inode.0 + 1..).take(2 * count).map(InodeId);
            let is_file = |inode: InodeId| self.delegated.attr(inode).is_some_and(|attr| attr.kind == FileKind::File);
            let files = numbers.filter(|other| self.cache.knows_file(*other) || is_file(*other));
            let files: Vec<_> = files.filter(|other| next.binary_search(other).is_err()).collect();
            next.extend(files);
        }
        next.into_iter().filter(|other| self.is_unused(*other)).take(count).collect()
    }

    fn is_unused(&self, inode: InodeId) -> bool {
        let is_cached = self.cached_opens.has_reply(inode) && self.delegated.holds(inode);
        !is_cached
            && !self.holds(inode)
            && !self.open_files.is_opening(inode)
            && self.files.get(inode).is_none_or(|file| file.inner.lock().writes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeId = InodeId(1);
    const SESSION: SessionId = SessionId(5);

    fn file(inode: u64) -> OpenedFile {
        let inode = InodeId(inode);
        let grant = Grant { inode, session: SESSION, read: true, write: false, key: 1, mac: [0; 32] };
        OpenedFile { attr: crate::inode::test_attr(inode), grant, front: None }
    }

    fn at(ms: u64) -> Moment {
        Moment::from_boot(Duration::from_millis(ms))
    }

    #[test]
    fn more_are_opened_ahead_as_long_as_they_are_wanted() {
        let ahead = OpenedAhead::default();
        (1..999).for_each(|inode| ahead.found(DIR, InodeId(inode)));
        assert_eq!(ahead.missed(InodeId(5000)), None, "nobody knows where it is");
        assert_eq!(ahead.missed(InodeId(1)), None, "the first of its directory");
        let mut next = 2;
        let mut counts = Vec::new();
        for wanted in [true, true, true, true, true, true, false, false] {
            let Next { directory, count, .. } = ahead.missed(InodeId(next)).unwrap();
            assert_eq!(directory, DIR);
            ahead.keep(DIR, &Caller::ROOT, (next + 1..=next + count as u64).map(file).collect(), at(1000), false);
            for inode in next + 1..=next + count as u64 {
                // Repeated opens count once.
                (0..3).for_each(|_| {
                    assert!(!wanted || ahead.get(InodeId(inode), &Caller::ROOT, SESSION, at(1)).is_some())
                });
            }
            next += count as u64 + 1;
            counts.push(count);
        }
        assert_eq!(counts, [4, 8, 16, 32, OPEN_AHEAD_MAX, OPEN_AHEAD_MAX, OPEN_AHEAD_MAX, OPEN_AHEAD_MAX / 2]);
    }

    #[test]
    fn whoever_goes_from_directory_to_directory_finds_files_opened_in_the_next() {
        let ahead = OpenedAhead::default();
        let opened = |directory: u64, wanted: bool| {
            let first = 100 * directory;
            (first..first + 10).for_each(|inode| ahead.found(InodeId(directory), InodeId(inode)));
            let next = ahead.missed(InodeId(first));
            assert!(next.as_ref().is_none_or(|next| next.beyond));
            let count = next.map_or(0, |next| next.count);
            let others = (first + 1..=first + count.max(5) as u64).map(file).collect();
            ahead.keep(InodeId(directory), &Caller::ROOT, others, at(1000), false);
            for inode in first + 1..=first + 5 {
                assert!(!wanted || ahead.get(InodeId(inode), &Caller::ROOT, SESSION, at(1)).is_some());
            }
            count
        };
        assert_eq!([opened(1, true), opened(2, true), opened(3, true)], [0, 0, 2 * FIRST]);
        assert_eq!([opened(4, false), opened(5, false), opened(6, false)], [4 * FIRST, 0, 0]);
    }

    #[test]
    fn on_a_walk_the_next_are_asked_for_before_the_last_is_used_up() {
        let ahead = OpenedAhead::default();
        (1..999).for_each(|inode| ahead.found(DIR, InodeId(inode)));
        let keep = |inodes: std::ops::Range<u64>, on_the_way| {
            ahead.keep(DIR, &Caller::ROOT, inodes.map(file).collect(), at(1000), on_the_way);
        };
        // Uses the files in turn. Returns those that trigger a further request, each with its size.
        let due = |inodes: std::ops::Range<u64>| -> Vec<(u64, usize)> {
            let wanted = inodes.map(InodeId).filter(|inode| {
                ahead.get(*inode, &Caller::ROOT, SESSION, at(1)).expect("it was opened ahead").attr.inode == *inode
            });
            wanted.filter_map(|inode| Some((inode.0, ahead.due(inode)?.count))).collect()
        };
        assert_eq!(ahead.missed(InodeId(1)), None);
        keep(2..10, false);
        assert_eq!(due(2..10), [], "nobody knows yet that it is a walk");
        assert_eq!(ahead.missed(InodeId(10)).map(|next| next.count), Some(2 * FIRST));
        keep(11..19, false);
        assert_eq!(due(11..19), [(14, 4 * FIRST)], "and once");
        keep(19..35, true);
        ahead.asked(true);
        assert_eq!(due(19..35), [(26, 8 * FIRST)]);
        ahead.asked(false);
        keep(35..67, true);
        assert_eq!(due(35..67), [], "nothing came of it: the walk is over");
    }

    #[test]
    fn a_directory_whose_files_are_not_wanted_is_left_alone_for_a_while() {
        let ahead = OpenedAhead::default();
        ahead.found(DIR, InodeId(1));
        let counts: Vec<usize> =
            (0..5 + REST as usize).map(|_| ahead.missed(InodeId(1)).map_or(0, |next| next.count)).collect();
        let tried = [0, FIRST, FIRST / 2, FIRST / 4];
        assert_eq!(counts[..4], tried);
        assert!(counts[4..].iter().all(|count| *count == 0));
        assert_eq!(ahead.missed(InodeId(1)), Some(Next { directory: DIR, count: FIRST, beyond: false }));
    }

    #[test]
    fn what_is_kept_is_for_its_caller_and_session_and_for_a_while() {
        let ahead = OpenedAhead::default();
        let (mine, other) = (Caller::ROOT, Caller { uid: 7, ..Caller::ROOT });
        ahead.keep(DIR, &mine, vec![file(2), file(3)], at(1000), false);
        let is_open = |inode, caller, session, ms| ahead.get(InodeId(inode), caller, session, at(ms)).is_some();
        assert!(is_open(2, &mine, SESSION, 999));
        assert!(
            !is_open(2, &other, SESSION, 1) && !is_open(2, &mine, SessionId(6), 1) && !is_open(2, &mine, SESSION, 1000)
        );
        assert!(!is_open(4, &mine, SESSION, 1));
        ahead.keep(DIR, &mine, vec![file(3)], at(1500), false);
        assert_eq!(ahead.end(&[InodeId(2), InodeId(3)], at(1000)), [InodeId(2)], "the other was opened anew since");
        assert!(!ahead.holds(InodeId(2)) && ahead.inodes() == [InodeId(3)]);
    }

    #[test]
    fn everything_is_bounded() {
        let ahead = OpenedAhead::default();
        for inode in 0..2 * PARENTS_MAX as u64 {
            ahead.found(InodeId(inode), InodeId(inode));
            ahead.missed(InodeId(inode));
        }
        assert!({
            let state = ahead.0.lock();
            state.parents.len() <= PARENTS_MAX && state.runs.len() <= RUNS_MAX
        });
        let last = InodeId(2 * PARENTS_MAX as u64 - 1);
        ahead.keep(DIR, &Caller::ROOT, (0..KEPT_MAX as u64 - 3).map(file).collect(), at(1), false);
        assert_eq!(ahead.missed(last).map(|next| next.count), Some(3), "as many as there is room for");
    }
}
