//! The cached names and attributes. An entry is valid until the leader invalidates it or the lease expires.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use dfs_proto::msg::caching::Parent;
use dfs_proto::msg::locks::{LockClaim, LockRange};
use dfs_proto::msg::meta::FileRead;
use dfs_proto::msg::requests::PostOpEntry;
use dfs_proto::{Attr, FileKind, InodeId, Name, RequestId, XattrValue};
use dfs_rpc::Moment;

use super::ahead::Ahead;
use super::directories::Directories;
use super::listings::Listings;
use super::unlocked::Unlocked;
use super::xattrs::{Fact, Xattrs};

/// The most cached names and attributes, about 40 MiB. Beyond this number, the cache is cleared.
const ENTRIES_MAX: usize = 128 << 10;

/// A longer ACL, with more than 31 entries, is not cached.
const ACL_BYTES_MAX: usize = 256;

/// The number of slots that record the last invalidation. Inodes share them.
const MARKS: usize = 4096;

pub(crate) struct Memory {
    attrs: HashMap<InodeId, Attr>,
    /// The permissions and names of directories, which the leader invalidates separately.
    directories: Directories,
    /// The access ACLs of some inodes in `attrs` or `directories`.
    acls: HashMap<InodeId, XattrValue>,
    /// Of some inodes in `attrs`.
    xattrs: Xattrs,
    /// The cached names, by directory. `None` means that the name does not exist.
    names: HashMap<InodeId, HashMap<Name, Option<InodeId>>>,
    /// Complete directories: each of their names is in `names` or in this short list.
    whole: HashMap<InodeId, Vec<Name>>,
    /// How often everything was dropped to make room.
    dropped: u64,
    entries: usize,
    /// A logical clock that advances with every invalidation.
    clock: u64,
    /// For each slot, the `clock` value at the last invalidation of one of its inodes.
    marks: Vec<u64>,
    /// The `clock` value when the whole cache was last cleared.
    cleared: u64,
    valid_until: Moment,
    /// The latest change that the leader may still apply without invalidating this cache.
    in_doubt: Option<RequestId>,
    pub ahead: Ahead,
    unlocked: Unlocked,
    pub(super) listings: Listings,
    /// The number of this client's changes in flight that touch each inode's attributes. `changing_names` counts the
    /// same for names.
    changing: HashMap<InodeId, usize>,
    changing_names: HashMap<(InodeId, Name), usize>,
}

/// The inodes and names that a change by this client may touch.
#[derive(Debug, Default)]
pub(crate) struct Concerned {
    pub inodes: Vec<InodeId>,
    /// Each name with its directory. Of the directory itself, only the attributes are affected.
    pub names: Vec<(InodeId, Name)>,
}

/// The point at which a request was sent. Its answer must not be cached for anything that was invalidated later,
/// because the answer may be older than the invalidation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    clock: u64,
    at: Moment,
}

impl Asked {
    pub fn at(self) -> Moment {
        self.at
    }
}

impl Default for Memory {
    fn default() -> Memory {
        Memory {
            attrs: HashMap::new(),
            directories: Directories::default(),
            acls: HashMap::new(),
            xattrs: Xattrs::default(),
            names: HashMap::new(),
            whole: HashMap::new(),
            dropped: 0,
            entries: 0,
            clock: 0,
            marks: vec![0; MARKS],
            cleared: 0,
            valid_until: Moment::from_boot(Duration::ZERO),
            in_doubt: None,
            ahead: Ahead::default(),
            unlocked: Unlocked::default(),
            listings: Listings::default(),
            changing: HashMap::new(),
            changing_names: HashMap::new(),
        }
    }
}

impl Memory {
    /// Call before a change is sent. Until `change_ended`, the cache does not answer for what the change concerns:
    /// other clients may see the change before its reply arrives, and only the reply invalidates this session's cache.
    /// Adds the names' cached targets and their directories to `concerned`.
    pub fn change_begins(&mut self, concerned: &mut Concerned) {
        for (parent, name) in &concerned.names {
            concerned.inodes.push(*parent);
            let target = self.names.get(parent).and_then(|names| names.get(name)).copied().flatten();
            concerned.inodes.extend(target.or_else(|| self.directories.subdirectory(*parent, name)));
            *self.changing_names.entry((*parent, name.clone())).or_default() += 1;
        }
        for inode in &concerned.inodes {
            *self.changing.entry(*inode).or_default() += 1;
        }
    }

