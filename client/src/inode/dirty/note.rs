//! Journal records and the data that they make durable: see `namenode/CONSISTENCY.md`, section 4.1.

use bytes::Bytes;
use dfs_meta::state::extents::ExtentSet;
use dfs_proto::limits::{NOTE_RANGES_MAX, NOTED_RANGES_MAX};
use dfs_proto::{ChunkId, Extent};

use super::{Mark, Place, STREAM_MIN, UploadId, WriteState};

/// What an `fsync` of a file with a journal has to do.
#[derive(Debug)]
pub(crate) enum Noting {
    /// All that was written is in the journal.
    Nothing,
    /// These ranges, with their bytes, are to go there behind a note.
    Note {
        id: UploadId,
        /// File offset and length.
        ranges: Vec<(u64, u32)>,
        bytes: Vec<Bytes>,
    },
    /// It has to commit: there is too much for a note, or something else is on its way.
    Commit,
}

/// What notes say, and no commit has taken in: by the newest of them for each byte.
#[derive(Default, Debug)]
pub(crate) struct Promises {
    extents: ExtentSet,
    /// In all notes.
    ranges: usize,
    /// Everything up to here had been written when the oldest was made.
    pub(super) since: u64,
}

impl Promises {
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    pub fn clear(&mut self) {
        *self = Promises::default();
    }

    pub fn are_in(&self, chunk: ChunkId) -> bool {
        self.extents.iter().any(|extent| extent.chunk == chunk)
    }

    pub(super) fn are_older_than(&self, mark: Mark) -> bool {
        !self.is_empty() && self.since <= mark.0
    }

    /// Extents that a commit of `extents_max` has room for beside these, each of which may cut one in two. `None` if
    /// they do not fit.
    pub(super) fn room_beside(&self, extents_max: usize) -> Option<usize> {
        match self.extents.len() {
            0 => Some(extents_max),
            own => extents_max.checked_sub(own + 2).map(|room| room / 2),
        }
    }

    /// All of them, where no newer extent lies over them, and these.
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
    pub fn has_promises(&self) -> bool {
        !self.promises.is_empty()
    }

    /// Whether anything that was promised is not in the file.
    pub fn owes_promises(&self) -> bool {
        self.has_promises() || self.commit.as_ref().is_some_and(|commit| !commit.promises.is_empty())
    }

    /// Takes all that is to be synced into a note for the journal, if that is a chunk's worth of nothing else.
    pub fn begin_note(&mut self, journal: ChunkId) -> Noting {
        let noted = |place: Place| matches!(place, Place::Acked { chunk, .. } if chunk == journal);
        let settled = self.segments.values().all(|segment| segment.place == Place::Dirty || noted(segment.place));
        if !settled || self.commit.is_some() || self.noting.is_some() {
            return Noting::Commit;
        }
        let ranges: Vec<(u64, u64)> = self.dirty.iter().collect();
        let len: u64 = ranges.iter().map(|(start, end)| end - start).sum();
        if ranges.is_empty() {
            return Noting::Nothing;
        }
        if len >= STREAM_MIN || ranges.len() > NOTE_RANGES_MAX || self.promises.ranges + ranges.len() > NOTED_RANGES_MAX
        {
            return Noting::Commit;
        }
        self.next_upload += 1;
        let id = UploadId(self.next_upload);
        let bytes = ranges.iter().flat_map(|&(start, end)| self.send(id, start, end)).collect();
        let noted = ranges.iter().map(|&(start, end)| (start, (end - start) as u32)).collect();
        self.uploads.insert(id, ranges);
        self.noting = Some((id, self.mark()));
        self.note_sent_time();
        Noting::Note { id, ranges: noted, bytes }
    }

    /// Whether this note is on its way, and no commit has begun since it was made.
    pub fn is_noting(&self, id: UploadId) -> bool {
        self.noting.is_some_and(|(noting, _)| noting == id)
    }

    /// The note and its bytes, which begin at `at`, are synced on enough replicas of the journal. `false` if a commit has begun
    /// since it was made, which makes it void: then the bytes are due again.
    pub fn handle_noted(&mut self, id: UploadId, journal: ChunkId, at: u32) -> bool {
        let Some((_, mark)) = self.noting.take_if(|(noting, _)| *noting == id) else {
            self.handle_failure(id);
            return false;
        };
        let ranges = self.uploads.get(&id).cloned().unwrap_or_default();
        self.handle_ack(id, journal, at);
        if self.promises.is_empty() {
            self.promises.since = mark.0;
        }
        self.promises.ranges += ranges.len();
        let mut chunk_offset = at;
        for (start, end) in ranges {
            let len = (end - start) as u32;
            self.promises.extents.put(Extent { file_offset: start, chunk: journal, chunk_offset, len });
            chunk_offset += len;
        }
        true
    }

    /// The session is over, and the namenodes put into the file what was promised. Whether that is all that there was;
    /// otherwise bytes are lost.
    pub fn is_promised(&self) -> bool {
        let promises = self.commit.as_ref().map_or(&self.promises, |commit| &commit.promises);
        let journal = promises.extents.iter().next().map(|extent| extent.chunk);
        let promised = |place: Place| matches!(place, Place::Acked { chunk, .. } if Some(chunk) == journal);
        self.segments.values().all(|segment| promised(segment.place))
    }
}
