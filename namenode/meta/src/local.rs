//! A session's local copy of its delegated directories.
//!
//! The copy has the same rows as the namenodes, and changes them with the same operations. The results that it gives
//! its programs are therefore those that the namenodes reach when they apply the session's batch.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::{Answer, Op, OpReply, Query, RenameMode};
use dfs_proto::{
    Attr, Caller, ClusterId, FileKind, InodeId, Name, NodeId, SessionId, SetAttr, SnapshotId, Timestamp, WireError,
    XattrKinds,
};

use crate::inspect::query::{self, Asker};
use crate::machine::apply::{Client, perform};
use crate::machine::delegated::Touched;
use crate::machine::effects::Effects;
use crate::machine::ops::batch::may_be_step;
use crate::machine::tx::Tx;
use crate::machine::{rules, xattrs};
use crate::state::rows::{self, Config, Content, FIRST_COOKIE, InodeRow, Row, RulesRow, SessionRow, Totals};
use crate::state::view::{Change, Fault, MemoryView, Table, View};

/// The initial value of the totals, which must not go below zero. They also count inodes outside the copy, and are
/// never sent.
const MANY: u64 = 1 << 48;

/// The session's certificate does not matter here.
const HOLDER: NodeId = NodeId(0);

/// Whether the copy or the leader decides about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Routed {
    /// The copy has everything that the request touches.
    Here,
    /// The copy has some of it. The leader decides, once it has all queued changes.
    Both,
    /// The copy has none of it.
    There,
}

pub struct LocalTree {
    session: SessionId,
    view: MemoryView,
    /// The directories that the session holds.
    directories: BTreeSet<InodeId>,
    /// Those of which only some names are here.
    partial: HashMap<InodeId, Partial>,
    /// The sum of their `Partial::rows`.
    partial_rows: usize,
    /// Directories whose own entry is not here: their parent, and their name if it is known.
    tops: BTreeMap<InodeId, (InodeId, Option<Name>)>,
    /// Files with a row in `Delegations`, each with the directory that it came with.
    delegated: HashMap<InodeId, InodeId>,
    /// Those of them that came with several names. Some of the names may be in directories that are not here.
    linked: BTreeSet<InodeId>,
    /// The directories here that have a quota or a policy of their own.
    domains: BTreeSet<InodeId>,
    /// Those that came with a locked file below them.
    pinned: BTreeSet<InodeId>,
    /// The directory and cookie of an entry of each file, and of each directory that is not here. Only hints: `entry_of`
    /// checks them.
    hints: HashMap<InodeId, (InodeId, u64)>,
    /// The reserved inode numbers that are still unused. No range is empty.
    numbers: VecDeque<Range<u64>>,
}

impl LocalTree {
    pub fn new(session: SessionId, default_replication: u8) -> Result<LocalTree, Fault> {
        let mut tree = LocalTree {
            session,
            view: MemoryView::new(),
            directories: BTreeSet::new(),
            partial: HashMap::new(),
            partial_rows: 0,
            tops: BTreeMap::new(),
            delegated: HashMap::new(),
            linked: BTreeSet::new(),
            domains: BTreeSet::new(),
            pinned: BTreeSet::new(),
            hints: HashMap::new(),
            numbers: VecDeque::new(),
        };
        let config = Config { cluster: ClusterId([0; 16]), default_replication, min_copies: 1, lease_ms: 0 };
        tree.put(Config::key(), &config)?;
        tree.put(RulesRow::key(), &RulesRow(rules::NEWEST))?;
        let row =
            SessionRow { description: String::new(), holder: HOLDER, opened: Timestamp::default(), acked_below: 0 };
        tree.put(SessionRow::key(session), &row)?;
        let mut totals = Totals::default();
        let counts = &mut totals.counts;
        (counts.files, counts.directories, counts.symlinks_and_specials) = (MANY, MANY, MANY);
        tree.put(Totals::key(), &totals)?;
        Ok(tree)
    }