    /// Ends a change that was answered or abandoned.
    pub fn change_ended(&mut self, concerned: &Concerned) {
        self.clock += 1;
        for inode in &concerned.inodes {
            self.forget_attr(*inode);
            one_less(&mut self.changing, inode);
        }
        self.forget_names(&concerned.names);
        for name in &concerned.names {
            one_less(&mut self.changing_names, name);
        }
    }

    /// As `forget_own` and `change_ended`, for a change that was sent at `asked`. It then caches the entries in the
    /// reply, except those that something else has invalidated meanwhile.
    pub fn learn_from_change(
        &mut self,
        concerned: &Concerned,
        inodes: &[InodeId],
        asked: Asked,
        post_op: &[PostOpEntry],
        valid_until: Moment,
    ) {
        let fresh: Vec<&PostOpEntry> = post_op
            .iter()
            .filter(|post_op| {
                let leads_to = post_op.leads_to.as_ref().map_or(post_op.directory.inode, |attr| attr.inode);
                self.may_learn(asked, &[post_op.directory.inode, leads_to])
            })
            .collect();
        let parents = concerned.names.iter().map(|(parent, _)| *parent);
        let whole: Vec<_> = parents.filter_map(|parent| Some((parent, self.take_whole(parent)?))).collect();
        let dropped = self.dropped;
        self.forget_own(inodes, &concerned.names);
        self.change_ended(concerned);
        // No other invalidation can come between the one above and this update.
        let now = Asked { clock: self.clock, ..asked };
        for post_op in &fresh {
            self.learn_attr(now, &post_op.directory, valid_until);
            self.learn_name(now, post_op.directory.inode, &post_op.name, post_op.leads_to.as_ref(), valid_until);
        }
        if dropped != self.dropped {
            return;
        }
        // A complete directory has lost only these names, and they are cached again.
        if fresh.len() == concerned.names.len() {
            self.listings.follow(post_op);
            whole.into_iter().for_each(|(directory, listed)| self.set_whole(directory, listed));
        }
        let empty = fresh.iter().filter(|post_op| post_op.empty).filter_map(|post_op| post_op.leads_to.as_ref());
        empty.for_each(|attr| self.set_whole(attr.inode, Vec::new()));
    }

    fn set_whole(&mut self, directory: InodeId, listed: Vec<Name>) {
        self.take_whole(directory);
        self.entries += listed.len();
        self.whole.insert(directory, listed);
    }

    fn take_whole(&mut self, directory: InodeId) -> Option<Vec<Name>> {
        self.whole.remove(&directory).inspect(|listed| self.entries -= listed.len())
    }

    pub fn learn_parent(&mut self, asked: Asked, Parent { attr, names }: Parent, valid_until: Moment) {
        self.learn_attr(asked, &attr, valid_until);
        if let Some(names) = names.filter(|_| self.may_learn(asked, &[attr.inode])) {
            self.set_whole(attr.inode, names);
        }
    }

    /// Runs `forget` for a commit that was sent at `asked`, and replaces the cached attributes of its files with those
    /// of the reply. The session keeps its cache registrations for what it changes, but a commit adds none.
    pub fn committed(&mut self, asked: Asked, files: &[Attr], forget: impl FnOnce(&mut Memory)) {
        let is_newer = |attr: &Attr| self.attrs.get(&attr.inode).is_some_and(|cached| cached.version < attr.version);
        let is_registered = |attr: &&Attr| attr.nlink > 0 && is_newer(attr) && self.may_learn(asked, &[attr.inode]);
        let registered: Vec<&Attr> = files.iter().filter(is_registered).collect();
        forget(self);
        let now = Asked { clock: self.clock, ..asked };
        registered.into_iter().for_each(|attr| self.learn_attr(now, attr, self.valid_until));
    }

