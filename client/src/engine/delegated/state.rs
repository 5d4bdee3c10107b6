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

use dfs_meta::machine::delegated::Touched;
use dfs_meta::machine::effects::Effects;
use dfs_meta::{Fault, LocalTree, Routed, TAKEN_APART_MAX};
use dfs_proto::limits::{BATCH_STEPS_MAX, RESERVE_MAX};
use dfs_proto::msg::meta::{Answer, DirEntry, Hold, NewNode, Op, OpReply, Query, RenameMode, Step};
use dfs_proto::msg::requests::SessionGrant;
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

/// The client reserves more inode numbers when fewer than this are left.
const NUMBERS_LOW: u64 = RESERVE_MAX as u64 / 4;

/// The smallest reservation of inode numbers.
const NUMBERS_MIN: u64 = BATCH_STEPS_MAX as u64;

/// The client starts to send when this many changes are queued, so that new changes wait neither for room in the queue
/// nor for inode numbers. The namenode reserves no more numbers until it learns that enough have been used.
const QUEUE_LONG: usize = (RESERVE_MAX as u64 - NUMBERS_LOW - NUMBERS_MIN) as usize;

/// The most rows in the local copy: about 65,000 files, or 50 MiB. The client evicts entries or gives up directories
/// before that. It gives up a directory that still grows beyond the limit.
const ROWS_MAX: usize = 200_000;

/// From this many rows on, the client evicts entries and gives up old directories.
const ROWS_CROWDED: usize = ROWS_MAX / 4 * 3;

/// About this many rows are given up at a time, because the client answers no calls meanwhile.
const ROWS_GIVEN_UP: usize = ROWS_MAX / 16;

/// The pause after a search that found no directory to give up.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The most directories that were recalled before the reply to their creation arrived. Their number is limited by the
/// concurrent creations.
const RECALLED_MAX: usize = 4096;

/// How long the client keeps a replaced file. An open fails if it comes later than this after its look-up.
pub(super) const REPLACED_KEPT: Duration = Duration::from_secs(1);

/// A directory that has left the copy is returned after this long. One that is removed meanwhile need not be returned.
const UNSHARED_KEPT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct State {
    tree: Option<LocalTree>,
    queue: Queue,
    /// The namenode may have reserved inode numbers whose reply did not arrive.
    has_unknown_numbers: bool,
    /// The position of each inode's last unsent change.
    touched: HashMap<InodeId, u64>,
    /// Inodes that the namenode manages again once it has the changes up to this position, and directories whose
    /// attributes a step has changed.
    leaving: HashMap<InodeId, u64>,
    /// The position that the namenode must reach before it is asked about any name, which may refer to an inode in
    /// `leaving`. 0 if it has reached it.
    left_at: u64,
    /// For each inode that was given up, its files that are open here or have uncommitted data, which the leader may
    /// not know.
    settling: HashMap<InodeId, Vec<InodeId>>,
    /// The number of requests to the leader that concern each inode.
    busy: HashMap<InodeId, usize>,
    /// Files that were replaced under their last name, and when. The client keeps them for programs that are about to
    /// open them.
    replaced: HashMap<InodeId, Instant>,
    /// Directories that the leader has recalled and that the client does not know.
    recalled: BTreeSet<InodeId>,
    /// Directories that are delegated according to the leader, but are not in the copy. Only those that were in the
    /// copy or are being created can be here. Files whose delegations are returned without their directory are listed
    /// under the first of those files.
    unshared: BTreeMap<InodeId, Unshared>,
    /// When the copy was last nearly full and no directory could be given up.
    crowded: Option<Instant>,
    /// The errors that syncs of names report.
    pub lost: Failures,
    /// The count of `lost` at the end of the last close that waited.
    pub losses_at_close: u64,
    /// Discarded steps that are not in the log yet, with the reason. The write-back clock empties this every second.
    pub dropped: Vec<(Vec<Unsent>, Error)>,
    /// How often the client has discarded the whole queue.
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
    /// The files that the directory had when it was given up. The namenode knows later files from their creation.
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

/// Reports which files this client has open.
pub(super) trait Opens {
    fn is_open(&self, inode: InodeId) -> bool;

    /// Whether the file has uncommitted data.
    fn is_unstored(&self, inode: InodeId) -> bool;

    /// The callers that have opened the file without a grant, each with its read and write access. Each is returned
    /// only once.
    fn take_unproven(&self, inode: InodeId) -> Vec<(Caller, bool, bool)>;
}

/// The delegations that the client must return.
pub(super) struct Recalled {
    pub directories: Vec<InodeId>,
    /// The files in them; `None` if that is not known.
    pub files: Option<Vec<InodeId>>,
    /// The files whose own delegations are returned.
    pub delegated: Vec<InodeId>,
    /// The changes up to this position must be sent first.
    pub last: u64,
}

/// A batch in flight: the front of the queue when the batch was taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub count: usize,
    /// The closes up to this position go with the steps.
    reach: u64,
    losses: u64,
}