    /// Sets the replication of the files that are created next. The leader decides by its own rows when it gets the steps.
    pub fn inherit_replication(&mut self, default_replication: u8) -> Result<(), Fault> {
        match rows::config(&self.view)?.filter(|config| config.default_replication != default_replication) {
            Some(config) => self.put(Config::key(), &Config { default_replication, ..config }),
            None => Ok(()),
        }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    pub fn is_empty(&self) -> bool {
        self.directories.is_empty() && self.linked.is_empty()
    }

    /// The number of rows of all kinds, plus other memory counted in rows.
    pub fn len(&self) -> usize {
        self.view.len() + self.partial_rows
    }

    /// How many more inodes can be made.
    pub fn numbers_left(&self) -> u64 {
        self.numbers.iter().map(|range| range.end - range.start).sum()
    }

    /// Adds `count` inode numbers that were reserved for this session. `count` must not be 0.
    pub fn give_numbers(&mut self, first: InodeId, count: u32) {
        self.numbers.push_back(first.0..first.0 + u64::from(count));
    }

    /// Adds an empty directory that the session has just created as a delegated one. Returns `false` if the copy cannot
    /// know all its rows.
    pub fn adopt(&mut self, parent: InodeId, name: &Name, attr: &Attr) -> Result<bool, Fault> {
        if attr.kind != FileKind::Directory || attr.xattrs != XattrKinds::NONE {
            return Ok(false);
        }
        // A walk towards the root ends at the top of the copy.
        let delegated_to = Some(self.session);
        let content = Content::Directory { parent: InodeId::ROOT, next_cookie: FIRST_COOKIE, delegated_to };
        self.put(InodeRow::key(attr.inode), &row_of(attr, content))?;
        self.directories.insert(attr.inode);
        self.tops.insert(attr.inode, (parent, Some(name.clone())));
        Ok(true)
    }

    /// The inode as the session sees it, if it is here.
    pub fn attr(&self, inode: InodeId) -> Result<Option<Attr>, Fault> {
        Ok(rows::inode(&self.view, inode)?.map(|row| row.attr(inode)))
    }

    pub fn is_directory(&self, inode: InodeId) -> bool {
        self.directories.contains(&inode)
    }

    /// The directories here that may have this name, whose entry is not here.
    pub fn tops_named(&self, parent: InodeId, name: &Name) -> Vec<InodeId> {
        let may_be = |(above, called): &(InodeId, Option<Name>)| {
            *above == parent && called.as_ref().is_none_or(|called| called == name)
        };
        // The root is its own parent.
        self.tops.iter().filter(|(top, place)| **top != parent && may_be(place)).map(|(top, _)| *top).collect()
    }

    pub fn route_op(&self, op: &Op) -> Result<Routed, Fault> {
        let routed = self.route(&Effects::of(op).touched)?;
        let needs_leader = routed == Routed::Here
            && (!may_be_step(op)
                || self.removed_partial(op)?.is_some()
                || self.may_form_cycle(op)?
                || self.renames_pinned(op)?);
        Ok(if needs_leader { Routed::Both } else { routed })
    }

    /// Only the leader knows whether such a directory still contains locked files.
    fn renames_pinned(&self, op: &Op) -> Result<bool, Fault> {
        let Op::Rename { from_parent, from_name, to_parent, to_name, .. } = op else { return Ok(false) };
        let entries = [self.entry(*from_parent, from_name)?, self.entry(*to_parent, to_name)?];
        Ok(entries.iter().flatten().any(|inode| self.pinned.contains(inode)))
    }

    /// Whether a rename could move a directory below itself through directories that are not here.
    fn may_form_cycle(&self, op: &Op) -> Result<bool, Fault> {
        let Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } = op else { return Ok(false) };
        if from_parent == to_parent {
            return Ok(false);
        }
        let exchanged = if *mode == RenameMode::Exchange { self.entry(*to_parent, to_name)? } else { None };
        for moved in self.entry(*from_parent, from_name)?.into_iter().chain(exchanged) {
            if self.is_directory(moved)
                && self.top_of(*from_parent)? != self.top_of(*to_parent)?
                && !self.has_all_subdirectories(moved)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The highest directory that is connected to this one through directories that are here.
    pub fn top_of(&self, mut directory: InodeId) -> Result<InodeId, Fault> {
        while let Some(parent) = self.above(directory)? {
            directory = parent;
        }
        Ok(directory)
    }

    /// As `top_of`, but stops at a directory with a quota or a policy. One allowance serves all directories with the same
    /// result.
    pub fn top_in_domain(&self, mut directory: InodeId) -> Result<InodeId, Fault> {
        while let Some(parent) = self.above(directory)?.filter(|_| !self.domains.contains(&directory)) {
            directory = parent;
        }
        Ok(directory)
    }

    /// The directory here that has this one's entry. The row of a top names the root as its parent, wherever it lies.
    fn above(&self, directory: InodeId) -> Result<Option<InodeId>, Fault> {
        if self.tops.contains_key(&directory) {
            return Ok(None);
        }
        Ok(rows::parent_of(&self.view, directory)?.filter(|parent| self.is_directory(*parent)))
    }

    /// Whether every directory below this one is here. A directory has a link for each subdirectory.
    fn has_all_subdirectories(&self, directory: InodeId) -> Result<bool, Fault> {
        let (below, mut subdirectories) = (self.below(directory)?, 0);
        for directory in &below {
            subdirectories += self.attr(*directory)?.map_or(0, |attr| attr.nlink.saturating_sub(2) as usize);
        }
        Ok(subdirectories + 1 == below.len())
    }

    pub fn route_query(&self, query: &Query) -> Result<Routed, Fault> {
        let routed = self.route(&Touched::by_query(query))?;
        let lists_partial = matches!(query, Query::ReadDir { inode, .. } if self.partial.contains_key(inode));
        let answered = !lists_partial
            && matches!(
                query,
                Query::Lookup { .. }
                    | Query::GetAttr { .. }
                    | Query::ReadLink { .. }
                    | Query::ReadDir { .. }
                    | Query::Access { .. }
                    | Query::GetXattr { .. }
                    | Query::ListXattrs { .. }
            );
        Ok(if routed == Routed::Here && !answered { Routed::Both } else { routed })
    }

    /// The touched inodes that the copy has.
    pub fn named(&self, touched: &Touched<'_>) -> Result<Vec<InodeId>, Fault> {
        let mut named = Vec::new();
        for inode in touched.inodes.iter().chain(touched.names.iter().map(|(parent, _)| parent)) {
            if self.has(*inode)? {
                named.push(*inode);
            }
        }
        for (parent, name) in &touched.names {
            if let Some(entry) = rows::dentry(&self.view, *parent, name)?
                && self.has(entry.inode)?
            {
                named.push(entry.inode);
            }
        }
        Ok(named)
    }

    fn route(&self, touched: &Touched<'_>) -> Result<Routed, Fault> {
        let (mut here, mut elsewhere) = (0, 0);
        let mut count = |is_here: bool| if is_here { here += 1 } else { elsewhere += 1 };
        for inode in &touched.inodes {
            count(self.has(*inode)?);
        }
        for (parent, name) in &touched.names {
            count(self.is_directory(*parent));
            // The directory of snapshots has no entry in the root.
            if *parent == InodeId::ROOT && name.as_bytes() == SnapshotId::DIRECTORY.as_bytes() {
                count(false);
            }
            if self.partial.contains_key(parent) {
                count(self.knows(*parent, name)?);
            }
            if let Some(entry) = rows::dentry(&self.view, *parent, name)? {
                count(self.has(entry.inode)?);
            }
        }
        Ok(match (here, elsewhere) {
            (0, _) => Routed::There,
            (_, 0) => Routed::Here,
            _ => Routed::Both,
        })
    }

    fn has(&self, inode: InodeId) -> Result<bool, Fault> {
        Ok(self.view.get(Table::Inodes, InodeRow::key(inode).bytes())?.is_some())
    }

    /// Performs an operation that is routed here. A new inode gets the next reserved number, and there must be one. The
    /// reply has no grants.
    pub fn apply(&mut self, caller: &Caller, now: Timestamp, op: &Op) -> Result<Result<OpReply, WireError>, Fault> {
        let unopened;
        let op = match op {
            Op::MakeMasked { open: Some(_), .. } => {
                unopened = without_open(op);
                &unopened
            }
            op => op,
        };
        let mut tx = Tx::open(&self.view)?;
        tx.totals.next_inode = InodeId(self.numbers.front().map_or(0, |range| range.start));
        let client = Client { session: self.session, caller, now, knowledge: None, chosen: None, qualifier: None };
        let reply = match tx.attempt(|tx| perform(tx, &client, op, &Effects::of(op).touched, &[]))? {
            Ok(reply) => reply,
            Err(error) => return Ok(Err(error)),
        };
        let (next, changed) = (tx.totals.next_inode.0, tx.keep());
        let (changes, _) = tx.finish()?;
        if let Some(range) = self.numbers.front_mut() {
            range.start = next;
            if range.is_empty() {
                self.numbers.pop_front();
            }
        }
        self.view.write(changes);
        for inode in changed {
            self.follow(inode)?;
        }
        if let Op::MakeMasked { parent, name, .. } | Op::Rename { to_parent: parent, to_name: name, .. } = op
            && let Some(entry) =
                rows::dentry(&self.view, *parent, name)?.filter(|entry| entry.kind != FileKind::Directory)
        {
            self.hints.insert(entry.inode, (*parent, entry.cookie));
        }
        Ok(Ok(reply))
    }

    /// Keeps the lists of directories in step with an inode's row.
    fn follow(&mut self, inode: InodeId) -> Result<(), Fault> {
        match rows::inode(&self.view, inode)?.map(|row| row.content) {
            Some(Content::Directory { parent, delegated_to: Some(_), .. }) => {
                self.directories.insert(inode);
                if parent != InodeId::ROOT {
                    self.tops.remove(&inode);
                }
            }
            Some(_) => {}
            None => {
                self.directories.remove(&inode);
                self.tops.remove(&inode);
                self.hints.remove(&inode);
                self.unlist(inode);
                self.set_partial(inode, None);
            }
        }
        Ok(())
    }

    /// Drops what came with the delegation of an inode that leaves the copy. Returns whether it was a delegated file.
    fn unlist(&mut self, inode: InodeId) -> bool {
        self.domains.remove(&inode);
        self.pinned.remove(&inode);
        self.linked.remove(&inode);
        self.delegated.remove(&inode).is_some()
    }

    /// Answers a query that is routed here.
    pub fn answer(&self, caller: &Caller, query: &Query) -> Result<Result<Answer, WireError>, Fault> {
        let asker = Asker { caller, session: self.session, holder: HOLDER, now: Timestamp::default() };
        let mut answer = query::answer(&self.view, &asker, query, &|_| Liveness::Dead)?;
        if let (Query::ReadDir { inode, .. }, Ok(Answer::Page(page))) = (query, &mut answer)
            && let Some((parent, _)) = self.tops.get(inode)
        {
            page.parent = *parent;
        }
        Ok(answer)
    }

    /// Updates a file with its attributes after the leader has changed its content. Keeps the changes that only this
    /// copy knows.
    pub fn observe(&mut self, attr: &Attr) -> Result<(), Fault> {
        let Some(mut row) = rows::inode(&self.view, attr.inode)? else { return Ok(()) };
        let Content::File { size_bytes, mapped_bytes, replication } = &mut row.content else { return Ok(()) };
        if attr.kind != FileKind::File || attr.version < row.version {
            return Ok(());
        }
        (*size_bytes, *mapped_bytes, *replication) = (attr.size_bytes, attr.mapped_bytes, attr.replication);
        (row.mode, row.version, row.mtime, row.ctime) =
            (attr.mode, attr.version, attr.mtime, row.ctime.max(attr.ctime));
        let mut tx = Tx::open(&self.view)?;
        if !attr.xattrs.contains(XattrKinds::CAPABILITY) {
            xattrs::drop_capability(&mut tx, attr.inode, &mut row)?;
        }
        tx.put(InodeRow::key(attr.inode), &row)?;
        let (changes, _) = tx.finish()?;
        self.view.write(changes);
        Ok(())
    }

    /// The inode that has this name in a directory of the copy.
    pub fn entry(&self, parent: InodeId, name: &Name) -> Result<Option<InodeId>, Fault> {
        Ok(rows::dentry(&self.view, parent, name)?.map(|entry| entry.inode))
    }

    /// This directory and the delegated directories below it, itself first.
    pub fn below(&self, directory: InodeId) -> Result<Vec<InodeId>, Fault> {
        let mut found = vec![directory];
        let mut at = 0;
        while let Some(next) = found.get(at).copied() {
            let children = self.children(next)?;
            found.extend(children.into_iter().filter(|child| self.is_directory(*child)));
            at += 1;
        }
        found.retain(|inode| self.is_directory(*inode));
        Ok(found)
    }

    /// The directories in the order of their numbers, which is roughly that of their creation. It omits the newest one
    /// and its ancestors, which will probably get more changes.
    pub fn out_of_use(&self) -> Result<Vec<InodeId>, Fault> {
        let (mut in_use, mut next) = (BTreeSet::new(), self.directories.last().copied());
        while let Some(directory) = next.filter(|inode| self.is_directory(*inode)) {
            in_use.insert(directory);
            next = self.above(directory)?;
        }
        Ok(self.directories.difference(&in_use).copied().collect())
    }

    /// The inodes that have a name in the directory.
    pub fn children(&self, directory: InodeId) -> Result<Vec<InodeId>, Fault> {
        Ok(self.entries(directory)?.into_iter().map(|(inode, _)| inode).collect())
    }

    /// The regular files in a directory. If it has more than `max` names, the result is empty and they are not
    /// examined.
    pub fn files_in(&self, directory: InodeId, max: usize) -> Result<Vec<InodeId>, Fault> {
        let names = rows::list_dir(&self.view, directory, 0, max + 1)?;
        let files = names.iter().filter(|(_, entry)| entry.kind == FileKind::File).map(|(_, entry)| entry.inode);
        Ok(if names.len() > max { Vec::new() } else { files.collect() })
    }

    fn entries(&self, directory: InodeId) -> Result<Vec<(InodeId, Name)>, Fault> {
        let mut entries = Vec::new();
        let mut after = 0;
        loop {
            let page = rows::list_dir(&self.view, directory, after, READDIR_PAGE_MAX as usize)?;
            let Some((last, _)) = page.last() else { return Ok(entries) };
            after = *last;
            entries.extend(page.into_iter().map(|(_, entry)| (entry.inode, entry.name)));
        }
    }

    /// Drops a file from the copy, or a directory with its names and files. Its subdirectories stay.
    pub fn forget(&mut self, inode: InodeId) -> Result<(), Fault> {
        let mut gone = vec![inode];
        if self.directories.remove(&inode) {
            self.tops.remove(&inode);
            self.set_partial(inode, None);
            for (child, name) in self.entries(inode)? {
                self.hints.remove(&child);
                match self.is_directory(child) {
                    true => self.make_top(child, inode, name)?,
                    false => gone.push(child),
                }
            }
            self.delete_all(Table::Dentries, inode)?;
            self.delete_all(Table::DirIndex, inode)?;
        }
        for inode in gone {
            if self.entry_of(inode)?.is_none() {
                self.hints.remove(&inode);
            }
            self.unlist(inode);
            self.delete_all(Table::Inodes, inode)?;
            self.delete_all(Table::Xattrs, inode)?;
        }
        Ok(())
    }

    /// Makes a directory a top of the copy, because its parent `above` has left the copy.
    fn make_top(&mut self, directory: InodeId, above: InodeId, name: Name) -> Result<(), Fault> {
        let Some(mut row) = rows::inode(&self.view, directory)? else { return Ok(()) };
        row.set_parent(InodeId::ROOT);
        self.put(InodeRow::key(directory), &row)?;
        self.tops.insert(directory, (above, Some(name)));
        Ok(())
    }

    /// Deletes the rows whose keys begin with the inode.
    fn delete_all(&mut self, table: Table, inode: InodeId) -> Result<(), Fault> {
        let mut keys = Vec::new();
        let (start, end) = (inode.0.to_be_bytes(), (inode.0 + 1).to_be_bytes());
        self.view.scan(table, &start, &end, &mut |key, _| {
            keys.push(key.to_vec());
            true
        })?;
        self.view.write(keys.into_iter().map(|key| Change { table, key, value: None }).collect());
        Ok(())
    }

    fn put<R: Row>(&mut self, key: rows::Key<R>, row: &R) -> Result<(), Fault> {
        let value = Some(rows::encode(row)?);
        self.view.write(vec![Change { table: R::TABLE, key: key.into_bytes(), value }]);
        Ok(())
    }
}

/// Repeats a change of attributes that the leader has decided, and takes its result. No step has changed the inode meanwhile.
pub fn follow_leader(tree: &mut LocalTree, set: &SetAttr, attr: &Attr) -> Result<(), Fault> {
    let Some(Attr { version, .. }) = tree.attr(attr.inode)?.filter(|held| held.kind != FileKind::Directory) else {
        return Ok(());
    };
    // This has the effects on the ACL and the capability, which the reply lacks. `observe` takes the size.
    let (inode, set) = (attr.inode, SetAttr { size_bytes: None, replication: None, ..set.clone() });
    let _ = tree.apply(&Caller::ROOT, attr.ctime, &Op::SetAttr { inode, set, grant: None })?;
    let Some(row) = rows::inode(&tree.view, inode)? else { return Ok(()) };
    let Attr { mode, uid, gid, atime, mtime, ctime, .. } = *attr;
    tree.put(InodeRow::key(inode), &InodeRow { mode, uid, gid, atime, mtime, ctime, version, ..row })
}

fn without_open(op: &Op) -> Op {
    let mut op = op.clone();
    if let Op::MakeMasked { open, .. } = &mut op {
        *open = None;
    }
    op
}

fn row_of(attr: &Attr, content: Content) -> InodeRow {
    InodeRow {
        mode: attr.mode,
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        atime: attr.atime,
        mtime: attr.mtime,
        ctime: attr.ctime,
        crtime: attr.crtime,
        version: attr.version,
        content,
        orphan: None,
        xattrs: attr.xattrs,
    }
}

mod granted;
mod partial;
mod shortened;
#[cfg(test)]
mod tests;

pub use partial::Missing;
use partial::Partial;
pub use shortened::{Queued, shortened};