    /// Call before a request is sent.
    pub fn ask(&self, now: Moment) -> Asked {
        Asked { clock: self.clock, at: now }
    }

    pub fn attr(&self, inode: InodeId, now: Moment) -> Option<&Attr> {
        self.attrs.get(&inode).filter(|_| now < self.valid_until && !self.changing.contains_key(&inode))
    }

    /// A directory's attributes, of which the times, the size and the link count may be outdated.
    pub fn permissions(&self, directory: InodeId, now: Moment) -> Option<&Attr> {
        let attr = self.directories.permissions(directory).filter(|_| now < self.valid_until)?;
        // Each name of a change counts once for its parent.
        let as_parent = || {
            self.changing_names.iter().filter(|((parent, _), _)| *parent == directory).map(|(_, n)| n).sum::<usize>()
        };
        self.changing.get(&directory).is_none_or(|changes| *changes == as_parent()).then_some(attr)
    }

    /// The directory that has this name, even if other entries of its parent have changed.
    pub fn subdirectory(&self, parent: InodeId, name: &Name, now: Moment) -> Option<InodeId> {
        let directory = self.directories.subdirectory(parent, name)?;
        (now < self.valid_until && !self.is_changing(parent, name)).then_some(directory)
    }

    /// Whether the leader will report a change of the inode's permissions.
    pub fn has_permissions(&self, inode: InodeId) -> bool {
        self.has_attr(inode) || self.directories.permissions(inode).is_some()
    }

    /// As `attr`, even if they may be outdated.
    pub fn last_attr(&self, inode: InodeId) -> Option<&Attr> {
        self.attrs.get(&inode)
    }

    pub fn has_attr(&self, inode: InodeId) -> bool {
        self.attrs.contains_key(&inode)
    }

    pub fn has_name(&self, parent: InodeId, name: &Name) -> bool {
        self.names.get(&parent).and_then(|names| *names.get(name)?).is_some_and(|inode| self.has_attr(inode))
    }

    pub fn resets(&self) -> (u64, u64) {
        (self.cleared, self.dropped)
    }

    pub fn acl(&self, inode: InodeId, now: Moment) -> Option<&XattrValue> {
        self.attr(inode, now).or_else(|| self.permissions(inode, now)).and(self.acls.get(&inode))
    }

    /// The inode's attributes must have been cached at `asked`, because the query for an ACL adds no cache
    /// registration.
    pub fn learn_acl(&mut self, asked: Asked, inode: InodeId, acl: &XattrValue) {
        if self.may_learn(asked, &[inode]) && self.has_permissions(inode) && acl.as_bytes().len() <= ACL_BYTES_MAX {
            self.acls.insert(inode, acl.clone());
        }
    }

    /// The answers about extended attributes, if those about this inode are valid.
    pub(super) fn xattrs(&self, inode: InodeId, now: Moment) -> Option<&Xattrs> {
        self.attr(inode, now).map(|_| &self.xattrs)
    }

    /// As for `learn_acl`, the inode's attributes must have been cached at `asked`.
    pub(super) fn learn_xattr(&mut self, asked: Asked, inode: InodeId, fact: Fact) {
        if self.may_learn(asked, &[inode]) && self.has_attr(inode) {
            self.xattrs.learn(inode, fact);
        }
    }

    /// `locks` is the `locks_of` number of the file.
    pub fn is_unlocked(&self, locks: InodeId, claim: &LockClaim, now: Moment) -> bool {
        now < self.valid_until && !self.changing.contains_key(&locks) && self.unlocked.covers(locks, claim)
    }

    pub fn learn_unlocked(
        &mut self,
        asked: Asked,
        locks: InodeId,
        claim: LockClaim,
        conflict: Option<LockRange>,
        valid_until: Moment,
    ) {
        if self.may_learn(asked, &[locks]) {
            self.unlocked.learn(locks, claim, conflict);
            self.valid_until = self.valid_until.max(valid_until);
        }
    }

