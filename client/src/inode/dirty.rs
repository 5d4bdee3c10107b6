//! The states of a file's written data until it is committed. Does no I/O.
//!
//! A *segment* is a range of the file with uncommitted data. Segments never overlap: a write cuts its range out of
//! older segments, whatever their state. The order in which uploads are acknowledged or committed therefore does not
//! matter.
//!
//! ```text
//! write -> Dirty -> Uploading -> Acked -> (committing) -> gone: the namenode has it
//!            ^          |          |           |
//!            +--failure-+---lost---+           +-- refused: Acked again
//! ```
//! Acknowledged data is committed only after enough replicas have synced it. It stays in memory until then, so reads
//! can overlay it and the client can resend it if a chunk fails.
//!
//! If the file has a journal, `fsync` writes a record there, followed by the data. Once synced, that data is
//! *journaled*. The next commit includes all journaled data, even where newer writes cover it.

mod commit;
mod journal_record;

use std::collections::BTreeMap;

use bytes::Bytes;
use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::ranges::RangeSet;
use dfs_proto::{ChunkId, Extent, Timestamp};

pub(crate) use commit::Limits;
pub(crate) use journal_record::{JournalSync, JournaledWrites};

use crate::chunk::append::FRAME_CUT;

/// The largest upload in bytes. An upload is the unit that the client resends and that a lane queues.
pub(crate) const UPLOAD_MAX: u64 = 1 << 20;

/// A contiguous dirty range of this size is uploaded without waiting for a flush.
const RUN_MIN: u64 = 1 << 20;

/// Scattered dirty data of this size is uploaded without waiting for a flush. A program that writes this much is likely
/// to write more, and would otherwise wait for all of it at the end.
const SCATTERED_MIN: u64 = 1 << 20;

/// The number of separate dirty ranges from which data counts as scattered. With fewer, each may still grow into a long
/// run.
const PLACES_MIN: usize = 64;

/// Runs of at least this size go through a chain into the file's own chunk. Shorter runs go into the shared chunk.
pub(crate) const STREAM_MIN: u64 = 256 << 10;

/// The most runs in one upload. Each run needs its own frames, and a chunk holds a limited number of frames.
const RUNS_MAX: usize = 64;
const _: () = assert!(2 * RUNS_MAX + (STREAM_MIN / FRAME_CUT as u64) as usize <= CHUNK_FRAMES_MAX as usize / 2);

/// Small adjacent writes are copied into segments of up to this size.
const GATHER_MAX: usize = 64 << 10;

/// How often data that a flush waits for may be overwritten before the next write must wait for it to be stored.
const HEIRS_MAX: u32 = 64;

/// The leader can have the last journal record that was synced, or one of the few attempts after it.
const SENT_TIMES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct UploadId(pub u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    /// The file's own chunk, through a chain of datanodes.
    Stream,
    /// The client's shared chunk, by fan-out.
    Pack,
}

/// Bytes to append to some chunk, as one unit.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    pub id: UploadId,
    pub lane: Lane,
    /// Contiguous ranges of the file, each with its bytes in order.
    pub runs: Vec<Vec<Bytes>>,
}

/// Stands for all writes up to a point in time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Mark(u64);

#[derive(Default, Debug)]
pub(crate) struct WriteState {
    /// By file offset.
    segments: BTreeMap<u64, Segment>,
    /// The ranges whose segments are `Dirty`.
    dirty: RangeSet,
    /// The part of `dirty` that is to be uploaded now.
    due: RangeSet,
    /// Where the last upload ended, and where the round ends: see `next_due`.
    round: (u64, u64),
    /// The file ranges of each upload in flight, in the order in which they lie in the chunk.
    uploads: BTreeMap<UploadId, Vec<(u64, u64)>>,
    /// The commit in flight.
    commit: Option<Commit>,
    /// The sequence number of the latest write.
    sequence: u64,
    /// A caller may be waiting until the writes up to this sequence number are stored.
    awaited: u64,
    next_upload: u64,
    /// Where the last stream upload ended. A run that starts there also goes to the stream, however short it is.
    stream_end: Option<u64>,
    /// The writes up to the last close that has waited for them.
    closed_at: Option<Mark>,
    /// Bytes in all segments.
    bytes: u64,
    /// The part of `bytes` that is `Acked` and not being committed.
    acked_bytes: u64,
    /// When the last write happened.
    mtime: Option<Timestamp>,
    /// The journal record in flight. A commit that begins meanwhile makes the record void and clears this field.
    recording: Option<(UploadId, Mark)>,
    journaled: JournaledWrites,
    /// The write times in the latest journal records and commits since the last confirmed commit.
    sent_times: Vec<Timestamp>,
}

