//! Extents, chunks, and the tables that count which bytes are in use.

use std::collections::BTreeSet;

use dfs_proto::limits::{CHUNK_MAX, REPLICATION_MAX};
use dfs_proto::msg::admin::ProblemKind;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ChunkId, Extent, InodeId};

use super::nodes::list;
use super::tally::{self, Mismatch, Tally};
use super::tree::number_at;
use super::{Findings, each_chunk, each_inode};
use crate::machine::stripes;
use crate::state::extents;
use crate::state::rows::{
    self, ChunkFileRow, ChunkRow, ChunkState, CompactionRow, Content, DecodingRow, ExtentRow, KeptRow, LostEndRow,
    PreImageRow, RetainedRow,
};
use crate::state::view::{Fault, Table, View};

/// Byte counts that are compared with sums over extents.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Sum {
    Mapped(InodeId),
    Used(ChunkId, InodeId),
    Live(ChunkId),
    Kept(ChunkId),
    AllKept,
}

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let next_chunk = rows::totals(view)?.next_chunk;
    let wrong = tally::compare::<Sum>(found, &mut |tally, found| {
        count_extents(view, tally, found)?;
        match found.is_partial() {
            true => count_recorded_users(view, tally)?,
            false => count_kept(view, tally, found)?,
        }
        each_inode(view, &mut |inode, row| {
            tally.stored(Sum::Mapped(inode), row.attr(inode).mapped_bytes);
            Ok(())
        })?;
        rows::scan_all::<ChunkFileRow>(view, &mut |key, row| match number_at(key, 0).zip(number_at(key, 8)) {
            Some((chunk, inode)) if row.bytes > 0 && !found.covers(Some(InodeId(inode)), Some(ChunkId(chunk))) => {}
            Some((chunk, inode)) if row.bytes > 0 => tally.stored(Sum::Used(ChunkId(chunk), InodeId(inode)), row.bytes),
            _ => found.broken(format!("the chunk-file row under key {key:02x?} is invalid")),
        })?;
        each_chunk(view, &mut |chunk, row| {
            tally.stored(Sum::Live(chunk), row.live_bytes);
            check_chunk(view, chunk, &row, next_chunk, found)
        })
    })?;
    for mismatch in wrong {
        report(view, mismatch, found)?;
    }
    check_marks(view, found)
}

fn report(view: &dyn View, mismatch: Mismatch<Sum>, found: &mut Findings) -> Result<(), Fault> {
    let Mismatch { key, stored, counted } = mismatch;
    match key {
        Sum::Mapped(inode) => {
            found.broken_inode(inode, format!("inode {inode} records {stored} mapped bytes but has {counted}"));
        }
        Sum::Used(chunk, inode) => {
            let text = format!("inode {inode} uses {counted} bytes of chunk {chunk}, but {stored} are recorded");
            found.chunk(ProblemKind::Inconsistent, chunk, Some(inode), text);
        }
        Sum::Live(chunk) if rows::chunk(view, chunk)?.is_none() => {
            found.broken_chunk(chunk, format!("extents refer to chunk {chunk}, which does not exist"));
        }
        Sum::Live(chunk) => {
            found.broken_chunk(chunk, format!("chunk {chunk} records {stored} live bytes but has {counted}"));
        }
        Sum::Kept(chunk) => {
            let text = format!("snapshots are recorded as using {stored} bytes of chunk {chunk} but use {counted}");
            found.broken_chunk(chunk, text);
        }
        Sum::AllKept => found.broken(format!("snapshots are recorded as using {stored} bytes but use {counted}")),
    }
    Ok(())
}

/// The file whose extents are being read.
struct File {
    inode: InodeId,
    /// Its size and replication, until its first problem has been reported.
    limits: Option<(u64, u8)>,
    /// Where the previous extent ends.
    end: u64,
}

impl File {
    fn open(view: &dyn View, inode: InodeId, found: &mut Findings) -> Result<File, Fault> {
        let mut file = File { inode, limits: None, end: 0 };
        match rows::inode(view, inode)?.map(|row| row.content) {
            Some(Content::File { size_bytes, replication, .. }) => {
                // A new policy reaches the chunks of a large file in several commands.
                let is_pending = rows::member(view, inode)?.walk.is_some();
                file.limits = Some((size_bytes, if is_pending { 0 } else { replication }));
            }
            Some(_) => found.broken_inode(inode, format!("inode {inode} has extents but is not a regular file")),
            None => found.broken_inode(inode, format!("inode {inode} has extents but does not exist")),
        }
        Ok(file)
    }

