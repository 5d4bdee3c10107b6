//! The table of what this client may do without asking the leader, and of when it gives that back. It does no I/O and reads no
//! clock: its decisions collect in `returns`, and `engine::rights` carries them out. See `namenode/CONSISTENCY.md`, section 19.

pub(crate) mod delegations;
pub(crate) mod tokens;

use std::collections::{BTreeMap, HashMap};

use dfs_proto::msg::tokens::Token;
use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

use crate::turn::TURN_POLL;
use delegations::{Delegation, Kind};
use tokens::SharedFile;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Right {
    /// The tokens that conflict with this one.
    Bytes(Token),
    Delegation(Kind),
}

/// Why a right is returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The leader has recalled a token on this stream, and waits for an answer with this number.
    TokenRecall { stream: u64, number: u64 },
    /// The leader has recalled a delegation.
    Recall,
    /// The client gives the right up by itself.
    Own,
}

/// An order to the driver. The driver calls `Table::returned` when it has carried it out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Return {
    pub right: Right,
    pub inodes: Vec<InodeId>,
    pub cause: Cause,
    /// The session that holds a delegation. Tokens belong to the current one.
    pub session: Option<SessionId>,
}

/// A return that has not begun.
#[derive(Clone, Copy)]
struct Pending {
    inode: InodeId,
    right: Right,
    cause: Cause,
    since: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Due,
    /// Time will end the wait.
    InTurn,
    /// Another event of the table will end the wait.
    Blocked,
}

#[derive(Default)]
pub(crate) struct Table {
    /// Any other open file has the token that came with its open.
    files: HashMap<InodeId, SharedFile>,
    delegations: BTreeMap<(Kind, InodeId), Delegation>,
    /// At most one for each delegation, and one for each unanswered recall of a token.
    pending: Vec<Pending>,
    last_number: u64,
    pub returns: Vec<Return>,
}

impl Table {
    /// Begins the returns that are due. Call it after each event, and at `next_timeout`.
    pub fn advance(&mut self, now: Instant) {
        for pending in std::mem::take(&mut self.pending) {
            match self.readiness(&pending, now) {
                Readiness::Due => self.begin_return(pending),
                Readiness::InTurn | Readiness::Blocked => self.pending.push(pending),
            }
        }
    }

    pub fn next_timeout(&self, now: Instant) -> Option<Instant> {
        self.pending.iter().any(|pending| self.readiness(pending, now) != Readiness::Blocked).then(|| now + TURN_POLL)
    }

    pub fn returned(&mut self, right: Right, inodes: &[InodeId]) {
        match right {
            Right::Bytes(wanted) => inodes.iter().for_each(|inode| self.released(*inode, wanted)),
            Right::Delegation(kind) => inodes.iter().for_each(|inode| self.forget(kind, *inode)),
        }
    }

    fn readiness(&self, pending: &Pending, now: Instant) -> Readiness {
        match pending.right {
            Right::Bytes(wanted) => self.files[&pending.inode].readiness(wanted, pending.since, now),
            Right::Delegation(kind) => self.delegation_readiness(kind, pending.inode, pending.since, now),
        }
    }

    fn begin_return(&mut self, Pending { inode, right, cause, .. }: Pending) {
        match right {
            Right::Bytes(wanted) => {
                self.begin_release(inode, wanted);
                self.returns.push(Return { right, inodes: vec![inode], cause, session: None });
            }
            Right::Delegation(kind) => self.order_return(kind, inode),
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

#[cfg(test)]
mod tests;