#[derive(Debug)]
struct Segment {
    data: Data,
    /// The sequence number of the segment's oldest write, or of a write that it replaced while a caller waited for that
    /// write.
    sequence: u64,
    /// How often a write that a caller waited for was replaced here.
    heirs: u32,
    /// Sequence number of the oldest uncommitted write to this range, including writes that it replaced.
    first_write: u64,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Dirty,
    Uploading(UploadId),
    Acked {
        chunk: ChunkId,
        /// Offset in the chunk.
        at: u32,
        committing: bool,
    },
}

#[derive(Debug)]
struct Commit {
    /// The extents as they were sent. A write may since have cut the segments that they came from.
    extents: Vec<Extent>,
    /// The sequence number of the oldest write in `extents`.
    oldest: u64,
    journaled: JournaledWrites,
    /// The buffer was emptied after the commit began, so a refusal brings nothing back.
    is_discarded: bool,
}

#[derive(Debug)]
enum Data {
    Shared(Bytes),
    /// Small adjacent writes that are being merged.
    Growing(Vec<u8>),
}

impl WriteState {
    /// Buffers a write. Returns how many bytes of older segments it replaced.
    pub fn write(&mut self, offset: u64, bytes: Bytes, now: Timestamp) -> u64 {
        if bytes.is_empty() {
            return 0;
        }
        let end = offset + bytes.len() as u64;
        let heir_of = self.awaited_in(offset, end);
        let first_write = self.first_write_in(offset, end).unwrap_or(self.sequence + 1);
        let replaced = self.cut(offset, end);
        self.sequence += 1;
        self.mtime = Some(now);
        self.bytes += bytes.len() as u64;
        if let Some((sequence, heirs)) = heir_of {
            let heir =
                Segment { data: Data::Shared(bytes), sequence, heirs: heirs + 1, first_write, place: Place::Dirty };
            self.segments.insert(offset, heir);
            self.due.insert(offset, end);
        } else if !self.gather(offset, &bytes, first_write) {
            let new = Segment {
                data: Data::Shared(bytes),
                sequence: self.sequence,
                heirs: 0,
                first_write,
                place: Place::Dirty,
            };
            self.segments.insert(offset, new);
        }
        self.dirty.insert(offset, end);
        if let Some((start, end)) = self.dirty.containing(offset).filter(|(start, end)| end - start >= RUN_MIN) {
            self.due.insert(start, end);
        }
        // An overwrite does not start an upload, or data that is rewritten repeatedly would be sent each time.
        let is_scattered = replaced == 0 && self.dirty.len() >= PLACES_MIN;
        if is_scattered && self.dirty.bytes() - self.due.bytes() >= SCATTERED_MIN {
            self.make_all_due();
        }
        replaced
    }

    /// Drops all data from offset `size` on, and returns the number of bytes dropped. A commit in flight still takes
    /// effect, so the caller waits for it before it truncates the file at the leader.
    pub fn truncate(&mut self, size: u64) -> u64 {
        self.cut(size, u64::MAX)
    }

    /// Drops a write of one byte, if it is unchanged and unsent and no flush waits for it. Returns the number of bytes
    /// dropped.
    pub fn retract_byte(&mut self, offset: u64, write: Mark) -> u64 {
        let is_that_write = |segment: &Segment| {
            (segment.len(), segment.place, segment.sequence, segment.first_write) == (1, Place::Dirty, write.0, write.0)
        };
        let retracts = write.0 > self.awaited && self.segments.get(&offset).is_some_and(is_that_write);
        if retracts { self.cut(offset, offset + 1) } else { 0 }
    }

