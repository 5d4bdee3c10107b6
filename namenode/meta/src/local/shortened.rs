//! Removes from a session's queue the inodes that are created and deleted again within it, such as the temporary files
//! and directories that programs make all the time.

use std::collections::{BTreeMap, HashMap, HashSet};

use dfs_proto::msg::meta::{Op, Step};
use dfs_proto::{Caller, InodeId, Name, Timestamp};

use crate::machine::effects::Effects;

/// A step that is still to be sent.
#[derive(Clone, PartialEq, Debug)]
pub struct Queued {
    pub step: Step,
    /// The position of the first change that the step stands for; `position` is that of the last. Changes are numbered
    /// consecutively.
    pub first: u64,
    pub position: u64,
    /// How many reserved inode numbers it uses up.
    pub numbers: u64,
}

impl Queued {
    pub fn new(step: Step, position: u64) -> Queued {
        let numbers = step.inode.is_some().into();
        Queued { step, first: position, position, numbers }
    }
}

/// The queue without the inodes that it creates, removes and does not otherwise touch. Only their visible effects on
/// their directories remain: the times of the changes, and the cookies that were used.
///
/// The numbers of the created inodes must rise from step to step.
pub fn shortened(queue: Vec<Queued>) -> Vec<Queued> {
    let gone = Gone::find(&queue);
    if gone.inodes.is_empty() {
        return queue;
    }
    let mut left = Left { queue: Vec::new(), passages: BTreeMap::new(), last: None, numbers: 0, position: 0 };
    for (index, queued) in queue.into_iter().enumerate() {
        let passes = match &queued.step.op {
            Op::Elided { directory, entries, changes } => Some((*directory, *entries, *changes)),
            Op::MakeMasked { parent, .. } if gone.steps.contains(&index) => Some((*parent, 1, 1)),
            Op::Unlink { parent, .. } | Op::Rmdir { parent, .. } if gone.steps.contains(&index) => {
                Some((*parent, 0, 1))
            }
            _ => None,
        };
        let position = queued.position;
        match passes {
            Some((directory, entries, changes)) => {
                left.last = left.last.max(queued.step.inode);
                left.numbers += queued.numbers;
                // A directory that is elided too has no visible effects.
                if !gone.inodes.contains(&directory) {
                    let passage = left.passages.entry(directory).or_insert(Passage::since(queued.first));
                    passage.entries += entries;
                    passage.changes += changes;
                    passage.at = queued.step.at;
                }
            }
            None => {
                left.report_before(&queued.step.op);
                left.queue.push(queued);
            }
        }
        left.position = position;
    }
    left.report_all();
    left.queue
}

/// The inodes that are created and removed within the queue.
#[derive(Default)]
struct Gone {
    inodes: HashSet<InodeId>,
    /// The indexes of the steps that create and remove them.
    steps: HashSet<usize>,
}

impl Gone {
    fn find(queue: &[Queued]) -> Gone {
        let mut gone = Gone::default();
        // The inodes that were created here and not touched since, each with its step, and the inode of each name.
        let mut made: HashMap<InodeId, usize> = HashMap::new();
        let mut names: HashMap<(InodeId, &Name), InodeId> = HashMap::new();
        for (index, Queued { step, .. }) in queue.iter().enumerate() {
            match (&step.op, step.inode) {
                (Op::MakeMasked { parent, name, .. }, Some(inode)) => {
                    made.insert(inode, index);
                    names.insert((*parent, name), inode);
                    continue;
                }
                (Op::Elided { .. }, _) => continue,
                _ => {}
            }
            if let Op::Unlink { parent, name, hold: None } | Op::Rmdir { parent, name } = &step.op
                && let Some(inode) = names.get(&(*parent, name))
                && let Some(making) = made.remove(inode)
            {
                gone.inodes.insert(*inode);
                gone.steps.extend([making, index]);
                continue;
            }
            let touched = Effects::of(&step.op).touched;
            for inode in &touched.inodes {
                made.remove(inode);
            }
            for (parent, name) in touched.names {
                made.remove(&parent);
                names.remove(&(parent, name)).map(|inode| made.remove(&inode));
            }
        }
        gone
    }
}

/// The shortened queue, while it is being built.
struct Left {
    queue: Vec<Queued>,
    /// For each directory, the elided changes that no step reports yet.
    passages: BTreeMap<InodeId, Passage>,
    /// The highest elided inode number. `numbers` counts the elided numbers that no step uses up yet.
    last: Option<InodeId>,
    numbers: u64,
    /// The position of the last step that was examined.
    position: u64,
}

struct Passage {
    first: u64,
    entries: u32,
    changes: u32,
    at: Timestamp,
}

impl Passage {
    fn since(first: u64) -> Passage {
        Passage { first, entries: 0, changes: 0, at: Timestamp::default() }
    }
}

impl Left {
    /// Adds the steps for the elided changes in the directories that `op` may touch.
    fn report_before(&mut self, op: &Op) {
        // These may affect a directory that they identify only by its name.
        if matches!(op, Op::Rename { .. } | Op::Rmdir { .. }) {
            return self.report_all();
        }
        let touched = Effects::of(op).touched;
        for directory in touched.inodes.into_iter().chain(touched.names.into_iter().map(|(parent, _)| parent)) {
            self.report(directory);
        }
    }

    fn report_all(&mut self) {
        while let Some(directory) = self.passages.keys().next().copied() {
            self.report(directory);
        }
    }

    fn report(&mut self, directory: InodeId) {
        if let Some(Passage { first, entries, changes, at }) = self.passages.remove(&directory) {
            let op = Op::Elided { directory, entries, changes };
            let numbers = std::mem::take(&mut self.numbers);
            let step = Step { at, caller: Caller::ROOT, inode: self.last.filter(|_| numbers > 0), op };
            self.queue.push(Queued { step, first, position: self.position, numbers });
        }
    }
}
