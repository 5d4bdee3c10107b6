//! The ordered queue of changes in delegated directories that the leader has not acknowledged. Does no I/O.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use dfs_meta::{Queued, shortened};
use dfs_proto::limits::{BATCH_STEPS_MAX, NAME_MAX};
use dfs_proto::msg::meta::{NewNode, Op, Step};
use dfs_proto::{Attr, InodeId, Timestamp};
use dfs_rpc::Moment;

use crate::inode::dirty::Mark;
use crate::recorder::{Fact, Recorded, Recorder};

/// The most unsent changes. When the queue is full, further changes wait.
const QUEUE_MAX: usize = 8192;

/// If the queue has made no progress for this long, the cluster is not answering, and new changes wait until it does.
const LATE: Duration = Duration::from_secs(3);

/// The approximate size of a batch in bytes.
const BATCH_BYTES: usize = 384 << 10;

/// If fewer than one in this many steps is a removal, too few steps could be elided to be worth the work.
const REMOVALS_FEW: usize = 16;

/// A file was closed with uncommitted bytes. No later step may reach the namenode before them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Close {
    pub position: u64,
    pub inode: InodeId,
    /// The writes to commit: all that the file had at the first attempt. Some may have replaced those before the close.
    pub mark: Option<Mark>,
}

/// A step that was taken out of the queue before the leader acknowledged it.
pub(crate) struct Unsent {
    pub step: Step,
    /// The inode that the step removes or moves.
    pub source: Option<InodeId>,
    /// The inode that had the new name of a rename.
    pub target: Option<InodeId>,
    /// The states of inodes that this client has seen or caused up to this step. Any other is another client's work.
    pub states: Vec<InodeState>,
    /// The closes between the previous step and this one.
    pub closes: Vec<Close>,
    _recorded: Vec<Recorded>,
}

/// Every change of an inode gives it another version or another ctime.
#[derive(Clone, Copy)]
pub(crate) struct InodeState {
    pub inode: InodeId,
    pub version: u64,
    pub ctime: Timestamp,
}

impl Unsent {
    pub fn new(step: Step, source: Option<InodeId>, target: Option<InodeId>, states: Vec<InodeState>) -> Unsent {
        Unsent { step, source, target, states, closes: Vec::new(), _recorded: Vec::new() }
    }

    pub fn affected(&self) -> impl Iterator<Item = InodeId> {
        affected(&self.step.op, self.source)
    }
}

/// The inodes that a program may sync to make a step durable. `source` is as in `Unsent`.
fn affected(op: &Op, source: Option<InodeId>) -> impl Iterator<Item = InodeId> + use<> {
    let inodes = match *op {
        Op::MakeMasked { parent, .. } | Op::Unlink { parent, .. } | Op::Rmdir { parent, .. } => {
            [Some(parent), None, None]
        }
        Op::Link { parent, inode, .. } => [Some(parent), Some(inode), None],
        Op::Rename { from_parent, to_parent, .. } => [Some(from_parent), Some(to_parent), source],
        Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
            [Some(inode), None, None]
        }
        _ => [None; 3],
    };
    inodes.into_iter().flatten()
}

#[derive(Default)]
pub(super) struct Queue {
    steps: VecDeque<Queued>,
    /// `Unsent::source` and `Unsent::target` of the steps that have any, by position.
    subjects: BTreeMap<u64, [Option<InodeId>; 2]>,
    /// For `Unsent::states`, in order, each with the position of the last step that may need it.
    states: VecDeque<(u64, InodeState)>,
    /// In order. They take their positions from the same counter as the steps.
    closes: VecDeque<Close>,
    /// The position of each file's last close.
    last_closes: HashMap<InodeId, u64>,
    /// How many reserved inode numbers the steps use.
    numbers: u64,
    /// When a change entered the empty queue, or the leader last acknowledged a batch.
    moved: Option<Moment>,
    /// The position of the last change. Positions are consecutive.
    last: u64,
    last_step: u64,
    sent: u64,
    /// A journal record has taken the data of the closes up to this position.
    pub taken: u64,
    pub recorder: Recorder,
    /// `Fact::Names`, until the queue is empty.
    recorded: Option<Recorded>,
    /// `Fact::Unsynced` for each inode that the steps affect, with the position of its last step.
    unsynced: HashMap<InodeId, (u64, Option<Recorded>)>,
}

