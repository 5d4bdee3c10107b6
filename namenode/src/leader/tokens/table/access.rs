//! Orders the requests of sessions that have no token for them with the tokens of mounts. `CONSISTENCY.md`, section 16.6.

use std::collections::BTreeSet;

use dfs_proto::msg::tokens::{Token, TokenMode};
use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

use super::{File, Table, conflicts};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A query of the attributes. It ends when it is admitted.
    Query,
    /// A change of the attributes. Mounts keep their pages.
    Attributes,
    /// A change of the content or the size.
    Content,
}

#[derive(Clone, Copy)]
pub(super) struct Access {
    session: SessionId,
    number: u64,
    purpose: Purpose,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Queued,
    Recalling,
    Admitted,
}

impl Access {
    fn wanted(self) -> Token {
        Token::whole(TokenMode::of(self.purpose == Purpose::Content))
    }
}

impl File {
    /// Whether an access keeps the request at this place from being granted.
    pub(super) fn has_access_before(&self, place: u64) -> bool {
        self.accesses.iter().any(|access| access.number < place || access.phase != Phase::Queued)
    }

    /// A mount that holds a token takes the rest itself. Its query may come from a call that a recall waits for.
    fn is_covered(&self, access: Access) -> bool {
        let covers = |token: Token| access.purpose == Purpose::Query || token.includes(access.wanted());
        self.tokens_of(access.session).any(covers)
    }

    /// The kernel writes back no page during a truncation, so a mount cannot answer a recall before its own change is done.
    fn is_next(&self, access: Access) -> bool {
        access.phase == Phase::Recalling
            || self.queue.front().is_none_or(|(place, _)| access.number < *place)
            || self.recalls.iter().any(|recall| recall.session == access.session)
    }

    fn is_changing(&self, session: SessionId) -> bool {
        self.accesses.iter().any(|access| access.session == session && access.purpose == Purpose::Content)
    }
}

impl Table {
    /// Whether another mount may have buffered a write that a query of this session would miss.
    pub fn is_written_by_others(&self, session: SessionId, inode: InodeId, now: Instant) -> bool {
        let (file, reading) = (self.files.get(&inode), Token::whole(TokenMode::Read));
        file.is_none_or(|file| file.tokens_of(session).next().is_none())
            && (file.is_some_and(|file| file.conflicts(session, reading).next().is_some())
                || conflicts(self.unclaimed(inode, now), reading.mode))
    }

    /// Another session that has not answered a recall on this file.
    pub fn recalled_holder(&self, session: SessionId, inode: InodeId) -> Option<SessionId> {
        self.files.get(&inode)?.recalls.iter().map(|recall| recall.session).find(|holder| *holder != session)
    }

    /// Returns the number that appears in `admitted` when the access may go ahead. No token is granted from then until
    /// `end_access`.
    pub fn begin_access(&mut self, session: SessionId, inode: InodeId, purpose: Purpose, now: Instant) -> u64 {
        self.last_number += 1;
        let access = Access { session, number: self.last_number, purpose, phase: Phase::Queued };
        self.files.entry(inode).or_default().accesses.push(access);
        self.advance(inode, now);
        access.number
    }

    pub fn end_access(&mut self, inode: InodeId, number: u64, now: Instant) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.accesses.retain(|access| access.number != number);
            self.advance(inode, now);
        }
    }

    pub(super) fn admit_accesses(&mut self, inode: InodeId, now: Instant) {
        let unclaimed = self.unclaimed(inode, now);
        let Some(file) = self.files.get_mut(&inode) else { return };
        let mut recalls = Vec::new();
        for index in 0..file.accesses.len() {
            let access = file.accesses[index];
            let (wanted, is_covered) = (access.wanted(), file.is_covered(access));
            if access.phase == Phase::Admitted || !is_covered && !file.is_next(access) {
                continue;
            }
            let mut waits = !is_covered && conflicts(unclaimed, wanted.mode);
            let holders = file.conflicts(access.session, wanted).map(|(holder, _)| holder);
            for holder in holders.filter(|_| !is_covered).collect::<BTreeSet<_>>() {
                recalls.push((holder, wanted));
                // Two truncations would wait for each other's pages, so each waits only for the other's buffered writes.
                if !file.is_changing(holder) {
                    waits = true;
                } else if file.is_written_by(holder) {
                    recalls.push((holder, Token::whole(TokenMode::Read)));
                    waits = true;
                }
            }
            file.accesses[index].phase = if waits { Phase::Recalling } else { Phase::Admitted };
            self.admitted.extend((!waits).then_some(access.number));
        }
        file.accesses.retain(|access| (access.purpose, access.phase) != (Purpose::Query, Phase::Admitted));
        recalls.into_iter().for_each(|(holder, wanted)| self.recall(holder, inode, wanted, now));
    }
}
