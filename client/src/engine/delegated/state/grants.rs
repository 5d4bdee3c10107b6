//! Existing directories in the copy: what to request for a change, which grants are usable, and what to give back.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use dfs_meta::machine::delegated::Touched;
use dfs_meta::machine::effects::Effects;
use dfs_meta::{Fault, Missing};
use dfs_proto::limits::DELEGATED_MAX;
use dfs_proto::msg::delegation::{DelegatedXattrs, Delegation, DelegationRequest};
use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::msg::requests::SessionGrant;
use dfs_proto::{InodeId, Name};
use dfs_rpc::Moment;
use tokio::time::Instant;

use super::{Opens, ROWS_CROWDED, ROWS_GIVEN_UP, ROWS_MAX, State, Unshared};
use crate::clock::now as wall_clock;
use crate::rights::delegations::Usage;

/// A granted directory is returned when this client has not changed it for this long. Other clients then need no
/// recall, and do not depend on this client staying alive.
const IDLE: Duration = Duration::from_secs(5);

/// Every path leads through the root, so the client returns it sooner.
const ROOT_IDLE: Duration = Duration::from_secs(2);

/// A file takes an inode row and two rows for its name.
const ROWS_PER_FILE: usize = 3;

/// What the client must get from the leader before it can decide a change itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Need {
    pub request: Option<DelegationRequest>,
    /// A name to look up first. If it does not exist, the request is unnecessary.
    pub unknown: Option<(InodeId, Name)>,
    epoch: u64,
}

impl State {
    /// `None` if the change needs nothing, or is left to the leader. `place` is the entry through which the inode of an
    /// attribute change or a link was looked up.
    pub fn need(&self, op: &Op, place: Option<(InodeId, Name)>, now: Moment) -> Option<Need> {
        // A fault recurs in `decide`, which handles it.
        self.try_need(op, place, now).ok().flatten()
    }

    fn try_need(&self, op: &Op, place: Option<(InodeId, Name)>, now: Moment) -> Result<Option<Need>, Fault> {
        let tree = self.tree.as_ref();
        let names = match op {
            Op::SetAttr { inode, set, grant: None } if set.size_bytes.is_none() && set.replication.is_none() => {
                return Ok(self.need_file(op, *inode, place, now));
            }
            Op::Link { inode, .. } if !self.holds(*inode) => return Ok(self.need_file(op, *inode, place, now)),
            Op::MakeMasked { .. } | Op::Link { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. } => {
                Effects::of(op).touched.names
            }
            _ => return Ok(None),
        };
        let subtrees = self.demand.wants_subtrees(op, now);
        let mut others = names.iter().filter(|(directory, _)| !self.holds_directory(*directory));
        if let Some(&(directory, name)) = others.next() {
            // The leader would decide a rename between two directories, and the client would have to give up the one
            // that it holds. It therefore asks for both or for neither.
            let is_wanted = |(parent, _): &(InodeId, &Name)| {
                self.granted.contains_key(parent) || self.demand.is_high(op, *parent, now)
            };
            let is_wanted = (names.iter().any(is_wanted)
                || place.is_some_and(|(source, name)| is_wanted(&(source, &name))))
                && others.all(|(other, name)| self.request(*other, Some(name), false, now).is_some());
            if !is_wanted {
                return Ok(None);
            }
            // Asking through the parent also brings the directories that follow.
            let above = tree.filter(|_| subtrees).map(|tree| tree.entry_of(directory)).transpose()?.flatten();
            let request = self.request(directory, Some(name), subtrees, now);
            return Ok(self.needing(match above {
                Some((parent, name)) if request.is_some() => self.request(parent, Some(&name), true, now),
                _ => request,
            }));
        }
        let Some(tree) = tree else { return Ok(None) };
        for (directory, name) in names {
            let request = || self.request(directory, Some(name), subtrees, now);
            match tree.missing(directory, name)? {
                Some(Missing::Name) => {
                    let unknown = Some((directory, name.clone()));
                    return Ok(Some(Need { request: request(), unknown, epoch: self.epoch }));
                }
                Some(Missing::Target(target)) => return Ok(self.needing(request().filter(|_| self.is_free(target)))),
                None => {}
            }
        }
        let Some((directory, from)) = tree.removed_partial(op)? else { return Ok(None) };
        let request = self.request(directory, None, false, now);
        Ok(self.needing(request.map(|request| DelegationRequest { from, ..request })))
    }

