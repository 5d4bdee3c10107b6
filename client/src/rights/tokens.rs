//! The tokens in the table of rights. See `namenode/CONSISTENCY.md`, section 16.

use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::msg::tokens::{Token, TokenMode};
use dfs_proto::ranges::RangeSet;
use tokio::time::Instant;

use super::{Cause, Pending, Readiness, Right, Table};
use crate::turn::{DELAY_MAX, TURN, Turn};

pub(crate) const EVERYTHING: Token = Token::whole(TokenMode::Write);
/// An open that takes longer may have outlived the record that its file is shared.
pub(crate) const OPEN_MAX: Duration = Duration::from_secs(5);
/// A file is forgotten this long after its last use, and counts as uncontended this long after its last recall.
const KEPT: Duration = OPEN_MAX.saturating_mul(2);

/// What a call does with a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// Reads at an offset, up to a length.
    Read(u64, u64),
    /// Writes at an offset, with a length.
    Write(u64, u64),
    /// Reads the size.
    Size,
    /// Writes at the end.
    Append,
}

impl Use {
    /// Reads anywhere.
    pub const READ_ALL: Use = Use::Read(0, u64::MAX);
    /// Changes any bytes and the size.
    pub const WRITE_ALL: Use = Use::Write(0, u64::MAX);

    /// The token that the call needs if the file has at least this size.
    pub(crate) fn token(self, size: u64) -> Token {
        let (mode, start, len) = match self {
            // A write anywhere beyond the end turns the end of the file into a hole.
            Use::Read(offset, len) if offset.saturating_add(len) > size => (TokenMode::Read, offset, u64::MAX),
            Use::Read(offset, len) => (TokenMode::Read, offset, len),
            Use::Write(offset, len) => (TokenMode::Write, offset, len),
            Use::Size => (TokenMode::Read, size, u64::MAX),
            Use::Append => (TokenMode::Write, size, u64::MAX),
        };
        Token { mode, start, end: start.saturating_add(len) }
    }
}

pub(super) struct SharedFile {
    /// Includes `writable`.
    readable: RangeSet,
    writable: RangeSet,
    /// The last sign that another session uses the file.
    contended: Option<Instant>,
    /// The number of the request in flight, and when it was sent.
    asked: Option<(u64, Instant)>,
    /// When the last token was granted.
    granted: Option<Instant>,
    /// The number of the last grant, until the attributes have been read after it.
    unrefreshed: Option<u64>,
    turn: Option<Turn>,
    last_pinned: Option<Token>,
    pins: usize,
    /// The releases that are pending or running.
    releases: usize,
    /// A running release drops the kernel's pages.
    is_dropping: bool,
    used: Instant,
}

/// The answer to a call that needs a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pin {
    /// The token of the open covers the call.
    Unshared,
    /// The caller must `unpin`. If `unrefreshed` is set, it first reads the attributes and calls `refreshed`.
    Pinned {
        unrefreshed: Option<u64>,
    },
    Missing,
}

impl SharedFile {
    fn new(now: Instant) -> SharedFile {
        SharedFile {
            readable: RangeSet::default(),
            writable: RangeSet::default(),
            contended: None,
            asked: None,
            granted: None,
            unrefreshed: None,
            turn: None,
            last_pinned: None,
            pins: 0,
            releases: 0,
            is_dropping: false,
            used: now,
        }
    }

    fn includes(&self, token: Token) -> bool {
        let ranges = if token.mode == TokenMode::Write { &self.writable } else { &self.readable };
        ranges.covers(token.start, token.end)
    }

    /// Gives up whatever conflicts with `wanted`.
    fn yield_to(&mut self, wanted: Token) {
        self.writable.remove(wanted.start, wanted.end);
        if wanted.mode == TokenMode::Write {
            self.readable.remove(wanted.start, wanted.end);
        }
    }

    /// A release for a reader drops no pages, so it can overtake one that waits for the kernel.
    pub(super) fn readiness(&self, wanted: Token, since: Instant, now: Instant) -> Readiness {
        let is_in_turn = self.last_pinned.is_some_and(|last| last.overlaps(wanted))
            && self.turn.is_some_and(|turn| turn.lasts(now, self.pins > 0));
        if self.is_dropping && wanted.mode == TokenMode::Write {
            Readiness::Blocked
        } else if is_in_turn && now < since + DELAY_MAX {
            Readiness::InTurn
        } else {
            Readiness::Due
        }
    }
}

impl Table {
    /// From now on the mount uses only the tokens that it has requested.
    pub fn share(&mut self, inode: InodeId, now: Instant) {
        self.shared(inode, now);
    }

    /// As `share`, when the leader says that another session uses the file.
    pub fn contend(&mut self, inode: InodeId, now: Instant) {
        self.shared(inode, now).contended = Some(now);
    }

    pub fn is_shared(&self, inode: InodeId) -> bool {
        self.files.contains_key(&inode)
    }

    pub fn is_contended(&self, inode: InodeId) -> bool {
        self.files.get(&inode).is_some_and(|file| file.contended.is_some())
    }

