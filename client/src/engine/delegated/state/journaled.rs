//! The changes that have left the queue for the session's journal, and deferred truncations. Does no I/O.

use std::collections::HashMap;

use dfs_meta::machine::ops::batch::TRUNCATED_BYTES_MAX;
use dfs_proto::attr::mode_bits::SET_ID_BITS;
use dfs_proto::limits::RESERVE_MAX;
use dfs_proto::msg::meta::{Op, Query, Step};
use dfs_proto::{Attr, Caller, InodeId, SetAttr, XattrKinds};
use dfs_rpc::Moment;

use super::{Answered, Sending, State};
use crate::recorder::{Fact, Recorded};

const WRITE: u8 = 2;

/// What is durable in the journal, and unknown to the leader.
#[derive(Clone, Copy, Default)]
pub(crate) struct Journaled {
    /// The leader has everything up to this position.
    pub sent: u64,
    pub last: u64,
    /// The reserved inode numbers that it uses.
    pub numbers: u64,
    pub bytes: u64,
}

/// The files whose committed content is newer here than at the leader.
#[derive(Default)]
pub(super) struct Contents {
    /// With the position of the last such change.
    newer: HashMap<InodeId, u64>,
    /// The truncations in the queue, each with its position and its `Fact::Data`.
    truncations: HashMap<InodeId, (u64, Option<Recorded>)>,
    /// The files whose truncation was discarded. Their buffered data must not be committed over the old content.
    pub untruncated: Vec<InodeId>,
}

impl Contents {
    pub fn drain(&mut self, durable: u64, sent: u64) {
        self.truncations.retain(|_, (position, _)| *position > durable);
        self.newer.retain(|_, position| *position > sent);
    }

    pub fn lose_truncations(&mut self) {
        self.untruncated.extend(self.truncations.keys());
    }
}

impl State {
    /// Everything up to this position is at the leader or in the journal.
    pub fn durable(&self) -> u64 {
        self.queue.sent()
    }

    /// Up to where the queue must be sent before the leader has the file's extents.
    pub fn content_position(&self, inode: InodeId) -> Option<u64> {
        self.contents.newer.get(&inode).copied()
    }

    /// The attributes of a held file, if the client can tell what a commit does to them.
    pub fn predictable(&self, inode: InodeId) -> Option<Attr> {
        self.attr(inode)
            .filter(|attr| attr.mapped_bytes == attr.size_bytes && !attr.xattrs.contains(XattrKinds::CAPABILITY))
    }

    /// The files that were closed among these steps. A later close of one of them takes a new position.
    pub fn begin_record(&mut self, sending: Sending) -> Vec<InodeId> {
        self.queue.taken = sending.reach;
        let mut closed: Vec<_> = self.closes(sending).map(|close| close.inode).collect();
        closed.sort_unstable();
        closed.dedup();
        closed
    }

    /// Makes the file busy and all requests about it wait for the record, unless one is in flight. Returns its attributes.
    pub fn add_to_record(&mut self, sending: Sending, inode: InodeId) -> Option<Attr> {
        let attr = self.predictable(inode).filter(|_| !self.busy.contains_key(&inode) && !self.is_lost(sending))?;
        self.record_content(inode, sending.reach);
        self.occupy_all(vec![inode]);
        Some(attr)
    }

    fn record_content(&mut self, inode: InodeId, position: u64) {
        for positions in [&mut self.touched, &mut self.contents.newer] {
            positions.entry(inode).and_modify(|last| *last = position.max(*last)).or_insert(position);
        }
    }

    /// A record of `bytes` with these steps may be in the journal from now on. `done` takes them out of the queue.
    pub fn mark_journaled(&mut self, sending: Sending, bytes: u64) {
        let journaled = self.journaled.get_or_insert(Journaled { sent: self.queue.sent(), ..Journaled::default() });
        journaled.last = journaled.last.max(sending.reach);
        journaled.numbers += self.queue.numbers_of(sending.count);
        journaled.bytes += bytes;
    }

    /// The leader has the journal's records, or replays them.
    pub fn journal_sent(&mut self) {
        self.journaled = None;
        self.drain(0, 0);
    }

    /// The copy has forgotten its reserved numbers. A new reservation could end those that the journal's records use.
    pub(super) fn suspend_reservations(&mut self) {
        self.journaled.iter_mut().for_each(|journaled| journaled.numbers = RESERVE_MAX.into());
    }

    /// Queues the truncation of a held file to no bytes, and returns its new attributes. `None` if the leader has to do it.
    pub fn truncate(&mut self, caller: &Caller, inode: InodeId, now: Moment) -> Option<Attr> {
        let is_queued = self.touched.get(&inode).is_some_and(|position| *position > self.durable());
        let is_free =
            !is_queued && !self.has_close(inode) && !self.busy.contains_key(&inode) && self.queue.has_room(now);
        let is_plain = |attr: &Attr| attr.size_bytes <= TRUNCATED_BYTES_MAX && attr.mode & SET_ID_BITS == 0;
        let before = self.predictable(inode).filter(|attr| is_free && is_plain(attr))?;
        let Answered::Here(Ok(_)) = self.answer(caller, &Query::Access { inode, mask: WRITE }) else { return None };

        let (at, version) = (self.clock.read(now).max(before.ctime), before.version + u64::from(before.size_bytes > 0));
        let op = Op::SetAttr { inode, set: SetAttr { size_bytes: Some(0), ..SetAttr::default() }, grant: None };
        let position = self.queue.push(Step { at, caller: caller.clone(), inode: None, op: op.clone() });
        self.queue.record_subjects([None; 2]);
        self.queue.record_state(&before);
        self.record_step(&op, &[inode], position, now);
        self.record_content(inode, position);
        self.contents.truncations.insert(inode, (position, self.queue.recorder.record(Fact::Data(inode))));
        self.observe(&Attr { size_bytes: 0, mapped_bytes: 0, mtime: at, ctime: at, version, ..before });
        self.attr(inode)
    }

    /// The files whose truncation was discarded. The caller removes each after it has dropped its data.
    pub fn untruncated(&mut self) -> &mut Vec<InodeId> {
        &mut self.contents.untruncated
    }
}
