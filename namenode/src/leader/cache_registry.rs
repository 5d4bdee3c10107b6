//! Tracks which sessions cache which inodes, and invalidates those caches before any other client sees a change.
//!
//! A session that watches an inode may answer from its cache until it gets an invalidation for the inode or its cache
//! lease expires. A change becomes visible in three steps. First the leader records that each watching session owes an
//! acknowledgement, which the code calls a debt. Then it writes the rows, and then it sends the invalidations. Until
//! every debt is acknowledged or its lease has expired, the leader neither acknowledges the change nor answers a query
//! about the inode. So no client sees the new state while another still sees the old one.
//!
//! A cache lease never outlasts the leader lease. A new leader therefore has nothing to invalidate: all cache leases of
//! its predecessor have expired before it can be elected.

mod crowds;
mod index;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use dfs_proto::limits::REVOKED_MAX;
use dfs_proto::msg::caching::{InvalidateInodes, Invalidation};
use dfs_proto::{InodeId, RequestId, SessionId};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::ANSWER_DEADLINE;
use crowds::Crowds;
use index::{Aspects, Index};

/// The most inodes that one session may watch. A session that asks for more loses its stream, and starts again with an
/// empty cache.
const REGISTERED_MAX: usize = 1 << 18;
/// The inodes that all sessions watch may take this share of the machine's memory, at about 100 bytes each. When a
/// session asks for more, idle sessions lose their caches; if there are none, that session does.
const MEMORY_PER_REGISTRATION: u64 = 16 * 100;
/// The limit on a small machine.
const REGISTERED_BY_ALL_MIN: usize = 1 << 21;
/// Waiting requests are divided by the session that they wait for, so that an answer wakes only a few.
const WAITING_GROUPS: usize = 1024;
/// The most invalidations queued for one session. A session that does not keep up loses its stream, and with it its
/// cache.
const QUEUE: usize = 256;
/// The number of debts at which the settled ones are removed.
const SWEEP_AT: usize = 1024;

/// How long a removal or a delegation waits for a session to close its cached opens. It is correct without that.
const CLOSE_WAIT: Duration = Duration::from_millis(200);

pub struct CacheRegistry {
    table: Mutex<Table>,
    /// Notified when a session of this group acknowledges an invalidation or is removed.
    progress: Vec<Notify>,
    /// The most inodes that all sessions together may watch.
    registered_max: usize,
}

impl Default for CacheRegistry {
    fn default() -> Self {
        let machine = rustix::system::sysinfo();
        let registered_max = (machine.totalram * u64::from(machine.mem_unit) / MEMORY_PER_REGISTRATION) as usize;
        let progress = (0..WAITING_GROUPS).map(|_| Notify::new()).collect();
        CacheRegistry { table: Mutex::default(), progress, registered_max: registered_max.max(REGISTERED_BY_ALL_MIN) }
    }
}

#[derive(Default)]
struct Table {
    last_stream: u64,
    cache_streams: HashMap<SessionId, CacheStream>,
    registered: Index,
    crowds: Crowds,
    /// The inodes whose rows are being written. A reader cannot know whether it gets the old or the new state.
    writing: HashSet<InodeId>,
    /// Incremented before and after rows are written.
    writes: u64,
    /// The debts that must be settled before a query about the inode is answered. Each session has at most one open
    /// debt for an inode.
    by_inode: HashMap<InodeId, Vec<Debt>>,
    /// What each request must wait for before it is answered, and which inodes its own session must invalidate. An
    /// entry is kept until the request is answered.
    by_request: HashMap<RequestId, Consequence>,
    /// Invalidations that must not overtake those for the rows that are being written.
    deferred: Notices,
    sweep_at: usize,
}