    /// Sets an access time by the rule of the namenodes.
    pub fn note_read(&mut self, read: &FileRead) {
        let is_due = |attr: &&mut Attr| attr.ctime == read.seen_ctime && attr.wants_atime(read.at);
        if let Some(attr) = self.attrs.get_mut(&read.inode).filter(is_due) {
            attr.atime = read.at;
        }
    }

    /// When these attributes expire, if they equal the cached ones. The atime may differ, because this client's own
    /// reads update it later.
    pub fn believed_until(&self, attr: &Attr, now: Moment) -> Option<Moment> {
        let known = self.attr(attr.inode, now)?;
        let same = Attr { atime: attr.atime, ..known.clone() } == *attr;
        same.then_some(self.valid_until)
    }

    /// When the cache lease ends.
    pub fn valid_until(&self) -> Moment {
        self.valid_until
    }

    /// The name's cached target. `Some(None)` if the name is known not to exist.
    pub fn name(&self, parent: InodeId, name: &Name, now: Moment) -> Option<Option<&Attr>> {
        self.target(parent, name, now)?.map_or(Some(None), |inode| self.attrs.get(&inode).map(Some))
    }

    /// As `name`, even if the inode's attributes are not cached. A change of the name invalidates its directory.
    pub fn target(&self, parent: InodeId, name: &Name, now: Moment) -> Option<Option<InodeId>> {
        let known = match self.names.get(&parent).and_then(|names| names.get(name)) {
            None if self.whole.get(&parent).is_some_and(|listed| !listed.contains(name)) => &None,
            known => known?,
        };
        match known {
            _ if now >= self.valid_until => None,
            // Few changes are in flight at a time, and usually none.
            _ if !self.changing_names.is_empty() && self.is_changing(parent, name) => None,
            Some(inode) if self.changing.contains_key(inode) => None,
            known => Some(*known),
        }
    }

    /// The regular files among the directory's cached names. Empty if more than `max` names are cached.
    pub fn files_in(&self, directory: InodeId, max: usize) -> Vec<InodeId> {
        let names = self.names.get(&directory).filter(|names| names.len() <= max);
        let names = names.into_iter().flat_map(|names| names.values().copied().flatten());
        names.filter(|inode| self.attrs.get(inode).is_some_and(|attr| attr.kind == FileKind::File)).collect()
    }

    pub fn learn_attr(&mut self, asked: Asked, attr: &Attr, valid_until: Moment) {
        if self.may_learn(asked, &[attr.inode]) {
            self.make_room();
            self.entries += usize::from(self.attrs.insert(attr.inode, attr.clone()).is_none());
            if attr.kind == FileKind::Directory {
                self.directories.learn(attr);
            }
            self.valid_until = self.valid_until.max(valid_until);
        }
    }

    pub fn learn_name(&mut self, asked: Asked, parent: InodeId, name: &Name, to: Option<&Attr>, valid_until: Moment) {
        let inode = to.map(|attr| attr.inode);
        if !self.may_learn(asked, &[parent, inode.unwrap_or(parent)]) {
            return;
        }
        if let Some(attr) = to {
            self.learn_attr(asked, attr, valid_until);
        }
        self.make_room();
        if let Some(attr) = to.filter(|attr| attr.kind == FileKind::Directory) {
            self.directories.learn_name(parent, name, attr.inode);
        }
        let names = self.names.entry(parent).or_default();
        self.entries += usize::from(names.insert(name.clone(), inode).is_none());
        self.valid_until = self.valid_until.max(valid_until);
    }

    pub fn forget(&mut self, inodes: &[InodeId]) {
        inodes.iter().for_each(|inode| self.directories.forget(*inode));
        self.forget_contents(inodes);
    }

    /// As `forget`, but keeps the permissions of directories and the names of their subdirectories.
    pub fn forget_contents(&mut self, inodes: &[InodeId]) {
        self.clock += 1;
        inodes.iter().for_each(|inode| self.marks[mark_of(*inode)] = self.clock);
        self.drop_contents(inodes);
    }