    /// `chunk` has the committed length and the replication target of the extent's chunk.
    fn check(&mut self, extent: &Extent, chunk: Option<(u32, u8)>, found: &mut Findings) {
        let Some((size_bytes, replication)) = self.limits else { return };
        if let Err(what) = extents::check_next(extent, self.end, size_bytes, chunk.map(|(len, _)| len)) {
            found.broken_inode(self.inode, what);
        } else if let Some((_, target)) = chunk.filter(|(_, target)| *target < replication) {
            let chunk = extent.chunk;
            let text = format!("chunk {chunk} has a replication target of {target}, but its files need {replication}");
            found.chunk(ProblemKind::Inconsistent, chunk, found.is_partial().then_some(self.inode), text);
        } else {
            self.end = extent.file_end();
            return;
        }
        self.limits = None;
    }
}

fn count_extents(view: &dyn View, tally: &mut Tally<Sum>, found: &mut Findings) -> Result<(), Fault> {
    let mut current: Option<File> = None;
    let mut last_chunk: Option<(ChunkId, Option<(u32, u8)>)> = None;
    rows::try_scan_all::<ExtentRow>(view, &mut |key, row| {
        let start = number_at(key, 8).and_then(|end| end.checked_sub(u64::from(row.len)));
        let Some((inode, file_offset)) = number_at(key, 0).map(InodeId).zip(start) else {
            found.broken(format!("extent key {key:02x?} does not match its row {row:?}"));
            return Ok(());
        };
        let ExtentRow { chunk, chunk_offset, len } = row;
        tally.counted(Sum::Mapped(inode), len.into());
        if found.covers(Some(inode), Some(chunk)) {
            tally.counted(Sum::Used(chunk, inode), len.into());
        }
        if !found.is_partial() {
            tally.counted(Sum::Live(chunk), len.into());
        }
        if last_chunk.is_none_or(|(last, _)| last != chunk) {
            let lost = rows::lost_end(view, chunk)?;
            let facts = match rows::chunk(view, chunk)? {
                Some(row) => Some((row.len.saturating_add(lost), stripes::replication(view, chunk, &row)?)),
                None => None,
            };
            last_chunk = Some((chunk, facts));
        }
        let mut file = match current.take().filter(|file| file.inode == inode) {
            Some(file) => file,
            None => File::open(view, inode, found)?,
        };
        file.check(&Extent { file_offset, chunk, chunk_offset, len }, last_chunk.and_then(|(_, facts)| facts), found);
        current = Some(file);
        Ok(())
    })
}

/// A partial check cannot read the extents of all files and snapshots that use a chunk, so it adds up their records.
fn count_recorded_users(view: &dyn View, tally: &mut Tally<Sum>) -> Result<(), Fault> {
    let mut count = |key: &[u8], bytes: u64| {
        if let Some(chunk) = number_at(key, 0) {
            tally.counted(Sum::Live(ChunkId(chunk)), bytes);
        }
    };
    rows::scan_all::<ChunkFileRow>(view, &mut |key, row| count(key, row.bytes))?;
    rows::scan_all::<KeptRow>(view, &mut |key, row| count(key, row.bytes))
}

/// The bytes that only snapshots use.
fn count_kept(view: &dyn View, tally: &mut Tally<Sum>, found: &mut Findings) -> Result<(), Fault> {
    rows::try_scan_all::<PreImageRow>(view, &mut |key, PreImageRow(was)| {
        let Some(was) = was.filter(|_| key.first().copied() == Table::Extents.pre_image_code()) else { return Ok(()) };
        let ExtentRow { chunk, len, .. } = rows::decode::<ExtentRow>(key, &was)?;
        for sum in [Sum::Kept(chunk), Sum::AllKept, Sum::Live(chunk)] {
            tally.counted(sum, len.into());
        }
        Ok(())
    })?;
    tally.stored(Sum::AllKept, rows::snapshots_row(view)?.map_or(0, |row| row.kept_bytes));
    rows::scan_all::<KeptRow>(view, &mut |key, row| match number_at(key, 0) {
        Some(chunk) if row.bytes > 0 => tally.stored(Sum::Kept(ChunkId(chunk)), row.bytes),
        _ => found.broken(format!("the record of snapshot data under key {key:02x?} is invalid")),
    })
}

