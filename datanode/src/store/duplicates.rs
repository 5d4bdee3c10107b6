//! Chooses between two files of one chunk on different volumes. An interrupted move leaves them, and so does a volume that
//! returns or comes from another datanode.

use dfs_proto::{ChunkId, Epoch};
use tracing::{info, warn};

use super::chunk_file::ChunkFile;
use super::format::State;
use super::recover::Walk;
use super::{Replica, Store};
use crate::clock;

impl Store {
    /// Puts the better file into the table, and returns whether that is `found`. The other one goes to the trash only after
    /// every frame of the better one has been verified. The caller holds the gate.
    pub(super) fn choose(&self, chunk: ChunkId, found: Replica, mut known: Replica) -> bool {
        if self.open.lock().contains_key(&chunk) {
            if self.rank(&found) <= self.rank(&known) {
                return false;
            }
            self.stop_writer(chunk);
            known = self.chunks.get(chunk).unwrap_or(known);
        }
        let (mut kept, mut left) = if self.rank(&found) > self.rank(&known) { (found, known) } else { (known, found) };
        let can_choose = kept.state == State::Sealed && !kept.lost && !left.lost;
        let mut is_verified = can_choose && self.is_intact(chunk, &kept);
        if can_choose && !is_verified && left.len >= kept.len && self.is_intact(chunk, &left) {
            (kept, left, is_verified) = (left, kept, true);
        }
        if kept.volume == found.volume {
            self.close(chunk);
            self.chunks.put(chunk, kept);
        }
        if is_verified && kept.state == State::Sealed && left.epoch <= kept.epoch {
            info!(%chunk, volume = left.volume, "moving a duplicate chunk file to the trash");
            self.leave_behind(chunk, &left, clock::now_s());
        } else {
            warn!(%chunk, volume = left.volume, "ignoring a duplicate chunk file");
        }
        kept.volume == found.volume
    }

    fn is_intact(&self, chunk: ChunkId, replica: &Replica) -> bool {
        let file = ChunkFile::open_read_only(&self.volume_of(replica).chunk_path(chunk), chunk);
        replica.state != State::Damaged
            && file.is_ok_and(|file| {
                file.forget_cached();
                Walk::whole(&file, chunk, replica.frames).len == replica.len
            })
    }

    /// Of two equal files, the target of a move wins: its volume is not being drained, or it was verified last.
    fn rank(&self, replica: &Replica) -> (bool, Epoch, u32, bool, u64) {
        let stays = !self.volume_of(replica).is_draining();
        (replica.state != State::Damaged && !replica.lost, replica.epoch, replica.len, stays, replica.verified_s)
    }
}