    /// As `forget_contents`, for directories that have not changed. Answers that are on their way therefore stay valid.
    pub fn drop_contents(&mut self, inodes: &[InodeId]) {
        for inode in inodes {
            self.drop_attr(*inode);
            self.entries -= self.names.remove(inode).map_or(0, |names| names.len());
            self.take_whole(*inode);
            self.ahead.forget(*inode);
        }
    }

    /// Forgets the names of these directories.
    pub fn forget_moved(&mut self, moved: &[InodeId]) {
        self.clock += 1;
        for directory in moved {
            self.marks[mark_of(*directory)] = self.clock;
            let place = self.directories.moved(*directory);
            self.forget_names(place.as_slice());
        }
    }

    /// As `forget`, after this client's own change has added or removed these names. Their directories are still
    /// registered at the leader, so their other names stay cached.
    pub fn forget_own(&mut self, inodes: &[InodeId], names: &[(InodeId, Name)]) {
        let (parents, others): (Vec<InodeId>, Vec<InodeId>) =
            inodes.iter().partition(|inode| names.iter().any(|(parent, _)| parent == *inode));
        self.forget(&others);
        parents.into_iter().for_each(|inode| self.forget_attr(inode));
        self.forget_names(names);
    }

    fn forget_attr(&mut self, inode: InodeId) {
        self.marks[mark_of(inode)] = self.clock;
        self.drop_attr(inode);
    }

    fn drop_attr(&mut self, inode: InodeId) {
        self.unlocked.forget(inode);
        self.xattrs.forget(inode);
        self.entries -= usize::from(self.attrs.remove(&inode).is_some());
        if !self.has_permissions(inode) {
            self.acls.remove(&inode);
        }
    }

    fn is_changing(&self, parent: InodeId, name: &Name) -> bool {
        self.changing_names.keys().any(|(directory, changing)| *directory == parent && changing == name)
    }

    /// Drops these names, and outdates the answers in flight about their directories.
    fn forget_names(&mut self, names: &[(InodeId, Name)]) {
        self.clock += 1;
        for (parent, name) in names {
            self.marks[mark_of(*parent)] = self.clock;
            self.take_whole(*parent);
            self.directories.forget_name(*parent, name);
            let forgotten = self.names.get_mut(parent).and_then(|names| names.remove(name));
            self.entries -= usize::from(forgotten.is_some());
        }
    }

    /// Drops everything, and outdates all answers in flight.
    pub fn clear(&mut self) {
        self.clock += 1;
        self.cleared = self.clock;
        self.listings = Listings::default();
        self.drop_all();
        self.valid_until = Moment::from_boot(Duration::ZERO);
    }

    /// Empties the cache, and keeps it empty until `request` is settled.
    pub fn suspend(&mut self, request: RequestId) {
        self.clear();
        self.in_doubt = self.in_doubt.max(Some(request));
    }

    pub fn is_suspended(&self) -> bool {
        self.in_doubt.is_some()
    }

    /// This also settles the changes of earlier sessions, for which the leader sends ordinary invalidations.
    pub fn settled_below(&mut self, request: RequestId) {
        if self.in_doubt.take_if(|in_doubt| *in_doubt < request).is_some() {
            // An answer that is still on its way may be older than the change.
            self.clear();
        }
    }

    pub fn may_learn(&self, asked: Asked, inodes: &[InodeId]) -> bool {
        !self.is_suspended()
            && asked.clock >= self.cleared
            && inodes.iter().all(|inode| self.marks[mark_of(*inode)] <= asked.clock)
    }

    fn make_room(&mut self) {
        if (self.entries + self.whole.len()).max(2 * self.directories.len()) >= crate::capacity::capacity(ENTRIES_MAX) {
            self.drop_all();
            self.dropped += 1;
        }
    }

    fn drop_all(&mut self) {
        self.attrs.clear();
        self.directories = Directories::default();
        self.acls.clear();
        self.xattrs = Xattrs::default();
        self.names.clear();
        self.whole.clear();
        self.entries = 0;
        self.ahead.clear();
        self.unlocked = Unlocked::default();
    }
}