/// One session's cache stream.
struct CacheStream {
    number: u64,
    /// `None` once the stream is broken. The session may not have noticed, and the leader cannot tell it.
    invalidations: Option<mpsc::Sender<Invalidation>>,
    /// The end of the session's cache lease.
    valid_until: Moment,
    sent: u64,
    done: u64,
    /// When the session last sent anything on the stream.
    heard: Moment,
    /// The unanswered requests to close files, and when the leader stops waiting for them.
    closing: Option<(usize, Moment)>,
}

/// A session's outstanding acknowledgement of an invalidation. It lapses when the session's cache lease expires.
#[derive(Clone, Copy, Debug)]
struct Debt {
    session: SessionId,
    cache_stream: u64,
    number: u64,
    since: Moment,
    until: Moment,
}

impl Debt {
    fn is_owed(&self, cache_streams: &HashMap<SessionId, CacheStream>, now: Moment) -> bool {
        now < self.until
            && cache_streams
                .get(&self.session)
                .is_none_or(|cache_stream| cache_stream.number != self.cache_stream || cache_stream.done < self.number)
    }
}

/// What must happen before the leader answers a request that has made a change.
#[derive(Debug)]
struct Consequence {
    at: Moment,
    /// The inodes for which other sessions owe an acknowledgement, because of this change or an earlier one.
    others: Vec<InodeId>,
    /// The inodes that the request's own session must invalidate.
    own: Vec<InodeId>,
}

/// What one applied command has changed.
pub struct Changed<'a> {
    /// The request, if a client sent the command.
    pub request: Option<RequestId>,
    pub inodes: &'a [InodeId],
    /// Those of `inodes` in which it has changed only entries.
    pub parents: Vec<InodeId>,
}

/// What an answer shows.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Shown {
    pub inodes: Vec<InodeId>,
    /// Those of `inodes` that are directories, and whose names it shows.
    pub named: Vec<InodeId>,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Lease {
    pub valid: Duration,
    /// The directories whose contents it does not cover.
    pub crowded: Vec<InodeId>,
}

/// What one session has to drop. The fields are those of an `Invalidation`.
#[derive(Default)]
struct Outdated {
    inodes: Vec<InodeId>,
    entries: Vec<InodeId>,
    moved: Vec<InodeId>,
}

/// Invalidations to send once the rows are written.
#[derive(Default)]
pub struct Notices(Vec<(mpsc::Sender<Invalidation>, SessionId, u64, Invalidation)>);

impl Table {
    /// The open debts that delay answers about this inode. Drops the settled ones.
    fn owed(&mut self, inode: InodeId, now: Moment) -> &[Debt] {
        if let Some(debts) = self.by_inode.get_mut(&inode) {
            debts.retain(|debt| debt.is_owed(&self.cache_streams, now));
            if debts.is_empty() {
                self.by_inode.remove(&inode);
            }
        }
        self.by_inode.get(&inode).map_or(&[], Vec::as_slice)
    }

    /// A debt of another session that this request has to wait for.
    fn awaited(&self, request: RequestId, now: Moment) -> Option<Debt> {
        let consequence = self.by_request.get(&request)?;
        let debts = consequence.others.iter().filter_map(|inode| self.by_inode.get(inode)).flatten();
        // This request does not wait for debts that arose after it was applied.
        let counts = |debt: &&Debt| debt.session != request.session && debt.since <= consequence.at;
        debts.filter(counts).find(|debt| debt.is_owed(&self.cache_streams, now)).copied()
    }

