//! Keeps the storage tables consistent: the extents, the files that use each chunk, the bytes that snapshots keep, and
//! each chunk's live bytes.

use std::collections::BTreeMap;

use dfs_proto::limits::RANGE_EXTENTS_MAX;
use dfs_proto::{ChunkId, Extent, InodeId};

use crate::machine::domain::snapshots::{self, Loss};
use crate::machine::tx::Tx;
use crate::machine::{backup, chunks, stripes};
use crate::state::extents;
use crate::state::rows::{self, ChunkFileRow, ChunkRow, ExtentPreImage, ExtentRow, FileSpan, KeptRow, PreImageRow};
use crate::state::view::{Fault, View};

/// The most extents that one command handles. It is small in tests, so that small files already take several commands.
pub(crate) const PIECE_EXTENTS_MAX: usize = if cfg!(test) { 5 } else { RANGE_EXTENTS_MAX };

/// Looking up one extent costs as much as scanning this many rows.
const LOOKED_UP_AT_ONCE: usize = 4;

/// The bytes of chunks that files began or ceased to use during one command. The extent rows change at once, and the
/// chunks' rows at the end, in [`Usage::settle`].
#[derive(Default)]
pub struct Usage {
    users: BTreeMap<(ChunkId, User), Delta>,
    /// Empty unless there are snapshots.
    losses: BTreeMap<InodeId, Loss>,
}

/// A user of a chunk's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum User {
    File(InodeId),
    /// Earlier versions of files that have since been overwritten or deleted.
    Snapshots,
}

#[derive(Default)]
struct Delta {
    bytes: i64,
    /// The replication of the data that the chunk has gained. The chunk's target is raised to at least this.
    replication: u8,
}

impl Usage {
    /// Writes `new` over the file's extents, and returns the growth of its mapped bytes. `empty` says that the file has
    /// no extents, which saves the look-up.
    pub fn write(
        &mut self,
        tx: &mut Tx<'_>,
        file: FileSpan,
        replication: u8,
        new: &Extent,
        empty: bool,
    ) -> Result<i64, Fault> {
        let touching = match empty {
            true => Vec::new(),
            false => rows::extents_touching(tx.view(), file, new.file_offset, new.file_end())?,
        };
        let after = extents::replace(&touching, new);
        self.rewrite(tx, file.inode, replication, &touching, &after)
    }

    /// As `write`, for many extents that are sorted and do not overlap. It loads the file's extents in that range with
    /// one scan, unless they far outnumber the new ones.
    pub fn write_all(
        &mut self,
        tx: &mut Tx<'_>,
        mut file: FileSpan,
        replication: u8,
        new: &[Extent],
        empty: bool,
    ) -> Result<i64, Fault> {
        let mut present = match new {
            [_, .., _] if empty => Some(Stretch::default()),
            [first, .., last] => {
                let max = LOOKED_UP_AT_ONCE * new.len();
                Stretch::load(tx.view(), file, first.file_offset, last.file_end(), max)?
            }
            _ => None,
        };
        let mut grown = 0;
        for extent in new {
            grown += match &mut present {
                Some(present) => {
                    let touching = present.touching(extent);
                    let after = extents::replace(&touching, extent);
                    present.replace(&touching, &after);
                    self.rewrite(tx, file.inode, replication, &touching, &after)?
                }
                None => self.write(tx, file, replication, extent, empty)?,
            };
            file.size_bytes = file.size_bytes.max(extent.file_end());
        }
        Ok(grown)
    }

    /// Removes the file's extents from its end down to `size_bytes`, or only some of them if there are many. Returns
    /// the growth of the mapped bytes, which is 0 or less, and the offset above which nothing is left.
    pub fn cut(&mut self, tx: &mut Tx<'_>, file: FileSpan, size_bytes: u64) -> Result<(i64, u64), Fault> {
        let mut behind = Vec::new();
        let mut end = size_bytes;
        rows::extents_back(tx.view(), file, size_bytes, &mut |extent| {
            if behind.len() == PIECE_EXTENTS_MAX {
                end = extent.file_end();
                return false;
            }
            behind.push(extent);
            true
        })?;
        behind.reverse();
        let after = extents::punch(&behind, end, u64::MAX);
        Ok((self.rewrite(tx, file.inode, 0, &behind, &after)?, end))
    }