    /// What a change that names a file by its number needs in order to get that file.
    fn need_file(&self, op: &Op, file: InodeId, place: Option<(InodeId, Name)>, now: Moment) -> Option<Need> {
        let (directory, name) = place.filter(|_| !self.holds(file) && self.is_free(file))?;
        let is_wanted = self.holds_directory(directory) || self.demand.is_high(op, directory, now);
        let may_hold = |(parent, _): &(InodeId, &Name)| {
            self.holds_directory(*parent) || self.request(*parent, None, false, now).is_some()
        };
        let is_useful = is_wanted && Effects::of(op).touched.names.iter().all(may_hold);
        self.needing(self.request(directory, Some(&name), false, now).filter(|_| is_useful))
    }

    fn needing(&self, request: Option<DelegationRequest>) -> Option<Need> {
        request.is_some().then_some(Need { request, unknown: None, epoch: self.epoch })
    }

    /// `None` if the client should not ask for this directory now.
    fn request(
        &self,
        directory: InodeId,
        name: Option<&Name>,
        subtrees: bool,
        now: Moment,
    ) -> Option<DelegationRequest> {
        let has_room = self.tree.as_ref().is_none_or(|tree| tree.len() + ROWS_PER_FILE * DELEGATED_MAX < ROWS_MAX);
        let held = self.holds_directory(directory);
        // Most clients use the root, so changes elsewhere do not justify asking for it.
        let is_earned = directory != InodeId::ROOT || held || self.demand.has_streak(directory, now);
        let is_possible = is_earned && directory.snapshot().is_none() && self.is_free(directory);
        (has_room && is_possible && self.demand.may_ask(directory, now)).then(|| DelegationRequest {
            directory,
            held,
            name: name.cloned(),
            from: 0,
            subtrees,
            unopened: Vec::new(),
        })
    }

