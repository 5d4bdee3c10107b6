//! Decides whether the client or the leader handles a request, and which queued changes must be sent first. Does no
//! I/O.

mod closes;
mod grants;
mod hand_over;
mod journaled;
mod links;
mod quotas;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use dfs_meta::machine::private::Touched;
use dfs_meta::{Fault, LocalTree, Routed, TAKEN_APART_MAX};
use dfs_proto::limits::{RESERVE_MAX, SEQUENCE_MAX};
use dfs_proto::msg::meta::{Answer, DirEntry, NewNode, Op, OpReply, Query, RenameMode, SessionGrant, Step};
use dfs_proto::trash::records::KEEP;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SessionId, WireError, XattrKinds};
use dfs_rpc::Moment;
use tokio::time::Instant;

use super::clock::Clock;
use super::demand::Demand;
use super::queue::{Queue, Unsent};
use crate::clock::now as wall_clock;
use crate::error::Error;
use crate::inode::write_errors::Failures;
pub(super) use grants::Need;
use journaled::{Contents, Journaled};

/// With fewer numbers left for new inodes others are reserved.
const NUMBERS_LOW: u64 = RESERVE_MAX as u64 / 4;

/// So many at least are reserved at a time.
const NUMBERS_MIN: u64 = SEQUENCE_MAX as u64;

/// With so many changes some are sent, so that those who make more need not wait: neither for room in the queue, nor for
/// numbers, of which none can be had while the namenode has not heard that so many are used.
const QUEUE_LONG: usize = (RESERVE_MAX as u64 - NUMBERS_LOW - NUMBERS_MIN) as usize;

/// Rows kept of private directories: some 65,000 files, about 50 MiB. The client evicts entries or gives up
/// directories before that; a directory that still grows beyond it is private no longer.
const ROWS_MAX: usize = 200_000;

/// From so many rows on, the client evicts entries and gives up old directories.
const ROWS_CROWDED: usize = ROWS_MAX / 4 * 3;

/// About so many at a time: nobody is answered meanwhile.
const ROWS_GIVEN_UP: usize = ROWS_MAX / 16;

/// Between two looks for directories to give up, if there was none.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Directories recalled before their making was answered. As many as are made at the same time at most.
const RECALLED_MAX: usize = 4096;

/// Between looking a name up and opening what it leads to less time passes than this, or the open fails.
pub(super) const REPLACED_KEPT: Duration = Duration::from_secs(1);

/// Directories that were given up are shared after so long: those that are removed meanwhile need not be.
const UNSHARED_KEPT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct State {
    tree: Option<LocalTree>,
    queue: Queue,
    /// The namenode may have reserved numbers that did not get here.
    has_unknown_numbers: bool,
    /// The last change of an inode that is not sent.
    touched: HashMap<InodeId, u64>,
    /// Inodes that the namenode decides about again once it knows this much, and directories whose attributes a step has
    /// changed.
    leaving: HashMap<InodeId, u64>,
    /// What it has to know before it is asked about any name, which may lead to one of them. 0 if it does.
    left_at: u64,
    /// By what was given up: files that are open here, or have bytes to be committed, and the leader may not know it.
    settling: HashMap<InodeId, Vec<InodeId>>,
    /// Inodes that requests to the leader concern, and how many requests do.
    busy: HashMap<InodeId, usize>,
    /// Files that were replaced under their last name, and when: held for those who are about to open them.
    replaced: HashMap<InodeId, Instant>,
    /// Recalled, and not known here.
    recalled: BTreeSet<InodeId>,
    /// Directories that the rows call private, and that are not here or no longer. At most as many as were here, or are
    /// being made. Files whose delegations are returned without their directory are under the first of them.
    unshared: BTreeMap<InodeId, Unshared>,
    /// When there was no directory to give up last, though there is little room.
    crowded: Option<Instant>,
    /// What syncs of names report.
    pub lost: Failures,
    /// The count of `lost` at the end of the last close that waited.
    pub losses_at_close: u64,
    /// Discarded steps that are not in the log yet, with the reason. The write-back clock empties this every second.
    pub dropped: Vec<(Vec<Unsent>, Error)>,
    /// How often everything was lost.
    losses: u64,
    clock: Clock,
    pub demand: Demand,
    /// Inodes that the leader may still change for a request without an answer. The sending task takes them out of the copy.
    pub doubted: Vec<InodeId>,
    /// The directories that the last step has changed, as far as the client takes turns with them.
    pub changed_in_turn: Vec<InodeId>,
    /// Existing directories that were granted, and when this client last changed them.
    granted: HashMap<InodeId, Moment>,
    /// New directories that entered the copy. Some may have left it.
    created: HashSet<InodeId>,
    /// While a delegation is requested: inodes that have stopped being `busy` or `leaving` since.
    outdated: Option<HashSet<InodeId>>,
    /// Goes up when names may have left the copy or a directory has entered it.
    epoch: u64,
    /// The directory of the last step.
    last_changed: Option<InodeId>,
    /// The last position of a batch that the leader refused while it had the data of several files.
    rejected_up_to: u64,
    pub journaled: Option<Journaled>,
    contents: Contents,
    /// A sync waits until the queue is durable up to this position.
    pub synced_up_to: u64,
}