/// A pending reservation of inode numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reserving {
    pub count: u32,
    losses: u64,
}

/// How to handle a change.
#[derive(Debug)]
pub(super) enum Decided {
    Done(OpReply),
    Refused(WireError),
    /// The caller must try again after some progress.
    Wait,
    /// No number is left for a new inode.
    Numbers,
    /// The namenode decides.
    Ask {
        /// The position up to which the queue must be sent first.
        after: u64,
        /// Files that are busy meanwhile.
        busy: Vec<InodeId>,
        /// Directories and files that other clients may see afterwards, including all data written to the files before.
        left: Vec<InodeId>,
        /// Open files that the client must report, or the leader would delete them with their last name.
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
    /// The namenode answers, once the queue is sent up to position `after`.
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

    /// The inode that has this name in a delegated directory.
    pub fn entry(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.tree.as_ref().filter(|tree| tree.is_directory(parent))?.entry(parent, name).ok().flatten()
    }

    /// Whether the copy knows if the name exists.
    pub fn knows(&self, parent: InodeId, name: &Name) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.knows(parent, name).unwrap_or(false))
    }

    /// The regular files in a delegated directory. Empty if the directory has more than `max` names.
    pub fn files_in(&self, directory: InodeId, max: usize) -> Vec<InodeId> {
        let tree = self.tree.as_ref().filter(|tree| tree.is_directory(directory));
        tree.and_then(|tree| tree.files_in(directory, max).ok()).unwrap_or_default()
    }

    pub fn has_unsent(&self, inode: InodeId) -> bool {
        self.touched.contains_key(&inode)
    }

    /// Whether the client keeps the file, although it is not open, because it was replaced a moment ago.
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

    /// Whether the leader may record a directory as delegated to this client, including one that has left the copy.
    pub fn has_delegated_directories(&self) -> bool {
        self.session().is_some() || !self.unshared.is_empty()
    }

    /// The session that holds or held these directories, while the client has a copy or unsent changes.
    pub fn owner(&self) -> Option<SessionId> {
        self.tree.as_ref().map(LocalTree::session)
    }

    /// How many inode numbers to reserve, if a reservation is due. A request that exceeds the session's limit replaces
    /// all its reserved numbers, including those that queued steps use. The first request deliberately asks for the
    /// maximum, so that it replaces any numbers that the session had before.
    pub fn numbers_wanted(&self) -> Option<Reserving> {
        let left = self.tree.as_ref()?.numbers_left();
        let known = left + self.unsent_inodes();
        let room = u64::from(RESERVE_MAX).checked_sub(known)?;
        let count = u32::try_from(room).ok().filter(|_| left < NUMBERS_LOW && room >= NUMBERS_MIN)?;
        (known == 0 || !self.has_unknown_numbers).then_some(Reserving { count, losses: self.losses })
    }

    /// Whether the client should reserve inode numbers now, before a change has to wait for them.
    pub fn has_few_numbers(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.numbers_left() > 0) && self.numbers_wanted().is_some()
    }

    /// Whether new changes will soon have to wait unless some are sent.
    pub fn is_filling_up(&self) -> bool {
        self.queue.len().max(self.unsent_inodes() as usize) >= QUEUE_LONG
    }

    pub fn fits_one_batch(&self) -> bool {
        self.queue.len() <= BATCH_STEPS_MAX
    }

    /// The position up to which the queue must be sent before the namenode can be asked about these inodes and names.
    pub fn last_of(&self, touched: &Touched<'_>) -> u64 {
        let inodes = touched.inodes.iter().chain(touched.names.iter().map(|(parent, _)| parent));
        let known = inodes.flat_map(|inode| [self.touched.get(inode), self.leaving.get(inode)]).flatten();
        known.chain((!touched.names.is_empty()).then_some(&self.left_at)).copied().max().unwrap_or(0)
    }

    /// Marks a file as busy, and returns the list to pass to `free`. `None` if the file has unsent changes.
    pub fn occupy(&mut self, inode: InodeId) -> Option<Vec<InodeId>> {
        if self.touched.contains_key(&inode) || self.contents.untruncated.contains(&inode) {
            return None;
        }
        Some(self.occupy_all(vec![inode]))
    }

    /// As `occupy`, regardless of unsent changes.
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

    /// Applies the change if the client may decide it. May modify `op` so that the session keeps the removed inode.
    /// `now` decides whether the queue has stalled.
    pub fn decide(&mut self, caller: &Caller, op: &mut Op, opens: &dyn Opens, now: Moment) -> Decided {
        let decided = self.try_decide(caller, op, opens, now);
        self.unless_damaged(decided).unwrap_or(Decided::ask(0))
    }

    fn try_decide(&mut self, caller: &Caller, op: &mut Op, opens: &dyn Opens, now: Moment) -> Result<Decided, Fault> {
        let Some(tree) = &mut self.tree else { return Ok(Decided::ask(0)) };
        let makes = matches!(op, Op::MakeMasked { .. });
        let grown = makes && tree.len() >= ROWS_MAX;
        // A step would hold the open file as an orphan, and the trash would not get it.
        let bypasses_trash = match op {
            Op::Unlink { parent, name, hold } => tree.entry(*parent, name)?.is_some_and(|file| {
                (*hold == Some(Hold::KeepInTrash) || tree.is_delegated(file)) && opens.is_open(file)
            }),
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
        let named = tree.named(&Effects::of(op).touched)?;
        match op {
            // A program that has opened the file in time keeps it until it closes the file.
            Op::Release { inodes } => inodes.retain(|inode| !opens.is_open(*inode)),
            Op::MakeMasked { node: NewNode::Directory, delegated, .. } => *delegated = true,
            Op::Unlink { hold, .. } => {
                *hold = named.iter().copied().find(|inode| opens.is_open(*inode)).map(Hold::Inode).or(*hold)
            }
            // A program may have looked the name up, and opens that file afterwards. With `KeepInTrash`, it finds the
            // file in the trash.
            Op::Rename { to_parent, to_name, hold: hold @ None, mode: RenameMode::Replace, .. } => {
                *hold = tree.entry(*to_parent, to_name)?.filter(|inode| !tree.is_directory(*inode)).map(Hold::Inode);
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
        self.queue.record_subjects(subjects);
        before.iter().flatten().for_each(|attr| self.queue.record_state(attr));
        tree.record_removed(op, position)?;
        self.record_step(op, &named, position, now);
        if let (Op::MakeMasked { node: NewNode::Directory, .. }, Some(directory)) = (&*op, made) {
            self.record_created(directory);
        }
        for inode in named.into_iter().chain(made) {
            self.touched.insert(inode, position);
        }
        if let (OpReply::Removed { inode: Some(attr) }, Op::Rename { hold, .. }) = (&reply, &*op)
            && *hold == Some(Hold::Inode(attr.inode))
            && attr.nlink == 0
        {
            self.replaced.insert(attr.inode, Instant::now());
        }
        Ok(Decided::Done(reply))
    }

    /// Routes a change that touches nothing in the copy. One of its names may still refer to a delegated directory, or
    /// it may touch something that has just left the copy.
    fn ask_there(&mut self, op: &Op, opens: &dyn Opens) -> Result<Decided, Fault> {
        let touched = Effects::of(op).touched;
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

    /// Finds the recently given-up inodes that `op` concerns, with their files. The first list is for a link or a
    /// rename, which can make them visible to other clients. The second is for an unlink, which only removes a name.
    fn unsettled(&self, op: &Op) -> (Vec<InodeId>, Vec<InodeId>) {
        if !matches!(op, Op::Link { .. } | Op::Rename { .. } | Op::Unlink { .. }) {
            return (Vec::new(), Vec::new());
        }
        let touched = Effects::of(op).touched;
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

    /// Records that the leader knows which of these inodes' files are open here, and that their data is committed as
    /// far as possible.
    pub fn settled(&mut self, given_up: &[InodeId]) {
        for inode in given_up {
            self.settling.remove(inode);
        }
    }

    fn ask_both(&mut self, op: &Op, opens: &dyn Opens) -> Result<Decided, Fault> {
        let Some(tree) = &self.tree else { return Ok(Decided::ask(0)) };
        let touched = Effects::of(op).touched;
        let after = self.last_of(&touched);
        let named = tree.named(&touched)?;
        // The namenode manages file content in any case, and its reply describes the new content.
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

    /// Removes these inodes from the copy. The namenode manages them once it has all queued changes. Returns the files
    /// that are among them or were in them.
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
        // Callers need to wait only for the changes queued so far, and not at all if those are sent.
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
        self.unless_damaged(left).unwrap_or_default()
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
            // Later removals and renames to visible places do not check these files again, so none may be open or
            // dirty.
            if tree.children(directory)?.into_iter().any(|inode| opens.is_open(inode) || opens.is_unstored(inode)) {
                continue;
            }
            left.push(directory);
            left.extend(self.give_up(&[directory], opens)?);
        }
        self.crowded = left.is_empty().then(Instant::now);
        Ok(left)
    }

    /// Queues the file's locally checked opens, so that they keep their access if the mode changes.
    pub fn prove(&mut self, inode: InodeId, opens: &dyn Opens) {
        for (caller, read, write) in opens.take_unproven(inode) {
            let at = self.clock.read(Moment::now());
            self.queue.push(Step { at, caller, inode: None, op: Op::Open { inode, read, write } });
        }
    }

    /// Gives up these inodes and everything below them, because another client wants to access them.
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
            // Either the reply to the directory's creation is still in flight, or the recall is late.
            files = None;
            self.recalled.insert(*directory);
            while self.recalled.len() > RECALLED_MAX {
                self.recalled.pop_first();
            }
        }
        Ok(Recalled { directories: directories.into_iter().collect(), files, delegated, last: self.last() })
    }

    /// The directories that left the copy a while ago and can be returned. One with uncommitted data waits, unless the
    /// leader recalls it.
    pub fn ready_to_share(&mut self, opens: &dyn Opens) -> Vec<InodeId> {
        let mut found = Vec::new();
        for (directory, left) in self.unshared.iter_mut().filter(|(_, left)| left.due <= Instant::now()) {
            if left.files.iter().any(|file| opens.is_unstored(*file)) {
                left.due = Instant::now() + UNSHARED_KEPT;
            } else {
                found.push(*directory);
            }
            if found.len() == BATCH_STEPS_MAX {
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
            // A listing also shows the unsent changes of subdirectories that were given up.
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

    /// Adds a new delegated directory to the copy. The client requested its creation at `asked`.
    pub fn adopt(&mut self, session: &SessionGrant, parent: InodeId, name: &Name, attr: &Attr, asked: Moment) {
        if self.recalled.contains(&attr.inode) {
            return;
        }
        // The copy may still belong to a session that has ended.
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
        let adopted = self.take_tree(session).and_then(|tree| self.tree.insert(tree).adopt(parent, name, attr));
        self.unless_damaged(adopted);
        self.record_created(attr.inode);
    }

    /// Installs the inode numbers that the namenode has reserved.
    pub fn give_numbers(&mut self, reserving: Reserving, first: InodeId) {
        if let Some(tree) = self.tree.as_mut().filter(|_| reserving.losses == self.losses) {
            tree.give_numbers(first, reserving.count);
            self.has_unknown_numbers = false;
        }
    }

    /// Records a reservation that returned no numbers, although the namenode may have reserved some.
    pub fn no_numbers(&mut self) {
        self.has_unknown_numbers = true;
    }

    /// Takes the files that were replaced so long ago that any program that looked them up has opened them. Returns no
    /// more than one change can remove from the copy.
    pub fn take_replaced(&mut self) -> Vec<InodeId> {
        let old = self.replaced.extract_if(|_, since| since.elapsed() >= REPLACED_KEPT);
        old.map(|(inode, _)| inode).take(TAKEN_APART_MAX).collect()
    }

    pub fn observe(&mut self, attr: &Attr) {
        if self.has_unsent(attr.inode) {
            self.queue.record_state(attr);
        }
        self.change_tree(|tree| tree.observe(attr));
    }

    /// Elides the queued steps for inodes that were created and removed again. Must not be called while a batch is in
    /// flight. Returns the position up to which it examined the queue.
    pub fn shorten(&mut self) -> u64 {
        self.queue.shorten();
        self.last()
    }

    /// The next batch of the changes up to this position, and a value to pass to `done`. The steps stay in the queue
    /// until they are acknowledged.
    pub fn next(&self, up_to: u64) -> (Vec<Step>, Sending) {
        let steps = self.queue.next(up_to);
        let sending = Sending { count: steps.len(), reach: self.queue.reach(steps.len(), up_to), losses: self.losses };
        (steps, sending)
    }

    /// Records that the namenode has applied this batch.
    pub fn done(&mut self, sending: Sending) {
        if sending.losses == self.losses {
            self.drain(sending.count, sending.reach);
        }
    }

    /// Handles the end of a session. Directories that already belong to the next session stay.
    pub fn session_over(&mut self, session: SessionId, error: &Error) {
        if self.owner() == Some(session) {
            self.lose(error);
        }
    }

    /// Records that the namenode has permanently refused this batch.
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

    /// Discards the unsent changes. The namenode decides everything from now on.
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

    /// Takes the copy out of the state, or makes an empty one for this session.
    fn take_tree(&mut self, session: &SessionGrant) -> Result<LocalTree, Fault> {
        self.tree.take().map_or_else(|| LocalTree::new(session.session, session.default_replication), Ok)
    }

    /// Changes the copy, if there is one.
    fn change_tree<T>(&mut self, change: impl FnOnce(&mut LocalTree) -> Result<T, Fault>) -> Option<T> {
        let changed = change(self.tree.as_mut()?);
        self.unless_damaged(changed)
    }

    /// After a fault, discards the copy and the queue.
    fn unless_damaged<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        if let Err(fault) = &result {
            tracing::error!(%fault, "the local state of delegated directories is inconsistent; discarding it");
            self.lose(&Error::new(ErrorKind::Internal, fault.to_string()));
        }
        result.ok()
    }
}

/// Handles `O_CREAT` without `O_EXCL` on an existing file: returns that file, if the caller may open it in this mode.
fn found_instead(tree: &LocalTree, caller: &Caller, op: &Op) -> Result<Option<Result<OpReply, WireError>>, Fault> {
    let Op::MakeMasked { parent, name, node: NewNode::File, exclusive: false, open: Some((read, write)), .. } = op
    else {
        return Ok(None);
    };
    let lookup = Query::Lookup { parent: *parent, name: name.clone() };
    let attr = match tree.answer(caller, &lookup)? {
        Ok(Answer::Attr(attr)) if attr.kind == FileKind::File => attr,
        // The creation itself reports any other error.
        _ => return Ok(None),
    };
    let access = Query::Access { inode: attr.inode, mask: 4 * u8::from(*read) + 2 * u8::from(*write) };
    Ok(Some(tree.answer(caller, &access)?.map(|_| OpReply::Made { attr, created: false, grant: None })))
}

#[cfg(test)]
mod tests;
