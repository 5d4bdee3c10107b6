//! The closes in the queue: which files must commit their bytes together with which steps.

use dfs_proto::msg::meta::{Op, Step};
use dfs_proto::{Attr, Caller, InodeId, SetAttr, SetTime, Timestamp};
use dfs_rpc::Moment;

use super::{Sending, State};
use crate::engine::delegated::queue::Close;

impl State {
    /// Queues the close of a file with uncommitted bytes. `false` if the caller has to commit them itself.
    pub fn close(&mut self, inode: InodeId) -> bool {
        self.holds(inode) && self.queue.push_close(inode)
    }

    pub fn has_close(&self, inode: InodeId) -> bool {
        self.queue.has_close(inode)
    }

    /// The closes that go with these steps.
    pub fn closes(&mut self, sending: Sending) -> impl Iterator<Item = &mut Close> {
        self.queue.closes_mut(if sending.losses == self.losses { sending.reach } else { 0 })
    }

    /// The part of `sending` in front of this close.
    pub fn before(&self, sending: Sending, close: &Close) -> Sending {
        let reach = close.position - 1;
        Sending { count: self.queue.count_up_to(reach).min(sending.count), reach, ..sending }
    }

    /// The leader has refused this batch, possibly because of the data of one of its files.
    pub fn rejected(&mut self, sending: Sending) {
        self.rejected_up_to = sending.reach;
    }

    /// Whether the close was part of a refused batch, and so must be the only one in its next batch.
    pub fn was_rejected(&self, close: &Close) -> bool {
        close.position <= self.rejected_up_to
    }

    /// Whether the queue has been discarded since these steps were taken from it.
    pub fn is_lost(&self, sending: Sending) -> bool {
        sending.losses != self.losses
    }

    /// Whether a step that changes the file stays in the queue after `sending`.
    pub fn changes_after(&self, sending: Sending, inode: InodeId) -> bool {
        self.touched.get(&inode).is_some_and(|position| *position > sending.reach)
    }

    /// The step that commits data at the end of a batch.
    pub fn commit_step(&mut self, op: Op) -> Step {
        Step { at: self.clock.read(Moment::now()), caller: Caller::ROOT, inode: None, op }
    }

    /// What a file is after the commit at the end of `sending`, given the namenode's answer and the time of the last write.
    /// The answer lacks the steps that are still queued.
    pub fn committed(&mut self, sending: Sending, answer: Attr, written: Option<Timestamp>) -> Attr {
        let Some(own) = self.attr(answer.inode).filter(|_| self.changes_after(sending, answer.inode)) else {
            return answer;
        };
        if let Some(written) = written.filter(|written| *written > own.ctime) {
            self.restore_times(&own, written);
        }
        Attr { mode: own.mode, xattrs: own.xattrs, mtime: written.unwrap_or(own.mtime), ..answer }
    }

    /// The write came after steps that the namenode will apply after its commit. One more step restores the write's times.
    /// It is the owner's step, because the key may not allow root.
    fn restore_times(&mut self, file: &Attr, written: Timestamp) {
        let (inode, owner) = (file.inode, Caller::new(file.uid, file.gid, Vec::new()));
        let op = Op::SetAttr {
            inode,
            set: SetAttr { mtime: Some(SetTime::At(written)), ..SetAttr::default() },
            grant: None,
        };
        if let Some(Ok(_)) = self.change_tree(|tree| tree.apply(&owner, written, &op)) {
            let position = self.queue.push(Step { at: written, caller: owner, inode: None, op });
            self.queue.record_state(file);
            self.touched.insert(inode, position);
        }
    }
}
