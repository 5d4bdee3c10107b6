//! The in-memory table of all replicas on this datanode. It does no I/O.
//!
//! The table has the same shards as the digests (`dfs_proto::chunk::digest_shard`), each with its own lock. Every
//! change updates its shard's digest.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::compression::Saving;
use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::msg::node::{ReplicaReport, ScrubStatus};
use dfs_proto::{ChunkId, Epoch};
use parking_lot::Mutex;

use super::format::State;
use super::index::Record;
use super::packed::Layout;

/// The state of one replica that is kept in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replica {
    /// Which of the node's volumes holds it.
    pub volume: usize,
    pub epoch: Epoch,
    pub state: State,
    /// The number of frames.
    pub frames: u32,
    /// The total length of those frames.
    pub len: u32,
    /// The length of the prefix that is known to be intact. It is less than `len` only in a damaged replica.
    pub whole: u32,
    /// The time of the last successful verification, in seconds since 1970.
    pub verified_s: u64,
    /// Its volume has failed. The replica is served while it is readable, but is no longer reported or counted.
    pub lost: bool,
    /// The replica is open, and sealing found that it ends before the committed length, with nothing readable after its
    /// end. This flag is not stored, because each start examines the open replicas again.
    pub short: bool,
    /// The inode number of its file if the volume's index has a record of it, and otherwise 0.
    pub inode: u64,
    /// Taken from the index at the start, and not yet compared with its file.
    pub unchecked: bool,
    /// The index does not record `Packed`, so that shows only after the check.
    pub form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Plain,
    /// Plain, and not worth another attempt.
    Incompressible,
    Packed {
        stored_len: u32,
    },
}

impl Form {
    pub fn of(layout: Option<Layout>) -> Form {
        layout.map_or(Form::Plain, |layout| Form::Packed { stored_len: layout.stored_len() })
    }

    pub fn is_packed(self) -> bool {
        matches!(self, Form::Packed { .. })
    }

    /// The form after an inspection of the file has given `found`. A plain file does not show that it is
    /// incompressible.
    pub fn updated(self, found: Form) -> Form {
        if (self, found) == (Form::Incompressible, Form::Plain) { self } else { found }
    }
}

pub struct Chunks {
    shards: Vec<Mutex<Shard>>,
}

#[derive(Default)]
struct Shard {
    replicas: BTreeMap<ChunkId, Replica>,
    /// The open and damaged replicas, which every heartbeat reports.
    unsealed: BTreeSet<ChunkId>,
    /// For each metadata group, the XOR of `replica_digest` over the sealed replicas that are not lost.
    digests: [u64; GROUPS_MAX],
    saving: Saving,
    /// How many replicas each volume has here.
    counts: BTreeMap<usize, u64>,
    /// The last result of `Shard::scrubbed`, until a sealed replica changes.
    scrubbed: Option<ScrubStatus>,
}

/// A consistent copy of one shard.
pub struct ShardView {
    pub digest: u64,
    pub replicas: Vec<ReplicaReport>,
}

impl Replica {
    /// A plain replica whose frames are all intact. It has no record in the index, and has never been verified.
    pub fn new(volume: usize, epoch: Epoch, state: State, frames: u32, len: u32) -> Replica {
        Replica {
            volume,
            epoch,
            state,
            frames,
            len,
            whole: len,
            verified_s: 0,
            lost: false,
            short: false,
            inode: 0,
            unchecked: false,
            form: Form::Plain,
        }
    }

    /// Whether the replica is marked as damaged only because it was too short. Earlier versions marked short replicas
    /// in this way, and those headers remain. A file without an epoch does not qualify.
    pub fn was_found_short(&self) -> bool {
        self.state == State::Damaged && self.whole == self.len && self.epoch >= Epoch::FIRST
    }

    /// Its record in the volume's index.
    pub fn record(&self) -> Option<Record> {
        let Replica { inode, epoch, verified_s, frames, len, .. } = *self;
        let is_incompressible = self.form == Form::Incompressible;
        (self.state == State::Sealed && inode != 0).then_some(Record {
            inode,
            epoch: epoch.0,
            verified_s,
            frames,
            len,
            is_incompressible,
        })
    }

    /// Whether the replica is sealed, is on this volume and is not lost.
    pub fn is_sealed_on(&self, volume: usize) -> bool {
        self.volume == volume && self.state == State::Sealed && !self.lost
    }

    fn saving(self) -> Saving {
        match self.form {
            Form::Packed { stored_len } if !self.lost => {
                Saving { plain_bytes: self.len.into(), stored_bytes: stored_len.into() }
            }
            _ => Saving::default(),
        }
    }

