//! What a writer that is gone has left in a file's journal.

use dfs_proto::limits::NOTED_RANGES_MAX;
use dfs_proto::msg::session_journal::{LeftRecords, PENDING_BYTES_MAX};
use dfs_proto::note::{NoteReader, Noted};
use dfs_proto::{ChunkId, Epoch};

use super::Store;
use super::chunk_file::{ChunkFile, ReadFault};
use super::error::StoreError;
use super::format::State;
use super::volume::Volume;

/// The notes of a replica that takes no more appends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeftNotes {
    /// In order, synced with their bytes.
    pub notes: Vec<Noted>,
    /// Why there may have been more.
    pub fault: Option<String>,
}

impl Store {
    /// Adds the encoded steps to the notes that `end_journal` has found in a session's journal.
    pub(crate) fn read_records(
        &self,
        chunk: ChunkId,
        epoch: Epoch,
        left: LeftNotes,
    ) -> Result<LeftRecords, StoreError> {
        let (mut records, mut room) = (Vec::new(), PENDING_BYTES_MAX as u64);
        // The client has had the older ones applied before it wrote more than this.
        for noted in left.notes.into_iter().rev() {
            let Some(rest) = room.checked_sub(noted.note.bytes()) else { break };
            room = rest;
            let (mut steps, len) = (Vec::new(), noted.note.bytes() as u32);
            let mut reader = self.reader(chunk, epoch, noted.at, len)?;
            while let Some(batch) = reader.next_batch()? {
                for (frame, bytes) in batch.iter() {
                    if !frame.matches(chunk, &bytes) {
                        return Ok(LeftRecords { chunk, records: Vec::new(), is_whole: false });
                    }
                    steps.extend(bytes.iter().skip(noted.at.saturating_sub(frame.offset) as usize));
                }
            }
            steps.truncate(len as usize);
            records.push((noted, steps));
        }
        records.reverse();
        Ok(LeftRecords { chunk, records, is_whole: left.fault.is_none() })
    }

    /// Ends the appends to an open chunk for good, syncs what is there, and finds the notes that name at least this
    /// version of their file.
    pub fn end_journal(&self, chunk: ChunkId, epoch: Epoch, version: u64) -> Result<LeftNotes, StoreError> {
        let _gate = self.gate(chunk);
        let writer = self.stop_writer(chunk);
        let replica = self.chunks.get(chunk).ok_or(StoreError::NotHere(chunk))?;
        // A later one has all the notes too: namenodes that began anew from an older state count from there.
        if replica.epoch < epoch {
            return Err(StoreError::StaleEpoch { chunk, here: replica.epoch, asked: epoch });
        }
        let volume = self.volume_of(&replica);
        match &writer {
            Some(open) => drop(self.sync_open(open)?),
            None => {
                let file = ChunkFile::open(&volume.chunk_path(chunk), chunk);
                self.sync(&volume, &file.map_err(|source| StoreError::Io { what: "opening", source })?)?;
            }
        }
        let mut reader = self.reader(chunk, replica.epoch, 0, replica.whole)?;
        let (mut found, mut notes, mut ranges) = (NoteReader::default(), Vec::new(), 0);
        while let Some(batch) = reader.next_batch()? {
            for (frame, bytes) in batch.iter() {
                if !frame.matches(chunk, &bytes) {
                    let fault = Some(format!("checksum mismatch in the frame at byte {}", frame.offset));
                    return Ok(LeftNotes { notes, fault });
                }
                found.take(&bytes, &mut |noted| {
                    // One more than a writer may leave: the last may have come to nothing.
                    if noted.note.version >= version && ranges <= NOTED_RANGES_MAX {
                        ranges += noted.note.ranges.len();
                        notes.push(noted);
                    }
                });
            }
        }
        let damaged = replica.state == State::Damaged && !replica.was_found_short();
        let fault =
            if damaged { Some("the replica is damaged".to_owned()) } else { cut_short(&volume, chunk, replica.whole) };
        Ok(LeftNotes { notes, fault })
    }
}

/// After a restart an open replica ends at the first frame that does not match. What was synced behind that is gone: why
/// there may be such bytes.
fn cut_short(volume: &Volume, chunk: ChunkId, whole: u32) -> Option<String> {
    let file = ChunkFile::open(&volume.chunk_path(chunk), chunk);
    match file.map_err(ReadFault::from).and_then(|file| file.noted_synced()) {
        Ok(synced) if synced <= whole => None,
        Ok(synced) => Some(format!("{synced} bytes were synced, but only {whole} are intact")),
        Err(fault) => Some(format!("cannot determine the synced length: {fault}")),
    }
}