    /// Removes these aspects of an inode from the chosen watchers, and records a debt for each. Returns whether there
    /// were any. Answers about `parents` wait for the watchers that may still use the inode's name.
    fn revoke(
        &mut self,
        (inode, aspects, parents): (InodeId, Aspects, &[InodeId]),
        is_chosen: impl Fn(SessionId) -> bool,
        notices: &mut HashMap<SessionId, Outdated>,
        now: Moment,
    ) -> bool {
        let mut caching_sessions = self.registered.caching_sessions(inode, aspects);
        caching_sessions.retain(|caching_session| is_chosen(*caching_session));
        for &session in &caching_sessions {
            let Some(cache_stream) = self.cache_streams.get(&session) else { continue };
            let held = self.registered.get(session, inode);
            let (lost, kept, outdated) =
                (held.only(aspects), held.without(aspects), notices.entry(session).or_default());
            self.registered.set(session, inode, kept);
            if kept.has(Aspects::PERMISSIONS) {
                outdated.entries.push(inode);
            } else if lost != Aspects::NAME {
                outdated.inodes.push(inode);
            }
            outdated.moved.extend(lost.has(Aspects::NAME).then_some(inode));
            let debt = Debt {
                session,
                cache_stream: cache_stream.number,
                number: cache_stream.sent + 1,
                since: now,
                until: cache_stream.valid_until,
            };
            for inode in parents.iter().filter(|_| lost.has(Aspects::NAME)).chain([&inode]) {
                self.by_inode.entry(*inode).or_default().push(debt);
            }
        }
        !caching_sessions.is_empty()
    }

    /// Makes the invalidations for the sessions that have just got debts.
    fn number(&mut self, notices: HashMap<SessionId, Outdated>) -> Notices {
        let mut ready = Vec::with_capacity(notices.len());
        for (session, Outdated { inodes, entries, moved }) in notices {
            let Some(cache_stream) = self.cache_streams.get_mut(&session) else { continue };
            // All pieces count as one invalidation, whose number the last piece carries.
            cache_stream.sent += 1;
            let Some(stream) = &cache_stream.invalidations else { continue };
            let pieces = inodes.len().max(entries.len()).max(moved.len()).div_ceil(REVOKED_MAX);
            for piece in 0..pieces {
                let of = |all: &[InodeId]| all.chunks(REVOKED_MAX).nth(piece).unwrap_or_default().to_vec();
                let number = if piece + 1 == pieces { cache_stream.sent } else { cache_stream.sent - 1 };
                let base = InvalidateInodes { number, inodes: of(&inodes), recalled: Vec::new(), store: 0 };
                let invalidation = Invalidation { entries: of(&entries), moved: of(&moved), ..base.into() };
                ready.push((stream.clone(), session, cache_stream.number, invalidation));
            }
        }
        Notices(ready)
    }

    /// The session's stream, unless a newer one has replaced it.
    fn stream(&mut self, session: SessionId, number: u64) -> Option<&mut CacheStream> {
        self.cache_streams.get_mut(&session).filter(|current| current.number == number)
    }

    /// A session whose queue is full loses its stream.
    fn send(&mut self, notices: Notices) {
        for (stream, session, cache_stream, invalidation) in notices.0 {
            if stream.try_send(invalidation).is_err()
                && let Some(current) = self.stream(session, cache_stream)
            {
                current.invalidations = None;
            }
        }
    }

    /// Records the consequence of a request's change to an inode. Call it after the other sessions' debts are recorded.
    fn note(&mut self, request: RequestId, inode: InodeId, now: Moment) {
        let debts = self.by_inode.get(&inode).map_or(&[][..], Vec::as_slice);
        let others = debts.iter().any(|debt| debt.session != request.session);
        // The request's own session keeps watching, because it keeps a directory's entries that this change has not
        // touched. An invalidation for another session's change may also reach it later than this answer.
        let own = self.registered.get(request.session, inode) != Aspects::default()
            || debts.iter().any(|debt| debt.session == request.session);
        if !others && !own {
            return;
        }
        let new = || Consequence { at: now, others: Vec::new(), own: Vec::new() };
        let consequence = self.by_request.entry(request).or_insert_with(new);
        consequence.others.extend(others.then_some(inode));
        consequence.own.extend(own.then_some(inode));
    }

    /// Removes a session that no longer caches anything.
    fn remove(&mut self, session: SessionId) {
        self.cache_streams.remove(&session);
        self.registered.remove(session);
    }