    /// Drops all data, and returns the number of bytes dropped.
    pub fn discard(&mut self) -> u64 {
        self.uploads.clear();
        self.stream_end = None;
        self.recording = None;
        self.journaled.clear();
        self.commit.iter_mut().for_each(|commit| commit.is_discarded = true);
        self.cut(0, u64::MAX)
    }

    /// Makes all dirty data due for upload, for a caller that may wait for it. `is_done` reports when it is committed.
    pub fn force(&mut self) -> Mark {
        self.awaited = self.sequence;
        self.make_all_due()
    }

    /// As `force`, but the caller stores the data by other means than an upload.
    pub fn await_all(&mut self) -> Mark {
        self.awaited = self.sequence;
        self.mark()
    }

    /// As `force`, but no caller waits, so data that is overwritten before its upload need not be stored.
    pub fn make_all_due(&mut self) -> Mark {
        for (start, end) in self.dirty.iter() {
            self.due.insert(start, end);
        }
        self.mark()
    }

    /// Examines the writes in `[start, end)` that a caller may wait for and that are not in the commit in flight.
    /// Returns the oldest sequence number and the highest overwrite count among them. The caller must also wait for a
    /// write that replaces them, or its flush would succeed with neither write stored.
    fn awaited_in(&self, start: u64, end: u64) -> Option<(u64, u32)> {
        let found = self.awaited_segments(start, end).map(|(_, segment)| (segment.sequence, segment.heirs));
        found.reduce(|(oldest, most), (sequence, heirs)| (oldest.min(sequence), most.max(heirs)))
    }

    fn awaited_segments(&self, start: u64, end: u64) -> impl Iterator<Item = (u64, &Segment)> {
        let first = self.segments.range(..=start).next_back().map_or(start, |(&first, _)| first);
        let is_awaited = |segment: &Segment| {
            segment.sequence <= self.awaited && !matches!(segment.place, Place::Acked { committing: true, .. })
        };
        let overlapping = self.segments.range(first..end).filter(move |(at, segment)| **at + segment.len() > start);
        overlapping.map(|(at, segment)| (*at, segment)).filter(move |(_, segment)| is_awaited(segment))
    }

    /// Whether a write to `[start, end)` must first wait for the data there to be stored. That is so if a flush waits
    /// only for overwritten data, and this range has been overwritten so often that the flush might never end. Restarts
    /// the count if it returns `true`.
    pub fn has_to_let_through(&mut self, start: u64, end: u64) -> bool {
        let crowded = |(at, segment): (u64, &Segment)| (segment.heirs >= HEIRS_MAX).then_some(at);
        let crowded: Vec<u64> = self.awaited_segments(start, end).filter_map(crowded).collect();
        if crowded.is_empty() || !self.is_uploaded(Mark(self.awaited)) {
            return false;
        }
        for at in &crowded {
            self.segments.get_mut(at).into_iter().for_each(|segment| segment.heirs = 1);
        }
        true
    }

    /// A mark for all writes so far.
    pub fn mark(&self) -> Mark {
        Mark(self.sequence)
    }

    /// Whether all writes up to the mark have left the buffer and are in no pending commit or journal record.
    pub fn is_done(&self, mark: Mark) -> bool {
        !self.segments.values().any(|segment| segment.sequence <= mark.0)
            && self.commit.as_ref().is_none_or(|commit| commit.oldest > mark.0)
            && !self.journaled.are_older_than(mark)
    }

    /// Whether all writes up to the mark are on datanodes, committed or not. Data that was overwritten since does not
    /// count: if many ranges are overwritten constantly, the wait would never end, whereas each commit reduces that
    /// data.
    pub fn is_uploaded(&self, mark: Mark) -> bool {
        !self.unsent(mark).any(|segment| segment.heirs == 0)
    }

    /// How many bytes written up to the mark are not on a datanode yet.
    pub fn unsent_bytes(&self, mark: Mark) -> u64 {
        self.unsent(mark).map(Segment::len).sum()
    }