    /// Unmaps a range of the file, or only a part of it if it has many extents. Returns the growth of the mapped bytes,
    /// which is 0 or less, and the offset up to which the range is now empty.
    pub fn punch(&mut self, tx: &mut Tx<'_>, file: FileSpan, start: u64, end: u64) -> Result<(i64, u64), Fault> {
        let (found, done_to) = in_range(tx.view(), file, start, end)?;
        let after = extents::punch(&found, start, done_to);
        Ok((self.rewrite(tx, file.inode, 0, &found, &after)?, done_to))
    }

    /// Removes the first extents of the file, at most `limit`. Returns their number, and the bytes that they mapped.
    pub fn take(&mut self, tx: &mut Tx<'_>, file: FileSpan, limit: usize) -> Result<(usize, u64), Fault> {
        let mut found = Vec::new();
        if limit > 0 {
            rows::extents_past(tx.view(), file, 0, &mut |extent| {
                found.push(extent);
                found.len() < limit
            })?;
        }
        self.rewrite(tx, file.inode, 0, &found, &[])?;
        Ok((found.len(), extents::mapped_bytes(&found)))
    }

    /// Points an extent at the same bytes in another chunk. Snapshots see the change too, and no other extent changes.
    pub fn relocate(
        &mut self,
        tx: &mut Tx<'_>,
        inode: InodeId,
        replication: u8,
        from: &Extent,
        to: &Extent,
    ) -> Result<(), Fault> {
        tx.put_without_pre_image(ExtentRow::key(inode, to), &ExtentRow::of(to))?;
        self.transfer(User::File(inode), replication, from, to);
        Ok(())
    }

    /// As [`Usage::relocate`], for an extent that only snapshots have.
    pub fn relocate_pre_image(
        &mut self,
        tx: &mut Tx<'_>,
        pre_image: ExtentPreImage,
        replication: u8,
        from: &Extent,
        to: &Extent,
    ) -> Result<(), Fault> {
        tx.put_without_pre_image(pre_image.key(), &PreImageRow(Some(rows::encode(&ExtentRow::of(to))?)))?;
        self.transfer(User::Snapshots, replication, from, to);
        Ok(())
    }

    fn transfer(&mut self, user: User, replication: u8, from: &Extent, to: &Extent) {
        self.delta(from, user).bytes -= i64::from(from.len);
        let delta = self.delta(to, user);
        delta.bytes += i64::from(to.len);
        delta.replication = delta.replication.max(replication);
    }

    /// The command has only moved bytes to other chunks, so the files have lost nothing.
    pub fn ignore_losses(&mut self) {
        self.losses.clear();
    }

    /// Releases the bytes of an extent's pre-image, which no snapshot needs any more.
    pub fn forget(&mut self, pre_image: &ExtentRow) {
        self.users.entry((pre_image.chunk, User::Snapshots)).or_default().bytes -= i64::from(pre_image.len);
    }

    /// Brings the chunks' rows up to date. A sealed chunk without any use is deleted, unless a backup may name it.
    pub fn settle(self, tx: &mut Tx<'_>) -> Result<(), Fault> {
        snapshots::lost(tx, self.losses)?;
        let mut deltas = self.users.into_iter().peekable();
        while let Some((chunk, _)) = deltas.peek().map(|(key, _)| *key) {
            let mut row = tx
                .get(&ChunkRow::key(chunk))?
                .ok_or_else(|| Fault(format!("an extent refers to chunk {chunk}, which does not exist")))?;
            let target = row.target;
            while let Some(((_, user), delta)) = deltas.next_if(|((next, _), _)| *next == chunk) {
                row.live_bytes = shifted(row.live_bytes, delta.bytes, "live bytes of a chunk")?;
                if delta.bytes > 0 {
                    row.target = stripes::raise_replication(tx, chunk, &row, delta.replication)?;
                }
                let inode = match user {
                    User::File(inode) => inode,
                    User::Snapshots => {
                        count_kept(tx, chunk, delta.bytes)?;
                        continue;
                    }
                };
                tx.totals.counts.mapped_bytes =
                    shifted(tx.totals.counts.mapped_bytes, delta.bytes, "mapped bytes of the cluster")?;
                count_file(tx, chunk, inode, delta.bytes)?;
            }
            if row.is_sealed() && row.live_bytes == 0 && !backup::retain(tx, chunk, &row)? {
                chunks::delete(tx, chunk, &row)?;
            } else {
                tx.put(ChunkRow::key(chunk), &row)?;
                if row.target != target {
                    chunks::record_attention(tx, chunk, &row)?;
                }
            }
        }
        Ok(())
    }