    /// Removes the sessions that have lost their stream and whose cache lease has expired since.
    fn remove_silent(&mut self, now: Moment) {
        let silent =
            self.cache_streams.extract_if(|_, stream| stream.invalidations.is_none() && now >= stream.valid_until);
        silent.for_each(|(session, _)| self.registered.remove(session));
    }

    /// Whether `asker` may watch `wanted` more inodes. If the table is full, removes sessions whose cache lease has
    /// expired until there is room, beginning with the one that watches most. Their streams end, which tells them to
    /// drop their caches.
    fn make_room(&mut self, wanted: usize, registered_max: usize, asker: SessionId, now: Moment) -> bool {
        if self.registered.len() + wanted <= registered_max {
            return true;
        }
        let others = self
            .cache_streams
            .iter()
            .filter(|(session, cache_stream)| **session != asker && now >= cache_stream.valid_until);
        let mut idle: Vec<_> = others.map(|(session, _)| (self.registered.count_of(*session), *session)).collect();
        idle.sort_unstable();
        while self.registered.len() + wanted > registered_max {
            match idle.pop() {
                Some((registered, session)) if registered > 0 => self.remove(session),
                _ => return false,
            }
        }
        true
    }

    fn sweep(&mut self, now: Moment) {
        if self.by_inode.len() + self.by_request.len() < self.sweep_at.max(SWEEP_AT) {
            return;
        }
        self.by_inode.retain(|_, debts| debts.iter().any(|debt| debt.is_owed(&self.cache_streams, now)));
        // The senders of these requests have given up, and the debts have long expired.
        self.by_request.retain(|_, consequence| now < consequence.at + ANSWER_DEADLINE);
        self.sweep_at = 2 * (self.by_inode.len() + self.by_request.len());
    }
}

impl CacheRegistry {
    /// Ends every stream, because this namenode has gained or lost the leadership.
    pub fn clear(&self) {
        let mut table = self.table.lock();
        let writing = std::mem::take(&mut table.writing);
        *table = Table { last_stream: table.last_stream, writing, writes: table.writes + 1, ..Table::default() };
        drop(table);
        self.progress.iter().for_each(Notify::notify_waiters);
    }

    /// Breaks every stream, because this process is stopping. The sessions' cache leases still count.
    pub fn break_streams(&self) {
        self.table.lock().cache_streams.values_mut().for_each(|cache_stream| cache_stream.invalidations = None);
    }

    /// Breaks the streams of the sessions that cache one of these inodes, which makes them drop their caches.
    pub fn break_streams_with(&self, is_outdated: impl Fn(&InodeId) -> bool) {
        let Table { cache_streams, registered, .. } = &mut *self.table.lock();
        for (_, cache_stream) in
            cache_streams.iter_mut().filter(|(session, _)| registered.inodes_of(**session).any(&is_outdated))
        {
            cache_stream.invalidations = None;
        }
    }

    /// Registers a session's new stream. By opening it, the session declares that its cache is empty.
    pub fn begin(&self, session: SessionId, now: Moment) -> (u64, mpsc::Receiver<Invalidation>) {
        let (invalidations, receiver) = mpsc::channel(QUEUE);
        let mut table = self.table.lock();
        table.remove(session);
        table.remove_silent(now);
        table.last_stream += 1;
        let number = table.last_stream;
        let invalidations = Some(invalidations);
        let cache_stream =
            CacheStream { number, invalidations, valid_until: now, sent: 0, done: 0, heard: now, closing: None };
        table.cache_streams.insert(session, cache_stream);
        (number, receiver)
    }

    /// Records that the stream is broken. The session's cache counts until its lease expires.
    pub fn end(&self, session: SessionId, cache_stream: u64) {
        if let Some(current) = self.table.lock().stream(session, cache_stream) {
            current.invalidations = None;
        }
    }