    fn unsent(&self, mark: Mark) -> impl Iterator<Item = &Segment> {
        let is_unsent =
            move |segment: &&Segment| segment.sequence <= mark.0 && !matches!(segment.place, Place::Acked { .. });
        // Uploads go in file order, so the unsent segments are probably near the end.
        self.segments.values().rev().filter(is_unsent)
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.commit.is_none() && self.journaled.is_empty()
    }

    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// All uncommitted bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn acked_bytes(&self) -> u64 {
        self.acked_bytes
    }

    /// Whether there is anything that a commit could take.
    pub fn has_committable(&self) -> bool {
        self.acked_bytes > 0 || self.has_journaled_writes()
    }

    /// Where the last uncommitted byte ends; 0 if there is none.
    pub fn end(&self) -> u64 {
        self.segments.last_key_value().map_or(0, |(start, segment)| start + segment.len())
    }

    /// Sets the mtime that the next commit gives the file; `None` leaves the mtime unchanged. Returns the previous
    /// value.
    pub fn replace_mtime(&mut self, mtime: Option<Timestamp>) -> Option<Timestamp> {
        std::mem::replace(&mut self.mtime, mtime)
    }

    /// When the last uncommitted byte was written.
    pub fn mtime(&self) -> Option<Timestamp> {
        self.mtime.filter(|_| !self.segments.is_empty())
    }

    /// The ranges of uncommitted bytes within `[start, end)`, in order. Adjacent ranges are not merged.
    pub fn ranges(&self, start: u64, end: u64) -> Vec<(u64, u64)> {
        let first = self.segments.range(..=start).next_back().map_or(start, |(&first, _)| first);
        let found = self.segments.range(first..end.max(first));
        found
            .map(|(&offset, segment)| (start.max(offset), end.min(offset + segment.len())))
            .filter(|(from, to)| from < to)
            .collect()
    }

    /// The uncommitted bytes in `[start, end)`, by file offset.
    pub fn overlay(&self, start: u64, end: u64) -> Vec<(u64, Bytes)> {
        let first = self.segments.range(..=start).next_back().map_or(start, |(&first, _)| first);
        self.segments
            .range(first..end.max(first))
            .filter_map(|(&offset, segment)| {
                let from = start.max(offset);
                let to = end.min(offset + segment.len());
                (from < to).then(|| (from, segment.data.slice((from - offset) as usize, (to - offset) as usize)))
            })
            .collect()
    }

    /// The offsets of the segments that the leader may have: those in the commit in flight, and those in the journal.
    pub fn in_doubt(&self) -> Vec<u64> {
        let is_in_doubt = |place: Place| match place {
            Place::Acked { chunk, committing, .. } => committing || self.journaled.are_in(chunk),
            Place::Dirty | Place::Uploading(_) => false,
        };
        self.segments.iter().filter(|(_, segment)| is_in_doubt(segment.place)).map(|(offset, _)| *offset).collect()
    }

    /// The mtimes that the file can have from a commit without a reply, or from its journal. Unlike `in_doubt`, they outlast
    /// newer writes.
    pub fn sent_times(&self) -> &[Timestamp] {
        &self.sent_times
    }

    fn record_sent_time(&mut self) {
        let Some(time) = self.mtime().filter(|time| self.sent_times.last() != Some(time)) else { return };
        if self.sent_times.len() == SENT_TIMES_MAX {
            self.sent_times.remove(0);
        }
        self.sent_times.push(time);
    }

    /// The next upload that is due, if any. Short runs are combined up to the size of a long run, because the fixed
    /// cost of an upload exceeds the cost of a page.
    pub fn next_upload(&mut self) -> Option<Upload> {
        let (start, end, lane) = self.next_run()?;
        self.next_upload += 1;
        let id = UploadId(self.next_upload);
        let mut ranges = vec![(start, end)];
        let mut runs = vec![self.send(id, start, end)];
        if lane == Lane::Stream {
            self.stream_end = Some(end);
        } else {
            let mut bytes = end - start;
            while let Some((start, end, Lane::Pack)) = self.next_run()
                && bytes + (end - start) <= STREAM_MIN
                && runs.len() < RUNS_MAX
            {
                bytes += end - start;
                ranges.push((start, end));
                runs.push(self.send(id, start, end));
            }
        }
        self.uploads.insert(id, ranges);
        Some(Upload { id, lane, runs })
    }

    /// The next range that is due. The client sweeps the file in rounds, by offset. A range that becomes due behind the
    /// current position waits for the next round, so constantly rewritten data cannot starve the rest.
    fn next_due(&mut self) -> Option<(u64, u64)> {
        let (at, round_end) = self.round;
        let next = self.due.next_from(at).filter(|(start, _)| *start < round_end);
        if next.is_none() {
            self.round = (self.due.first()?.0, self.due.last()?.1);
        }
        next.or_else(|| self.due.first())
    }

    /// The next run that is due, and its lane.
    fn next_run(&mut self) -> Option<(u64, u64, Lane)> {
        let (start, due_end) = self.next_due()?;
        let end = due_end.min(start + UPLOAD_MAX);
        // Due data is always dirty, so this finds a run. The run may extend beyond the due range.
        let run_end = self.dirty.containing(start).map_or(end, |(_, end)| end);
        let joins = self.stream_end == Some(start);
        let stream_min = if self.closed_at == Some(self.mark()) { RUN_MIN } else { STREAM_MIN };
        let lane = if joins || run_end - start >= stream_min { Lane::Stream } else { Lane::Pack };
        Some((start, end, lane))
    }

    /// Assigns the dirty range `[start, end)` to an upload.
    fn send(&mut self, id: UploadId, start: u64, end: u64) -> Vec<Bytes> {
        self.split(start);
        self.split(end);
        self.dirty.remove(start, end);
        self.due.remove(start, end);
        self.round.0 = end;
        let segments = self.segments.range_mut(start..end).map(|(_, segment)| segment);
        segments
            .map(|segment| {
                segment.place = Place::Uploading(id);
                segment.data.share()
            })
            .collect()
    }

    /// Records that an upload is on every live replica of `chunk`, from chunk offset `at`.
    pub fn handle_ack(&mut self, id: UploadId, chunk: ChunkId, mut at: u32) {
        for (start, end) in self.uploads.remove(&id).unwrap_or_default() {
            for (offset, segment) in self.segments.range_mut(start..end) {
                if segment.place == Place::Uploading(id) {
                    segment.place = Place::Acked { chunk, at: at + (offset - start) as u32, committing: false };
                    self.acked_bytes += segment.len();
                }
            }
            at += (end - start) as u32;
        }
    }

    /// Makes the data of a failed upload due again.
    pub fn handle_failure(&mut self, id: UploadId) {
        self.recording.take_if(|(recording, _)| *recording == id);
        for (start, end) in self.uploads.remove(&id).unwrap_or_default() {
            self.make_due(start, end, |place| place == Place::Uploading(id));
        }
    }

    /// Handles a chunk that has too few replicas left: the data acknowledged there becomes due again. Data in the
    /// commit in flight stays, as if the datanodes had died a moment later. Journaled data also stays, and is committed
    /// with the replicas that it had.
    pub fn handle_lost(&mut self, chunk: ChunkId) {
        if !self.journaled.are_in(chunk) {
            self.handle_taken(chunk);
        }
    }

    /// Handles a chunk that this session no longer owns, so that no data in it can be committed.
    pub fn handle_taken(&mut self, chunk: ChunkId) {
        if self.journaled.are_in(chunk) {
            self.journaled.clear();
        }
        self.make_due(
            0,
            u64::MAX,
            |place| matches!(place, Place::Acked { chunk: c, committing: false, .. } if c == chunk),
        );
    }

    /// A close waits for these writes. Unless the file has begun a chunk of its own, they share the pack, because a new chunk
    /// would cost that close two more commits.
    pub fn handle_closing(&mut self) {
        self.closed_at = Some(self.mark());
    }

    /// Records that the file's own chunk is closed, so the next run need not continue it.
    pub fn handle_stream_closed(&mut self) {
        self.stream_end = None;
    }

    /// Whether data that was acknowledged in `chunk` waits for a commit.
    pub fn waits_on(&self, chunk: ChunkId) -> bool {
        let waits =
            |segment: &Segment| matches!(segment.place, Place::Acked { chunk: c, committing: false, .. } if c == chunk);
        self.journaled.are_in(chunk) || self.acked_bytes > 0 && self.segments.values().any(waits)
    }

    /// Appends to the segment that ends at `offset`, if both are small.
    fn gather(&mut self, offset: u64, bytes: &Bytes, first_write: u64) -> bool {
        if bytes.len() >= GATHER_MAX {
            return false;
        }
        let Some((&start, last)) = self.segments.range_mut(..offset).next_back() else { return false };
        if start + last.len() != offset || last.place != Place::Dirty || last.data.len() + bytes.len() > GATHER_MAX {
            return false;
        }
        // A caller that waits for that segment must not wait for the new bytes, which may stay buffered for a while.
        if last.sequence <= self.awaited {
            return false;
        }
        last.data.extend(bytes);
        last.first_write = last.first_write.min(first_write);
        true
    }

    /// Removes `[start, end)` from the segments, and returns the number of bytes removed.
    fn cut(&mut self, start: u64, end: u64) -> u64 {
        self.split(start);
        self.split(end);
        let covered: Vec<u64> = self.segments.range(start..end).map(|(&offset, _)| offset).collect();
        let mut removed = 0;
        for offset in covered {
            let Some(segment) = self.segments.remove(&offset) else { continue };
            removed += segment.len();
            if matches!(segment.place, Place::Acked { committing: false, .. }) {
                self.acked_bytes -= segment.len();
            }
        }
        self.dirty.remove(start, end);
        self.due.remove(start, end);
        self.bytes -= removed;
        removed
    }

    /// Splits the segment that spans offset `at`, if there is one.
    fn split(&mut self, at: u64) {
        let Some((&start, segment)) = self.segments.range_mut(..at).next_back() else { return };
        if start + segment.len() <= at {
            return;
        }
        let head = (at - start) as usize;
        let mut bytes = segment.data.share();
        let tail = bytes.split_off(head);
        segment.data = Data::Shared(bytes);
        let place = match segment.place {
            Place::Acked { chunk, at, committing } => Place::Acked { chunk, at: at + head as u32, committing },
            // An upload records its own file ranges, so its place needs no adjustment.
            place @ (Place::Dirty | Place::Uploading(_)) => place,
        };
        let tail = Segment { data: Data::Shared(tail), place, ..*segment };
        self.segments.insert(at, tail);
    }

    fn make_due(&mut self, start: u64, end: u64, which: impl Fn(Place) -> bool) {
        for (&offset, segment) in self.segments.range_mut(start..end) {
            if !which(segment.place) {
                continue;
            }
            let len = segment.len();
            if matches!(segment.place, Place::Acked { committing: false, .. }) {
                self.acked_bytes -= len;
            }
            segment.place = Place::Dirty;
            self.dirty.insert(offset, offset + len);
            self.due.insert(offset, offset + len);
        }
    }
}

impl Segment {
    fn len(&self) -> u64 {
        self.data.len() as u64
    }
}

impl Data {
    fn len(&self) -> usize {
        match self {
            Data::Shared(bytes) => bytes.len(),
            Data::Growing(bytes) => bytes.len(),
        }
    }

    /// Freezes the data and returns a shared reference to it.
    fn share(&mut self) -> Bytes {
        match self {
            Data::Shared(bytes) => bytes.clone(),
            Data::Growing(bytes) => {
                let shared = Bytes::from(std::mem::take(bytes));
                *self = Data::Shared(shared.clone());
                shared
            }
        }
    }

    fn slice(&self, from: usize, to: usize) -> Bytes {
        match self {
            Data::Shared(bytes) => bytes.slice(from..to),
            Data::Growing(bytes) => Bytes::copy_from_slice(&bytes[from..to]),
        }
    }

    fn extend(&mut self, more: &[u8]) {
        if let Data::Shared(bytes) = self {
            *self = Data::Growing(bytes.to_vec());
        }
        if let Data::Growing(bytes) = self {
            bytes.extend_from_slice(more);
        }
    }
}

#[cfg(test)]
mod tests;
