//! Applies policies to chunks. A chunk is queued for review when a file with a policy starts or stops using it, when such
//! a file's policy changes, and when it reaches an age that a policy names. The leader's work therefore grows with the
//! changes and not with the number of chunks.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dfs_proto::class::Class;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::policy::{Coding, Policy};
use dfs_proto::{ChunkId, InodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::machine::ops::set_attr;
use crate::machine::tx::{Failure, Tx};
use crate::machine::{rules, stripes};
use crate::state::rows::{self, ChunkState, DueRow, LifecycleRow};
use crate::state::view::{Fault, View};

/// The most chunks in one command.
pub const REVIEWS_MAX: usize = 256;

/// A batch of reviews ends when it has read this many files.
const FILES_MAX: usize = 65_536;

/// Changes of a chunk within this time share a review.
const SOON_S: u64 = 1;

/// The same for removals, which can only lift a restriction that a file has put on a shared chunk.
const AFTER_REMOVAL_S: u64 = 30;

/// The longest wait before an open chunk is looked at again.
const OPEN_WAIT_MAX_S: u64 = 60;

/// How a chunk is stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Form {
    pub scheme: Option<Scheme>,
    pub class: Option<Class>,
}

/// The result of a review, as the log records it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Reviewed {
    pub chunk: ChunkId,
    /// The version of the chunk's `LifecycleRow` that was reviewed.
    pub version: u64,
    /// The highest replication among the chunk's files, if a policy sets one.
    pub replication: Option<u8>,
    pub next: Next,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Next {
    /// Seconds since 1970.
    At(u64),
    OnChange,
    /// No file of the chunk has a policy.
    Never,
}

/// One batch of reviews. The leader proposes the new forms first, so that a failure repeats the reviews.
#[derive(Debug, Default)]
pub struct Batch {
    pub schemes: BTreeMap<Option<Scheme>, Vec<ChunkId>>,
    pub classes: BTreeMap<Option<Class>, Vec<ChunkId>>,
    pub reviewed: Vec<Reviewed>,
    /// If more chunks are due, the time from which the next batch searches.
    pub more_from_s: Option<u64>,
}

pub fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.secs).unwrap_or(0)
}

/// Reviews chunks that are due between `from_s` and `now_s`.
pub fn review(view: &dyn View, from_s: u64, now_s: u64) -> Result<Batch, Fault> {
    let (mut batch, mut due, mut files) = (Batch::default(), Vec::new(), 0);
    rows::reviews_from(view, from_s, &mut |due_s, chunk| {
        due.extend((due_s <= now_s).then_some((due_s, chunk)));
        Ok(due_s <= now_s && due.len() <= REVIEWS_MAX)
    })?;
    for (due_s, chunk) in due {
        if batch.reviewed.len() == REVIEWS_MAX || files >= FILES_MAX {
            batch.more_from_s = Some(due_s);
            break;
        }
        files += review_chunk(view, chunk, now_s, &mut batch)?;
    }
    Ok(batch)
}