    /// Records that the session has applied all invalidations up to this number.
    pub fn done(&self, session: SessionId, cache_stream: u64, number: u64) {
        if let Some(current) = self.table.lock().stream(session, cache_stream) {
            current.heard = Moment::now();
            current.done = current.done.max(number.min(current.sent));
            if number == 0 {
                current.closing =
                    current.closing.filter(|(count, _)| *count > 1).map(|(count, until)| (count - 1, until));
            }
        }
        self.progress_of(session).notify_waiters();
    }

    /// For how long the session has sent nothing on its stream. `None` if it has none.
    pub fn silence(&self, session: SessionId) -> Option<Duration> {
        self.table.lock().cache_streams.get(&session).map(|cache_stream| Moment::now().since(cache_stream.heard))
    }

    fn progress_of(&self, session: SessionId) -> &Notify {
        &self.progress[session.0 as usize % WAITING_GROUPS]
    }

    /// A counter that changes whenever a write of rows begins or ends.
    pub fn writes(&self) -> u64 {
        self.table.lock().writes
    }

    /// Lets a session cache what an answer shows. Call it before reading the rows; an earlier read is also valid if
    /// `writes` has not changed since. `lease` is the rest of the leader lease from `now`. Returns `None` if the
    /// session may cache none of the answer, which includes an answer with a crowded directory unless the session
    /// `accepts_part`.
    pub fn register(
        &self,
        (session, cache_stream): (SessionId, u64),
        Shown { inodes, named }: &Shown,
        accepts_part: bool,
        lease: Duration,
        now: Moment,
    ) -> Option<Lease> {
        let table = &mut *self.table.lock();
        let mut crowded = inodes.clone();
        crowded.retain(|inode| {
            !table.crowds.allows_lease(*inode, session, now)
                && !table.registered.get(session, *inode).has(Aspects::CONTENTS)
        });
        let changing = inodes.iter().any(|inode| table.writing.contains(inode) || !table.owed(*inode, now).is_empty());
        let current = table.stream(session, cache_stream)?;
        // A session that owes an acknowledgement gets no extension of its lease.
        if changing || lease.is_zero() || current.done < current.sent || current.invalidations.is_none() {
            return None;
        }
        if !(crowded.is_empty() || accepts_part) {
            return None;
        }
        let room = table.registered.count_of(session) + inodes.len() <= REGISTERED_MAX
            && table.make_room(inodes.len(), self.registered_max, session, now);
        let current = table.cache_streams.get_mut(&session)?;
        if !room {
            current.invalidations = None;
            return None;
        }
        current.valid_until = current.valid_until.max(now + lease);
        let mut add = |inode: InodeId, aspects| {
            table.registered.set(session, inode, table.registered.get(session, inode) | aspects)
        };
        let whole = Aspects::CONTENTS | Aspects::PERMISSIONS;
        inodes.iter().for_each(|inode| add(*inode, if crowded.contains(inode) { Aspects::PERMISSIONS } else { whole }));
        named.iter().for_each(|inode| add(*inode, Aspects::NAME));
        Some(Lease { valid: lease, crowded })
    }

    /// Whether the session would probably get no lease on the directory's contents.
    pub fn is_crowded_for(&self, session: SessionId, directory: InodeId) -> bool {
        let table = self.table.lock();
        table.crowds.is_crowded(directory, Moment::now())
            && !table.registered.get(session, directory).has(Aspects::CONTENTS)
    }

    /// Counts a request for a directory's delegation, and returns whether few enough sessions use the directory.
    pub fn allows_delegation(&self, session: SessionId, directory: InodeId) -> bool {
        self.table.lock().crowds.allows_delegation(directory, session, Moment::now())
    }

