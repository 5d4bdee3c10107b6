//! Opens files ahead: when a program opens the files of a directory in turn, the reply also opens the next ones. The
//! leader counts them as open, so the client closes those that are not used in time.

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
use crate::error::{Result, unexpected_answer};
use crate::inode::state::FileState;
use crate::mode::OpenMode;

/// A file that was opened ahead is closed after so long. If it loses its name meanwhile it is kept for so much longer.
const KEPT: Duration = Duration::from_secs(1);

/// Files kept at one time: about a kilobyte each.
const KEPT_MAX: usize = 2048;

/// The first time that files of a directory are opened ahead; then twice as many each time, as long as they are wanted.
const FIRST: usize = 4;

/// Of files opened ahead longer ago than this many, half are forgotten.
const WALK_MAX: usize = 128;

/// How often a directory whose files were not wanted is left alone before it is tried again.
const REST: u32 = 64;

/// A larger directory is not looked through for what may be wanted next.
const DIRECTORY_MAX: usize = 4096;

/// Directories in which files were opened; beyond that all begin anew.
const RUNS_MAX: usize = 256;

/// Files of which the directory is known; beyond that all are forgotten. About 2 MiB.
const PARENTS_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct OpenedAhead(Mutex<State>);

#[derive(Default)]
struct State {
    kept: HashMap<InodeId, Kept>,
    /// Where a file has been found. Only a guess of what is wanted next comes of it.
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
    /// Asked for while those before it were wanted one by one, and not with one that was missed.
    on_the_way: bool,
}

/// One file after the other is opened in a directory.
#[derive(Default)]
struct Run {
    /// Opened ahead with the last question, and how many of any have been wanted since.
    opened: usize,
    wanted: usize,
    rest: u32,
}

/// How it went lately, in whatever directories.
#[derive(Default)]
struct Walk {
    opened: usize,
    wanted: usize,
    /// Opened ahead with the last question of a walk; 0 if none goes on.
    last: usize,
    /// How many were wanted since then.
    since: usize,
    /// Somebody asks for what follows.
    is_asked: bool,
}

/// What to open with a file that is wanted.
#[derive(PartialEq, Eq, Debug)]
struct Next {
    directory: InodeId,
    count: usize,
    /// Not only there, but also where somebody comes who goes through a whole tree.
    beyond: bool,
}

impl Walk {
    fn opened(&mut self, count: usize) {
        if self.opened > WALK_MAX {
            (self.opened, self.wanted) = (self.opened / 2, self.wanted / 2);
        }
        self.opened += count;
    }

    /// How many to open ahead if somebody opens all files of one directory after the other: then the first file of the
    /// next is not alone, and few directories have as many as one question can name.
    fn next(&mut self) -> Option<usize> {
        let goes_on = self.opened >= 2 * FIRST && self.wanted * 4 >= self.opened * 3;
        self.last = if goes_on { (2 * self.last).clamp(2 * FIRST, OPEN_AHEAD_MAX) } else { 0 };
        goes_on.then_some(self.last)
    }

    /// How many more to open at once, so that they are here before those of the last question are used up.
    fn due(&mut self) -> Option<usize> {
        let is_due = !self.is_asked && self.last > 0 && 2 * self.since >= self.last;
        if is_due {
            (self.is_asked, self.last) = (true, (2 * self.last).min(OPEN_AHEAD_MAX));
        }
        is_due.then_some(self.last)
    }
}

impl Run {
    /// How many to open with the next file that was not.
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
    /// A file was seen in a directory.
    fn found(&self, directory: InodeId, inode: InodeId) {
        let parents = &mut self.0.lock().parents;
        if parents.len() >= PARENTS_MAX && !parents.contains_key(&inode) {
            parents.clear();
        }
        parents.insert(inode, directory);
    }

