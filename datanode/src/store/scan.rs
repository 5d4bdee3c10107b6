//! The scan at the start, which fills the replica table from each volume's index and from the chunk files that the
//! index lacks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, Epoch};
use tracing::{error, info, warn};

use super::chunk_file::ChunkFile;
use super::error::{StoreError, is_shortage};
use super::format::{Header, State};
use super::index::Record;
use super::recover::Walk;
use super::volume::Volume;
use super::{Form, Replica, Store};

/// Indexed replicas of each volume that are checked before the datanode serves: about a second on a spinning disk.
pub const CHECKED_AT_START: usize = 64;

/// While the process is out of file descriptors, the scan tries a file this often, with this pause.
const SHORTAGE_ATTEMPTS: u32 = 100;
const SHORTAGE_PAUSE: Duration = Duration::from_millis(100);

impl Store {
    /// Reads all volumes, each on a thread of its own. Replicas can be read as soon as they are found.
    pub fn scan(&self) {
        std::thread::scope(|threads| {
            for volume in self.working_volumes() {
                threads.spawn(move || self.scan_volume(&volume));
            }
        });
        self.scanned.store(true, Ordering::Release);
    }

    /// Reads one volume into the table.
    pub(super) fn scan_volume(&self, volume: &Arc<Volume>) {
        self.record_mount_point(volume);
        let mut files = match volume.chunk_files() {
            Ok(files) => files,
            Err(error) => {
                // An incomplete listing must not be mistaken for a volume with fewer replicas.
                self.fail_volume(volume, format!("cannot list its chunk files: {error}"));
                return;
            }
        };
        // Duplicates are read in full, so they come after the replicas that this datanode lacks.
        files.sort_by_cached_key(|(chunk, _)| self.chunks.get(*chunk).is_some());
        let adopted_s = super::adopt::adopted_s(volume.path());
        let records = volume.index.load();
        let record_of = |chunk: &ChunkId, inode: &u64| records.get(chunk).filter(|record| record.inode == *inode);
        let indexed = files.iter().filter(|(chunk, inode)| record_of(chunk, inode).is_some()).count();
        info!(volume = %volume.path().display(), chunks = files.len(), indexed, "scanning volume");
        let mut checks = 0..CHECKED_AT_START;
        for (chunk, inode) in &files {
            let record = record_of(chunk, inode);
            let _gate = self.gate(*chunk);
            let other = self.check_locked(*chunk).unwrap_or_else(|_| self.chunks.get(*chunk));
            // A volume that is added at run time may receive this very file while it is scanned.
            if other.is_some_and(|other| other.volume == volume.number) {
                continue;
            }
            let mut found = match record {
                Some(record) if other.is_none() && checks.next().is_none() => indexed_replica(volume, record),
                _ => self.examine_patiently(volume, *chunk, *inode),
            };
            if Some(found.verified_s) <= adopted_s {
                found.verified_s = 0;
            }
            if self.enter(*chunk, found, other) {
                self.correct_index(volume, *chunk, record.copied(), &found);
            }
        }
        // The leader trusts the free space of a scanned volume, which includes the trash. Maintenance repeats a failed listing.
        drop(volume.trash.list_once());
        volume.index.scanned(files.len() as u64);
        volume.set_scanned();
        // If the volume failed during the scan, the replicas that were found afterwards are lost too.
        if volume.check().is_err() {
            self.chunks.lose_volume(volume.number);
        }
    }

    /// Puts a replica into the table, unless `other`, on another volume, is better. The caller holds the gate.
    fn enter(&self, chunk: ChunkId, found: Replica, other: Option<Replica>) -> bool {
        let Some(other) = other else {
            self.chunks.put(chunk, found);
            return true;
        };
        self.choose(chunk, found, other)
    }