    fn holds_directory(&self, inode: InodeId) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.is_directory(inode))
    }

    /// Whether `op` takes a name exclusively in a directory that another client may have used. That client could take the
    /// same name if this session expired before the step was durable.
    pub fn may_be_contested(&self, op: &Op) -> bool {
        let directory = match *op {
            Op::MakeMasked { parent, exclusive: true, .. } | Op::Link { parent, .. } => parent,
            Op::Rename { to_parent, mode: RenameMode::NoReplace, .. } => to_parent,
            _ => return false,
        };
        self.granted.contains_key(&directory) || !self.holds_directory(directory)
    }

    /// The leader has invalidated these inodes, because other clients have changed them.
    pub fn others_changed(&mut self, inodes: &[InodeId], now: Moment) {
        self.demand.others_changed(inodes, now);
        for inode in inodes.iter().filter(|inode| self.busy.contains_key(inode)) {
            if self.demand.is_contended(*inode, now) {
                self.demand.turns.overlapped(*inode, now);
            }
        }
    }

    /// Whether no request concerns the inode, and it is not waiting to be returned.
    fn is_free(&self, inode: InodeId) -> bool {
        !self.busy.contains_key(&inode) && !self.unshared.contains_key(&inode)
    }

    /// The entry of an inode in a held directory, unless the inode is a held directory itself.
    pub fn entry_of(&self, inode: InodeId) -> Option<(InodeId, Name)> {
        self.tree.as_ref()?.entry_of(inode).ok().flatten()
    }

    /// The look-up of `need.unknown` has found nothing.
    pub fn found_absent(&mut self, need: &Need) {
        let position = self.last() + 1;
        if let Some((directory, name)) = need.unknown.as_ref().filter(|_| need.epoch == self.epoch) {
            self.change_tree(|tree| tree.record_absent(*directory, name, position));
        }
    }

    /// The leader decides this change. Returns the inodes that are busy meanwhile, to be given to `free`. `directory`
    /// contains the inode of an attribute change or a link.
    pub fn leader_decides(&mut self, op: &Op, directory: Option<InodeId>, now: Moment) -> Vec<InodeId> {
        // Access times do not decide anything.
        if matches!(op, Op::RecordReads { .. }) {
            return Vec::new();
        }
        let Touched { mut inodes, names, .. } = Effects::of(op).touched;
        let mut directories: Vec<_> = names.iter().map(|(parent, _)| *parent).collect();
        directories.dedup();
        inodes.extend(&directories);
        directories.extend(directory);
        directories.dedup();
        self.demand.leader_decides(op, &directories, now);
        self.occupy_all(inodes)
    }

    /// The client cannot ask for a directory until it has returned it. Makes that return due for the directories of this
    /// change that are in demand, and returns whether there were any.
    pub fn hasten_return(&mut self, op: &Op, now: Moment) -> bool {
        let mut is_due = false;
        for (directory, _) in Effects::of(op).touched.names {
            if let Some(left) = self.unshared.get_mut(&directory).filter(|left| left.may_hasten)
                && self.demand.has_streak(directory, now)
            {
                (left.due, is_due) = (Instant::now(), true);
            }
        }
        is_due
    }

    /// A step was queued. `named` are the inodes that it touches.
    pub(super) fn record_step(&mut self, op: &Op, named: &[InodeId], position: u64, now: Moment) {
        let Some(tree) = &self.tree else { return };
        let (mut directories, mut is_granted) = (Vec::new(), false);
        for inode in named {
            directories.extend(if tree.is_directory(*inode) { Some(*inode) } else { tree.delegated_with(*inode) });
        }
        directories.dedup();
        for directory in &directories {
            if let Some(changed) = self.granted.get_mut(directory) {
                (*changed, is_granted) = (now, true);
                self.changed_in_turn.extend(self.demand.turns.is_due(*directory, now).map(|_| *directory));
            }
        }
        if let Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } = op
            && tree.is_directory(*inode)
        {
            self.leaving.insert(*inode, position);
        }
        self.last_changed = directories.first().copied().or(self.last_changed);
        self.demand.changed(op, is_granted, now);
        if is_granted {
            self.demand.used_grant(now);
        }
    }

    /// Call before a request is sent, and `request_ended` after it. Returns a token for `install`.
    pub fn request_begins(&mut self) -> u64 {
        self.demand.asked();
        self.outdated = Some(HashSet::new());
        self.losses
    }

    pub fn request_ended(&mut self) {
        self.outdated = None;
    }

    /// Installs what the leader has granted, as far as it is still current, and schedules the return of the rest.
    /// Returns the new directories.
    pub fn install(
        &mut self,
        session: &SessionGrant,
        (token, asked): (u64, Moment),
        held: bool,
        delegation: &Delegation,
        xattrs: &DelegatedXattrs,
    ) -> Vec<InodeId> {
        // The leader recalls what the client does not know of.
        if token != self.losses || self.owner().is_some_and(|owner| owner != session.session) {
            return Vec::new();
        }
        let new = self.try_install(session, asked, held, delegation, xattrs);
        self.unless_damaged(new).unwrap_or_default()
    }

    fn try_install(
        &mut self,
        session: &SessionGrant,
        asked: Moment,
        held: bool,
        delegation: &Delegation,
        xattrs: &DelegatedXattrs,
    ) -> Result<Vec<InodeId>, Fault> {
        let now = Moment::now();
        self.clock.learn(delegation.at, now.since(asked), now, wall_clock());
        self.epoch += 1;
        let mut tree = self.take_tree(session)?;
        // A parent that is held or waits to be returned is not changing at the leader unless it is busy.
        let parent = delegation.directories.first().map(|page| page.parent);
        let links = self.outdated_links(delegation);
        let is_outdated = |inode: InodeId| {
            let is_leaving = self.unshared.contains_key(&inode) || self.leaving.contains_key(&inode);
            self.busy.contains_key(&inode)
                || self.outdated.as_ref().is_some_and(|outdated| outdated.contains(&inode))
                || links.contains(&inode)
                || is_leaving && Some(inode) != parent
        };
        let (directories, files) = tree.install(&delegation.directories, xattrs, held, &is_outdated)?;
        self.tree = Some(tree);
        let new = delegation.directories.iter().skip(usize::from(held)).map(|page| page.attr.inode);
        let new: Vec<_> = new.filter(|directory| !directories.contains(directory)).collect();
        self.granted.extend(new.iter().map(|directory| (*directory, now)));
        for directory in directories {
            self.demand.refused(directory, now);
            self.unshared.entry(directory).or_insert_with(|| Unshared::new(Vec::new()));
        }
        self.return_files(files);
        Ok(new)
    }

    /// Schedules the return of delegated files that are not in the copy.
    fn return_files(&mut self, files: Vec<InodeId>) {
        let Some(first) = files.first() else { return };
        let left = self.unshared.entry(*first).or_insert_with(|| Unshared::new(Vec::new()));
        left.delegated.extend(&files);
        left.files.extend(files);
    }

    /// The entry of `unshared` that returns the delegation of this file.
    pub(super) fn returned_with(&self, file: InodeId) -> Option<InodeId> {
        if self.unshared.contains_key(&file) || self.holds(file) {
            return None;
        }
        self.unshared.iter().find(|(_, left)| left.delegated.contains(&file)).map(|(key, _)| *key)
    }

    /// The leader recalls an inode for another client.
    pub fn recalled_by_leader(&mut self, inode: InodeId, usage: Usage, now: Moment) {
        if self.holds_directory(inode) {
            self.demand.recalled(inode, self.granted.contains_key(&inode), usage, now);
        }
    }

    pub fn delegated_among(&self, inodes: &[InodeId]) -> BTreeSet<InodeId> {
        let is_delegated = |inode: &InodeId| {
            self.tree.as_ref().is_some_and(|tree| tree.is_delegated(*inode) || tree.is_directory(*inode))
                || self.unshared.contains_key(inode)
                || self.returned_with(*inode).is_some()
        };
        inodes.iter().copied().filter(is_delegated).collect()
    }

    /// Returns the directories that were given up, and their files.
    pub(super) fn give_up_idle(&mut self, opens: &dyn Opens, now: Moment) -> Result<Vec<InodeId>, Fault> {
        let Some(tree) = &self.tree else { return Ok(Vec::new()) };
        self.granted.retain(|directory, _| tree.is_directory(*directory));
        let limit = |directory: InodeId| if directory == InodeId::ROOT { ROOT_IDLE } else { IDLE };
        let mut idle = self.stray_links();
        let unchanged = self.granted.extract_if(|directory, changed| now.since(*changed) >= limit(*directory));
        idle.extend(unchanged.map(|(directory, _)| directory));
        let files = self.give_up(&idle, opens)?;
        Ok([idle, files].concat())
    }

    /// Drops what the leader knows as well: absent names and, if there is little room, the oldest entries of the directory
    /// that is being changed. Returns their targets.
    pub(super) fn evict(&mut self, opens: &dyn Opens) -> Result<Vec<InodeId>, Fault> {
        let sent = self.sent();
        // A page that is on its way may be older than the steps that were sent since.
        let Some(tree) = self.tree.as_mut().filter(|_| self.outdated.is_none()) else { return Ok(Vec::new()) };
        tree.drop_absent(sent);
        let Some(directory) = self.last_changed.filter(|_| tree.len() >= ROWS_CROWDED) else { return Ok(Vec::new()) };
        let is_idle = |inode: InodeId| {
            let is_queued =
                self.touched.contains_key(&inode) || self.leaving.contains_key(&inode) || self.queue.has_close(inode);
            !is_queued && !self.busy.contains_key(&inode) && !opens.is_open(inode) && !opens.is_unstored(inode)
        };
        let evicted = tree.evict(directory, ROWS_GIVEN_UP / ROWS_PER_FILE, &is_idle)?;
        self.epoch += u64::from(!evicted.is_empty());
        self.return_files(evicted.iter().filter(|(_, is_delegated)| *is_delegated).map(|(file, _)| *file).collect());
        Ok(evicted.into_iter().map(|(inode, _)| inode).collect())
    }
}