    fn share(&self, chunk: ChunkId) -> u64 {
        let counts = self.state == State::Sealed && !self.lost;
        if counts { replica_digest(chunk, self.epoch, self.len) } else { 0 }
    }

    fn report(&self, chunk: ChunkId) -> ReplicaReport {
        ReplicaReport { chunk, epoch: self.epoch, len: self.whole, sealed: self.state == State::Sealed }
    }
}

impl Shard {
    fn digest(&self, only: Option<GroupId>) -> u64 {
        only.map_or_else(
            || self.digests.iter().fold(0, |sum, digest| sum ^ digest),
            |group| self.digests[group.index()],
        )
    }

    fn set(&mut self, chunk: ChunkId, new: Option<Replica>) -> Option<Replica> {
        let old = match new {
            Some(replica) => self.replicas.insert(chunk, replica),
            None => self.replicas.remove(&chunk),
        };
        let share = |replica: Option<Replica>| replica.map_or(0, |replica| replica.share(chunk));
        self.digests[GroupId::of_chunk(chunk).index()] ^= share(old) ^ share(new);
        let [before, after] = [old, new].map(|replica| replica.map(Replica::saving).unwrap_or_default());
        self.saving = self.saving.minus(before).plus(after);
        if [old, new].iter().flatten().any(|replica| replica.state == State::Sealed) {
            self.scrubbed = None;
        }
        if let Some(count) = old.and_then(|old| self.counts.get_mut(&old.volume)) {
            *count -= 1;
        }
        if let Some(new) = new {
            *self.counts.entry(new.volume).or_default() += 1;
        }
        if new.is_some_and(|replica| replica.state != State::Sealed && !replica.lost) {
            self.unsealed.insert(chunk);
        } else {
            self.unsealed.remove(&chunk);
        }
        old
    }

    fn scrubbed(&mut self, asked_s: u64) -> ScrubStatus {
        if let Some(status) = self.scrubbed.filter(|status| status.asked_s == asked_s) {
            return status;
        }
        let mut status = ScrubStatus { asked_s, oldest_s: u64::MAX, ..ScrubStatus::default() };
        for replica in self.replicas.values().filter(|r| r.state == State::Sealed && !r.lost) {
            status.chunks += 1;
            status.bytes += u64::from(replica.len);
            status.oldest_s = status.oldest_s.min(replica.verified_s);
            if replica.verified_s < asked_s {
                status.left_chunks += 1;
                status.left_bytes += u64::from(replica.len);
            }
        }
        *self.scrubbed.insert(status)
    }
}

impl Default for Chunks {
    fn default() -> Self {
        Chunks { shards: (0..DIGEST_SHARDS).map(|_| Mutex::default()).collect() }
    }
}

impl Chunks {
    pub fn get(&self, chunk: ChunkId) -> Option<Replica> {
        self.shard(chunk).lock().replicas.get(&chunk).copied()
    }

    /// Inserts a replica, and returns the one that it replaces.
    pub(super) fn put(&self, chunk: ChunkId, replica: Replica) -> Option<Replica> {
        self.shard(chunk).lock().set(chunk, Some(replica))
    }

    /// Changes a replica in place. Returns its new state, or `None` if it does not exist.
    pub(super) fn update(&self, chunk: ChunkId, change: impl FnOnce(&mut Replica)) -> Option<Replica> {
        let mut shard = self.shard(chunk).lock();
        let mut replica = shard.replicas.get(&chunk).copied()?;
        change(&mut replica);
        shard.set(chunk, Some(replica));
        Some(replica)
    }

    pub(super) fn remove(&self, chunk: ChunkId) -> Option<Replica> {
        self.shard(chunk).lock().set(chunk, None)
    }

    /// Marks the replicas of a failed volume as lost.
    pub(super) fn lose_volume(&self, volume: usize) {
        self.replace_on(volume, |replica| Some(Replica { lost: true, ..replica }));
    }

    /// Forgets the replicas of a volume that was replaced.
    pub(super) fn forget_volume(&self, volume: usize) {
        self.replace_on(volume, |_| None);
    }