/// The rules for a single chunk row.
fn check_chunk(
    view: &dyn View,
    chunk: ChunkId,
    row: &ChunkRow,
    next_chunk: ChunkId,
    found: &mut Findings,
) -> Result<(), Fault> {
    if row.is_sealed()
        && row.live_bytes == 0
        && rows::get(view, &RetainedRow::key(chunk))?.is_none()
        && !stripes::is_member(view, chunk)?
    {
        found.broken_chunk(chunk, format!("chunk {chunk} is sealed, but no file uses it"));
    }
    if row.len > CHUNK_MAX {
        found.broken_chunk(chunk, format!("chunk {chunk} is too large: {} bytes", row.len));
    }
    if !(1..=REPLICATION_MAX).contains(&row.target) {
        found.broken_chunk(chunk, format!("chunk {chunk} has an invalid replication target of {}", row.target));
    }
    if (row.replicas.is_empty() && !row.is_written_off())
        || row.replicas.iter().collect::<BTreeSet<_>>().len() != row.replicas.len()
    {
        found.broken_chunk(chunk, format!("chunk {chunk} has an invalid replica list: [{}]", list(&row.replicas)));
    }
    if chunk >= next_chunk || GroupId::of_chunk(chunk) != GroupId::of_chunk(next_chunk) {
        found.broken_chunk(chunk, format!("chunk {chunk} has an ID that was never allocated"));
    }
    if row.state == ChunkState::Compacting {
        let has_record = rows::compaction(view, chunk)?.is_some() || stripes::is_member(view, chunk)?;
        if row.live_bytes > 0 || !has_record {
            let text = format!("unfinished compaction target {chunk} has {} live bytes;", row.live_bytes);
            found.broken_chunk(chunk, format!("{text} its compaction record exists: {has_record}"));
        }
    }
    Ok(())
}

/// Rows that mark a chunk as retained, as truncated or as the target of a compaction.
fn check_marks(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    rows::for_each(view, &[], ChunkId, |chunk, _: RetainedRow| {
        let has_spare = stripes::has_spare(view, chunk)?;
        if !rows::chunk(view, chunk)?.is_some_and(|row| row.is_sealed() && (row.live_bytes == 0 || has_spare)) {
            found.broken_chunk(chunk, format!("chunk {chunk} is retained for backups, but is missing or in use"));
        }
        Ok(())
    })?;
    if !found.is_partial() {
        rows::for_each(view, &DecodingRow::PREFIX, ChunkId, |chunk, _: DecodingRow| {
            if rows::get(view, &RetainedRow::key(chunk))?.is_none() {
                found.broken_chunk(chunk, format!("chunk {chunk} serves the stripe of a backup, but is not retained"));
            }
            Ok(())
        })?;
    }
    rows::for_each(view, &[], ChunkId, |chunk, LostEndRow { lost }| {
        let row = rows::chunk(view, chunk)?.filter(ChunkRow::is_sealed);
        let fits = |row: &ChunkRow| row.len.checked_add(lost).is_some_and(|end| end <= CHUNK_MAX);
        if lost == 0 || !row.as_ref().is_some_and(fits) {
            found.broken_chunk(chunk, format!("chunk {chunk} ({row:?}) has an invalid record of {lost} lost bytes"));
        }
        Ok(())
    })?;
    rows::for_each(view, &[], ChunkId, |chunk, compaction: CompactionRow| {
        let wrong = match rows::chunk(view, chunk)? {
            None => "does not exist".to_string(),
            Some(row) if row.state == ChunkState::Compacting && u64::from(row.len) != compaction.bytes() => {
                format!("has {} bytes, while its pieces have {}", row.len, compaction.bytes())
            }
            Some(row) if matches!(row.state, ChunkState::Open { .. }) => "is open for a session".into(),
            Some(_) => return Ok(()),
        };
        found.broken_chunk(chunk, format!("chunk {chunk} is a compaction target but {wrong}"));
        Ok(())
    })
}
