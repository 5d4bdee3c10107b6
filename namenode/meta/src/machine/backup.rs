//! Backups: the pins that keep their chunks, the restore, and safe mode. `CONSISTENCY.md`, section 13.

pub mod confirmation;
pub mod counter;
pub mod credentials;
pub mod full;
pub mod restore;
pub mod retention;
pub mod traces;

use dfs_proto::msg::backup::{BACKUP_TEXT_MAX, BACKUPS_MAX, BackupInfo, Backups};
use dfs_proto::msg::node::ReplicaReport;
use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, stripes};
use crate::state::rows::{self, BackupsRow, ChunkRow, CompactionRow, Pin, RetainedRow, SafeModeRow};
use crate::state::view::{Fault, View};
use retention::Pins;

pub use restore::{Restore, restore, time_floor};

/// The most retained chunks that one step reads or releases.
const PAGE: usize = if cfg!(test) { 2 } else { 1024 };

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum BackupCommand {
    /// From here on no chunk with data is deleted. Does nothing if the backup is already being written.
    Pin {
        name: String,
        location: String,
    },
    /// The backup is stored, and names no chunk from `next_chunk` on.
    Complete {
        name: String,
        next_chunk: ChunkId,
    },
    /// Removes a pin, if it exists. With `only_incomplete`, a complete one stays.
    Unpin {
        name: String,
        only_incomplete: bool,
    },
    /// Deletes those of the retained chunks and spare replicas that no pin needs.
    Release {
        chunks: Vec<ChunkId>,
    },
    /// In safe mode: the chunk was shortened to `len` after the backup, under the later `epoch`.
    Shorten {
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
    },
    LeaveSafeMode,
    /// Records the run of a full backup that has this pin.
    RecordRun {
        name: String,
        complete: bool,
    },
}

pub(crate) fn apply(tx: &mut Tx<'_>, now: Timestamp, command: &BackupCommand) -> Result<(), Failure> {
    tx.config()?;
    let mut backups = rows::backups(tx.view())?;
    match command {
        BackupCommand::Pin { name, location } => pin(tx, backups, name, location, now)?,
        BackupCommand::Complete { name, next_chunk } => {
            let pin = backups.pins.iter_mut().find(|pin| pin.name == *name);
            let pin = pin.ok_or_else(|| refuse(ErrorKind::Stale, "the backup was removed while it was written"))?;
            pin.next_chunk.get_or_insert(*next_chunk);
            tx.put(BackupsRow::key(), &backups)?;
        }
        BackupCommand::Unpin { name, only_incomplete } => {
            backups.pins.retain(|pin| pin.name != *name || (*only_incomplete && pin.next_chunk.is_some()));
            tx.put(BackupsRow::key(), &backups)?;
        }
        BackupCommand::Release { chunks } if chunks.len() > PAGE => {
            return Err(refuse(ErrorKind::Malformed, "too many chunks in one command"));
        }
        BackupCommand::Release { chunks } => {
            let pins = Pins::read(tx.view())?;
            for chunk in chunks {
                if tx.get(&RetainedRow::key(*chunk))?.is_some() && is_releasable(tx.view(), &pins, *chunk)? {
                    release(tx, *chunk)?;
                }
            }
        }
        BackupCommand::Shorten { chunk, epoch, len } => {
            let in_safe_mode = rows::safe_mode(tx.view())?.is_some();
            let is_later = |row: &ChunkRow| in_safe_mode && row.is_sealed() && row.epoch < *epoch && *len < row.len;
            let row = rows::chunk(tx.view(), *chunk)?.filter(is_later);
            row.ok_or_else(|| refuse(ErrorKind::Stale, format!("chunk {chunk} cannot be shortened now")))?;
            chunks::cut(tx, *chunk, *epoch, *len)?;
        }
        BackupCommand::LeaveSafeMode => tx.delete(SafeModeRow::key()),
        BackupCommand::RecordRun { name, complete } => full::record(tx, name, *complete)?,
    }
    Ok(())
}