    fn replace_on(&self, volume: usize, new: impl Fn(Replica) -> Option<Replica>) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            let there: Vec<_> =
                shard.replicas.iter().filter(|(_, r)| r.volume == volume).map(|(c, r)| (*c, *r)).collect();
            for (chunk, replica) in there {
                shard.set(chunk, new(replica));
            }
        }
    }

    /// Treats the replicas that `selects` accepts as never verified.
    pub(super) fn distrust(&self, selects: impl Fn(&Replica) -> bool) {
        for shard in &self.shards {
            let (mut shard, mut has_changed) = (shard.lock(), false);
            for replica in shard.replicas.values_mut().filter(|replica| selects(replica)) {
                (replica.verified_s, has_changed) = (0, true);
            }
            if has_changed {
                shard.scrubbed = None;
            }
        }
    }

    /// Every replica of a volume, in whatever state.
    pub fn on_volume(&self, volume: usize) -> Vec<(ChunkId, Replica)> {
        self.matching(|replica| replica.volume == volume)
    }

    /// The replicas of one shard that are known only from an index.
    pub fn unchecked(&self, shard: usize) -> Vec<ChunkId> {
        let shard = self.shards[shard].lock();
        shard.replicas.iter().filter(|(_, replica)| replica.unchecked).map(|(chunk, _)| *chunk).collect()
    }

    /// How many replicas each of `volumes` volumes has.
    pub fn counts(&self, volumes: usize) -> Vec<u64> {
        let mut counts = vec![0; volumes];
        for shard in &self.shards {
            for (volume, count) in &shard.lock().counts {
                if let Some(sum) = counts.get_mut(*volume) {
                    *sum += count;
                }
            }
        }
        counts
    }

    pub fn saving(&self) -> Saving {
        self.shards.iter().fold(Saving::default(), |sum, shard| sum.plus(shard.lock().saving))
    }

    /// The replicas that `selects` accepts.
    pub fn matching(&self, selects: impl Fn(&Replica) -> bool) -> Vec<(ChunkId, Replica)> {
        let mut found = Vec::new();
        for shard in &self.shards {
            found.extend(shard.lock().replicas.iter().filter(|(_, replica)| selects(replica)).map(|(c, r)| (*c, *r)));
        }
        found
    }

    /// Every shard's digest, over the replicas of one group or of all.
    pub fn digests(&self, only: Option<GroupId>) -> Vec<u64> {
        self.shards.iter().map(|shard| shard.lock().digest(only)).collect()
    }

    /// Replicas that are open or damaged, at most `max`.
    pub fn unsealed(&self, only: Option<GroupId>, max: usize) -> Vec<ReplicaReport> {
        let mut reports = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let there = shard
                .unsealed
                .iter()
                .filter(|chunk| is_in(only, **chunk))
                .filter_map(|chunk| Some(shard.replicas.get(chunk)?.report(*chunk)));
            reports.extend(there.take(max - reports.len()));
        }
        reports
    }

    /// All replicas of one shard, by id, with the digest of its sealed ones; `None` if there is no such shard.
    pub fn view(&self, only: Option<GroupId>, shard: usize) -> Option<ShardView> {
        let shard = self.shards.get(shard)?.lock();
        let counted = shard.replicas.iter().filter(|(chunk, replica)| !replica.lost && is_in(only, **chunk));
        Some(ShardView { digest: shard.digest(only), replicas: counted.map(|(chunk, r)| r.report(*chunk)).collect() })
    }

    /// The sealed replicas of a volume that are not lost, each with the time of its last successful verification in
    /// seconds since 1970.
    pub fn sealed_on(&self, volume: usize) -> Vec<(u64, ChunkId)> {
        let mut sealed = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let there = shard.replicas.iter().filter(|(_, replica)| replica.is_sealed_on(volume));
            sealed.extend(there.map(|(chunk, replica)| (replica.verified_s, *chunk)));
        }
        sealed
    }

    /// The progress of verification since `asked_s`, over the sealed replicas that are not lost.
    pub fn scrubbed(&self, period_s: u64, asked_s: u64) -> ScrubStatus {
        let mut status = ScrubStatus { period_s, asked_s, oldest_s: u64::MAX, ..ScrubStatus::default() };
        for shard in &self.shards {
            let part = shard.lock().scrubbed(asked_s);
            status.chunks += part.chunks;
            status.bytes += part.bytes;
            status.left_chunks += part.left_chunks;
            status.left_bytes += part.left_bytes;
            status.oldest_s = status.oldest_s.min(part.oldest_s);
        }
        if status.chunks == 0 {
            status.oldest_s = 0;
        }
        status
    }

    fn shard(&self, chunk: ChunkId) -> &Mutex<Shard> {
        &self.shards[digest_shard(chunk)]
    }
}

