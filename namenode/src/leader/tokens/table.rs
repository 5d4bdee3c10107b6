//! The leader's state machine for tokens. It does no I/O: its messages collect in `outbox`.

mod access;
mod commits;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use dfs_proto::limits::OPENS_PER_SESSION_MAX;
use dfs_proto::msg::tokens::{Claim, ToMount, Token, TokenMode};
use dfs_proto::ranges::RangeSet;
use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

use access::Access;
pub use access::Purpose;

/// How much longer than a lease a new leader waits for claims. The session of a silent mount has ended by then.
const GRACE: Duration = Duration::from_secs(2);
/// A read token ends this long after its recall, so that a reader cannot block writers by renewing its lease.
const READER_WAIT: Duration = Duration::from_secs(20);
/// Of one session on one file. Each request scans all tokens of its file.
const TOKENS_MAX: usize = 1024;
const EVERYTHING: Token = Token::whole(TokenMode::Write);

#[derive(Default)]
pub struct Table {
    files: HashMap<InodeId, File>,
    /// The files of each session.
    opened: HashMap<SessionId, HashMap<InodeId, Opened>>,
    /// The files with requests, accesses or recalls.
    busy: BTreeSet<InodeId>,
    /// The mounts of earlier terms that have not sent their claims, each with the highest mode that it can hold.
    absent: BTreeMap<SessionId, TokenMode>,
    /// Until when files wait for absent mounts, and the first inode that those cannot know.
    waits: Option<(Instant, InodeId)>,
    /// Numbers the recalls, and orders the requests and the accesses.
    last_number: u64,
    /// Goes up when a session may have given up a write token.
    releases: u64,
    pub outbox: Vec<(SessionId, ToMount)>,
    /// The numbers of the accesses that may go ahead.
    pub admitted: Vec<u64>,
}

#[derive(Clone, Copy)]
struct Opened {
    /// The highest mode in which the session has opened the file.
    mode: TokenMode,
    /// The mount knows that the file is shared, and so takes a token before it uses the attributes.
    is_told: bool,
}

#[derive(Default)]
struct File {
    held: Vec<(SessionId, Token)>,
    /// At most one request of each session, with its place in the order of arrival.
    queue: VecDeque<(u64, Request)>,
    /// In the order of arrival.
    accesses: Vec<Access>,
    recalls: Vec<Recall>,
    /// The sessions that have had a recall, and have not closed the file since.
    recalled: BTreeSet<SessionId>,
    /// The bytes of each session's cached pages that another session has replaced. Like `overclaimed`, it has only sessions that
    /// have yet to give up the whole file.
    outdated: BTreeMap<SessionId, RangeSet>,
    /// The sessions whose write tokens may really be read tokens, because a claim has conflicted with them.
    overclaimed: BTreeSet<SessionId>,
}

#[derive(Clone, Copy)]
pub struct Request {
    pub session: SessionId,
    pub number: u64,
    pub token: Token,
}

#[derive(Clone, Copy)]
struct Recall {
    session: SessionId,
    number: u64,
    wanted: Token,
    since: Instant,
}

impl Recall {
    fn message(self, inode: InodeId) -> (SessionId, ToMount) {
        (self.session, ToMount::Recall { inode, number: self.number, wanted: self.wanted })
    }
}

impl File {
    fn conflicts(&self, session: SessionId, token: Token) -> impl Iterator<Item = (SessionId, Token)> {
        self.held.iter().copied().filter(move |(holder, held)| *holder != session && held.conflicts_with(token))
    }

    fn tokens_of(&self, session: SessionId) -> impl Iterator<Item = Token> {
        self.held.iter().filter(move |(holder, _)| *holder == session).map(|(_, token)| *token)
    }

    fn is_written_by(&self, session: SessionId) -> bool {
        self.tokens_of(session).any(|token| token.mode == TokenMode::Write)
    }

