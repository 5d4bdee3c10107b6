//! Records the change feed. `tree` and `Tx` note what an operation does, and `settle` turns that into records. See
//! CONSISTENCY.md, section 15.4.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::blame::{self, Author};
use dfs_proto::msg::history::ChangeAction;
use dfs_proto::msg::keys::Users;
use dfs_proto::msg::meta::Op;
use dfs_proto::settings::Setting;
use dfs_proto::{Caller, FileKind, InodeId, Name, SnapshotId, Timestamp, XattrKinds};

use crate::machine::links::{self, Link};
use crate::machine::tx::{Failure, Tx};
use crate::machine::{rules, tree};
use crate::state::acl::Which;
use crate::state::rows::feed::{AuthorRow, ChangeRow, FeedRow, Level, Place};
use crate::state::rows::{self, DentryRow, InodeRow};
use crate::state::view::{Fault, Table, View};

/// The size of all records: about a million with paths of three names.
const BYTES_MAX: u64 = if cfg!(test) { 32 << 10 } else { 256 << 20 };

/// The recorded size of one path, and what a level takes besides its name and its ACL.
const PLACE_BYTES_MAX: usize = if cfg!(test) { 1024 } else { 64 << 10 };
const LEVEL_BYTES: usize = 32;

/// A change of a file with more names gives one `Rescan` of the root instead of a record for each name.
const NAMES_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// Records that one `TrimFeed` deletes.
const TRIMMED_MAX: usize = 2048;

/// A part of the current operation.
pub(crate) enum Note {
    Linked(Named),
    Unlinked(Named),
    /// An inode's row before it was written.
    Inode(InodeId, Option<InodeRow>),
    Xattr(InodeId),
}

pub(crate) struct Named {
    inode: InodeId,
    kind: FileKind,
    place: Place,
}

impl Named {
    fn is_at(&self, other: &Named) -> bool {
        self.place.cut_at.is_none() && self.place == other.place
    }
}

pub(crate) fn is_on(view: &dyn View) -> Result<bool, Fault> {
    Ok(rows::setting(view, Setting::ChangeFeedHours)? > 0)
}

pub(crate) fn switch(tx: &mut Tx<'_>, on: bool) -> Result<(), Failure> {
    if on && !tx.has_feed {
        links::require_complete(tx.view())?;
        begin_generation(tx)?;
    }
    tx.has_feed = on;
    Ok(())
}

/// Invalidates all cursors. The time keeps two restores of one backup apart.
pub(crate) fn begin_generation(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let row = tx.get(&FeedRow::key())?.unwrap_or_default();
    let generation = (row.generation + 1).max(tx.now.as_millis().max(0) as u64);
    tx.put(FeedRow::key(), &FeedRow { generation, ..row })
}

/// A row is about to be written or deleted.
pub(crate) fn record_row(tx: &mut Tx<'_>, table: Table, key: &[u8]) -> Result<(), Fault> {
    if tx.has_feed && matches!(table, Table::Inodes | Table::Xattrs) {
        let inode = rows::owner(table, key)?;
        let note = match table {
            Table::Inodes => Note::Inode(inode, rows::inode(tx.view(), inode)?),
            _ => Note::Xattr(inode),
        };
        tx.notes.push(note);
    }
    Ok(())
}

pub(crate) fn record_writers(tx: &mut Tx<'_>, caller: &Caller, op: &Op) {
    if !tx.has_feed {
        return;
    }
    tx.author = caller.author.filter(|author| *author != caller.uid);
    let files: Vec<_> = match op {
        Op::Commit { files, .. } => files.iter().map(|file| file.inode).collect(),
        Op::MakeDelegated { earlier, .. } => earlier.files.iter().map(|file| file.inode).collect(),
        Op::SetAttr { inode, .. } if caller.writers.is_some() => vec![*inode],
        _ => Vec::new(),
    };
    tx.writers =
        files.into_iter().enumerate().map(|(position, file)| (file, blame::writer(caller, position))).collect();
}

pub(crate) fn record_name(
    tx: &mut Tx<'_>,
    note: fn(Named) -> Note,
    (parent, name): (InodeId, &Name),
    entry: &DentryRow,
) -> Result<(), Fault> {
    if tx.has_feed
        && let Some(place) = place_of(tx.view(), (parent, name.clone()))?
    {
        tx.notes.push(note(Named { inode: entry.inode, kind: entry.kind, place }));
    }
    Ok(())
}