struct Unshared {
    /// What was in it when it was given up. Of later ones the namenode has known from the beginning.
    files: Vec<InodeId>,
    /// Those of them that have a delegation of their own.
    delegated: BTreeSet<InodeId>,
    /// When the client returns it without a recall.
    due: Instant,
    /// Not for a granted directory that an operation has forced out: the next such operation would do that again.
    may_hasten: bool,
}

impl Unshared {
    fn new(files: Vec<InodeId>) -> Unshared {
        Unshared { files, delegated: BTreeSet::new(), due: Instant::now() + UNSHARED_KEPT, may_hasten: false }
    }
}

/// What is open here.
pub(super) trait Opens {
    fn is_open(&self, inode: InodeId) -> bool;

    /// Whether bytes of it are still to be committed.
    fn is_unstored(&self, inode: InodeId) -> bool;

    /// Who has opened it without a proof: for reading, for writing. Each is told once.
    fn take_unproven(&self, inode: InodeId) -> Vec<(Caller, bool, bool)>;
}

/// What has to be shared.
pub(super) struct Recalled {
    pub directories: Vec<InodeId>,
    /// The files in them; `None` if that is not known.
    pub files: Option<Vec<InodeId>>,
    /// The files whose own delegations are returned.
    pub delegated: Vec<InodeId>,
    /// Everything up to here has to be sent before.
    pub last: u64,
}

/// What is being sent: the front of the queue as it was.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub count: usize,
    /// The closes up to this position go with the steps.
    reach: u64,
    losses: u64,
}

/// Numbers that are being reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reserving {
    pub count: u32,
    losses: u64,
}

/// What is to be done about a change.
#[derive(Debug)]
pub(super) enum Decided {
    Done(OpReply),
    Refused(WireError),
    /// Look again after some progress.
    Wait,
    /// No number is left for a new inode.
    Numbers,
    /// The namenode decides.
    Ask {
        /// When everything up to here is sent.
        after: u64,
        /// Files that are busy meanwhile.
        busy: Vec<InodeId>,
        /// Directories and files that others may see from then on, the files with all that was written before.
        left: Vec<InodeId>,
        /// Files that the leader would let go with their last name if it did not hear that they are open here.
        open: Vec<InodeId>,
    },
}

impl Decided {
    fn ask(after: u64) -> Decided {
        Decided::Ask { after, busy: Vec::new(), left: Vec::new(), open: Vec::new() }
    }
}

/// Where an answer comes from.
#[derive(Debug)]
pub(super) enum Answered {
    Here(Result<Answer, WireError>),
    /// From the namenode, when everything up to here is sent.
    Ask {
        after: u64,
    },
}