/// Returns the number of files that it has read.
fn review_chunk(view: &dyn View, chunk: ChunkId, now_s: u64, batch: &mut Batch) -> Result<usize, Fault> {
    let (Some(row), Some(stored)) = (rows::get(view, &LifecycleRow::key(chunk))?, rows::chunk(view, chunk)?) else {
        return Ok(0);
    };
    let age_s = now_s.saturating_sub(row.written_s);
    let mut reviewed = Reviewed { chunk, version: row.version, replication: None, next: Next::OnChange };
    let mut files = Vec::new();
    if stored.is_sealed() {
        rows::chunk_files(view, chunk, &mut |inode, bytes| {
            files.push((inode, bytes));
            true
        })?;
    } else {
        reviewed.next = Next::At(now_s + age_s.clamp(SOON_S, OPEN_WAIT_MAX_S));
    }
    // A chunk that only snapshots or backups use keeps its form.
    if !files.is_empty() && !stored.is_written_off() {
        let (mut users, mut replication) = (Vec::with_capacity(files.len()), 0);
        for (inode, bytes) in &files {
            users.push((rows::member(view, *inode)?.policy, *bytes));
            replication = replication.max(rows::inode(view, *inode)?.map_or(0, |row| row.attr(*inode).replication));
        }
        let current = current_form(view, chunk)?;
        let (mut wanted, changes_at_s) = wanted_form(&users, age_s, &current);
        // The policies of the files in snapshots are not known, so their bytes must not lose protection.
        let is_weaker = |new: Scheme| current.scheme.is_none_or(|old| new.parity < old.parity);
        let waits_for_snapshots = wanted.scheme.is_some_and(is_weaker) && rows::kept_of(view, chunk)?.is_some();
        if waits_for_snapshots {
            wanted.scheme = current.scheme;
        }
        if wanted.scheme != current.scheme {
            batch.schemes.entry(wanted.scheme).or_default().push(chunk);
        }
        if wanted.class != current.class {
            batch.classes.entry(wanted.class).or_default().push(chunk);
        }
        let sets_replication = users.iter().any(|(policy, _)| policy.replication.is_some());
        reviewed.replication = Some(replication).filter(|copies| sets_replication && *copies > 0);
        reviewed.next = match changes_at_s {
            // Under rules 5, the removal of a snapshot schedules no review.
            _ if waits_for_snapshots && !rules::hold(view, 6)? => Next::At(now_s + OPEN_WAIT_MAX_S),
            Some(age_s) => Next::At(row.written_s.saturating_add(age_s)),
            None if users.iter().any(|(policy, _)| policy.is_set()) => Next::OnChange,
            None => Next::Never,
        };
    }
    batch.reviewed.push(reviewed);
    Ok(files.len())
}

/// The form that was last requested for a chunk.
fn current_form(view: &dyn View, chunk: ChunkId) -> Result<Form, Fault> {
    Ok(Form { scheme: stripes::wanted(view, chunk)?, class: rows::chunk_class(view, chunk)? })
}

/// The form of a chunk of this age, and the next age at which it may change. `users` has the policy of each file, and the
/// bytes of the chunk that the file uses.
///
/// A chunk is encoded only if all of its files ask for that, with the scheme that has the most parity. Its class is the one
/// that most of its bytes ask for.
fn wanted_form(users: &[(Policy, u64)], age_s: u64, current: &Form) -> (Form, Option<u64>) {
    let (mut schemes, mut encode_at_s, mut move_at_s) = (Vec::new(), 0, None::<u64>);
    let mut votes: BTreeMap<&Class, u64> = BTreeMap::new();
    for (policy, bytes) in users {
        if let Some(Coding::Erasure { scheme, after_s }) = policy.coding {
            schemes.push(scheme);
            encode_at_s = encode_at_s.max(after_s);
        }
        let Some(storage) = &policy.storage else { continue };
        let mut class = storage.class.as_ref();
        match &storage.then {
            Some((later, after_s)) if age_s >= *after_s => class = Some(later),
            Some((_, after_s)) => move_at_s = Some(move_at_s.map_or(*after_s, |other| other.min(*after_s))),
            None => {}
        }
        if let Some(class) = class {
            *votes.entry(class).or_default() += *bytes;
        }
    }
    let is_unanimous = schemes.len() == users.len();
    let scheme =
        schemes.into_iter().max_by_key(|scheme| (scheme.parity, Reverse(scheme.data))).filter(|_| is_unanimous);
    // Decoding a chunk only to encode it again later would waste work.
    let waits = scheme.is_some() && age_s < encode_at_s && current.scheme.is_none();
    let class = votes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(class, _)| class.clone());
    (Form { scheme: scheme.filter(|_| !waits), class }, waits.then_some(encode_at_s).into_iter().chain(move_at_s).min())
}

/// `DomainCommand::Reviewed`.
pub(crate) fn record(tx: &mut Tx<'_>, reviews: &[Reviewed]) -> Result<(), Failure> {
    for &Reviewed { chunk, version, replication, next } in reviews.iter().take(REVIEWS_MAX) {
        let Some(old) = tx.get(&LifecycleRow::key(chunk))? else { continue };
        let next = if old.version == version { next } else { Next::At(seconds(tx.now) + SOON_S) };
        if let Some(replication) = replication.filter(|_| old.version == version) {
            set_attr::retarget(tx, chunk, replication)?;
        }
        let new = match next {
            Next::At(due_s) => Some(LifecycleRow { due_s: Some(due_s), ..old }),
            Next::OnChange => Some(LifecycleRow { due_s: None, ..old }),
            Next::Never => None,
        };
        store(tx, chunk, Some(old), new)?;
    }
    Ok(())
}