fn one_less<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

fn mark_of(inode: InodeId) -> usize {
    (inode.0 % MARKS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inode::test_attr as attr;

    const DIR: InodeId = InodeId(1);
    const FILE: InodeId = InodeId(2);

    fn at(ms: u64) -> Moment {
        Moment::from_boot(Duration::from_millis(ms))
    }

    fn name(text: &str) -> Name {
        Name::new(text.as_bytes()).unwrap()
    }

    #[test]
    fn what_was_learned_is_believed_until_its_time_is_over_and_again_when_the_namenode_answers_again() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
        memory.learn_name(asked, DIR, &name("nothing"), None, at(400));
        assert_eq!(memory.name(DIR, &name("file"), at(399)), Some(Some(&attr(FILE))));
        assert_eq!(memory.name(DIR, &name("nothing"), at(399)), Some(None));
        assert_eq!(memory.name(DIR, &name("other"), at(399)), None);
        assert!(memory.attr(FILE, at(399)).is_some());
        assert_eq!(memory.name(DIR, &name("file"), at(400)), None);
        assert_eq!(memory.attr(FILE, at(400)), None);
        let asked = memory.ask(at(500));
        memory.learn_attr(asked, &attr(InodeId(9)), at(900));
        assert_eq!(memory.name(DIR, &name("file"), at(899)), Some(Some(&attr(FILE))));
    }

    #[test]
    fn the_files_of_a_directory_are_told_unless_there_are_many() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        let folder = Attr { kind: FileKind::Directory, ..attr(InodeId(9)) };
        memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
        memory.learn_name(asked, DIR, &name("folder"), Some(&folder), at(400));
        memory.learn_name(asked, DIR, &name("nothing"), None, at(400));
        assert_eq!(memory.files_in(DIR, 3), [FILE]);
        assert!(memory.files_in(DIR, 2).is_empty() && memory.files_in(FILE, 3).is_empty());
    }

    #[test]
    fn an_answer_that_was_overtaken_by_an_invalidation_is_not_learned() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        memory.forget(&[FILE]);
        memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
        memory.learn_attr(asked, &attr(FILE), at(400));
        assert_eq!(memory.name(DIR, &name("file"), at(1)), None);
        assert_eq!(memory.attr(FILE, at(1)), None);
        // An answer about another inode is not affected, but a clear affects all.
        memory.learn_attr(asked, &attr(InodeId(3)), at(400));
        assert!(memory.attr(InodeId(3), at(1)).is_some());
        memory.clear();
        memory.learn_attr(asked, &attr(InodeId(4)), at(400));
        assert_eq!(memory.attr(InodeId(4), at(1)), None);
    }

    #[test]
    fn a_directory_that_is_forgotten_takes_its_names_along() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
        memory.learn_name(asked, DIR, &name("nothing"), None, at(400));
        memory.forget(&[DIR]);
        assert_eq!(memory.name(DIR, &name("file"), at(1)), None);
        assert_eq!(memory.name(DIR, &name("nothing"), at(1)), None);
        assert!(memory.attr(FILE, at(1)).is_some());
        assert_eq!(memory.entries, 1);
    }

    fn post_op(directory: InodeId, name: &Name, leads_to: Option<Attr>, empty: bool) -> PostOpEntry {
        PostOpEntry { directory: attr(directory), name: name.clone(), leads_to, empty }
    }

    /// Begins a change of this name.
    fn change(memory: &mut Memory, directory: InodeId, name: &Name) -> (Concerned, Asked) {
        let mut concerned = Concerned { inodes: Vec::new(), names: vec![(directory, name.clone())] };
        memory.change_begins(&mut concerned);
        let asked = memory.ask(at(0));
        (concerned, asked)
    }

    /// The directory that the tests create in `DIR`, and that the leader reports as empty.
    const NEW: InodeId = InodeId(5);
    fn make_directory(memory: &mut Memory) {
        let (concerned, asked) = change(memory, DIR, &name("new"));
        let post_op = post_op(DIR, &name("new"), Some(attr(NEW)), true);
        memory.learn_from_change(&concerned, &[DIR], asked, &[post_op], at(400));
    }

    #[test]
    fn what_an_own_change_was_told_is_cached() {
        let mut memory = Memory::default();
        make_directory(&mut memory);
        assert_eq!(memory.name(DIR, &name("new"), at(1)), Some(Some(&attr(NEW))));
        assert!(memory.attr(DIR, at(1)).is_some());
        assert_eq!(memory.name(DIR, &name("other"), at(1)), None, "nobody said what else there is");
        let (concerned, asked) = change(&mut memory, DIR, &name("new"));
        assert_eq!(memory.name(DIR, &name("new"), at(1)), None, "it is on its way");
        memory.learn_from_change(&concerned, &[DIR, NEW], asked, &[post_op(DIR, &name("new"), None, false)], at(400));
        assert_eq!(memory.name(DIR, &name("new"), at(1)), Some(None));
        assert_eq!(memory.attr(NEW, at(1)), None);
        assert!(memory.changing.is_empty() && memory.changing_names.is_empty());
    }

    #[test]
    fn an_empty_directory_is_known_whole_until_somebody_else_touches_it() {
        let mut memory = Memory::default();
        make_directory(&mut memory);
        assert_eq!(memory.name(NEW, &name("a"), at(1)), Some(None));
        assert_eq!(memory.name(NEW, &name("a"), at(400)), None, "nothing is believed for longer");
        let (concerned, asked) = change(&mut memory, NEW, &name("a"));
        assert_eq!(memory.name(NEW, &name("a"), at(1)), None);
        memory.learn_from_change(
            &concerned,
            &[NEW],
            asked,
            &[post_op(NEW, &name("a"), Some(attr(FILE)), false)],
            at(400),
        );
        assert_eq!(memory.name(NEW, &name("a"), at(1)), Some(Some(&attr(FILE))));
        assert_eq!(memory.name(NEW, &name("b"), at(1)), Some(None));
        // The reply to this change reports no entries.
        let (concerned, _) = change(&mut memory, NEW, &name("c"));
        memory.forget_own(&[NEW], &concerned.names);
        memory.change_ended(&concerned);
        assert_eq!(memory.name(NEW, &name("c"), at(1)), None);
        assert_eq!(memory.name(NEW, &name("b"), at(1)), None);
        let mut memory = Memory::default();
        make_directory(&mut memory);
        memory.forget(&[NEW]);
        assert_eq!(memory.name(NEW, &name("b"), at(1)), None);
    }

    #[test]
    fn what_was_told_and_overtaken_is_not_cached() {
        let mut memory = Memory::default();
        make_directory(&mut memory);
        let (concerned, asked) = change(&mut memory, NEW, &name("a"));
        // Another client changes the directory, either before or after the leader made the answer.
        memory.forget(&[NEW]);
        memory.learn_from_change(
            &concerned,
            &[NEW],
            asked,
            &[post_op(NEW, &name("a"), Some(attr(FILE)), false)],
            at(400),
        );
        assert_eq!(memory.name(NEW, &name("a"), at(1)), None);
        assert_eq!(memory.name(NEW, &name("b"), at(1)), None);
        assert_eq!(memory.attr(NEW, at(1)), None);
        // Of two concurrent changes by this client, the later one may be answered first.
        let mut memory = Memory::default();
        make_directory(&mut memory);
        let (first, asked_first) = change(&mut memory, NEW, &name("a"));
        let (second, asked_second) = change(&mut memory, NEW, &name("b"));
        memory.learn_from_change(
            &second,
            &[NEW],
            asked_second,
            &[post_op(NEW, &name("b"), Some(attr(FILE)), false)],
            at(400),
        );
        assert_eq!(memory.attr(NEW, at(1)), None, "another change of it is under way");
        memory.learn_from_change(
            &first,
            &[NEW],
            asked_first,
            &[post_op(NEW, &name("a"), Some(attr(FILE)), false)],
            at(400),
        );
        assert_eq!(memory.name(NEW, &name("a"), at(1)), None);
        assert_eq!(memory.name(NEW, &name("c"), at(1)), None);
        assert_eq!(memory.attr(NEW, at(1)), None);
        // Names that were evicted must not count as absent.
        let mut memory = Memory::default();
        make_directory(&mut memory);
        let (concerned, asked) = change(&mut memory, NEW, &name("a"));
        memory.entries = ENTRIES_MAX;
        memory.learn_from_change(&concerned, &[], asked, &[post_op(NEW, &name("a"), Some(attr(FILE)), false)], at(400));
        assert_eq!(memory.name(NEW, &name("b"), at(1)), None);
    }

    #[test]
    fn an_own_change_takes_its_names_and_leaves_the_others_of_the_directory() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        memory.learn_attr(asked, &attr(DIR), at(400));
        memory.learn_name(asked, DIR, &name("new"), None, at(400));
        memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
        let asked = memory.ask(at(1));
        memory.forget_own(&[DIR], &[(DIR, name("new"))]);
        assert_eq!(memory.name(DIR, &name("new"), at(2)), None);
        assert_eq!(memory.attr(DIR, at(2)), None);
        assert!(memory.name(DIR, &name("file"), at(2)).is_some());
        // Asked before the change, answered after it.
        memory.learn_name(asked, DIR, &name("new"), None, at(400));
        memory.learn_attr(asked, &attr(DIR), at(400));
        assert_eq!(memory.name(DIR, &name("new"), at(2)), None);
        assert_eq!(memory.attr(DIR, at(2)), None);
        // A change that lists no name in the directory may have changed any of its names.
        memory.forget_own(&[DIR], &[(FILE, name("elsewhere"))]);
        assert_eq!(memory.name(DIR, &name("file"), at(2)), None);
        assert_eq!(memory.entries, 1);
    }

    #[test]
    fn nothing_is_believed_of_what_a_change_under_way_may_have_changed_already() {
        let mut memory = Memory::default();
        let other = name("other");
        let learn = |memory: &mut Memory| {
            let asked = memory.ask(at(0));
            memory.learn_name(asked, DIR, &name("file"), Some(&attr(FILE)), at(400));
            memory.learn_name(asked, DIR, &other, Some(&attr(InodeId(3))), at(400));
            memory.learn_attr(asked, &attr(DIR), at(400));
        };
        learn(&mut memory);
        let file = name("file");
        // Two renames onto one name, for example.
        let mut first = Concerned { inodes: Vec::new(), names: vec![(DIR, file.clone())] };
        memory.change_begins(&mut first);
        let mut second = Concerned { inodes: vec![FILE], names: Vec::new() };
        memory.change_begins(&mut second);
        assert_eq!(memory.name(DIR, &file, at(1)), None);
        assert_eq!((memory.attr(DIR, at(1)), memory.attr(FILE, at(1))), (None, None));
        assert!(memory.name(DIR, &other, at(1)).is_some(), "of other names all is believed");
        memory.change_ended(&first);
        assert!(memory.name(DIR, &other, at(1)).is_some());
        // An answer that arrives meanwhile may be older than the second change.
        learn(&mut memory);
        assert!(memory.attr(DIR, at(1)).is_some());
        assert_eq!((memory.name(DIR, &file, at(1)), memory.attr(FILE, at(1))), (None, None));
        memory.change_ended(&second);
        assert_eq!(memory.attr(FILE, at(1)), None, "it is asked again");
        learn(&mut memory);
        assert_eq!(memory.name(DIR, &file, at(1)), Some(Some(&attr(FILE))));
        assert!(memory.changing.is_empty() && memory.changing_names.is_empty());
    }

    #[test]
    fn memory_is_bounded() {
        let mut memory = Memory::default();
        let asked = memory.ask(at(0));
        for number in 0..2 * ENTRIES_MAX as u64 {
            memory.learn_attr(asked, &attr(InodeId(number)), at(400));
            assert!(memory.attrs.len() <= ENTRIES_MAX);
        }
    }
}