    /// Looks up a replica. If it is known only from the index, compares it with its file first.
    pub fn check(&self, chunk: ChunkId) -> Result<Option<Replica>, StoreError> {
        match self.chunks.get(chunk) {
            Some(replica) if replica.unchecked => {
                let _gate = self.gate(chunk);
                self.check_locked(chunk)
            }
            other => Ok(other),
        }
    }

    /// As `check`, for a caller that holds the gate.
    pub(super) fn check_locked(&self, chunk: ChunkId) -> Result<Option<Replica>, StoreError> {
        self.assert_gated(chunk);
        let indexed = match self.chunks.get(chunk) {
            Some(replica) if replica.unchecked => replica,
            other => return Ok(other),
        };
        let volume = self.volume_of(&indexed);
        let pending = volume.watch.begin_read()?;
        let found = self.examine(&volume, chunk, indexed.inode).map_err(StoreError::opening)?;
        drop(pending);
        let checked = self.chunks.update(chunk, |replica| {
            *replica = Replica {
                verified_s: found.verified_s.min(replica.verified_s),
                lost: replica.lost,
                form: replica.form.updated(found.form),
                ..found
            };
        });
        self.correct_index(&volume, chunk, indexed.record(), &found);
        Ok(checked)
    }

    /// Makes the index agree with what was found in a file.
    fn correct_index(&self, volume: &Volume, chunk: ChunkId, recorded: Option<Record>, found: &Replica) {
        let header = |record: Record| (record.epoch, record.frames, record.len);
        if recorded.map(header) == found.record().map(header) {
            return;
        }
        match found.record() {
            Some(_) => self.index(chunk, found),
            None => {
                if let Err(error) = self.write(volume, || volume.index.withdraw(chunk)) {
                    warn!(%chunk, %error, "cannot update the replica index");
                }
            }
        }
    }

    /// Adds a sealed replica to its volume's index. The caller holds the gate and has updated the table.
    pub(super) fn index(&self, chunk: ChunkId, replica: &Replica) {
        let volume = self.volume_of(replica);
        if let Some(record) = replica.record().filter(|_| volume.check().is_ok()) {
            // Without the record, the next start opens the file.
            let _pending = volume.watch.begin();
            let _ = volume.index.append(chunk, record);
        }
    }

    /// Durably removes a replica from the index, before its header changes. The caller holds the gate.
    pub(super) fn unindex(&self, chunk: ChunkId) -> Result<(), StoreError> {
        let Some(indexed) = self.chunks.get(chunk).filter(|replica| replica.inode != 0) else { return Ok(()) };
        // The table first, so that a concurrent rewrite of the index does not restore the record.
        self.chunks.update(chunk, |replica| replica.inode = 0);
        let volume = self.volume_of(&indexed);
        self.write(&volume, || volume.index.withdraw(chunk)).inspect_err(|_| {
            self.chunks.update(chunk, |replica| replica.inode = indexed.inode);
        })
    }

    /// Rewrites a volume's index if most of its records are superseded.
    pub(super) fn compact_index(&self, volume: &Volume) -> io::Result<()> {
        let _pending = volume.watch.begin();
        volume.index.compact(|| {
            let replicas = self.chunks.on_volume(volume.number).into_iter();
            replicas.filter_map(|(chunk, replica)| Some((chunk, replica.record()?))).collect()
        })
    }

    fn examine_patiently(&self, volume: &Volume, chunk: ChunkId, inode: u64) -> Replica {
        for _ in 0..SHORTAGE_ATTEMPTS {
            let pending = volume.watch.begin();
            let examined = self.examine(volume, chunk, inode);
            drop(pending);
            match examined {
                Ok(replica) => return replica,
                Err(_) => std::thread::sleep(SHORTAGE_PAUSE),
            }
        }
        error!(%chunk, "cannot open the chunk file: too many open files");
        unreadable_replica(volume)
    }