    /// Whether no other mount can have the file open for reading. One that has lost its tokens asks for the size within a second.
    pub fn is_alone(&self, inode: InodeId, now: Instant) -> bool {
        let is_undisturbed = |file: &SharedFile| file.granted.is_some_and(|last| now > last + KEPT);
        self.files.get(&inode).is_none_or(|file| file.includes(EVERYTHING) && is_undisturbed(file))
    }

    /// True of every file that is not shared.
    pub fn has_token(&self, inode: InodeId, token: Token) -> bool {
        self.files.get(&inode).is_none_or(|file| file.includes(token))
    }

    pub fn shared_files(&self) -> Vec<InodeId> {
        self.files.keys().copied().collect()
    }

    pub fn pin(&mut self, inode: InodeId, token: Token) -> Pin {
        let Some(file) = self.files.get_mut(&inode) else { return Pin::Unshared };
        if !file.includes(token) {
            return Pin::Missing;
        }
        (file.pins, file.last_pinned) = (file.pins + 1, Some(token));
        Pin::Pinned { unrefreshed: file.unrefreshed }
    }

    pub fn unpin(&mut self, inode: InodeId, now: Instant) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.pins = file.pins.saturating_sub(1);
            file.turn.iter_mut().for_each(|turn| turn.call_ended(now));
        }
    }

    /// Returns the number of a new request, unless the file has one in flight.
    pub fn ask_for_token(&mut self, inode: InodeId, now: Instant) -> Option<u64> {
        let number = self.next_number();
        let file = self.files.get_mut(&inode).filter(|file| file.asked.is_none())?;
        file.asked = Some((number, now));
        Some(number)
    }

    /// Returns false if the request was cancelled.
    pub fn token_granted(&mut self, inode: InodeId, number: u64, token: Token, now: Instant) -> bool {
        let Some(file) = self.files.get_mut(&inode) else { return false };
        let Some((_, since)) = file.asked.take_if(|(asked, _)| *asked == number) else { return false };
        file.readable.insert(token.start, token.end);
        if token.mode == TokenMode::Write {
            file.writable.insert(token.start, token.end);
        }
        if token != Token::whole(token.mode) {
            file.contended = Some(now);
        }
        (file.granted, file.unrefreshed) = (Some(now), Some(number));
        // A reader that polls must not cost an occasional writer a whole turn for each write.
        let length = if token.mode == TokenMode::Write { TURN } else { (now - since).min(TURN) };
        file.turn = Some(Turn::begin(now, length));
        true
    }

    pub fn refreshed(&mut self, inode: InodeId, number: u64) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.unrefreshed.take_if(|last| *last == number);
        }
    }

    /// The time that the client spends on getting a delegation does not count against its turn with the token.
    pub fn restart_turn(&mut self, inode: InodeId, now: Instant) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.turn = Some(Turn::begin(now, TURN));
        }
    }

    /// Marks the file as shared, and gives up what conflicts with `wanted` after the mount's turn.
    pub fn release(&mut self, inode: InodeId, wanted: Token, cause: Cause, now: Instant) {
        self.shared(inode, now).releases += 1;
        self.pending.push(Pending { inode, right: Right::Bytes(wanted), cause, since: now });
    }

    /// The requests in flight end with their stream.
    pub fn stream_changed(&mut self) {
        self.files.values_mut().for_each(|file| file.asked = None);
    }

    /// The mount claims a whole-file token in this mode, or none that the leader would accept. It keeps no more than that.
    pub fn claim(&mut self, inode: InodeId, mode: Option<TokenMode>) {
        if let Some(file) = self.files.get_mut(&inode).filter(|_| mode != Some(TokenMode::Write)) {
            file.yield_to(Token::whole(TokenMode::of(mode.is_none())));
        }
    }

    /// The leader has ended the tokens of a file, because the mount has closed it or the session is over.
    pub fn tokens_ended(&mut self, inode: InodeId) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.yield_to(EVERYTHING);
            (file.asked, file.turn) = (None, None);
        }
    }

    /// Called every second for each shared file. Forgets one that is no longer used, and gives up a contended one if the
    /// session's lease `is_expiring`.
    pub fn look_after_file(&mut self, inode: InodeId, is_open: bool, is_expiring: bool, now: Instant) {
        let Some(file) = self.files.get_mut(&inode).filter(|file| file.releases == 0) else { return };
        if is_open {
            file.used = now;
        }
        if file.includes(EVERYTHING) {
            file.contended.take_if(|last| now > *last + KEPT);
        }
        if now > file.used + KEPT {
            self.files.remove(&inode);
        } else if is_expiring && file.contended.is_some() {
            self.release(inode, EVERYTHING, Cause::Own, now);
        }
    }

    pub(super) fn begin_release(&mut self, inode: InodeId, wanted: Token) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.yield_to(wanted);
            file.is_dropping |= wanted.mode == TokenMode::Write;
        }
    }

    pub(super) fn released(&mut self, inode: InodeId, wanted: Token) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.releases -= 1;
            file.is_dropping &= wanted.mode != TokenMode::Write;
        }
    }

    fn shared(&mut self, inode: InodeId, now: Instant) -> &mut SharedFile {
        self.files.entry(inode).and_modify(|file| file.used = now).or_insert_with(|| SharedFile::new(now))
    }
}