fn is_in(only: Option<GroupId>, chunk: ChunkId) -> bool {
    only.is_none_or(|group| GroupId::of_chunk(chunk) == group)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replica(volume: usize, epoch: u64, sealed: bool, len: u32) -> Replica {
        let state = if sealed { State::Sealed } else { State::Open };
        Replica {
            volume,
            epoch: Epoch(epoch),
            state,
            frames: 1,
            len,
            whole: len,
            verified_s: 0,
            lost: false,
            short: false,
            inode: 0,
            unchecked: false,
            form: Form::Plain,
        }
    }

    fn recomputed(chunks: &Chunks) -> Vec<u64> {
        (0..DIGEST_SHARDS)
            .map(|shard| {
                let view = chunks.view(None, shard).unwrap();
                let sealed = view.replicas.iter().filter(|report| report.sealed);
                sealed.fold(0, |digest, r| digest ^ replica_digest(r.chunk, r.epoch, r.len))
            })
            .collect()
    }

    #[derive(Debug, Clone)]
    enum Change {
        Put(u64, usize, u64, bool, u32),
        Seal(u64, u32),
        Remove(u64),
        Lose(usize),
    }

    fn change() -> impl Strategy<Value = Change> {
        let chunk = 0u64..600;
        prop_oneof![
            (chunk.clone(), 0usize..3, 1u64..4, any::<bool>(), 0u32..9)
                .prop_map(|(c, v, e, s, l)| Change::Put(c, v, e, s, l)),
            (chunk.clone(), 0u32..9).prop_map(|(c, l)| Change::Seal(c, l)),
            chunk.prop_map(Change::Remove),
            (1usize..3).prop_map(Change::Lose),
        ]
    }

    proptest! {
        #[test]
        fn digests_kept_change_by_change_equal_those_recomputed(changes in prop::collection::vec(change(), 0..200)) {
            let chunks = Chunks::default();
            for change in changes {
                match change {
                    Change::Put(c, v, e, s, l) => { chunks.put(ChunkId(c), replica(v, e, s, l)); }
                    Change::Seal(c, l) => {
                        chunks.update(ChunkId(c), |r| *r = Replica { state: State::Sealed, len: l, whole: l, ..*r });
                    }
                    Change::Remove(c) => { chunks.remove(ChunkId(c)); }
                    Change::Lose(v) => chunks.lose_volume(v),
                }
            }
            prop_assert_eq!(chunks.digests(None), recomputed(&chunks));
            let mut unsealed: Vec<_> = (0..DIGEST_SHARDS)
                .flat_map(|shard| chunks.view(None, shard).unwrap().replicas)
                .filter(|report| !report.sealed)
                .map(|report| report.chunk)
                .collect();
            let mut listed: Vec<_> = chunks.unsealed(None, usize::MAX).iter().map(|report| report.chunk).collect();
            unsealed.sort();
            listed.sort();
            prop_assert_eq!(listed, unsealed);
        }
    }

    #[test]
    fn a_failed_volume_leaves_the_reports_but_not_the_table() {
        let chunks = Chunks::default();
        chunks.put(ChunkId(1), replica(0, 1, true, 5));
        chunks.put(ChunkId(257), replica(1, 1, true, 5));
        chunks.lose_volume(0);
        assert_eq!(chunks.view(None, 1).unwrap().replicas.len(), 1);
        assert!(chunks.get(ChunkId(1)).unwrap().lost);
        assert_eq!(chunks.digests(None)[1], replica_digest(ChunkId(257), Epoch(1), 5));
    }

    #[test]
    fn what_was_not_verified_since_the_wish_is_left() {
        let chunks = Chunks::default();
        let verified = |at| Replica { verified_s: at, ..replica(0, 1, true, 10) };
        chunks.put(ChunkId(1), verified(50));
        chunks.put(ChunkId(2), verified(99));
        chunks.put(ChunkId(3), verified(100));
        chunks.put(ChunkId(4), replica(0, 1, false, 10));
        let status = chunks.scrubbed(60, 100);
        assert_eq!((status.chunks, status.bytes, status.oldest_s), (3, 30, 50));
        assert_eq!((status.left_chunks, status.left_bytes), (2, 20));
        chunks.update(ChunkId(1), |replica| replica.verified_s = 101);
        assert_eq!((chunks.scrubbed(60, 100).left_chunks, chunks.scrubbed(60, 102).left_chunks), (1, 3));
        assert_eq!(Chunks::default().scrubbed(60, 100).oldest_s, 0);
    }

    #[test]
    fn the_list_of_unsealed_replicas_is_bounded() {
        let chunks = Chunks::default();
        for id in 0..1000 {
            chunks.put(ChunkId(id), replica(0, 1, false, 5));
        }
        assert_eq!(chunks.counts(2), [1000, 0]);
        assert_eq!(chunks.unsealed(None, 300).len(), 300);
    }
}
