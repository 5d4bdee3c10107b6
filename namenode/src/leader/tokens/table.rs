//! The leader's state machine for tokens. It does no I/O: its messages collect in `outbox`.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use dfs_proto::internal::tokens::{Claim, ToMount, Token, TokenMode};
use dfs_proto::limits::OPENS_PER_SESSION_MAX;
use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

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
    /// The files of each session, each with the highest mode in which it has opened them.
    opened: HashMap<SessionId, HashMap<InodeId, TokenMode>>,
    /// The files with requests or recalls.
    busy: BTreeSet<InodeId>,
    /// The mounts of earlier terms that have not sent their claims, each with the highest mode that it can hold.
    absent: BTreeMap<SessionId, TokenMode>,
    /// Until when files wait for absent mounts, and the first inode that those cannot know.
    waits: Option<(Instant, InodeId)>,
    last_recall: u64,
    pub outbox: Vec<(SessionId, ToMount)>,
}

#[derive(Default)]
struct File {
    held: Vec<(SessionId, Token)>,
    /// At most one request of each session.
    queue: VecDeque<Request>,
    recalls: Vec<Recall>,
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
        if !self.note_open(session, inode, mode) || !is_free {
            return false;
        }
        let (file, token) = (self.files.entry(inode).or_default(), Token::whole(mode));
        let is_free = file.conflicts(session, token).next().is_none();
        if is_free {
            file.give(session, token);
        }
        is_free
    }

    pub fn claim(&mut self, session: SessionId, claim: &Claim, now: Instant) {
        if !self.note_open(session, claim.inode, claim.mode) {
            return;
        }
        let (file, token) = (self.files.entry(claim.inode).or_default(), Token::whole(claim.mode));
        file.give(session, token);
        if file.conflicts(session, token).next().is_some() {
            self.recall_all(claim.inode, now);
        }
    }

    /// The session has a new stream. Its requests have ended with the old one, and its recalls may be lost.
    pub fn connected(&mut self, session: SessionId) {
        for inode in &self.busy {
            let Some(file) = self.files.get_mut(inode) else { continue };
            file.queue.retain(|request| request.session != session);
            let own = file.recalls.iter().filter(|recall| recall.session == session);
            self.outbox.extend(own.map(|recall| recall.message(*inode)));
        }
    }

    pub fn ready(&mut self, session: SessionId, now: Instant) {
        self.outbox.push((session, ToMount::Ready));
        if self.absent.remove(&session).is_some() {
            self.tick(now);
        }
    }

    pub fn acquire(&mut self, inode: InodeId, mut request: Request, is_restricted: bool, now: Instant) {
        let Request { session, number, token } = request;
        let is_allowed = match is_restricted {
            true => self.opened.get(&session).and_then(|files| files.get(&inode)) >= Some(&token.mode),
            false => self.note_open(session, inode, token.mode),
        };
        if !is_allowed || token.start >= token.end {
            return self.outbox.push((session, ToMount::Granted { inode, number, token: Token::whole(token.mode) }));
        }
        let file = self.files.entry(inode).or_default();
        if file.tokens_of(session).count() >= TOKENS_MAX {
            request.token = Token::whole(file.tokens_of(session).map(|held| held.mode).fold(token.mode, Ord::max));
        }
        file.queue.retain(|earlier| earlier.session != session);
        file.queue.push_back(request);
        self.advance(inode, now);
    }

    pub fn released(&mut self, session: SessionId, inode: InodeId, number: u64, now: Instant) {
        let Some(file) = self.files.get_mut(&inode) else { return };
        if let Some(index) = file.recalls.iter().position(|recall| (recall.session, recall.number) == (session, number))
        {
            let recall = file.recalls.remove(index);
            file.take(session, recall.wanted);
            self.advance(inode, now);
        }
    }

    pub fn recall_all(&mut self, inode: InodeId, now: Instant) {
        let Some(file) = self.files.get(&inode) else { return };
        let mut holders: BTreeSet<_> = file.held.iter().map(|(holder, _)| *holder).collect();
        for recall in file.recalls.iter().filter(|recall| recall.wanted == EVERYTHING) {
            holders.remove(&recall.session);
        }
        holders.into_iter().for_each(|holder| self.recall(holder, inode, EVERYTHING, now));
    }

    pub fn closed(&mut self, session: SessionId, inode: InodeId, now: Instant) {
        if let Some(files) = self.opened.get_mut(&session) {
            files.remove(&inode);
        }
        let Some(file) = self.files.get_mut(&inode) else { return };
        file.held.retain(|(holder, _)| *holder != session);
        file.queue.retain(|request| request.session != session);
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

    /// Returns false if the session has too many files.
    fn note_open(&mut self, session: SessionId, inode: InodeId, mode: TokenMode) -> bool {
        let files = self.opened.entry(session).or_default();
        let fits = files.len() < 2 * OPENS_PER_SESSION_MAX || files.contains_key(&inode);
        if fits {
            files.entry(inode).and_modify(|highest| *highest = mode.max(*highest)).or_insert(mode);
        }
        fits
    }

    /// The highest mode of the tokens that absent mounts may have on the file.
    fn unclaimed(&self, inode: InodeId, now: Instant) -> Option<TokenMode> {
        self.waits.filter(|(until, first_new)| now < *until && inode < *first_new)?;
        self.absent.values().copied().max()
    }

    fn recall(&mut self, session: SessionId, inode: InodeId, wanted: Token, since: Instant) {
        self.last_recall += 1;
        let recall = Recall { session, number: self.last_recall, wanted, since };
        self.files.entry(inode).or_default().recalls.push(recall);
        self.busy.insert(inode);
        self.outbox.push(recall.message(inode));
    }

    /// Grants requests in their order, until one needs a recall.
    fn advance(&mut self, inode: InodeId, now: Instant) {
        let unclaimed = self.unclaimed(inode, now);
        let Some(file) = self.files.get_mut(&inode) else { return };
        while let Some(&Request { session, number, token }) = file.queue.front()
            && file.recalls.is_empty()
            && !conflicts(unclaimed, token.mode)
        {
            if let Some(end) = file.conflicts(session, token).map(|(_, held)| held.end).max() {
                let holders: BTreeSet<_> = file.conflicts(session, token).map(|(holder, _)| holder).collect();
                return holders.into_iter().for_each(|holder| self.recall(holder, inode, Token { end, ..token }, now));
            }
            let token = file.widened(session, token);
            file.give(session, token);
            file.queue.pop_front();
            self.outbox.push((session, ToMount::Granted { inode, number, token }));
        }
        if !file.queue.is_empty() || !file.recalls.is_empty() {
            self.busy.insert(inode);
            return;
        }
        self.busy.remove(&inode);
        if file.held.is_empty() {
            self.files.remove(&inode);
        }
    }
}

fn conflicts(unclaimed: Option<TokenMode>, wanted: TokenMode) -> bool {
    unclaimed.is_some_and(|mode| mode.max(wanted) == TokenMode::Write)
}

#[cfg(test)]
mod tests;