/// The part of a chunk that a file uses has changed.
pub(crate) fn used(tx: &mut Tx<'_>, chunk: ChunkId, inode: InodeId) -> Result<(), Fault> {
    // The new chunk of a compaction inherits a form, and its files may have lost their policy meanwhile.
    let has_form = || Ok::<_, Fault>(current_form(tx.view(), chunk)? != Form::default() && rules::hold(tx.view(), 6)?);
    if !rows::member(tx.view(), inode)?.policy.is_set() && tx.get(&LifecycleRow::key(chunk))?.is_none() && !has_form()?
    {
        return Ok(());
    }
    let mtime = rows::inode(tx.view(), inode)?.map_or(tx.now, |row| row.mtime);
    schedule(tx, chunk, mtime)
}

/// Queues a chunk for review. If it is sealed and its age is unknown, `mtime` of one of its files stands in.
pub(crate) fn schedule(tx: &mut Tx<'_>, chunk: ChunkId, mtime: Timestamp) -> Result<(), Fault> {
    let Some(stored) = rows::chunk(tx.view(), chunk)? else { return Ok(()) };
    let (old, now_s) = (tx.get(&LifecycleRow::key(chunk))?, seconds(tx.now));
    let written_s = match (stored.state, old) {
        (ChunkState::Open { .. }, _) => now_s,
        (_, Some(old)) => old.written_s,
        (_, None) => seconds(mtime).min(now_s),
    };
    store(tx, chunk, old, Some(due_by(old, written_s, now_s + SOON_S)))
}

/// A file no longer uses the chunk, or the chunk has been deleted.
pub(crate) fn left(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    let Some(old) = tx.get(&LifecycleRow::key(chunk))? else { return Ok(()) };
    let new = due_by(Some(old), old.written_s, seconds(tx.now) + AFTER_REMOVAL_S);
    let exists = rows::chunk(tx.view(), chunk)?.is_some();
    store(tx, chunk, Some(old), exists.then_some(new))
}

/// Snapshots no longer have bytes of their own in the chunk.
pub(crate) fn snapshots_left(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    if rules::hold(tx.view(), 6)? { left(tx, chunk) } else { Ok(()) }
}

fn due_by(old: Option<LifecycleRow>, written_s: u64, latest_s: u64) -> LifecycleRow {
    let due_s = old.and_then(|old| old.due_s).map_or(latest_s, |due_s| due_s.min(latest_s));
    LifecycleRow { written_s, due_s: Some(due_s), version: old.map_or(0, |old| old.version + 1) }
}

fn store(tx: &mut Tx<'_>, chunk: ChunkId, old: Option<LifecycleRow>, new: Option<LifecycleRow>) -> Result<(), Fault> {
    let (before, after) = (old.and_then(|row| row.due_s), new.and_then(|row| row.due_s));
    if before != after {
        if let Some(due_s) = before {
            tx.delete(DueRow::key(due_s, chunk));
        }
        if let Some(due_s) = after {
            tx.put(DueRow::key(due_s, chunk), &DueRow)?;
        }
    }
    tx.put_or_delete(LifecycleRow::key(chunk), new.as_ref())
}

/// Whether a chunk wants a scheme although one of its files has no policy, and no review is going to notice. A compaction
/// under rules 5 can leave such a chunk.
pub fn is_encoded_without_policy(view: &dyn View, chunk: ChunkId) -> Result<bool, Fault> {
    if rows::get(view, &LifecycleRow::key(chunk))?.is_some() || stripes::wanted(view, chunk)?.is_none() {
        return Ok(false);
    }
    let Some(inode) = rows::chunk_files_from(view, chunk, InodeId(0), 1)?.pop() else { return Ok(false) };
    Ok(rows::quota_domains(view)?.is_some() && !rows::member(view, inode)?.policy.is_set())
}
