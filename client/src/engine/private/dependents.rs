//! Finds the queued steps that cannot be sent after a file has lost the data with which it was to replace another.
//! Does no I/O. See `namenode/CONSISTENCY.md`, section 6.2.

use std::collections::{HashMap, HashSet};

use dfs_meta::private::Touched;
use dfs_proto::msg::meta::{NewNode, Op, RenameMode};
use dfs_proto::{InodeId, Name};

use super::queue::Unsent;

/// What the caller knows about the inodes of the steps.
pub(super) struct Facts<'a> {
    /// Whether a close is queued. The client drops the data of such a file when it loses its last name.
    pub has_close: &'a dyn Fn(InodeId) -> bool,
    /// `false` if it is a directory or unknown.
    pub is_file: &'a dyn Fn(InodeId) -> bool,
}

#[derive(Default)]
pub(super) struct Dependents {
    /// The steps to withdraw, by their index.
    pub steps: HashSet<usize>,
    /// The files that must get no new name.
    pub lost: HashSet<InodeId>,
    /// The inodes that the leader will not create, each with the nearest directory above it that exists.
    pub uncreated: HashMap<InodeId, InodeId>,
    /// The inodes that keep a name which a withdrawn step had removed.
    pub spared: HashSet<InodeId>,
    /// The names that lead elsewhere at the leader than in the local copy, and whether the leader is known to lack them.
    names: HashMap<(InodeId, Name), bool>,
    /// The directories of withdrawn steps, and the files that have not got a new link. No rename may replace them.
    needed: HashSet<InodeId>,
    /// The new inodes, and whether they are directories.
    made: HashMap<InodeId, bool>,
    /// A directory stays in its old place, where later names below it could be open to other users.
    has_unmoved_directory: bool,
}

impl Dependents {
    pub fn find(steps: &[Unsent], mut lost: HashSet<InodeId>, facts: &Facts<'_>) -> Dependents {
        loop {
            // Backwards, so that a series of saves to one name needs a single pass.
            for Unsent { source, target, .. } in steps.iter().rev() {
                if source.is_some_and(|source| lost.contains(&source)) {
                    lost.extend(target.filter(|target| (facts.has_close)(*target)));
                }
            }
            let mut found = Dependents { lost: lost.clone(), ..Dependents::default() };
            for (index, unsent) in steps.iter().enumerate() {
                if let (Op::MakeMasked { node, .. }, Some(inode)) = (&unsent.step.op, unsent.step.inode) {
                    found.made.insert(inode, matches!(node, NewNode::Directory));
                }
                if found.includes(unsent) {
                    found.steps.insert(index);
                    found.note(unsent, facts);
                }
            }
            lost.extend(found.spared.iter().filter(|file| (facts.has_close)(**file)));
            if lost.len() == found.lost.len() {
                return found;
            }
        }
    }

    /// The directory itself, or the nearest one above it that the leader has.
    pub fn existing(&self, directory: InodeId) -> InodeId {
        self.uncreated.get(&directory).copied().unwrap_or(directory)
    }

    fn includes(&self, Unsent { step, source, target, .. }: &Unsent) -> bool {
        let is_lost = |inode: &Option<InodeId>| inode.is_some_and(|inode| self.lost.contains(&inode));
        // A program may have removed or truncated a file because it had made a copy.
        let follows_loss = !self.steps.is_empty();
        let is_unsafe = match &step.op {
            Op::Release { .. } => return false,
            Op::Passed { directory, .. } => self.uncreated.contains_key(directory),
            Op::MakeMasked { .. } => is_lost(&step.inode),
            Op::Rename { .. } => is_lost(source) || target.is_some_and(|target| self.needed.contains(&target)),
            Op::Unlink { .. } => {
                follows_loss && source.is_none_or(|file| !self.made.contains_key(&file) || self.needed.contains(&file))
            }
            Op::Rmdir { .. } => follows_loss,
            Op::SetAttr { set, .. } => follows_loss && set.size_bytes.is_some(),
            _ => false,
        };
        let touched = Touched::by_op(&step.op);
        is_unsafe
            || touched.inodes.iter().any(|inode| self.uncreated.contains_key(inode))
            || touched.names.iter().any(|&(parent, name)| {
                self.has_unmoved_directory
                    || self.uncreated.contains_key(&parent)
                    || self.names.contains_key(&(parent, name.clone()))
            })
    }

    fn note(&mut self, Unsent { step, source, target, .. }: &Unsent, facts: &Facts<'_>) {
        self.needed.extend(Touched::by_op(&step.op).names.iter().map(|(parent, _)| *parent));
        match &step.op {
            Op::MakeMasked { parent, name, .. } => {
                let above = self.existing(*parent);
                self.uncreated.extend(step.inode.map(|inode| (inode, above)));
                self.names.entry((*parent, name.clone())).or_insert(true);
            }
            Op::Link { inode, parent, name } => {
                self.needed.insert(*inode);
                self.names.entry((*parent, name.clone())).or_insert(true);
            }
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => {
                self.spared.extend(source);
                self.note_removed((*parent, name.clone()));
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } => {
                let is_file = |inode: &InodeId| {
                    self.made.get(inode) == Some(&false) || self.lost.contains(inode) || (facts.is_file)(*inode)
                };
                let exchanged = target.filter(|_| *mode == RenameMode::Exchange);
                self.has_unmoved_directory |= !source.iter().chain(&exchanged).all(is_file);
                self.names.entry((*to_parent, to_name.clone())).or_insert(target.is_none());
                // A rename between two names of one file leaves both.
                if exchanged.is_some() || source == target {
                    self.names.entry((*from_parent, from_name.clone())).or_insert(false);
                } else {
                    self.spared.extend(target);
                    self.note_removed((*from_parent, from_name.clone()));
                }
            }
            _ => {}
        }
    }

    /// The copy agrees with the leader again if that never had the name.
    fn note_removed(&mut self, name: (InodeId, Name)) {
        if self.names.remove(&name) != Some(true) {
            self.names.insert(name, false);
        }
    }
}
