//! Takes a rename whose data is lost out of the queue, with the steps that depend on it. Does no I/O.

use dfs_proto::msg::meta::Op;
use dfs_proto::{FileKind, InodeId};

use super::{Opens, State};
use crate::engine::private::dependents::{Dependents, Facts};
use crate::error::Error;

pub(in crate::engine::private) struct Withdrawn {
    pub dependents: Dependents,
    pub cause: Error,
    /// The inodes that have left the local copy.
    pub left: Vec<InodeId>,
}

impl State {
    /// The file's uncommitted data is lost. Returns whether it was to replace another file. No step is sent then until
    /// `withdraw` has run.
    pub fn data_lost(&mut self, inode: InodeId, error: &Error) -> bool {
        let is_required = self.queue.has_required_close(inode);
        if is_required {
            self.lost_replacements.push((inode, error.clone()));
        }
        is_required
    }

    /// Must not run while steps are being sent. The local copy cannot undo a step, so it is given up.
    pub fn withdraw(&mut self, opens: &dyn Opens) -> Option<Withdrawn> {
        let (dependents, cause) = self.withdraw_steps()?;
        let mut left = self.delegations();
        left.extend(dependents.spared.iter().chain(dependents.uncreated.keys()));
        left.retain(|inode| self.holds(*inode));
        match self.give_up(&left, opens) {
            Ok(files) => left.extend(files),
            Err(fault) => self.damaged(&fault),
        }
        self.unshared.retain(|inode, _| !dependents.uncreated.contains_key(inode));
        self.replaced.retain(|inode, _| !dependents.spared.contains(inode));
        self.drain(0, 0);
        Some(Withdrawn { dependents, cause, left })
    }

    pub(super) fn withdraw_steps(&mut self) -> Option<(Dependents, Error)> {
        let cause = self.lost_replacements.first()?.1.clone();
        let lost = self.lost_replacements.drain(..).map(|(inode, _)| inode).collect();
        let facts = Facts {
            has_close: &|inode| self.has_close(inode),
            is_file: &|inode| self.attr(inode).is_some_and(|attr| attr.kind != FileKind::Directory),
        };
        let steps = self.queue.unsent();
        let dependents = Dependents::find(&steps, lost, &facts);
        self.queue.withdraw(&dependents);
        let steps = steps.into_iter().enumerate().filter(|(index, _)| dependents.steps.contains(index));
        let steps: Vec<_> = steps.map(|(_, unsent)| unsent).collect();
        for unsent in &steps {
            if let Op::SetAttr { inode, set, .. } = &unsent.step.op {
                self.contents.untruncated.extend(set.size_bytes.map(|_| *inode));
            }
        }
        if !steps.is_empty() {
            self.lost.note(cause.clone());
            self.dropped.push((steps, cause.clone()));
        }
        Some((dependents, cause))
    }
}