pub(crate) fn snapshot_taken(tx: &mut Tx<'_>, directory: InodeId, name: &Name) -> Result<(), Fault> {
    match tx.has_feed {
        true => append_for_names(tx, &ChangeAction::Snapshot(name.clone()), directory, FileKind::Directory),
        false => Ok(()),
    }
}

/// Marks the instant of a snapshot that spans groups, in a group other than group 0.
pub(crate) fn part_taken(tx: &mut Tx<'_>, snapshot: SnapshotId) -> Result<(), Fault> {
    if rules::hold(tx.view(), 8)? { snapshot_taken(tx, InodeId::ROOT, &blame::part_name(snapshot)) } else { Ok(()) }
}

/// Appends the records of the operation that has just ended.
pub(crate) fn settle(tx: &mut Tx<'_>) -> Result<(), Fault> {
    if tx.notes.is_empty() {
        return Ok(());
    }
    let (mut linked, mut unlinked, mut before, mut xattrs) = (Vec::new(), Vec::new(), BTreeMap::new(), BTreeSet::new());
    for note in std::mem::take(&mut tx.notes) {
        match note {
            Note::Linked(named) => linked.push(named),
            Note::Unlinked(named) => unlinked.push(named),
            Note::Inode(inode, row) => _ = before.entry(inode).or_insert(row),
            Note::Xattr(inode) => _ = xattrs.insert(inode),
        }
    }
    append_name_changes(tx, linked, unlinked)?;
    for (inode, old) in before {
        let (Some(old), Some(new)) = (old.filter(|old| old.nlink > 0), rows::inode(tx.view(), inode)?) else {
            continue;
        };
        let has_attributes = (old.mode, old.uid, old.gid) != (new.mode, new.uid, new.gid)
            || (old.version == new.version && old.mtime != new.mtime)
            || xattrs.contains(&inode);
        if old.version != new.version && !new.is_directory() {
            append_for_names(tx, &ChangeAction::Written, inode, new.kind())?;
        } else if has_attributes {
            append_for_names(tx, &ChangeAction::Attributes, inode, new.kind())?;
        }
    }
    Ok(())
}

/// Removals come first, because the operation may have given the name to another inode.
fn append_name_changes(tx: &mut Tx<'_>, mut linked: Vec<Named>, unlinked: Vec<Named>) -> Result<(), Fault> {
    let mut moves = Vec::new();
    for old in unlinked {
        match linked.iter().position(|new| new.inode == old.inode) {
            Some(position) => moves.push((old, linked.remove(position))),
            None => append(tx, ChangeAction::Removed, old, None)?,
        }
    }
    let (mut action, mut exchanged) = (ChangeAction::Renamed, None);
    if matches!(&moves[..], [(a, b), (c, d)] if a.is_at(d) || b.is_at(c)) {
        action = ChangeAction::Exchanged;
        exchanged = moves.pop().map(|(old, _)| old.inode);
    }
    for (old, new) in moves {
        append(tx, action.clone(), new, Some((old.place, exchanged)))?;
    }
    for new in linked {
        let is_tree = new.kind == FileKind::Directory && rows::has_entries(tx.view(), new.inode)?;
        append(tx, if is_tree { ChangeAction::Rescan } else { ChangeAction::Created }, new, None)?;
    }
    Ok(())
}

fn append_for_names(tx: &mut Tx<'_>, action: &ChangeAction, inode: InodeId, kind: FileKind) -> Result<(), Fault> {
    let names = links::names(tx.view(), inode, NAMES_MAX + 1)?;
    if inode == InodeId::ROOT || names.len() > NAMES_MAX {
        let place = Place { levels: Vec::new(), cut_at: (inode != InodeId::ROOT).then_some(InodeId::ROOT) };
        return append(tx, action.clone(), Named { inode, kind, place }, None);
    }
    for link in names {
        if let Some(place) = place_of(tx.view(), link)? {
            append(tx, action.clone(), Named { inode, kind, place }, None)?;
        }
    }
    Ok(())
}

/// `None` for a name outside the visible tree.
fn place_of(view: &dyn View, link: Link) -> Result<Option<Place>, Fault> {
    let Some(above) = links::path(view, link.0)?.filter(|_| !links::is_trash(&link)) else { return Ok(None) };
    let (mut levels, mut bytes) = (Vec::new(), 0);
    for (directory, name) in above.into_iter().chain([link]) {
        let row = tree::existing(view, directory)?;
        let acl = match row.xattrs.contains(XattrKinds::ACCESS_ACL) {
            true => rows::xattr(view, directory, &Which::Access.name()?)?.map(|row| row.value),
            false => None,
        };
        bytes += LEVEL_BYTES + name.as_bytes().len() + acl.as_ref().map_or(0, |acl| acl.as_bytes().len());
        if bytes > PLACE_BYTES_MAX {
            return Ok(Some(Place { levels, cut_at: Some(directory) }));
        }
        levels.push(Level { directory, owner: (row.uid, row.gid), mode: row.mode, acl, name });
    }
    Ok(Some(Place { levels, cut_at: None }))
}