impl Queue {
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The position of the last step. Only closes follow it.
    pub fn last_step(&self) -> u64 {
        self.last_step
    }

    /// The position up to which the namenode has acknowledged the changes.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// How many inode numbers the queued steps use. The namenode still counts them as unused.
    pub fn numbers(&self) -> u64 {
        self.numbers
    }

    pub fn numbers_of(&self, count: usize) -> u64 {
        self.steps.iter().take(count).map(|queued| queued.numbers).sum()
    }

    /// Whether the queue accepts another change without waiting for an acknowledgement.
    pub fn has_room(&self, now: Moment) -> bool {
        let late = !self.is_empty() && self.moved.is_some_and(|moved| now.since(moved) > LATE);
        !late && self.len() < QUEUE_MAX
    }

    /// Returns the step's position.
    pub fn push(&mut self, step: Step) -> u64 {
        if self.is_empty() {
            self.moved = Some(Moment::now());
        }
        if self.recorded.is_none() && !matches!(step.op, Op::Open { .. } | Op::Release { .. }) {
            self.recorded = self.recorder.record(Fact::Names);
        }
        self.last += 1;
        self.last_step = self.last;
        let queued = Queued::new(step, self.last);
        self.numbers += queued.numbers;
        self.steps.push_back(queued);
        self.last
    }

    /// Records what the names of the last step led to before it, and which inodes it affects.
    pub fn record_subjects(&mut self, subjects: [Option<InodeId>; 2]) {
        if subjects != [None; 2] {
            self.subjects.insert(self.last_step, subjects);
        }
        let Some(queued) = self.steps.back().filter(|_| self.recorded.is_some()) else { return };
        for inode in affected(&queued.step.op, subjects[0]) {
            let record = || (0, self.recorder.record(Fact::Unsynced(inode)));
            self.unsynced.entry(inode).or_insert_with(record).0 = queued.position;
        }
    }

    /// Records a state in which the leader may have the inode for as long as the last step is unsent.
    pub fn record_state(&mut self, attr: &Attr) {
        self.states
            .push_back((self.last_step, InodeState { inode: attr.inode, version: attr.version, ctime: attr.ctime }));
    }

