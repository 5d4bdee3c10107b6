//! Chunk files that an administrator has put back while the datanode runs. See FORMAT.md, "Damage".

use std::collections::HashMap;

use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, Epoch};
use parking_lot::Mutex;
use tracing::info;

use super::chunk_file::{ChunkFile, Stamp};
use super::format::State;
use super::recover::Walk;
use super::volume::Volume;
use super::{Form, Replica, Store};
use crate::clock;

/// With more rejected files than this, the datanode forgets them all and reads them again.
const REJECTED_MAX: usize = 1 << 16;

/// The files that failed their verification, by chunk and volume. The leader repeats its orders about every second, and
/// a file is read again only after it has changed.
#[derive(Default)]
pub struct Rejected(Mutex<HashMap<(ChunkId, usize), Stamp>>);

impl Store {
    /// If the replica is missing or damaged, looks for a file with at least `len` intact bytes, and uses that instead.
    /// `epoch` and `len` are the leader's. A file that falls short is not changed, because it may still be being copied.
    pub fn find_put_back(&self, chunk: ChunkId, epoch: Epoch, len: u32) {
        let before = self.chunks.get(chunk);
        if len == 0 || before.is_some_and(|replica| replica.state != State::Damaged && !replica.lost) {
            return;
        }
        for volume in self.responsive_volumes().filter(|volume| volume.is_scanned()) {
            let Some((found, stamp)) = self.verified_file(&volume, chunk, epoch, len) else { continue };
            let _gate = self.gate(chunk);
            let Ok(file) = ChunkFile::open(&volume.chunk_path(chunk), chunk) else { continue };
            if self.chunks.get(chunk) != before || file.stamp().ok() != Some(stamp) {
                return;
            }
            if self.sync(&volume, &file).and_then(|()| self.sync_folder(&volume, chunk)).is_ok() {
                self.chunks.put(chunk, found);
                self.index(chunk, &found);
                info!(%chunk, volume = %volume.path().display(), "verified a chunk file that was put back");
                return;
            }
        }
    }

    fn verified_file(&self, volume: &Volume, chunk: ChunkId, newest: Epoch, needed: u32) -> Option<(Replica, Stamp)> {
        let file = ChunkFile::open_read_only(&volume.chunk_path(chunk), chunk).ok()?;
        let (stamp, key) = (file.stamp().ok()?, (chunk, volume.number));
        if self.rejected.0.lock().get(&key) == Some(&stamp) {
            return None;
        }
        let header = file.read_header().ok()?.ok()?;
        let (epoch, state) = (header.epoch, header.state);
        if (header.cluster, header.chunk) != (self.cluster, chunk) || state == State::Damaged || epoch > newest {
            return None;
        }
        let is_sealed = state == State::Sealed;
        let Walk { frames, len, .. } =
            Walk::whole(&file, chunk, if is_sealed { header.frames } else { CHUNK_FRAMES_MAX });
        if len < needed || (is_sealed && len != header.len) {
            let mut rejected = self.rejected.0.lock();
            if rejected.len() >= REJECTED_MAX {
                rejected.clear();
            }
            rejected.insert(key, stamp);
            return None;
        }
        let replica = Replica {
            verified_s: clock::now_s(),
            inode: if is_sealed { file.inode() } else { 0 },
            form: Form::of(file.layout()),
            ..Replica::new(volume.number, epoch, state, frames, len)
        };
        Some((replica, stamp))
    }
}