fn pin(tx: &mut Tx<'_>, mut backups: BackupsRow, name: &str, location: &str, now: Timestamp) -> Result<(), Failure> {
    if name.is_empty() || name.len().max(location.len()) > BACKUP_TEXT_MAX {
        let message = format!("a backup needs a name, and its name and location have at most {BACKUP_TEXT_MAX} bytes");
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    match backups.pin(name) {
        Some(pin) if pin.next_chunk.is_none() => return Ok(()),
        Some(_) => return Err(refuse(ErrorKind::Exists, format!("backup `{name}` already exists"))),
        None if backups.pins.len() >= BACKUPS_MAX => {
            let message = format!("the limit of {BACKUPS_MAX} backups has been reached; remove one first");
            return Err(refuse(ErrorKind::TooBig, message));
        }
        None => {}
    }
    retention::record_old_pins(tx)?;
    backups.last += 1;
    let (name, location) = (name.to_owned(), location.to_owned());
    backups.pins.push(Pin { number: backups.last, name, location, taken: now, next_chunk: None });
    Ok(tx.put(BackupsRow::key(), &backups)?)
}

/// Called for a sealed chunk that has lost its last use. Returns whether it stays, because a backup may name it.
pub(crate) fn retain(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<bool, Fault> {
    if row.len == 0 {
        return Ok(false);
    }
    let backups = rows::backups(tx.view())?;
    if !retention::outlives_its_files(&backups, chunk) {
        return Ok(false);
    }
    // Without this row, no compaction can point an extent to the chunk again.
    tx.delete(CompactionRow::key(chunk));
    tx.put(RetainedRow::key(chunk), &RetainedRow { last_pin: backups.last })?;
    Ok(true)
}

/// Called for a chunk whose stripe has just become coded. Returns whether a backup may name the chunk. No existing backup
/// can decode it, so it needs a spare replica until those backups are removed.
pub(crate) fn retain_spare(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<bool, Fault> {
    let backups = rows::backups(tx.view())?;
    let is_covered = retention::outlives_its_files(&backups, chunk);
    // An unused chunk has its row already, and later backups do not name it.
    if is_covered && row.live_bytes > 0 {
        tx.put(RetainedRow::key(chunk), &RetainedRow { last_pin: backups.last })?;
    }
    Ok(is_covered)
}

/// Whether no backup needs the chunk's row in `Retained`.
fn is_releasable(view: &dyn View, pins: &Pins, chunk: ChunkId) -> Result<bool, Fault> {
    rows::chunk(view, chunk)?.map_or(Ok(true), |row| Ok(!pins.need(view, chunk, &row)?.is_retained))
}

fn release(tx: &mut Tx<'_>, chunk: ChunkId) -> Result<(), Fault> {
    retention::forget(tx, chunk)?;
    stripes::release_spare(tx, chunk)?;
    match rows::chunk(tx.view(), chunk)? {
        Some(row) if row.live_bytes == 0 => chunks::delete(tx, chunk, &row),
        _ => Ok(()),
    }
}

/// The lowest chunk that the change of the pins from `before` to `now` can have made releasable, if there is one. A new
/// pin releases nothing, and its completion releases only the chunks that were allocated while it was written.
pub fn first_releasable(before: &BackupsRow, now: &BackupsRow) -> Option<ChunkId> {
    let added = now.last.saturating_sub(before.last);
    if (now.pins.len() as u64) < before.pins.len() as u64 + added {
        return Some(ChunkId(0));
    }
    now.pins.iter().filter(|pin| !before.pins.contains(pin)).filter_map(|pin| pin.next_chunk).min()
}

/// The chunks that no backup needs in one page of the retained chunks, and the start of the next page.
pub fn releasable(view: &dyn View, first: ChunkId) -> Result<(Vec<ChunkId>, Option<ChunkId>), Fault> {
    let (pins, page) = (Pins::read(view)?, rows::retained_from(view, first, PAGE)?);
    let mut unneeded = Vec::new();
    for (chunk, _) in &page {
        unneeded.extend(is_releasable(view, &pins, *chunk)?.then_some(*chunk));
    }
    Ok((unneeded, after(&page)))
}

fn after(page: &[(ChunkId, RetainedRow)]) -> Option<ChunkId> {
    page.get(PAGE - 1).map(|(chunk, _)| ChunkId(chunk.0 + 1))
}

/// Reads every retained chunk.
pub fn list(view: &dyn View) -> Result<Backups, Fault> {
    let info =
        |pin: Pin| BackupInfo { complete: pin.is_complete(), name: pin.name, location: pin.location, taken: pin.taken };
    let mut found = Backups { list: rows::backups(view)?.pins.into_iter().map(info).collect(), ..Backups::default() };
    let mut next = Some(ChunkId(0));
    while let Some(first) = next {
        let page = rows::retained_from(view, first, PAGE)?;
        for (chunk, _) in &page {
            found.retained_chunks += 1;
            found.retained_bytes += rows::chunk(view, *chunk)?.map_or(0, |row| u64::from(row.len));
        }
        next = after(&page);
    }
    Ok(found)
}

/// What a reported replica means for restored metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// It counts already, or is of no use to the backup.
    Nothing,
    /// It has all the bytes of the chunk and does not count yet: it was copied there after the backup.
    Adopt,
    /// The chunk was shortened after the backup, because no disk had its end.
    Shortened,
    /// It counts, but lacks bytes.
    Short,
}

/// Judges a replica in safe mode. Committed bytes never change, so a replica with enough bytes has the right ones at any
/// epoch.
pub fn judge(row: &ChunkRow, node: NodeId, report: &ReplicaReport) -> Finding {
    match (report.len >= row.len, row.replicas.contains(&node)) {
        _ if row.is_written_off() => Finding::Nothing,
        (true, false) if report.sealed && report.epoch <= row.epoch => Finding::Adopt,
        (false, _) if report.sealed && report.epoch > row.epoch => Finding::Shortened,
        (false, true) => Finding::Short,
        _ => Finding::Nothing,
    }
}
