//! Leaves out of a session's queue what comes and goes within it: temporary files and folders, which programs make all the
//! time.

use std::collections::{BTreeMap, HashMap, HashSet};

use dfs_proto::msg::meta::{Op, Step};
use dfs_proto::{Caller, InodeId, Name, Timestamp};

use crate::machine::private::Touched;

/// A step that is still to be sent.
#[derive(Clone, PartialEq, Debug)]
pub struct Queued {
    pub step: Step,
    /// The first change that it stands for, and the last: they are counted one after the other.
    pub first: u64,
    pub position: u64,
    /// How many reserved numbers of inodes it uses up.
    pub numbers: u64,
}

impl Queued {
    pub fn new(step: Step, position: u64) -> Queued {
        let numbers = step.inode.is_some().into();
        Queued { step, first: position, position, numbers }
    }
}

/// The same queue without what is made in it, removed again, and not touched otherwise. Of that remains what can be seen of
/// the directories that it was in: when they changed, and which places in a listing were given out.
///
/// What is made must have numbers that rise from step to step.
pub fn shortened(queue: Vec<Queued>) -> Vec<Queued> {
    let gone = Gone::find(&queue);
    if gone.inodes.is_empty() {
        return queue;
    }
    let mut left = Left { queue: Vec::new(), passages: BTreeMap::new(), last: None, numbers: 0, position: 0 };
    for (index, queued) in queue.into_iter().enumerate() {
        let passes = match &queued.step.op {
            Op::Passed { directory, entries, changes } => Some((*directory, *entries, *changes)),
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
                // Of a directory that is gone as well nothing can be seen.
                if !gone.inodes.contains(&directory) {
                    let passage = left.passages.entry(directory).or_insert(Passage::since(queued.first));
                    passage.entries += entries;
                    passage.changes += changes;
                    passage.at = queued.step.at;
                }
            }
            None => {
                left.tell_before(&queued.step.op);
                left.queue.push(queued);
            }
        }
        left.position = position;
    }
    left.tell_all();
    left.queue
}

/// What comes and goes.
#[derive(Default)]
struct Gone {
    inodes: HashSet<InodeId>,
    /// Those that make and remove it, by their places.
    steps: HashSet<usize>,
}

impl Gone {
    fn find(queue: &[Queued]) -> Gone {
        let mut gone = Gone::default();
        // What was made here and has not been touched since, by which step, and what has which name.
        let mut made: HashMap<InodeId, usize> = HashMap::new();
        let mut names: HashMap<(InodeId, &Name), InodeId> = HashMap::new();
        for (index, Queued { step, .. }) in queue.iter().enumerate() {
            match (&step.op, step.inode) {
                (Op::MakeMasked { parent, name, .. }, Some(inode)) => {
                    made.insert(inode, index);
                    names.insert((*parent, name), inode);
                    continue;
                }
                (Op::Passed { .. }, _) => continue,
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
            let touched = Touched::by_op(&step.op);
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

/// The queue that is left.
struct Left {
    queue: Vec<Queued>,
    /// Of directories that something passed through, and no step says it yet.
    passages: BTreeMap<InodeId, Passage>,
    /// The highest number of anything that is gone, and how many there are that no step uses up yet.
    last: Option<InodeId>,
    numbers: u64,
    /// Of the last step that was looked at.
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
    /// Says what has passed through the directories that this may touch.
    fn tell_before(&mut self, op: &Op) {
        // These may concern a directory that they know by its name only.
        if matches!(op, Op::Rename { .. } | Op::Rmdir { .. }) {
            return self.tell_all();
        }
        let touched = Touched::by_op(op);
        for directory in touched.inodes.into_iter().chain(touched.names.into_iter().map(|(parent, _)| parent)) {
            self.tell(directory);
        }
    }

    fn tell_all(&mut self) {
        while let Some(directory) = self.passages.keys().next().copied() {
            self.tell(directory);
        }
    }

    fn tell(&mut self, directory: InodeId) {
        if let Some(Passage { first, entries, changes, at }) = self.passages.remove(&directory) {
            let op = Op::Passed { directory, entries, changes };
            let numbers = std::mem::take(&mut self.numbers);
            let step = Step { at, caller: Caller::ROOT, inode: self.last.filter(|_| numbers > 0), op };
            self.queue.push(Queued { step, first, position: self.position, numbers });
        }
    }
}