    /// Determines the state of one chunk file. Fails only if the process is out of file descriptors.
    fn examine(&self, volume: &Volume, chunk: ChunkId, inode: u64) -> io::Result<Replica> {
        #[cfg(test)]
        self.faults.examined.fetch_add(1, Ordering::Relaxed);
        let blank = unreadable_replica(volume);
        let path = volume.chunk_path(chunk);
        let opened = ChunkFile::open(&path, chunk).and_then(|file| Ok((file.read_header()?, file)));
        let (header, file) = match opened {
            Ok((Ok(header), file)) if (header.cluster, header.chunk) == (self.cluster, chunk) => (header, file),
            Ok((Ok(header), _)) => {
                error!(
                    %chunk, found = %header.chunk, cluster = %header.cluster,
                    "the chunk file belongs to another chunk or cluster"
                );
                return Ok(blank);
            }
            Ok((Err(fault), _)) => {
                warn!(%chunk, path = %path.display(), %fault, "invalid chunk file");
                return Ok(blank);
            }
            Err(error) if is_shortage(&error) => return Err(error),
            Err(error) => {
                error!(%chunk, path = %path.display(), %error, "cannot read the chunk file");
                return Ok(blank);
            }
        };
        let verified_s =
            file.verified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map_or(0, |d| d.as_secs());
        let Header { epoch, state, frames, len, whole, .. } = header;
        let blank = Replica { form: Form::of(file.layout()), ..blank };
        Ok(match state {
            State::Open => self.examine_open(volume, chunk, &file, Replica { epoch, verified_s, ..blank }),
            State::Sealed => {
                let sealed = Replica { epoch, state, frames, len, whole: len, verified_s, inode, ..blank };
                self.examine_sealed(chunk, &file, sealed)
            }
            State::Damaged => Replica { epoch, state, frames, len, whole, verified_s, ..blank },
        })
    }

    /// An open replica consists of its intact frames. The file is not truncated until the seal order arrives.
    fn examine_open(&self, volume: &Volume, chunk: ChunkId, file: &ChunkFile, replica: Replica) -> Replica {
        let walk = Walk::whole(file, chunk, CHUNK_FRAMES_MAX);
        if let Some(fault) = walk.fault.filter(|fault| !fault.is_plain_end()) {
            info!(%chunk, len = walk.len, %fault, "open replica ends with a partially written frame");
        }
        // After the process was killed, the frames may be only in the page cache. A failed sync marks the volume as
        // failed.
        if let Err(error) = self.sync(volume, file) {
            warn!(%chunk, %error, "cannot sync the replica");
        }
        Replica { state: State::Open, frames: walk.frames, len: walk.len, whole: walk.len, ..replica }
    }

    /// A sealed replica has been verified before, so only its length is checked. The scrubber checks the rest.
    fn examine_sealed(&self, chunk: ChunkId, file: &ChunkFile, replica: Replica) -> Replica {
        match file.data_len() {
            Ok(found) if found == u64::from(replica.len) => replica,
            Ok(found) if found > u64::from(replica.len) => {
                // The seal was interrupted before it truncated the file. Truncating only frees space.
                if let Err(error) = file.cut(replica.len) {
                    warn!(%chunk, %error, "cannot truncate a sealed replica to its length");
                }
                replica
            }
            _ => {
                let walk = Walk::whole(file, chunk, replica.frames);
                error!(
                    %chunk, len = replica.len, intact_bytes = walk.len,
                    "sealed replica is shorter than the length in its header"
                );
                Replica { state: State::Damaged, whole: walk.len, inode: 0, ..replica }
            }
        }
    }
}

fn unreadable_replica(volume: &Volume) -> Replica {
    Replica::new(volume.number, Epoch(0), State::Damaged, 0, 0)
}

fn indexed_replica(volume: &Volume, record: &Record) -> Replica {
    let Record { inode, epoch, verified_s, frames, len, is_incompressible } = *record;
    let form = if is_incompressible { Form::Incompressible } else { Form::Plain };
    let sealed = Replica::new(volume.number, Epoch(epoch), State::Sealed, frames, len);
    Replica { verified_s, inode, unchecked: true, form, ..sealed }
}