impl State {
    pub fn holds(&self, inode: InodeId) -> bool {
        self.attr(inode).is_some()
    }

    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.tree.as_ref()?.attr(inode).ok().flatten()
    }

    /// What a name in a private directory leads to.
    pub fn entry(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.tree.as_ref().filter(|tree| tree.is_directory(parent))?.entry(parent, name).ok().flatten()
    }

    /// Whether the copy knows if the name exists.
    pub fn knows(&self, parent: InodeId, name: &Name) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.knows(parent, name).unwrap_or(false))
    }

    /// The regular files in a private directory; none of one with more than `max` names.
    pub fn files_in(&self, directory: InodeId, max: usize) -> Vec<InodeId> {
        let tree = self.tree.as_ref().filter(|tree| tree.is_directory(directory));
        tree.and_then(|tree| tree.files_in(directory, max).ok()).unwrap_or_default()
    }

    pub fn has_unsent(&self, inode: InodeId) -> bool {
        self.touched.contains_key(&inode)
    }

    /// Whether the file is held without being open: it was replaced a moment ago.
    pub fn is_replaced(&self, inode: InodeId) -> bool {
        self.replaced.contains_key(&inode)
    }

    pub fn replaced(&self) -> Vec<InodeId> {
        self.replaced.keys().copied().collect()
    }

    pub fn last(&self) -> u64 {
        self.queue.last()
    }

    pub fn has_changes(&self) -> bool {
        self.queue.has_changes()
    }

    pub fn last_step(&self) -> u64 {
        self.queue.last_step().max(self.journaled.map_or(0, |journaled| journaled.last))
    }

    pub fn sent(&self) -> u64 {
        self.journaled.map_or(self.queue.sent(), |journaled| journaled.sent)
    }

    /// The session whose directories these are, if there are any.
    pub fn session(&self) -> Option<SessionId> {
        self.tree.as_ref().filter(|tree| !tree.is_empty()).map(LocalTree::session)
    }

    /// Whether the rows may call a directory private to this client, be it one in which it decides nothing any more.
    pub fn has_private(&self) -> bool {
        self.session().is_some() || !self.unshared.is_empty()
    }

    /// The session whose directories these are or were, if anything is known or to be sent of them.
    pub fn owner(&self) -> Option<SessionId> {
        self.tree.as_ref().map(LocalTree::session)
    }

    /// How many numbers to reserve, if it is time for that. Who asks for more than there is room for is given them in place
    /// of all others, also of those that steps in the queue use. The first request is for as many as one may have on
    /// purpose: what the session may have had before is in nobody's way then.
    pub fn numbers_wanted(&self) -> Option<Reserving> {
        let left = self.tree.as_ref()?.numbers_left();
        let known = left + self.unsent_inodes();
        let room = u64::from(RESERVE_MAX).checked_sub(known)?;
        let count = u32::try_from(room).ok().filter(|_| left < NUMBERS_LOW && room >= NUMBERS_MIN)?;
        (known == 0 || !self.has_unknown_numbers).then_some(Reserving { count, losses: self.losses })
    }

    /// Whether numbers should be reserved before somebody has to wait for them.
    pub fn has_few_numbers(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.numbers_left() > 0) && self.numbers_wanted().is_some()
    }

    /// Whether those who make changes will soon have to wait unless some are sent.
    pub fn is_filling_up(&self) -> bool {
        self.queue.len().max(self.unsent_inodes() as usize) >= QUEUE_LONG
    }

    pub fn fits_one_batch(&self) -> bool {
        self.queue.len() <= SEQUENCE_MAX
    }

    /// Up to where everything must be sent before the namenode can be asked about this.
    pub fn last_of(&self, touched: &Touched<'_>) -> u64 {
        let inodes = touched.inodes.iter().chain(touched.names.iter().map(|(parent, _)| parent));
        let known = inodes.flat_map(|inode| [self.touched.get(inode), self.leaving.get(inode)]).flatten();
        known.chain((!touched.names.is_empty()).then_some(&self.left_at)).copied().max().unwrap_or(0)
    }

    /// Marks a file as busy: what to give to `free`. `None` if something of it has not been sent.
    pub fn occupy(&mut self, inode: InodeId) -> Option<Vec<InodeId>> {
        if self.touched.contains_key(&inode) || self.contents.untruncated.contains(&inode) {
            return None;
        }
        Some(self.occupy_all(vec![inode]))
    }

    /// As `occupy`, whatever has not been sent.
    pub fn occupy_all(&mut self, inodes: Vec<InodeId>) -> Vec<InodeId> {
        for inode in &inodes {
            *self.busy.entry(*inode).or_default() += 1;
        }
        inodes
    }

    pub fn free(&mut self, inodes: &[InodeId]) {
        if let Some(outdated) = &mut self.outdated {
            outdated.extend(inodes);
        }
        for inode in inodes {
            if let Some(count) = self.busy.get_mut(inode) {
                *count -= 1;
                if *count == 0 {
                    self.busy.remove(inode);
                }
            }
        }
    }

    /// Carries the change out if it is ours to decide. May say in `op` that the inode is to be held. `now` decides
    /// whether the queue has stalled.
    pub fn decide(&mut self, caller: &Caller, op: &mut Op, opens: &dyn Opens, now: Moment) -> Decided {
        self.try_decide(caller, op, opens, now).unwrap_or_else(|fault| {
            self.damaged(&fault);
            Decided::ask(0)
        })
    }

    fn try_decide(&mut self, caller: &Caller, op: &mut Op, opens: &dyn Opens, now: Moment) -> Result<Decided, Fault> {
        let Some(tree) = &mut self.tree else { return Ok(Decided::ask(0)) };
        let makes = matches!(op, Op::MakeMasked { .. });
        let grown = makes && tree.len() >= ROWS_MAX;
        // A step would hold the open file as an orphan, and the trash would not get it.
        let bypasses_trash = match op {
            Op::Unlink { parent, name, hold } => tree
                .entry(*parent, name)?
                .is_some_and(|file| (*hold == Some(KEEP) || tree.is_delegated(file)) && opens.is_open(file)),
            Op::Rename { to_parent, to_name, hold: Some(_), .. } => {
                tree.entry(*to_parent, to_name)?.is_some_and(|file| opens.is_open(file) || opens.is_unstored(file))
            }
            _ => false,
        };
        match tree.route_op(op)? {
            Routed::Here if !grown && !bypasses_trash => {}
            Routed::There => return self.ask_there(op, opens),
            Routed::Here | Routed::Both => return self.ask_both(op, opens),
        }
        if let Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } = op
            && self.busy.contains_key(inode)
        {
            return Ok(Decided::Wait);
        }
        if !self.queue.has_room(now) {
            return Ok(Decided::Wait);
        }
        if makes && tree.numbers_left() == 0 {
            return Ok(if self.numbers_wanted().is_some() { Decided::Numbers } else { Decided::Wait });
        }
        let Some(tree) = &mut self.tree else { return Ok(Decided::ask(0)) };
        if let Some(found) = found_instead(tree, caller, op)? {
            return Ok(found.map_or_else(Decided::Refused, Decided::Done));
        }
        if let Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } = op {
            self.prove(*inode, opens);
        }
        let Some(tree) = &mut self.tree else { return Ok(Decided::ask(0)) };
        let named = tree.named(&Touched::by_op(op))?;
        match op {
            // Whoever has looked one up in time keeps it until he closes it.
            Op::Release { inodes } => inodes.retain(|inode| !opens.is_open(*inode)),
            Op::MakeMasked { node: NewNode::Directory, private, .. } => *private = true,
            Op::Unlink { hold, .. } => *hold = named.iter().copied().find(|inode| opens.is_open(*inode)).or(*hold),
            // A program may have looked the name up, and opens that file afterwards. With `KEEP` it finds it in the trash.
            Op::Rename { to_parent, to_name, hold: hold @ None, mode: RenameMode::Replace, .. } => {
                *hold = tree.entry(*to_parent, to_name)?.filter(|inode| !tree.is_directory(*inode));
            }
            _ => {}
        }
        let subjects = match &*op {
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => [tree.entry(*parent, name)?, None],
            Op::Rename { from_parent, from_name, to_parent, to_name, .. } => {
                [tree.entry(*from_parent, from_name)?, tree.entry(*to_parent, to_name)?]
            }
            _ => [None; 2],
        };
        let before = named.iter().map(|inode| tree.attr(*inode)).collect::<Result<Vec<_>, _>>()?;
        let at = self.clock.read(Moment::now());
        let reply = match tree.apply(caller, at, op)? {
            Ok(reply) => reply,
            Err(error) => return Ok(Decided::Refused(error)),
        };
        let made = match &reply {
            OpReply::Made { attr, created: true, .. } => Some(attr.inode),
            _ => None,
        };
        let position = self.queue.push(Step { at, caller: caller.clone(), inode: made, op: op.clone() });
        self.queue.note_subjects(subjects);
        before.iter().flatten().for_each(|attr| self.queue.note_state(attr));
        tree.note_removed(op, position)?;
        self.note_step(op, &named, position, now);
        if let (Op::MakeMasked { node: NewNode::Directory, .. }, Some(directory)) = (&*op, made) {
            self.note_created(directory);
        }
        for inode in named.into_iter().chain(made) {
            self.touched.insert(inode, position);
        }
        if let (OpReply::Removed { inode: Some(attr) }, Op::Rename { hold, .. }) = (&reply, &*op)
            && *hold == Some(attr.inode)
            && attr.nlink == 0
        {
            self.replaced.insert(attr.inode, Instant::now());
        }
        Ok(Decided::Done(reply))
    }

    /// Nothing of it is ours, but perhaps what is behind a name, or something that was ours until a moment ago.
    fn ask_there(&mut self, op: &Op, opens: &dyn Opens) -> Result<Decided, Fault> {
        let touched = Touched::by_op(op);
        let after = self.last_of(&touched);
        let (unsettled, open) = self.unsettled(op);
        if let (Some(tree), Op::Rmdir { .. } | Op::Rename { .. }) = (&self.tree, op) {
            let tops: Vec<_> = touched.names.iter().flat_map(|(parent, name)| tree.tops_named(*parent, name)).collect();
            if !tops.is_empty() {
                let files = self.give_up(&tops, opens)?;
                let left = [tops, files, unsettled].concat();
                return Ok(Decided::Ask { after: self.last(), busy: Vec::new(), left, open });
            }
        }
        Ok(Decided::Ask { after, busy: Vec::new(), left: unsettled, open })
    }

    /// Of what was given up a moment ago: that which is about to get a name where others look, with its files; and
    /// files of which only a name is removed.
    fn unsettled(&self, op: &Op) -> (Vec<InodeId>, Vec<InodeId>) {
        if !matches!(op, Op::Link { .. } | Op::Rename { .. } | Op::Unlink { .. }) {
            return (Vec::new(), Vec::new());
        }
        let touched = Touched::by_op(op);
        let mut concerned = Vec::new();
        for (given_up, files) in &self.settling {
            if touched.names.iter().any(|(parent, _)| parent == given_up)
                || touched.inodes.iter().any(|inode| files.contains(inode))
            {
                concerned.push(*given_up);
                concerned.extend(files);
            }
        }
        if matches!(op, Op::Unlink { .. }) { (Vec::new(), concerned) } else { (concerned, Vec::new()) }
    }

    /// The leader knows what of these is open here, and their bytes are committed as far as that is possible.
    pub fn settled(&mut self, given_up: &[InodeId]) {
        for inode in given_up {
            self.settling.remove(inode);
        }
    }

    fn ask_both(&mut self, op: &Op, opens: &dyn Opens) -> Result<Decided, Fault> {
        let Some(tree) = &self.tree else { return Ok(Decided::ask(0)) };
        let touched = Touched::by_op(op);
        let after = self.last_of(&touched);
        let named = tree.named(&touched)?;
        // The bytes of files are the namenode's anyway, and the answer says what they are.
        if touched.names.is_empty() && named.iter().all(|inode| !tree.is_directory(*inode)) {
            return Ok(Decided::Ask { after, busy: self.occupy_all(named), left: Vec::new(), open: Vec::new() });
        }
        let tops = touched.names.iter().flat_map(|(parent, name)| tree.tops_named(*parent, name));
        let named: Vec<_> = named.iter().copied().chain(tops).collect();
        let (unsettled, open) = self.unsettled(op);
        let files = self.give_up(&named, opens)?;
        let left = [named, files, unsettled].concat();
        Ok(Decided::Ask { after: self.last(), busy: Vec::new(), left, open })
    }

    /// From here on the namenode decides about these, once it knows everything that was done. Which files are among
    /// them or were in them.
    fn give_up(&mut self, inodes: &[InodeId], opens: &dyn Opens) -> Result<Vec<InodeId>, Fault> {
        let mut files = Vec::new();
        for inode in inodes {
            let Some(tree) = &mut self.tree else { return Ok(files) };
            let mut inside = vec![*inode];
            if tree.is_directory(*inode) {
                inside = tree.children(*inode)?;
                inside.retain(|child| !tree.is_directory(*child));
            }
            let delegated: BTreeSet<_> = inside.iter().copied().filter(|file| tree.is_delegated(*file)).collect();
            let may_hasten = self.granted.remove(inode).is_none();
            if tree.is_directory(*inode) || !delegated.is_empty() {
                self.unshared.insert(*inode, Unshared { delegated, may_hasten, ..Unshared::new(inside.clone()) });
            }
            tree.forget(*inode)?;
            files.extend(&inside);
            inside.retain(|file| opens.is_open(*file) || opens.is_unstored(*file));
            if !inside.is_empty() {
                self.settling.insert(*inode, inside);
            }
        }
        for file in &files {
            self.prove(*file, opens);
        }
        // What was given up before is on its way already: nobody has to wait for more than that.
        if self.sent() < self.last() && !inodes.is_empty() {
            let last = self.last();
            self.leaving.extend(inodes.iter().chain(&files).map(|inode| (*inode, last)));
            self.left_at = last;
        }
        Ok(files)
    }

    /// Gives up granted directories that are idle. If there is little room, also evicts entries or gives up old directories.
    /// Returns the inodes that have left the copy.
    pub fn make_room(&mut self, opens: &dyn Opens) -> Vec<InodeId> {
        let left = self.give_up_idle(opens, Moment::now()).and_then(|mut left| {
            let mut doubted = std::mem::take(&mut self.doubted);
            doubted.retain(|inode| self.attr(*inode).is_some_and(|attr| attr.kind != FileKind::Directory));
            left.extend(self.give_up(&doubted, opens)?);
            left.extend(self.evict(opens)?);
            left.extend(self.try_make_room(opens)?);
            Ok(left)
        });
        left.unwrap_or_else(|fault| {
            self.damaged(&fault);
            Vec::new()
        })
    }

    fn try_make_room(&mut self, opens: &dyn Opens) -> Result<Vec<InodeId>, Fault> {
        let mut left = Vec::new();
        let Some(tree) = self.tree.as_ref().filter(|tree| tree.len() >= ROWS_CROWDED) else { return Ok(left) };
        if self.crowded.is_some_and(|since| since.elapsed() < LOOK_AGAIN) {
            return Ok(left);
        }
        for directory in tree.out_of_use()? {
            let Some(tree) = self.tree.as_ref().filter(|tree| tree.len() >= ROWS_CROWDED - ROWS_GIVEN_UP) else {
                break;
            };
            // From here on names are removed, and moved to where others see them, without another look at their files.
            if tree.children(directory)?.into_iter().any(|inode| opens.is_open(inode) || opens.is_unstored(inode)) {
                continue;
            }
            left.push(directory);
            left.extend(self.give_up(&[directory], opens)?);
        }
        self.crowded = left.is_empty().then(Instant::now);
        Ok(left)
    }

    /// Who has the file open by now keeps it open, whatever becomes of its mode.
    pub fn prove(&mut self, inode: InodeId, opens: &dyn Opens) {
        for (caller, read, write) in opens.take_unproven(inode) {
            let at = self.clock.read(Moment::now());
            self.queue.push(Step { at, caller, inode: None, op: Op::Open { inode, read, write } });
        }
    }

    /// Somebody else wants to see these. Gives them up with all below.
    pub fn recall(&mut self, inodes: &[InodeId], opens: &dyn Opens) -> Result<Recalled, Fault> {
        let inodes: Vec<InodeId> = inodes.iter().map(|inode| self.returned_with(*inode).unwrap_or(*inode)).collect();
        let mut here = Vec::new();
        for inode in &inodes {
            match &self.tree {
                // An access to the root does not say which of its subdirectories the other client will use.
                Some(tree) if *inode == InodeId::ROOT && tree.is_directory(*inode) => here.push(*inode),
                Some(tree) if tree.is_directory(*inode) => here.extend(tree.below(*inode)?),
                Some(tree) if tree.is_delegated(*inode) => here.push(*inode),
                _ => {}
            }
        }
        here.sort_unstable();
        here.dedup();
        // Files first: one that leaves with its directory would have no entry in `unshared`.
        here.sort_by_key(|inode| self.tree.as_ref().is_some_and(|tree| tree.is_directory(*inode)));
        self.give_up(&here, opens)?;
        let directories: BTreeSet<InodeId> = inodes.into_iter().chain(here).collect();
        let (mut files, mut delegated) = (Some(Vec::new()), Vec::new());
        for directory in &directories {
            if let Some(left) = self.unshared.remove(directory) {
                files.iter_mut().for_each(|files| files.extend(&left.files));
                // One that is in the copy has been granted again.
                delegated.extend(left.delegated.into_iter().filter(|file| !self.holds(*file)));
                continue;
            }
            // The answer to its making is on its way, or this comes late.
            files = None;
            self.recalled.insert(*directory);
            while self.recalled.len() > RECALLED_MAX {
                self.recalled.pop_first();
            }
        }
        Ok(Recalled { directories: directories.into_iter().collect(), files, delegated, last: self.last() })
    }

    /// Directories that were given up a while ago. Those in which bytes are still to be committed have to wait, unless
    /// somebody wants to see them.
    pub fn ready_to_share(&mut self, opens: &dyn Opens) -> Vec<InodeId> {
        let mut found = Vec::new();
        for (directory, left) in self.unshared.iter_mut().filter(|(_, left)| left.due <= Instant::now()) {
            if left.files.iter().any(|file| opens.is_unstored(*file)) {
                left.due = Instant::now() + UNSHARED_KEPT;
            } else {
                found.push(*directory);
            }
            if found.len() == SEQUENCE_MAX {
                break;
            }
        }
        found
    }

    pub fn answer(&self, caller: &Caller, query: &Query) -> Answered {
        let answered = || -> Result<Answered, Fault> {
            let Some(tree) = &self.tree else { return Ok(Answered::Ask { after: 0 }) };
            let lists_attrs = matches!(query, Query::ReadDir { attrs: true, .. });
            let lacks_attrs = |entry: &DirEntry| entry.attr.is_none() && !self.holds(entry.inode);
            // What a directory was given up with shows there too.
            let listing = || Answered::Ask { after: self.left_at.max(self.last_of(&Touched::by_query(query))) };
            Ok(match tree.route_query(query)? {
                Routed::Here => match tree.answer(caller, query)? {
                    Ok(Answer::Page(page)) if lists_attrs && page.entries.iter().any(lacks_attrs) => listing(),
                    answer => Answered::Here(answer),
                },
                // No step has touched the name, and its target only before it was given up. The leader also checks the
                // directory's permissions.
                Routed::Both if matches!(query, Query::Lookup { .. }) => {
                    let permissions = query.inode().and_then(|parent| self.leaving.get(&parent).copied());
                    Answered::Ask { after: self.left_at.max(permissions.unwrap_or(0)) }
                }
                Routed::Both | Routed::There if lists_attrs => listing(),
                Routed::Both | Routed::There => Answered::Ask { after: self.last_of(&Touched::by_query(query)) },
            })
        };
        answered().unwrap_or(Answered::Ask { after: self.last() })
    }

    /// Takes in a new private directory, for which the namenode was asked at `asked`.
    pub fn adopt(&mut self, session: &SessionGrant, parent: InodeId, name: &Name, attr: &Attr, asked: Moment) {
        if self.recalled.contains(&attr.inode) {
            return;
        }
        // The end of a session has not been noticed everywhere yet.
        let of_another = self.tree.as_ref().is_some_and(|tree| tree.session() != session.session);
        let is_full = self.tree.as_ref().is_some_and(|tree| tree.len() >= ROWS_MAX);
        if attr.kind != FileKind::Directory || attr.xattrs != XattrKinds::NONE || of_another || is_full {
            self.unshared.insert(attr.inode, Unshared { may_hasten: true, ..Unshared::new(Vec::new()) });
            // The reply lacks the inherited ACLs, which a delegation of the directory or of its parent brings.
            if attr.xattrs != XattrKinds::NONE {
                [attr.inode, parent].into_iter().for_each(|directory| self.demand.want(directory, Moment::now()));
            }
            return;
        }
        let now = Moment::now();
        self.clock.learn(attr.ctime, now.since(asked), now, wall_clock());
        let mut adopted = || -> Result<(), Fault> {
            let tree = match self.tree.take() {
                Some(tree) => tree,
                None => LocalTree::new(session.session, session.default_replication)?,
            };
            self.tree.insert(tree).adopt(parent, name, attr)?;
            Ok(())
        };
        if let Err(fault) = adopted() {
            self.damaged(&fault);
        }
        self.note_created(attr.inode);
    }

    /// The namenode has reserved these.
    pub fn give_numbers(&mut self, reserving: Reserving, first: InodeId) {
        if let Some(tree) = self.tree.as_mut().filter(|_| reserving.losses == self.losses) {
            tree.give_numbers(first, reserving.count);
            self.has_unknown_numbers = false;
        }
    }

    /// No numbers came, though the namenode may have reserved some.
    pub fn no_numbers(&mut self) {
        self.has_unknown_numbers = true;
    }

    /// Files that were replaced so long ago that whoever has looked them up has opened them. Not more than one change
    /// takes out of the copy.
    pub fn take_replaced(&mut self) -> Vec<InodeId> {
        let old = self.replaced.extract_if(|_, since| since.elapsed() >= REPLACED_KEPT);
        old.map(|(inode, _)| inode).take(TAKEN_APART_MAX).collect()
    }

    pub fn observe(&mut self, attr: &Attr) {
        if self.has_unsent(attr.inode) {
            self.queue.note_state(attr);
        }
        if let Some(Err(fault)) = self.tree.as_mut().map(|tree| tree.observe(attr)) {
            self.damaged(&fault);
        }
    }

    /// Leaves out of what is to be sent what has come and gone again. Not while something is being sent. Answers up to
    /// where that was.
    pub fn shorten(&mut self) -> u64 {
        self.queue.shorten();
        self.last()
    }

    /// What to send next, of the changes up to this position, and a mark for `done`; it stays in the queue until it is
    /// answered.
    pub fn next(&self, up_to: u64) -> (Vec<Step>, Sending) {
        let steps = self.queue.next(up_to);
        let sending = Sending { count: steps.len(), reach: self.queue.reach(steps.len(), up_to), losses: self.losses };
        (steps, sending)
    }

    /// The namenode has done this.
    pub fn done(&mut self, sending: Sending) {
        if sending.losses == self.losses {
            self.drain(sending.count, sending.reach);
        }
    }

    /// A session has ended. The next one may have directories already, which stay.
    pub fn session_over(&mut self, session: SessionId, error: &Error) {
        if self.owner() == Some(session) {
            self.lose(error);
        }
    }

    /// The namenode will never do this.
    pub fn refused(&mut self, sending: Sending, error: &Error) {
        if sending.losses == self.losses {
            self.lose(error);
        }
    }

    fn drain(&mut self, count: usize, reach: u64) {
        self.queue.drain(count, reach);
        let sent = self.sent();
        self.touched.retain(|_, position| *position > sent);
        self.contents.drain(self.queue.sent(), sent);
        if let Some(outdated) = &mut self.outdated {
            outdated.extend(self.leaving.keys());
        }
        self.leaving.retain(|_, position| *position > sent);
        if self.left_at <= sent {
            self.left_at = 0;
        }
    }

    /// What was not sent will not be. From now on the namenode decides about everything.
    pub fn lose(&mut self, error: &Error) {
        self.contents.lose_truncations();
        let unsent = self.reset();
        if !unsent.is_empty() {
            self.lost.note(error.clone());
            self.dropped.push((unsent, error.clone()));
        }
    }

    /// Drops the local copy, and returns the steps that were not sent.
    pub fn reset(&mut self) -> Vec<Unsent> {
        let unsent = self.queue.unsent();
        self.tree = None;
        self.granted.clear();
        self.recalled.clear();
        self.replaced.clear();
        self.settling.clear();
        self.losses += 1;
        self.suspend_reservations();
        self.drain(self.queue.len(), u64::MAX);
        unsent
    }

    fn damaged(&mut self, fault: &Fault) {
        tracing::error!(%fault, "the local state of delegated directories is inconsistent; discarding it");
        self.lose(&Error::new(ErrorKind::Internal, fault.to_string()));
    }
}

/// O_CREAT without O_EXCL of a file that is there: it is found, if the caller may open it so.
fn found_instead(tree: &LocalTree, caller: &Caller, op: &Op) -> Result<Option<Result<OpReply, WireError>>, Fault> {
    let Op::MakeMasked { parent, name, node: NewNode::File, exclusive: false, open: Some((read, write)), .. } = op
    else {
        return Ok(None);
    };
    let lookup = Query::Lookup { parent: *parent, name: name.clone() };
    let attr = match tree.answer(caller, &lookup)? {
        Ok(Answer::Attr(attr)) if attr.kind == FileKind::File => attr,
        // Whatever is wrong, making it says it.
        _ => return Ok(None),
    };
    let access = Query::Access { inode: attr.inode, mask: 4 * u8::from(*read) + 2 * u8::from(*write) };
    Ok(Some(tree.answer(caller, &access)?.map(|_| OpReply::Made { attr, created: false, grant: None })))
}

#[cfg(test)]
mod tests;