    /// Whether a step changes what a program sees.
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|queued| !matches!(queued.step.op, Op::Open { .. } | Op::Release { .. }))
    }

    pub fn unsent(&self) -> Vec<Unsent> {
        let (mut states, mut closes) = (self.states.iter().peekable(), self.closes.iter().copied().peekable());
        let unsent = |queued: &Queued| {
            let is_last = self.steps.back().is_some_and(|last| std::ptr::eq(last, queued));
            let next =
                || states.next_if(|(position, _)| is_last || *position <= queued.position).map(|(_, state)| *state);
            let [source, target] = self.subjects.get(&queued.position).copied().unwrap_or_default();
            let inodes = affected(&queued.step.op, source).filter_map(|inode| self.unsynced.get(&inode)?.1.clone());
            Unsent {
                step: queued.step.clone(),
                source,
                target,
                states: std::iter::from_fn(next).collect(),
                closes: std::iter::from_fn(|| closes.next_if(|close| close.position < queued.position)).collect(),
                _recorded: inodes.chain(self.recorded.clone()).collect(),
            }
        };
        self.steps.iter().map(unsent).collect()
    }

    /// Queues the close of a file. `false` if the queue is full.
    pub fn push_close(&mut self, inode: InodeId) -> bool {
        if self.closes.back().is_some_and(|close| (close.inode, close.position, close.mark) == (inode, self.last, None))
            && self.last > self.taken
        {
            return true;
        }
        if self.closes.len() >= QUEUE_MAX {
            return false;
        }
        self.last += 1;
        self.closes.push_back(Close { position: self.last, inode, mark: None });
        self.last_closes.insert(inode, self.last);
        true
    }

    pub fn has_close(&self, inode: InodeId) -> bool {
        self.last_closes.contains_key(&inode)
    }

    /// The closes up to this position.
    pub fn closes_mut(&mut self, up_to: u64) -> impl Iterator<Item = &mut Close> {
        self.closes.iter_mut().take_while(move |close| close.position <= up_to)
    }

    /// The last position that goes with the first `count` steps, when the caller wants everything up to `up_to` sent.
    pub fn reach(&self, count: usize, up_to: u64) -> u64 {
        let taken = count.checked_sub(1).map_or(0, |last| self.steps[last].position);
        let before_next = self.steps.get(count).map_or(self.last, |next| next.position - 1);
        up_to.min(before_next).max(taken)
    }

    /// How many steps are at or before this position.
    pub fn count_up_to(&self, position: u64) -> usize {
        self.steps.iter().take_while(|queued| queued.position <= position).count()
    }

    /// Elides the steps for inodes that were created and removed again. Must not be called while a batch is in flight.
    pub fn shorten(&mut self) {
        let removes = |queued: &&Queued| matches!(queued.step.op, Op::Unlink { .. } | Op::Rmdir { .. });
        if self.steps.iter().filter(removes).count() > self.len() / REMOVALS_FEW {
            self.steps = shortened(std::mem::take(&mut self.steps).into()).into();
        }
    }

    /// The next batch to send in order to reach position `up_to`. It may include later steps. The steps stay in the
    /// queue until they are acknowledged.
    pub fn next(&self, up_to: u64) -> Vec<Step> {
        let count = self.steps.iter().rposition(|queued| queued.first <= up_to).map_or(0, |index| index + 1);
        let mut bytes = 0;
        let fits = |queued: &&Queued| {
            bytes += weight(&queued.step);
            bytes <= BATCH_BYTES
        };
        let front = self.steps.iter().take(count.min(BATCH_STEPS_MAX)).take_while(fits);
        front.map(|queued| queued.step.clone()).collect()
    }

    /// Takes out the first `count` steps, and the closes up to the position `reach`.
    pub fn drain(&mut self, count: usize, reach: u64) {
        while let Some(close) = self.closes.pop_front_if(|close| close.position <= reach) {
            if self.last_closes.get(&close.inode) == Some(&close.position) {
                self.last_closes.remove(&close.inode);
            }
        }
        if count > 0 {
            self.moved = Some(Moment::now());
        }
        for queued in self.steps.drain(..count.min(self.steps.len())) {
            self.numbers -= queued.numbers;
        }
        if self.steps.is_empty() {
            self.recorded = None;
        }
        // An elided step may be queued behind later steps, and must be sent before another client sees its directory.
        let oldest =
            self.steps.iter().map(|queued| queued.first).chain(self.closes.front().map(|close| close.position)).min();
        self.sent = oldest.map_or(self.last, |first| first - 1);
        self.subjects = self.subjects.split_off(&(self.sent + 1));
        while self.states.pop_front_if(|(position, _)| *position <= self.sent).is_some() {}
        self.unsynced.retain(|_, (position, _)| *position > self.sent);
    }
}

/// An upper bound on the encoded size of a step.
fn weight(step: &Step) -> usize {
    const FIXED: usize = 128;
    FIXED
        + size_of_val(&step.caller.encoded_groups()[..])
        + match &step.op {
            Op::MakeMasked { name, node: NewNode::Symlink(target), .. } => name.as_bytes().len() + target.len(),
            Op::MakeMasked { name, .. } => name.as_bytes().len(),
            Op::Rename { from_name, to_name, .. } => from_name.as_bytes().len() + to_name.as_bytes().len(),
            Op::SetXattr { name, value, .. } => name.as_bytes().len() + value.as_bytes().len(),
            Op::Release { inodes } => size_of_val(&inodes[..]),
            _ => NAME_MAX,
        }
}
