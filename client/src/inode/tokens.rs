//! A mount's state machine for the tokens of one shared file. Does no I/O. See `namenode/CONSISTENCY.md`, section 16.

use std::time::Duration;

use dfs_proto::internal::tokens::{Token, TokenMode};
use tokio::time::Instant;

use crate::ranges::RangeSet;
use crate::turn::{TURN, Turn};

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

#[derive(Default)]
pub(crate) struct Held {
    /// Includes `writable`.
    readable: RangeSet,
    writable: RangeSet,
    /// Another mount may have tokens on the file.
    pub is_contended: bool,
    /// The number of the last grant, until the attributes have been read after it.
    pub unrefreshed: Option<u64>,
    turn: Option<Turn>,
    last_pinned: Option<Token>,
    pins: usize,
}

impl Held {
    pub fn includes(&self, token: Token) -> bool {
        let ranges = if token.mode == TokenMode::Write { &self.writable } else { &self.readable };
        ranges.covers(token.start, token.end)
    }

    pub fn grant(&mut self, number: u64, token: Token, waited: Duration, now: Instant) {
        self.readable.insert(token.start, token.end);
        if token.mode == TokenMode::Write {
            self.writable.insert(token.start, token.end);
        }
        self.is_contended |= token != Token::whole(token.mode);
        self.unrefreshed = Some(number);
        // A reader that polls must not cost an occasional writer a whole turn for each write.
        self.turn = Some(Turn::begin(now, if token.mode == TokenMode::Write { TURN } else { waited.min(TURN) }));
    }

    /// Gives up whatever conflicts with `wanted`.
    pub fn yield_to(&mut self, wanted: Token) {
        self.writable.remove(wanted.start, wanted.end);
        if wanted.mode == TokenMode::Write {
            self.readable.remove(wanted.start, wanted.end);
        }
    }

    pub fn pin(&mut self, token: Token) {
        self.pins += 1;
        self.last_pinned = Some(token);
    }

    pub fn unpin(&mut self, now: Instant) {
        self.pins = self.pins.saturating_sub(1);
        self.turn.iter_mut().for_each(|turn| turn.call_ended(now));
    }

    pub fn restart_turn(&mut self, now: Instant) {
        self.turn = Some(Turn::begin(now, TURN));
    }

    /// Whether a recall for `wanted` should wait.
    pub fn is_in_turn(&self, wanted: Token, now: Instant) -> bool {
        self.last_pinned.is_some_and(|last| last.overlaps(wanted))
            && self.turn.is_some_and(|turn| turn.lasts(now, self.pins > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recall_for_a_reader_leaves_the_right_to_read() {
        let mut held = Held::default();
        held.grant(1, Token::whole(TokenMode::Write), Duration::ZERO, Instant::now());
        held.yield_to(Use::Read(10, 10).token(100));
        held.yield_to(Use::Append.token(100));
        let calls = [Use::Read(0, 100), Use::Write(0, 10), Use::Write(0, 11), Use::Size, Use::Read(99, 2)];
        assert_eq!(calls.map(|call| held.includes(call.token(100))), [true, true, false, false, false]);
    }

    #[test]
    fn only_a_busy_holder_of_the_recalled_range_keeps_its_turn() {
        let (mut held, now, used) = (Held::default(), Instant::now(), Use::Write(0, 10).token(0));
        held.grant(1, Token::whole(TokenMode::Write), Duration::ZERO, now);
        held.pin(used);
        held.unpin(now);
        held.pin(used);
        assert!(held.is_in_turn(used, now + TURN / 2));
        assert!(!held.is_in_turn(used, now + TURN) && !held.is_in_turn(Use::Append.token(10), now));
        held.unpin(now);
        assert!(!held.is_in_turn(used, now + TURN / 2));
    }
}
