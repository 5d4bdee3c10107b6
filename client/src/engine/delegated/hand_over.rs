//! The part of directory delegations in a hand-over and in a crash.

use std::sync::Arc;

use super::DelegatedTree;
use crate::engine::client::Client;
use crate::engine::rights;
use crate::inode::write_errors::Failures;
use crate::recorder::Sink;
use crate::rights::Cause;
use crate::rights::delegations::Kind;

impl DelegatedTree {
    pub fn record_in(&self, sink: &Sink) {
        self.state.read().recorder().connect(sink);
    }

    /// What the next sync of any file reports.
    pub fn sync_errors(&self) -> Failures {
        self.state.read().lost.clone()
    }

    pub fn restore_sync_errors(&self, errors: Failures) {
        self.state.write().lost = errors;
    }
}

impl Client {
    /// Begins to send the queue and to return all directories. Returns whether nothing of that was left to do.
    pub(crate) fn wind_down_directories(self: &Arc<Self>) -> bool {
        let (held, is_sent) = {
            let state = self.delegated.state.read();
            (state.delegations(), state.sent() >= state.last())
        };
        if !is_sent {
            self.delegated.work.notify_one();
        }
        let Some(session) = self.sessions.current() else { return is_sent };
        rights::change(self, |table, now| {
            let is_returning = table.inodes(Kind::Directory).any(|inode| table.is_returning(Kind::Directory, inode));
            table.return_directories(session.id(), &held, Cause::Own, now);
            is_sent && held.is_empty() && !is_returning
        })
    }
}
