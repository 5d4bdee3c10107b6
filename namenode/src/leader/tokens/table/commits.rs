//! Orders the commits that mounts make without a token: pages of mappings, and the data of expired sessions.
//! `CONSISTENCY.md`, sections 16.3 and 16.4.

use std::collections::BTreeSet;

use dfs_proto::msg::tokens::{Token, TokenMode};
use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

use super::{EVERYTHING, Table};

impl Table {
    /// Whether the session would store pages over bytes that another session has committed since they were cached.
    pub fn is_outdated(&self, session: SessionId, inode: InodeId, ranges: &[Token]) -> bool {
        let outdated = self.files.get(&inode).and_then(|file| file.outdated.get(&session));
        outdated.is_some_and(|outdated| ranges.iter().any(|range| outdated.overlaps(range.start, range.end)))
    }

    /// The session is about to commit these ranges, which outdates the pages that other sessions have cached there. The recall keeps
    /// those sessions from getting a write token, and so from making ordinary writes, while they have outdated ranges.
    pub fn outdate(&mut self, session: SessionId, inode: InodeId, ranges: &[Token], now: Instant) {
        for holder in self.other_holders(session, inode, ranges) {
            let Some(file) = self.files.get_mut(&inode) else { return };
            let mut outdated = file.outdated.remove(&holder).unwrap_or_default();
            ranges.iter().for_each(|range| outdated.insert(range.start, range.end));
            if !file.overclaimed.contains(&holder) {
                let writable = file.tokens_of(holder).filter(|token| token.mode == TokenMode::Write);
                writable.for_each(|token| outdated.remove(token.start, token.end));
            }
            file.outdated.insert(holder, outdated);
            self.recall(holder, inode, EVERYTHING, now);
        }
    }

    /// The session has committed these ranges. Recalls the tokens on them that other sessions have got in the meantime.
    pub fn committed(&mut self, session: SessionId, inode: InodeId, ranges: &[Token], now: Instant) {
        for holder in self.other_holders(session, inode, ranges) {
            self.recall(holder, inode, EVERYTHING, now);
        }
    }

    /// Empty if the session has write tokens on the ranges.
    fn other_holders(&self, session: SessionId, inode: InodeId, ranges: &[Token]) -> BTreeSet<SessionId> {
        let shared = self.files.get(&inode).filter(|file| file.conflicts(session, EVERYTHING).next().is_some());
        let Some(file) = shared else { return BTreeSet::new() };
        ranges.iter().flat_map(|range| file.conflicts(session, *range)).map(|(holder, _)| holder).collect()
    }
}