    /// The largest token around `token` that conflicts with no other session's.
    fn widened(&self, session: SessionId, token: Token) -> Token {
        let whole = Token::whole(token.mode);
        self.conflicts(session, whole).fold(whole, |free, (_, other)| match other.end <= token.start {
            true => Token { start: free.start.max(other.end), ..free },
            false => Token { end: free.end.min(other.start), ..free },
        })
    }

    fn give(&mut self, session: SessionId, token: Token) {
        if !self.tokens_of(session).any(|held| held.includes(token)) {
            self.held.retain(|(holder, held)| *holder != session || !token.includes(*held));
            self.held.push((session, token));
        }
    }

    /// Leaves a session what does not conflict with `wanted`.
    fn take(&mut self, session: SessionId, wanted: Token) {
        if wanted == EVERYTHING {
            self.outdated.remove(&session);
            self.overclaimed.remove(&session);
        }
        let lost: Vec<_> =
            self.held.extract_if(.., |(holder, held)| *holder == session && held.conflicts_with(wanted)).collect();
        for (_, held) in lost {
            let readable = (wanted.mode == TokenMode::Read).then_some(Token { mode: TokenMode::Read, ..held });
            let rest = [Token { end: wanted.start, ..held }, Token { start: wanted.end, ..held }];
            for token in rest.into_iter().chain(readable).filter(|token| token.start < token.end) {
                self.give(session, token);
            }
        }
    }
}

impl Table {
    pub fn written_by(&self, session: SessionId) -> Vec<InodeId> {
        let opened = self.opened.get(&session).into_iter().flat_map(HashMap::keys).copied();
        opened.filter(|inode| self.files.get(inode).is_some_and(|file| file.is_written_by(session))).collect()
    }

    /// The table of a new leader, which knows nothing about the tokens of `mounts`.
    pub fn awaiting(
        mounts: BTreeMap<SessionId, TokenMode>,
        first_new: InodeId,
        lease: Duration,
        now: Instant,
    ) -> Table {
        Table { absent: mounts, waits: Some((now + lease + GRACE, first_new)), ..Table::default() }
    }

    /// Gives the session a whole-file token if that needs no wait, and returns whether it did.
    pub fn open(&mut self, session: SessionId, inode: InodeId, mode: TokenMode, now: Instant) -> bool {
        let is_free = !self.busy.contains(&inode) && !conflicts(self.unclaimed(inode, now), mode);
        if !self.record_open(session, inode, mode) || !is_free {
            return false;
        }
        let (file, token) = (self.files.entry(inode).or_default(), Token::whole(mode));
        // A writer has to announce a new size also to a mount that has no token left.
        let is_followed = mode == TokenMode::Write && file.recalled.iter().any(|other| *other != session);
        let is_free = !is_followed && file.conflicts(session, token).next().is_none();
        if is_free {
            file.give(session, token);
        }
        is_free
    }

    pub fn claim(&mut self, session: SessionId, claim: &Claim, now: Instant) {
        // A new session has no cached pages, and may be about to replay writes over the other sessions' real write tokens.
        let is_repeated = self.is_absent(session) || self.opened_by(session, claim.inode).is_some();
        if !self.record_open(session, claim.inode, claim.mode) {
            return;
        }
        let (file, token) = (self.files.entry(claim.inode).or_default(), Token::whole(claim.mode));
        file.give(session, token);
        if file.conflicts(session, token).next().is_some() {
            let holders: BTreeSet<_> = file.held.iter().map(|(holder, _)| *holder).collect();
            file.overclaimed.extend(holders.iter().filter(|_| is_repeated));
            holders.into_iter().for_each(|holder| self.recall(holder, claim.inode, EVERYTHING, now));
        }
    }

    /// The session has a new stream. Its requests have ended with the old one, and its recalls may be lost.
    pub fn connected(&mut self, session: SessionId) {
        for inode in &self.busy {
            let Some(file) = self.files.get_mut(inode) else { continue };
            file.queue.retain(|(_, request)| request.session != session);
            let own = file.recalls.iter().filter(|recall| recall.session == session);
            self.outbox.extend(own.map(|recall| recall.message(*inode)));
        }
    }