    /// Records which sessions need invalidations. Call it before the rows are written, and call `tell` afterwards.
    pub fn about_to_change<'a>(&self, changes: impl Iterator<Item = Changed<'a>>, now: Moment) -> Notices {
        let mut notices = HashMap::new();
        let mut table = self.table.lock();
        table.sweep(now);
        table.writes += 1;
        for Changed { request, inodes, parents } in changes {
            let author = request.map(|request| request.session);
            for &inode in inodes {
                if table.writing.insert(inode) {
                    // Once is enough for all changes that are written together.
                    table.owed(inode, now);
                }
                let aspects = match parents.contains(&inode) {
                    true => Aspects::CONTENTS,
                    // If this command moves a directory, its parent loses these aspects too.
                    false if parents.is_empty() => Aspects::CONTENTS | Aspects::PERMISSIONS,
                    false => Aspects::CONTENTS | Aspects::PERMISSIONS | Aspects::NAME,
                };
                let invalidates = table.revoke(
                    (inode, aspects, &parents),
                    |caching_session| Some(caching_session) != author,
                    &mut notices,
                    now,
                );
                if let Some(author) = author.filter(|_| aspects == Aspects::CONTENTS) {
                    table.crowds.changed(inode, author, invalidates, now);
                }
            }
            if let Some(request) = request {
                inodes.iter().for_each(|inode| table.note(request, *inode, now));
            }
        }
        table.number(notices)
    }

    /// Asks a session to return its delegations on these inodes, if it has a stream now.
    pub fn recall(&self, session: SessionId, inodes: &[InodeId], lock_waiters: u32) {
        let table = self.table.lock();
        let Some(cache_stream) = table.cache_streams.get(&session) else { return };
        let Some(stream) = &cache_stream.invalidations else { return };
        for piece in inodes.chunks(REVOKED_MAX) {
            // The number is 0, so the reply acknowledges no invalidation; some may not have been sent yet. If the queue
            // is full, the caller asks again later.
            let base = InvalidateInodes { number: 0, inodes: Vec::new(), recalled: piece.to_vec(), store: 0 };
            let _ = stream.try_send(Invalidation { lock_waiters, ..base.into() });
        }
    }

    /// Asks each session to close those of its files that it has only cached, and waits briefly for the answers. A session
    /// that does not answer causes one wait.
    pub async fn ask_to_close(&self, files: &HashMap<SessionId, Vec<InodeId>>) {
        let until = Moment::now() + CLOSE_WAIT;
        for (session, inodes) in files {
            let mut table = self.table.lock();
            let Some(CacheStream { invalidations: Some(stream), closing, .. }) = table.cache_streams.get_mut(session)
            else {
                continue;
            };
            // A full queue would cost the session its stream at the next invalidation.
            for piece in inodes.chunks(REVOKED_MAX).take_while(|_| stream.capacity() > QUEUE / 2) {
                let base = InvalidateInodes { number: 0, inodes: piece.to_vec(), recalled: Vec::new(), store: 0 };
                if stream.try_send(base.into()).is_ok() {
                    closing.get_or_insert((0, until)).0 += 1;
                }
            }
        }
        for &session in files.keys() {
            self.wait(|table, now| {
                let cache_stream = table.cache_streams.get(&session)?;
                let until = until.min(cache_stream.closing?.1);
                (now < until).then_some(Debt {
                    session,
                    cache_stream: cache_stream.number,
                    number: 0,
                    since: now,
                    until,
                })
            })
            .await;
        }
    }

    /// Asks each session to flush, once on each of its streams. `asked` has the stream that got the last request.
    pub fn ask_to_flush(&self, number: u64, asked: &mut BTreeMap<SessionId, u64>) {
        for (session, cache_stream) in &self.table.lock().cache_streams {
            let base = InvalidateInodes { number: 0, inodes: Vec::new(), recalled: Vec::new(), store: number };
            let stream =
                cache_stream.invalidations.as_ref().filter(|_| asked.get(session) != Some(&cache_stream.number));
            if stream.is_some_and(|stream| stream.try_send(base.into()).is_ok()) {
                asked.insert(*session, cache_stream.number);
            }
        }
    }

    /// Returns whether the session's stream has taken the inquiry.
    pub fn inquire(&self, session: SessionId, inquiry: dfs_proto::msg::clients::Inquiry) -> bool {
        let base = InvalidateInodes { number: 0, inodes: Vec::new(), recalled: Vec::new(), store: 0 };
        let message = Invalidation { inquiry: Some(inquiry), ..base.into() };
        let table = self.table.lock();
        let stream = table.cache_streams.get(&session).and_then(|cache_stream| cache_stream.invalidations.as_ref());
        // A full queue would cost the session its stream at the next invalidation.
        stream.is_some_and(|stream| stream.capacity() > QUEUE / 2 && stream.try_send(message).is_ok())
    }

    /// Whether the session has a stream.
    pub fn is_open(&self, session: SessionId) -> bool {
        self.table.lock().cache_streams.get(&session).is_some_and(|cache_stream| cache_stream.invalidations.is_some())
    }

    /// Sends the invalidations, after the rows are written.
    pub fn tell(&self, notices: Notices) {
        let mut table = self.table.lock();
        table.writing.clear();
        table.writes += 1;
        let deferred = std::mem::take(&mut table.deferred);
        [notices, deferred].into_iter().for_each(|notices| table.send(notices));
    }

    pub fn caching_sessions(&self, inode: InodeId) -> Vec<SessionId> {
        self.table.lock().registered.caching_sessions(inode, Aspects::CONTENTS)
    }

    /// At most `limit` of the inodes that the session watches.
    pub fn sample(&self, session: SessionId, limit: usize) -> Vec<InodeId> {
        self.table.lock().registered.inodes_of(session).take(limit).copied().collect()
    }

    /// Invalidates an inode in these sessions although its row stays the same. `settled` waits for their
    /// acknowledgements.
    pub fn invalidate(&self, inode: InodeId, sessions: &[SessionId]) {
        let mut table = self.table.lock();
        let (aspects, mut notices) = (Aspects::CONTENTS | Aspects::PERMISSIONS, HashMap::new());
        table.revoke(
            (inode, aspects, &[]),
            |caching_session| sessions.contains(&caching_session),
            &mut notices,
            Moment::now(),
        );
        let notices = table.number(notices);
        match table.writing.is_empty() {
            true => table.send(notices),
            false => table.deferred.0.extend(notices.0),
        }
    }

    /// Waits until no session can use outdated cache entries for these inodes.
    pub async fn settled(&self, inodes: &[InodeId]) {
        self.wait(|table, now| inodes.iter().find_map(|inode| table.owed(*inode, now).first().copied())).await;
    }

    /// Waits until no other session can use cache entries from before this request. Returns the inodes that the
    /// request's own session must invalidate. They are returned only once, so a session that repeats a request drops
    /// its whole cache.
    pub async fn consequences(&self, request: RequestId) -> Vec<InodeId> {
        self.wait(|table, now| table.awaited(request, now)).await;
        self.table.lock().by_request.remove(&request).map(|consequence| consequence.own).unwrap_or_default()
    }

    /// Waits until every invalidation that has been sent so far is acknowledged or has expired.
    pub async fn all_settled(&self) {
        let debts: Vec<Debt> = self.table.lock().by_inode.values().flatten().copied().collect();
        for debt in debts {
            self.wait(|table, now| debt.is_owed(&table.cache_streams, now).then_some(debt)).await;
        }
    }

    /// Waits for one debt after another, for as long as `owed` returns one.
    async fn wait(&self, mut owed: impl FnMut(&mut Table, Moment) -> Option<Debt>) {
        loop {
            let now = Moment::now();
            let (progress, until) = {
                let mut table = self.table.lock();
                let Some(debt) = owed(&mut table, now) else { return };
                // Made under the lock, so it sees every later `notify_waiters`.
                (self.progress_of(debt.session).notified(), debt.until)
            };
            let _ = tokio::time::timeout(until.since(now), progress).await;
        }
    }
}

#[cfg(test)]
mod tests;
