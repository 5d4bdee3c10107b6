//! Repeats an open for writing without the leader, while no other client can change the file. See `namenode/CONSISTENCY.md`,
//! section 4.3.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{Attr, Caller, Grant, InodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Handle;
use crate::engine::cache::Asked;
use crate::engine::client::Client;
use crate::engine::tokens::BeforeOpen;
use crate::mode::OpenMode;
use crate::rights::delegations::Kind;

/// The leader can begin to refuse opens without a recall, as it does before it moves a tree. An answer is therefore used only
/// for this long.
const KEPT: Duration = Duration::from_millis(100);

/// The last answer for each file with a delegation. Each new answer removes the expired ones.
#[derive(Default)]
pub(super) struct RepeatedOpens(Mutex<HashMap<InodeId, Answered>>);

/// The client's state before it sent an open.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    at: Instant,
    delegation: u64,
    cache: Asked,
    tokens: BeforeOpen,
}

#[derive(Clone)]
struct Answered {
    sent: Sent,
    caller: Caller,
    attr: Attr,
    grant: Grant,
}

impl Client {
    /// Call it before an open is sent. `None` if the answer cannot be used again.
    pub(super) fn sending_open(&self, inode: InodeId, tokens: BeforeOpen) -> Option<Sent> {
        let delegation = self.held_delegation(inode).filter(|_| self.tokens.is_used())?;
        Some(Sent { at: Instant::now(), delegation, cache: self.cache.asked(), tokens })
    }

    pub(super) fn keep_for_repeating(&self, sent: Sent, caller: &Caller, attr: &Attr, grant: &Grant) {
        let answers = &mut *self.open_files.repeated.0.lock();
        answers.retain(|_, answered| answered.sent.at.elapsed() < KEPT);
        answers.insert(attr.inode, Answered { sent, caller: caller.clone(), attr: attr.clone(), grant: grant.clone() });
    }

    /// A handle from the last answer, if the leader still counts that open, and the file has not changed since.
    pub(super) fn repeat_open(self: &Arc<Self>, caller: &Caller, inode: InodeId, mode: OpenMode) -> Option<Handle> {
        let Answered { sent, caller: opener, attr, grant } = self.open_files.repeated.0.lock().get(&inode)?.clone();
        // While this guard lives, the client does not report the file as closed.
        let _opening = self.try_opening(inode)?;
        let is_unchanged = self.files.get(inode).is_some_and(|file| {
            let inner = file.inner.lock();
            inner.attr.ctime == attr.ctime && inner.reported_no_writer.is_none_or(|reported| reported < sent.at)
        });
        let is_valid = is_unchanged
            && (&opener, grant.read, grant.write) == (caller, mode.read, mode.write)
            && sent.at.elapsed() < KEPT
            && self.held_delegation(inode) == Some(sent.delegation)
            && self.cache.may_learn(sent.cache, inode)
            && self.tokens.covers(sent.tokens, self.group.leader());
        is_valid.then(|| self.opened(caller, &attr, &grant, mode))
    }

    /// The number of the file's delegation, while the client is certain that it holds one.
    fn held_delegation(&self, inode: InodeId) -> Option<u64> {
        let session = self.sessions.current().filter(|session| session.lease_lasts())?.id();
        self.rights.with(|table| table.number(Kind::Size, inode).filter(|_| table.holds(Kind::Size, inode, session)))
    }
}
