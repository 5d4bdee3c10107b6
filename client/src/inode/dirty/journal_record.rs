//! Journal records and the data that they make durable: see `namenode/CONSISTENCY.md`, section 4.1.

use bytes::Bytes;
use dfs_meta::state::extents::ExtentSet;
use dfs_proto::limits::{JOURNAL_RANGES_MAX, RECORD_RANGES_MAX};
use dfs_proto::{ChunkId, Extent};

use super::{Mark, Place, STREAM_MIN, UploadId, WriteState};

/// What an `fsync` of a file with a journal has to do.
#[derive(Debug)]
pub(crate) enum JournalSync {
    /// All written data is already in the journal.
    Nothing,
    /// The caller must write a record to the journal, followed by the bytes of these ranges.
    Record {
        id: UploadId,
        /// File offset and length.
        ranges: Vec<(u64, u32)>,
        bytes: Vec<Bytes>,
    },
    /// The caller must commit, because the data is too large for a record or another write to the cluster is in
    /// progress.
    Commit,
}

/// The journaled extents that no commit has included yet. For each byte, the newest record counts.
#[derive(Default, Debug)]
pub(crate) struct JournaledWrites {
    extents: ExtentSet,
    /// The number of ranges in all records.
    ranges: usize,
    /// The sequence number of the latest write when the oldest record was made.
    pub(super) since: u64,
}

impl JournaledWrites {
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    pub fn clear(&mut self) {
        *self = JournaledWrites::default();
    }

    pub fn are_in(&self, chunk: ChunkId) -> bool {
        self.extents.iter().any(|extent| extent.chunk == chunk)
    }

    pub(super) fn are_older_than(&self, mark: Mark) -> bool {
        !self.is_empty() && self.since <= mark.0
    }

    /// How many other extents fit in a commit of `extents_max` extents, given that each may split a journaled extent in
    /// two. `None` if the journaled extents do not fit.
    pub(super) fn room_beside(&self, extents_max: usize) -> Option<usize> {
        match self.extents.len() {
            0 => Some(extents_max),
            own => extents_max.checked_sub(own + 2).map(|room| room / 2),
        }
    }

    /// The journaled extents with `newer` laid over them.
    pub(super) fn under(&self, newer: Vec<Extent>) -> Vec<Extent> {
        if self.is_empty() {
            return newer;
        }
        let mut all = self.extents.clone();
        newer.into_iter().for_each(|extent| all.put(extent));
        all.iter().copied().collect()
    }
}

impl WriteState {
    pub fn has_journaled_writes(&self) -> bool {
        !self.journaled.is_empty()
    }

    /// Whether any journaled data is not committed yet.
    pub fn owes_journaled_writes(&self) -> bool {
        self.has_journaled_writes() || self.commit.as_ref().is_some_and(|commit| !commit.journaled.is_empty())
    }

    /// Starts a journal record of all dirty data, if it is small enough and all other uncommitted data is already in
    /// this journal.
    pub fn begin_record(&mut self, journal: ChunkId) -> JournalSync {
        let is_recorded = |place: Place| matches!(place, Place::Acked { chunk, .. } if chunk == journal);
        let settled = self.segments.values().all(|segment| segment.place == Place::Dirty || is_recorded(segment.place));
        if !settled || self.commit.is_some() || self.recording.is_some() {
            return JournalSync::Commit;
        }
        let ranges: Vec<(u64, u64)> = self.dirty.iter().collect();
        let len: u64 = ranges.iter().map(|(start, end)| end - start).sum();
        if ranges.is_empty() {
            return JournalSync::Nothing;
        }
        if len >= STREAM_MIN
            || ranges.len() > RECORD_RANGES_MAX
            || self.journaled.ranges + ranges.len() > JOURNAL_RANGES_MAX
        {
            return JournalSync::Commit;
        }
        self.next_upload += 1;
        let id = UploadId(self.next_upload);
        let bytes = ranges.iter().flat_map(|&(start, end)| self.send(id, start, end)).collect();
        let recorded = ranges.iter().map(|&(start, end)| (start, (end - start) as u32)).collect();
        self.uploads.insert(id, ranges);
        self.recording = Some((id, self.mark()));
        self.record_sent_time();
        JournalSync::Record { id, ranges: recorded, bytes }
    }

    /// Whether this record is in flight, and no commit has begun since it was made.
    pub fn is_recording(&self, id: UploadId) -> bool {
        self.recording.is_some_and(|(recording, _)| recording == id)
    }

    /// Records that enough replicas of the journal have synced the record and its data, which begins at `at`. Returns
    /// `false` if a commit has begun since the record was made. The record is then void, and its data is due again.
    pub fn handle_recorded(&mut self, id: UploadId, journal: ChunkId, at: u32) -> bool {
        let Some((_, mark)) = self.recording.take_if(|(recording, _)| *recording == id) else {
            self.handle_failure(id);
            return false;
        };
        let ranges = self.uploads.get(&id).cloned().unwrap_or_default();
        self.handle_ack(id, journal, at);
        if self.journaled.is_empty() {
            self.journaled.since = mark.0;
        }
        self.journaled.ranges += ranges.len();
        let mut chunk_offset = at;
        for (start, end) in ranges {
            let len = (end - start) as u32;
            self.journaled.extents.put(Extent { file_offset: start, chunk: journal, chunk_offset, len });
            chunk_offset += len;
        }
        true
    }

    /// Whether all uncommitted data is journaled. When a session ends, the namenodes replay the journal into the file,
    /// and any other data is lost.
    pub fn is_all_journaled(&self) -> bool {
        let journaled = self.commit.as_ref().map_or(&self.journaled, |commit| &commit.journaled);
        let journal = journaled.extents.iter().next().map(|extent| extent.chunk);
        let is_in_journal = |place: Place| matches!(place, Place::Acked { chunk, .. } if Some(chunk) == journal);
        self.segments.values().all(|segment| is_in_journal(segment.place))
    }
}