    fn rewrite(
        &mut self,
        tx: &mut Tx<'_>,
        inode: InodeId,
        replication: u8,
        before: &[Extent],
        after: &[Extent],
    ) -> Result<i64, Fault> {
        if tx.snapshots.is_some_and(|row| row.count > 0) {
            let loss = self.losses.entry(inode).or_default();
            loss.extents.extend(before.iter().flat_map(|extent| extents::without(extent, after)));
            loss.has_gained |= extents::mapped_bytes(after) > 0;
        }
        // Rows that are the same before and after are left alone; both lists are in order.
        for extent in before.iter().filter(|extent| !after.contains(extent)) {
            let key = ExtentRow::key(inode, extent);
            if tx.record_pre_image(&key)? {
                self.delta(extent, User::Snapshots).bytes += i64::from(extent.len);
            }
            tx.remove(key)?;
            self.delta(extent, User::File(inode)).bytes -= i64::from(extent.len);
        }
        for extent in after.iter().filter(|extent| !before.contains(extent)) {
            tx.put(ExtentRow::key(inode, extent), &ExtentRow::of(extent))?;
            let delta = self.delta(extent, User::File(inode));
            delta.bytes += i64::from(extent.len);
            delta.replication = delta.replication.max(replication);
        }
        Ok(extents::mapped_bytes(after) as i64 - extents::mapped_bytes(before) as i64)
    }

    fn delta(&mut self, extent: &Extent, user: User) -> &mut Delta {
        self.users.entry((extent.chunk, user)).or_default()
    }
}

/// The extents in a range of a file, keyed by their ends as in the rows.
#[derive(Default)]
struct Stretch(BTreeMap<u64, Extent>);

impl Stretch {
    /// Loads the extents that overlap or adjoin `[start, end]`; `None` if there are more than `max`.
    fn load(view: &dyn View, file: FileSpan, start: u64, end: u64, max: usize) -> Result<Option<Stretch>, Fault> {
        let mut found = BTreeMap::new();
        // One byte earlier, so that the extent that ends exactly at `start` is among them.
        rows::extents_past(view, file, start.saturating_sub(1), &mut |extent| {
            let touches = extent.file_offset <= end;
            if touches {
                found.insert(extent.file_end(), extent);
            }
            touches && found.len() <= max
        })?;
        Ok((found.len() <= max).then_some(Stretch(found)))
    }

    fn touching(&self, new: &Extent) -> Vec<Extent> {
        let behind = self.0.range(new.file_offset.max(1)..).map(|(_, extent)| *extent);
        behind.take_while(|extent| extent.file_offset <= new.file_end()).collect()
    }

    fn replace(&mut self, before: &[Extent], after: &[Extent]) {
        for extent in before {
            self.0.remove(&extent.file_end());
        }
        self.0.extend(after.iter().map(|extent| (extent.file_end(), *extent)));
    }
}

/// The unclipped extents that overlap `[start, end)`, or only the first ones if there are many. Also returns the offset
/// up to which the list is complete.
pub(crate) fn in_range(view: &dyn View, file: FileSpan, start: u64, end: u64) -> Result<(Vec<Extent>, u64), Fault> {
    let mut found = Vec::new();
    let mut complete_to = end;
    if start < end {
        rows::extents_past(view, file, start, &mut |extent| {
            if extent.file_offset >= end {
                return false;
            }
            if found.len() == PIECE_EXTENTS_MAX {
                complete_to = extent.file_offset;
                return false;
            }
            found.push(extent);
            true
        })?;
    }
    Ok((found, complete_to))
}

