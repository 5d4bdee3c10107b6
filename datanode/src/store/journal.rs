//! Recovers the records that a vanished writer has left in a journal.

use dfs_proto::journal_record::{FoundRecord, RecordReader};
use dfs_proto::limits::JOURNAL_RANGES_MAX;
use dfs_proto::msg::session_journal::{LeftRecords, PENDING_BYTES_MAX};
use dfs_proto::{ChunkId, Epoch};

use super::Store;
use super::chunk_file::{ChunkFile, ReadFault};
use super::error::StoreError;
use super::format::State;
use super::volume::Volume;

/// The journal records of a replica that accepts no more appends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredRecords {
    /// The records in order. They and their data are synced.
    pub records: Vec<FoundRecord>,
    /// Why the list may be incomplete.
    pub fault: Option<String>,
}

impl Store {
    /// Adds the encoded steps to the records that `end_journal` has found in a session's journal.
    pub(crate) fn read_records(
        &self,
        chunk: ChunkId,
        epoch: Epoch,
        left: RecoveredRecords,
    ) -> Result<LeftRecords, StoreError> {
        let (mut records, mut room) = (Vec::new(), PENDING_BYTES_MAX as u64);
        // The client waits until older records are applied before it writes more than this limit, so those are not
        // needed.
        for found in left.records.into_iter().rev() {
            let Some(rest) = room.checked_sub(found.record.bytes()) else { break };
            room = rest;
            let (mut steps, len) = (Vec::new(), found.record.bytes() as u32);
            let mut reader = self.reader(chunk, epoch, found.at, len)?;
            while let Some(batch) = reader.next_batch()? {
                for (frame, bytes) in batch.iter() {
                    if !frame.matches(chunk, &bytes) {
                        return Ok(LeftRecords { chunk, records: Vec::new(), is_whole: false });
                    }
                    steps.extend(bytes.iter().skip(found.at.saturating_sub(frame.offset) as usize));
                }
            }
            steps.truncate(len as usize);
            records.push((found, steps));
        }
        records.reverse();
        Ok(LeftRecords { chunk, records, is_whole: left.fault.is_none() })
    }

    /// Permanently ends the appends to an open chunk, syncs it, and returns the records whose file version is at least
    /// `version`.
    pub fn end_journal(&self, chunk: ChunkId, epoch: Epoch, version: u64) -> Result<RecoveredRecords, StoreError> {
        let _gate = self.gate(chunk);
        let writer = self.stop_writer(chunk);
        let replica = self.chunks.get(chunk).ok_or(StoreError::NotHere(chunk))?;
        // A replica with a later epoch has all the records too. It occurs when the namenodes were restored to an older
        // state, and count epochs from there.
        if replica.epoch < epoch {
            return Err(StoreError::StaleEpoch { chunk, here: replica.epoch, asked: epoch });
        }
        let volume = self.volume_of(&replica);
        match &writer {
            Some(open) => drop(self.sync_open(open)?),
            None => {
                let file = ChunkFile::open(&volume.chunk_path(chunk), chunk);
                self.sync(&volume, &file.map_err(StoreError::opening)?)?;
            }
        }
        let mut reader = self.reader(chunk, replica.epoch, 0, replica.whole)?;
        let (mut parser, mut records, mut ranges) = (RecordReader::default(), Vec::new(), 0);
        while let Some(batch) = reader.next_batch()? {
            for (frame, bytes) in batch.iter() {
                if !frame.matches(chunk, &bytes) {
                    let fault = Some(format!("checksum mismatch in the frame at byte {}", frame.offset));
                    return Ok(RecoveredRecords { records, fault });
                }
                parser.take(&bytes, &mut |found| {
                    // This allows one record beyond the writer's limit, because the last one may have had no effect.
                    if found.record.version >= version && ranges <= JOURNAL_RANGES_MAX {
                        ranges += found.record.ranges.len();
                        records.push(found);
                    }
                });
            }
        }
        let damaged = replica.state == State::Damaged && !replica.was_found_short();
        let fault =
            if damaged { Some("the replica is damaged".to_owned()) } else { cut_short(&volume, chunk, replica.whole) };
        Ok(RecoveredRecords { records, fault })
    }
}

/// Returns a reason if the replica may have lost synced bytes. After a restart, an open replica ends at the first frame
/// that fails its digest, so any synced bytes after that frame are gone.
fn cut_short(volume: &Volume, chunk: ChunkId, whole: u32) -> Option<String> {
    let file = ChunkFile::open(&volume.chunk_path(chunk), chunk);
    match file.map_err(ReadFault::from).and_then(|file| file.noted_synced()) {
        Ok(synced) if synced <= whole => None,
        Ok(synced) => Some(format!("{synced} bytes were synced, but only {whole} are intact")),
        Err(fault) => Some(format!("cannot determine the synced length: {fault}")),
    }
}