    pub fn ready(&mut self, session: SessionId, now: Instant) {
        self.outbox.push((session, ToMount::Ready));
        if self.absent.remove(&session).is_some() {
            self.releases += 1;
            self.tick(now);
        }
    }

    pub fn acquire(&mut self, inode: InodeId, mut request: Request, is_restricted: bool, now: Instant) {
        let Request { session, number, token } = request;
        let is_allowed = match is_restricted {
            true => self.opened_by(session, inode).is_some_and(|opened| opened.mode >= token.mode),
            false => self.record_open(session, inode, token.mode),
        };
        if !is_allowed || token.start >= token.end {
            return self.outbox.push((session, ToMount::Granted { inode, number, token: Token::whole(token.mode) }));
        }
        let file = self.files.entry(inode).or_default();
        if file.tokens_of(session).count() >= TOKENS_MAX {
            request.token = Token::whole(file.tokens_of(session).map(|held| held.mode).fold(token.mode, Ord::max));
        }
        file.queue.retain(|(_, earlier)| earlier.session != session);
        self.last_number += 1;
        file.queue.push_back((self.last_number, request));
        self.told(session, inode);
        self.advance(inode, now);
    }

    pub fn released(&mut self, session: SessionId, inode: InodeId, number: u64, now: Instant) {
        let Some(file) = self.files.get_mut(&inode) else { return };
        if let Some(index) = file.recalls.iter().position(|recall| (recall.session, recall.number) == (session, number))
        {
            let recall = file.recalls.remove(index);
            self.releases += u64::from(file.is_written_by(session));
            file.take(session, recall.wanted);
            self.advance(inode, now);
        }
    }

    /// The other mounts that may have the file open, if `writer` has opened it for writing.
    pub fn to_notify_of_size(&self, writer: SessionId, inode: InodeId, now: Instant) -> BTreeSet<SessionId> {
        if self.opened_by(writer, inode).is_none_or(|opened| opened.mode != TokenMode::Write) {
            return BTreeSet::new();
        }
        let known = self.opened.iter().filter(|(_, files)| files.contains_key(&inode)).map(|(session, _)| session);
        let unknown = self.unclaimed(inode, now).into_iter().flat_map(|_| self.absent.keys());
        known.chain(unknown).copied().filter(|session| *session != writer).collect()
    }

    /// The mount has been sent a message that marks the file as shared.
    pub fn told(&mut self, session: SessionId, inode: InodeId) {
        if let Some(opened) = self.opened.get_mut(&session).and_then(|files| files.get_mut(&inode)) {
            opened.is_told = true;
        }
    }

    /// Whether the session's cached attributes can stay although another session may buffer writes.
    pub fn is_told(&self, session: SessionId, inode: InodeId) -> bool {
        self.opened_by(session, inode).is_some_and(|opened| opened.is_told)
    }

    pub fn may_write(&self, session: SessionId, inode: InodeId) -> bool {
        self.files.get(&inode).is_some_and(|file| file.is_written_by(session))
    }

    pub fn is_absent(&self, session: SessionId) -> bool {
        self.absent.contains_key(&session)
    }

    pub fn releases(&self) -> u64 {
        self.releases
    }

    pub fn closed(&mut self, session: SessionId, inode: InodeId, now: Instant) {
        if let Some(files) = self.opened.get_mut(&session) {
            files.remove(&inode);
        }
        let Some(file) = self.files.get_mut(&inode) else { return };
        self.releases += u64::from(file.is_written_by(session));
        file.take(session, EVERYTHING);
        file.recalled.remove(&session);
        file.queue.retain(|(_, request)| request.session != session);
        file.recalls.retain(|recall| recall.session != session);
        self.advance(inode, now);
    }

    pub fn ended(&mut self, session: SessionId, now: Instant) {
        self.absent.remove(&session);
        for inode in self.opened.remove(&session).unwrap_or_default().into_keys() {
            self.closed(session, inode, now);
        }
    }