/// Updates the row with the bytes of the chunk that the file uses.
fn count_file(tx: &mut Tx<'_>, chunk: ChunkId, inode: InodeId, bytes: i64) -> Result<(), Fault> {
    if bytes == 0 {
        return Ok(());
    }
    let before = tx.get(&ChunkFileRow::key(chunk, inode))?.map_or(0, |row| row.bytes);
    let bytes = shifted(before, bytes, "bytes of a chunk that a file uses")?;
    tx.put_or_delete(ChunkFileRow::key(chunk, inode), (bytes > 0).then_some(&ChunkFileRow { bytes }))
}

/// Updates the row with the bytes of the chunk that only snapshots use.
fn count_kept(tx: &mut Tx<'_>, chunk: ChunkId, bytes: i64) -> Result<(), Fault> {
    if bytes == 0 {
        return Ok(());
    }
    let before = tx.get(&KeptRow::key(chunk))?.map_or(0, |row| row.bytes);
    let after = shifted(before, bytes, "bytes of a chunk that snapshots keep")?;
    tx.put_or_delete(KeptRow::key(chunk), (after > 0).then_some(&KeptRow { bytes: after }))?;
    let row = tx
        .snapshots
        .as_mut()
        .ok_or_else(|| Fault("data is retained for snapshots, but no snapshot was ever taken".into()))?;
    row.kept_bytes = shifted(row.kept_bytes, bytes, "bytes that snapshots keep")?;
    Ok(())
}

/// Adds `by` to a counter. A negative result means that the counter was wrong, and is a fault.
pub(crate) fn shifted(counter: u64, by: i64, what: &str) -> Result<u64, Fault> {
    counter.checked_add_signed(by).ok_or_else(|| Fault(format!("{what}: {counter} cannot change by {by}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::Rig;

    const CHUNK_BYTES: u32 = 1000;

    /// An extent with the same offset in the chunk as in the file, so that neighbours in one chunk are merged.
    fn extent(chunks: &[ChunkId], (chunk, start, len): (usize, u32, u32)) -> Extent {
        Extent { file_offset: start.into(), chunk: chunks[chunk], chunk_offset: start, len }
    }

    fn in_order(gaps: Vec<(usize, u32, u32)>) -> Vec<(usize, u32, u32)> {
        let mut end = 0;
        gaps.into_iter()
            .map(|(chunk, gap, len)| {
                let start = end + gap;
                end = start + len;
                (chunk, start, len)
            })
            .collect()
    }

    proptest! {
        #[test]
        fn many_at_once_are_written_as_one_after_the_other(
            old in prop::collection::vec((0usize..3, 0u32..200, 1u32..30), 0..60),
            new in prop::collection::vec((0usize..3, 0u32..12, 1u32..12), 1..20).prop_map(in_order),
        ) {
            let mut rig = Rig::new();
            let inode = rig.create(InodeId::ROOT, "a").inode;
            let chunks: Vec<ChunkId> = (0..3).map(|_| rig.allocate(1)[0]).collect();
            for chunk in &chunks {
                rig.commit(inode, vec![], *chunk, CHUNK_BYTES, false).unwrap();
            }
            for old in old {
                rig.commit(inode, vec![extent(&chunks, old)], chunks[old.0], CHUNK_BYTES, false).unwrap();
            }
            let attr = rig.attr(inode);
            let new: Vec<Extent> = new.into_iter().map(|new| extent(&chunks, new)).collect();
            let empty = attr.mapped_bytes == 0;
            let run = |write: &dyn Fn(&mut Usage, &mut Tx<'_>, FileSpan) -> i64| {
                let mut tx = Tx::open(&rig.state).unwrap();
                let mut usage = Usage::default();
                let grown = write(&mut usage, &mut tx, FileSpan { inode, size_bytes: attr.size_bytes });
                usage.settle(&mut tx).unwrap();
                (grown, tx.finish().unwrap().0)
            };
            let at_once = run(&|usage, tx, file| usage.write_all(tx, file, 3, &new, empty).unwrap());
            let one_by_one = run(&|usage, tx, mut file| {
                let mut grown = 0;
                for extent in &new {
                    grown += usage.write(tx, file, 3, extent, false).unwrap();
                    file.size_bytes = file.size_bytes.max(extent.file_end());
                }
                grown
            });
            prop_assert_eq!(at_once, one_by_one);
        }
    }
}