/// `from` is the old place of a move, and the inode that an exchange has put there.
fn append(
    tx: &mut Tx<'_>,
    action: ChangeAction,
    named: Named,
    from: Option<(Place, Option<InodeId>)>,
) -> Result<(), Fault> {
    let (from, exchanged) = from.unzip();
    let Named { inode, kind, place } = named;
    let record = ChangeRow { time: tx.now, action, inode, kind, place, from };
    let mut feed = tx.get(&FeedRow::key())?.unwrap_or_default();
    tx.put(ChangeRow::key(feed.next), &record)?;
    if rules::hold(tx.view(), 7)? {
        let row = AuthorRow { generation: feed.generation, author: author(tx, inode)?, exchanged: exchanged.flatten() };
        tx.put(AuthorRow::key(feed.next), &row)?;
        feed.bytes += rows::encode(&row)?.len() as u64;
    }
    feed.next += 1;
    feed.bytes += rows::encode(&record)?.len() as u64;
    while feed.bytes > BYTES_MAX {
        delete_first(tx, &mut feed)?;
    }
    tx.put(FeedRow::key(), &feed)
}

fn author(tx: &Tx<'_>, inode: InodeId) -> Result<Option<Author>, Fault> {
    let Some(session) = tx.session else {
        let (session, uid) = (rows::RECLAIM_QUEUE, Some(tx.uid));
        return Ok(tx.requester.map(|key| Author { session, key: Some(key), uid, client: String::new() }));
    };
    let (key, client) = rows::session(tx.view(), session)?.map(|row| (row.holder, row.description)).unzip();
    let users = || -> Result<Users, Fault> {
        Ok(key.map_or(Ok(None), |key| rows::key_info(tx.view(), key))?.map_or(Users::Any, |info| info.scope.users))
    };
    let uid = match (tx.writers.get(&inode), tx.author) {
        (Some(writer), _) => match users()? {
            Users::Only { uid, .. } => Some(uid),
            _ => *writer,
        },
        (None, Some(author)) if rules::hold(tx.view(), 8)? => Some(users()?.map_uid(author)),
        (None, _) => Some(tx.uid),
    };
    Ok(Some(Author { session, key, uid, client: client.unwrap_or_default() }))
}

fn delete_first(tx: &mut Tx<'_>, feed: &mut FeedRow) -> Result<(), Fault> {
    feed.bytes = feed.bytes.saturating_sub(rows::encode(&record(tx.view(), feed.first)?)?.len() as u64);
    tx.delete(ChangeRow::key(feed.first));
    if let Some(row) = tx.get(&AuthorRow::key(feed.first))? {
        feed.bytes = feed.bytes.saturating_sub(rows::encode(&row)?.len() as u64);
        tx.delete(AuthorRow::key(feed.first));
    }
    feed.first += 1;
    Ok(())
}

pub(crate) fn record(view: &dyn View, number: u64) -> Result<ChangeRow, Fault> {
    rows::get(view, &ChangeRow::key(number))?.ok_or_else(|| Fault(format!("the change feed lacks record {number}")))
}

/// Whether the oldest record is beyond the feed's age.
pub fn needs_trim(view: &dyn View, now: Timestamp) -> Result<bool, Fault> {
    let Some(feed) = rows::get(view, &FeedRow::key())?.filter(|feed| feed.first < feed.next) else { return Ok(false) };
    let keep_s = rows::setting(view, Setting::ChangeFeedHours)? as i64 * 3600;
    Ok(keep_s == 0 || now.secs.saturating_sub(record(view, feed.first)?.time.secs) > keep_s)
}

pub(crate) fn trim(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let mut feed = tx.get(&FeedRow::key())?.unwrap_or_default();
    for _ in 0..TRIMMED_MAX {
        if !needs_trim(tx.view(), tx.now)? {
            break;
        }
        delete_first(tx, &mut feed)?;
        tx.put(FeedRow::key(), &feed)?;
    }
    Ok(())
}