    /// A file is about to be opened that was not opened ahead: where it is, and how many more to open there. Nothing of
    /// the first file of a directory, unless others were just gone through, and of one whose files were not wanted.
    fn missed(&self, inode: InodeId) -> Option<Next> {
        let State { kept, parents, runs, walk } = &mut *self.0.lock();
        let directory = *parents.get(&inode)?;
        if runs.len() >= RUNS_MAX && !runs.contains_key(&directory) {
            runs.clear();
        }
        let room = KEPT_MAX.saturating_sub(kept.len());
        // Whoever reads here and there in one directory is not on a walk, though another program may be.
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

    /// The file was opened ahead, and wanted: what to open now, if somebody is on a walk and few are left.
    fn due(&self, inode: InodeId) -> Option<Next> {
        let State { kept, parents, walk, .. } = &mut *self.0.lock();
        let directory = *parents.get(&inode)?;
        let room = KEPT_MAX.saturating_sub(kept.len());
        let count = if room < OPEN_AHEAD_MAX { None } else { walk.due() };
        count.map(|count| Next { directory, count, beyond: true })
    }

    /// What was `due` has been asked for. A walk on which nothing came of it is over.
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

    /// What was opened ahead for this caller. It stays: it may be wanted again, and who takes it is not counted as
    /// having it open yet.
    fn get(&self, inode: InodeId, caller: &Caller, session: SessionId, now: Moment) -> Option<OpenedFile> {
        let State { kept, runs, walk, .. } = &mut *self.0.lock();
        let found = kept.get_mut(&inode)?;
        if found.caller != *caller || found.file.grant.session != session || found.until <= now {
            return None;
        }
        if !std::mem::replace(&mut found.wanted, true) {
            if found.on_the_way {
                // Not before: the last ones of a walk are never wanted, and that says nothing of the next.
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

    /// Forgets those whose time is over.
    fn end(&self, inodes: &[InodeId], now: Moment) -> Vec<InodeId> {
        let kept = &mut self.0.lock().kept;
        let over = |inode: &&InodeId| kept.get(inode).is_some_and(|kept| kept.until <= now);
        let over: Vec<InodeId> = inodes.iter().filter(over).copied().collect();
        over.iter().for_each(|inode| drop(kept.remove(inode)));
        over
    }
}

impl Client {
    /// What a name in a directory leads to has been told.
    pub(crate) fn found(&self, directory: InodeId, attr: &Attr) {
        if attr.kind == FileKind::File {
            self.ahead.found(directory, attr.inode);
        }
    }

    /// A handle on a file that was opened ahead or earlier, if the leader would answer now what it answered then.
    pub(crate) fn open_from_ahead(self: &Arc<Self>, caller: &Caller, inode: InodeId, mode: OpenMode) -> Option<Handle> {
        // The leader is not told that it is closed while this lives.
        let _opening = self.try_opening(inode)?;
        let session = self.sessions.current()?;
        let now = Moment::now();
        let prefetched = self.ahead.get(inode, caller, session.id(), now);
        let OpenedFile { attr, grant, front } =
            self.cached_opens.get(inode, caller, session.id(), false).or(prefetched)?;
        if self.files.get(inode).is_some_and(|file| !file.inner.lock().writes.is_empty()) {
            return None;
        }
        let attr = self.watch.unchanged(&attr, now)?;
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
        let cached = self.private.holds(file.inode).then(|| self.cached_opens.get(file.inode, caller, session, true));
        let OpenedFile { grant, front, .. } = prefetched.or(cached.flatten())?;
        file.inner.lock().prove(grant.clone());
        self.learn_front(file, front);
        self.open_more(caller, file.inode);
        Some(grant)
    }

    /// Opens a file for reading, and those with it that are probably wanted next.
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
        // What the leader has noted and did not give is closed again by this.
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

    /// Opens what probably comes behind a file that is open. Returns whether there was anything that could be had.
    async fn open_behind(self: &Arc<Self>, caller: &Caller, inode: InodeId, next: Next) -> bool {
        let directory = next.directory;
        let next = self.next_files(inode, next).into_iter();
        let opening: Vec<_> = next.filter_map(|inode| self.try_opening(inode)).collect();
        let Some(_opening) = self.try_opening(inode).filter(|_| !opening.is_empty()) else { return false };
        // The open one is asked for once more: what is wrong with one of the others must not be in the way of the rest.
        let Ok((_, others)) = self.open_together(caller, inode, &opening).await else { return false };
        let found = !others.is_empty();
        self.keep_open(caller, directory, others, true);
        found
    }

    /// Has the leader open a file for reading, and others with it; those of them that can be had.
    async fn open_together(
        self: &Arc<Self>,
        caller: &Caller,
        inode: InodeId,
        others: &[Opening],
    ) -> Result<(OpenedFile, Vec<OpenedFile>)> {
        let others = others.iter().map(|opening| opening.inode).collect();
        match self.query(caller, Query::OpenAhead { inode, others }).await? {
            Answer::OpenedAhead { opened, others } => {
                others.iter().chain([&opened]).for_each(|file| self.cache_open(caller, file));
                self.note_opened_ahead(&others);
                Ok((opened, others))
            }
            _ => Err(unexpected_answer("OpenAhead")),
        }
    }

    /// Keeps files that the leader has opened for whoever may want them soon.
    fn keep_open(self: &Arc<Self>, caller: &Caller, directory: InodeId, files: Vec<OpenedFile>, on_the_way: bool) {
        let inodes: Vec<InodeId> = files.iter().map(|file| file.attr.inode).collect();
        self.ahead.keep(directory, caller, files, Moment::now() + KEPT, on_the_way);
        let client = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(KEPT).await;
            if let Some(client) = client.upgrade() {
                let over = client.ahead.end(&inodes, Moment::now());
                over.into_iter().for_each(|inode| client.holding.closed(inode));
            }
        });
    }

    async fn open_alone(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<OpenedFile> {
        match self.query(caller, Query::Open { inode, read: true, write: false }).await? {
            Answer::Opened(opened) => {
                self.cache_open(caller, &opened);
                Ok(opened)
            }
            _ => Err(unexpected_answer("Open")),
        }
    }

    /// Files that are known and not open here, those first that were made next after this one: most programs go through
    /// a directory, and through a tree, in the order in which it was filled.
    fn next_files(&self, inode: InodeId, Next { directory, count, beyond }: Next) -> Vec<InodeId> {
        let mut next = match self.private.holds(directory) {
            true => self.private.files_in(directory, DIRECTORY_MAX),
            false => self.watch.known_files(directory, DIRECTORY_MAX),
        };
        next.retain(|other| *other > inode);
        next.sort_unstable();
        if beyond {
            // A tree that is copied or unpacked gets its numbers in a row, with some for directories among them.
            let numbers = (inode.0 + 1..).take(2 * count).map(InodeId);
            let is_file = |inode: InodeId| self.private.attr(inode).is_some_and(|attr| attr.kind == FileKind::File);
            let files = numbers.filter(|other| self.watch.knows_file(*other) || is_file(*other));
            let files: Vec<_> = files.filter(|other| next.binary_search(other).is_err()).collect();
            next.extend(files);
        }
        next.into_iter().filter(|other| self.is_unused(*other)).take(count).collect()
    }

    fn is_unused(&self, inode: InodeId) -> bool {
        let is_cached = self.cached_opens.has_reply(inode) && self.private.holds(inode);
        !is_cached
            && !self.holds(inode)
            && !self.holding.is_opening(inode)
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
                // Again and again counts once.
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
        // Which of them, wanted one after the other, has more opened, and how many.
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