    /// Ends the waits whose time is over.
    pub fn tick(&mut self, now: Instant) {
        for inode in self.busy.clone() {
            let Some(file) = self.files.get(&inode) else { continue };
            let only_reads = |session| file.tokens_of(session).all(|token| token.mode == TokenMode::Read);
            let is_overdue = |recall: &Recall| now >= recall.since + READER_WAIT && only_reads(recall.session);
            for recall in file.recalls.iter().copied().filter(is_overdue).collect::<Vec<_>>() {
                self.released(recall.session, inode, recall.number, now);
            }
            self.advance(inode, now);
        }
    }

    fn opened_by(&self, session: SessionId, inode: InodeId) -> Option<&Opened> {
        self.opened.get(&session)?.get(&inode)
    }

    /// Returns false if the session has too many files.
    fn record_open(&mut self, session: SessionId, inode: InodeId, mode: TokenMode) -> bool {
        let files = self.opened.entry(session).or_default();
        let fits = files.len() < 2 * OPENS_PER_SESSION_MAX || files.contains_key(&inode);
        if fits {
            let opened = files.entry(inode).or_insert(Opened { mode, is_told: false });
            opened.mode = mode.max(opened.mode);
        }
        fits
    }

    /// The highest mode of the tokens that absent mounts may have on the file.
    fn unclaimed(&self, inode: InodeId, now: Instant) -> Option<TokenMode> {
        self.waits.filter(|(until, first_new)| now < *until && inode < *first_new)?;
        self.absent.values().copied().max()
    }

    /// Does nothing if the same recall is unanswered.
    fn recall(&mut self, session: SessionId, inode: InodeId, wanted: Token, since: Instant) {
        let File { recalls, recalled, .. } = self.files.entry(inode).or_default();
        recalled.insert(session);
        if recalls.iter().any(|recall| (recall.session, recall.wanted) == (session, wanted)) {
            return;
        }
        self.last_number += 1;
        let recall = Recall { session, number: self.last_number, wanted, since };
        recalls.push(recall);
        self.busy.insert(inode);
        self.told(session, inode);
        self.outbox.push(recall.message(inode));
    }

    /// Serves requests and accesses in their order, until one has to wait.
    fn advance(&mut self, inode: InodeId, now: Instant) {
        loop {
            self.admit_accesses(inode, now);
            if !self.grant_next(inode, now) {
                break;
            }
        }
        let Some(file) = self.files.get(&inode) else { return };
        if !file.queue.is_empty() || !file.accesses.is_empty() || !file.recalls.is_empty() {
            self.busy.insert(inode);
            return;
        }
        self.busy.remove(&inode);
        if file.held.is_empty() && file.recalled.is_empty() {
            self.files.remove(&inode);
        }
    }

    /// Grants the first request, or recalls what conflicts with it. Returns whether it has granted one.
    fn grant_next(&mut self, inode: InodeId, now: Instant) -> bool {
        let unclaimed = self.unclaimed(inode, now);
        let Some(file) = self.files.get_mut(&inode) else { return false };
        let Some(&(place, Request { session, number, token })) = file.queue.front() else { return false };
        if !file.recalls.is_empty() || conflicts(unclaimed, token.mode) || file.has_access_before(place) {
            return false;
        }
        if let Some(end) = file.conflicts(session, token).map(|(_, held)| held.end).max() {
            let holders: BTreeSet<_> = file.conflicts(session, token).map(|(holder, _)| holder).collect();
            holders.into_iter().for_each(|holder| self.recall(holder, inode, Token { end, ..token }, now));
            // A recalled holder's own access may now overtake the request.
            self.admit_accesses(inode, now);
            return false;
        }
        let token = file.widened(session, token);
        file.give(session, token);
        file.queue.pop_front();
        self.outbox.push((session, ToMount::Granted { inode, number, token }));
        true
    }
}

fn conflicts(unclaimed: Option<TokenMode>, wanted: TokenMode) -> bool {
    unclaimed.is_some_and(|mode| mode.max(wanted) == TokenMode::Write)
}

#[cfg(test)]
mod tests;
