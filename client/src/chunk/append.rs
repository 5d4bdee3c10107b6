//! The state of one open chunk: what was appended, what each replica has acknowledged, and what a failure means. Does
//! no I/O.
//!
//! A chunk has one append stream per *lane*. A chain is one lane for all replicas; fan-out has a lane per replica. The
//! first failure of any lane closes the chunk, and later data goes to a new one. With fan-out the other lanes finish
//! their work, so nothing is resent while enough of them remain. A chain fails as a whole, and its unacknowledged data
//! is resent.
//!
//! In a journal, data counts as *journaled* as soon as enough lanes have synced it, while the others may lag. See
//! `namenode/CONSISTENCY.md`, section 4.1.

use std::collections::VecDeque;

use dfs_proto::NodeId;
use dfs_proto::limits::{CHUNK_FRAMES_MAX, CHUNK_MAX, FRAME_MAX};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct PieceId(pub u64);

#[derive(Default, Debug)]
pub(crate) struct AppendState {
    lanes: Vec<LaneState>,
    /// The indexes of the lanes, in the order in which they are asked to sync.
    order: Vec<usize>,
    /// The number of replicas that must have a byte before it counts as written.
    required: usize,
    /// The replicas that have all acknowledged data. There are never fewer than `required`: a replica whose failure
    /// would leave too few stays listed, for the data that it acknowledged before.
    counted: Vec<NodeId>,
    /// Where the next piece goes.
    next: u32,
    frames: u32,
    /// The unacknowledged pieces in order, each with its end offset.
    pieces: VecDeque<(PieceId, u32)>,
    last_piece: u64,
    /// Where the last acknowledged piece ends.
    acked: u32,
    /// The highest offset that enough replicas have ever synced. No commit goes beyond it.
    durable: u32,
    /// Where the journaled data ends, and the replicas that were in `counted` when it was journaled.
    acknowledged: (u32, Vec<NodeId>),
    closing: bool,
    end: Option<End>,
}

#[derive(Default, Debug)]
struct LaneState {
    nodes: Vec<NodeId>,
    /// How many of the lane's datanodes, from the first on, sync when asked. This is at most `required`, so the client
    /// need not wait for the disks of the others.
    prompt: usize,
    written: u32,
    synced: u32,
    /// The offset up to which the lane has been asked to sync.
    sync_wanted: u32,
    failed: bool,
    /// The lane will acknowledge nothing more. It has failed, possibly after the end of the chunk, or was abandoned.
    silent: bool,
}

/// How the chunk ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct End {
    /// Too few replicas are left for the uncommitted data, or none that has synced it.
    pub lost: bool,
}

/// The consequences of an acknowledgement or a failure.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Settled {
    pub acked: Vec<PieceId>,
    pub failed: Vec<PieceId>,
    /// A lane failed, and the others must finish and sync the data that they were given.
    pub closed: bool,
    /// The chunk ended just now.
    pub ended: bool,
}

impl AppendState {
    pub fn new(lanes: Vec<Vec<NodeId>>, required: usize) -> AppendState {
        let counted = lanes.concat();
        let new = |nodes: Vec<NodeId>| LaneState { prompt: nodes.len().min(required), nodes, ..LaneState::default() };
        AppendState {
            order: (0..lanes.len()).collect(),
            lanes: lanes.into_iter().map(new).collect(),
            required,
            counted,
            ..AppendState::default()
        }
    }

    /// Reserves the next part of the chunk for runs of these lengths. `None` if they do not fit or the chunk is closed.
    pub fn place(&mut self, runs: impl IntoIterator<Item = u32>) -> Option<(PieceId, u32)> {
        let at = self.next;
        let (len, frames) =
            runs.into_iter().fold((0, 0), |(len, frames), run| (len + run, frames + frames_of(at + len, run)));
        let fits = len <= CHUNK_MAX - at && self.frames + frames <= CHUNK_FRAMES_MAX;
        if self.closing || self.end.is_some() || !fits {
            return None;
        }
        self.next += len;
        self.frames += frames;
        self.last_piece += 1;
        let id = PieceId(self.last_piece);
        self.pieces.push_back((id, self.next));
        Some((id, at))
    }

    /// Handles a lane's acknowledgement. Offsets that the lane cannot have reached are clamped.
    pub fn handle_ack(&mut self, lane: usize, written: u32, synced: u32) -> Settled {
        let next = self.next;
        let lane = &mut self.lanes[lane];
        lane.written = lane.written.max(written.min(next));
        lane.synced = lane.synced.max(synced.min(lane.written));
        self.durable = self.durable.max(self.synced());
        let mut settled = Settled::default();
        if self.end.is_none() {
            self.progress(&mut settled);
        }
        settled
    }

    /// Handles the failure of a lane, which `node` caused.
    pub fn handle_failure(&mut self, lane: usize, node: NodeId) -> Settled {
        let mut settled = Settled::default();
        self.lanes[lane].silent = true;
        if self.end.is_some() || self.lanes[lane].failed {
            return settled;
        }
        self.lanes[lane].failed = true;
        // A lane of one datanode fails with that datanode. In a chain, all but the failed one keep what they
        // acknowledged.
        let failed = match self.lanes[lane].nodes[..] {
            [only] => only,
            _ => node,
        };
        let survivors: Vec<NodeId> = self.counted.iter().copied().filter(|&replica| replica != failed).collect();
        // Where one copy is enough, only the failed node may have synced. It must not be left out.
        let lost = self.required == 1 || survivors.len() < self.required;
        if !lost {
            self.counted = survivors;
        }
        if lost || self.lanes.iter().all(|lane| lane.failed) {
            self.end = Some(End { lost });
            settled.ended = true;
            settled.failed = self.pieces.drain(..).map(|(id, _)| id).collect();
        } else {
            settled.closed = self.close();
            self.progress(&mut settled);
        }
        settled
    }

    /// Ends the chunk although no lane failed, because appends are no longer allowed. Only its committed data remains
    /// valid.
    pub fn abandon(&mut self) -> Settled {
        self.lanes.iter_mut().for_each(|lane| lane.silent = true);
        if let Some(end) = &mut self.end {
            // The chunk has already ended, but its data can no longer be committed.
            let ended = !end.lost;
            end.lost = true;
            return Settled { ended, ..Settled::default() };
        }
        self.end = Some(End { lost: true });
        Settled { failed: self.pieces.drain(..).map(|(id, _)| id).collect(), ended: true, ..Settled::default() }
    }

    /// Stops accepting pieces. The placed pieces are finished and synced, and then the chunk ends. Returns `false` if
    /// it was already closing.
    pub fn close(&mut self) -> bool {
        if self.closing || self.end.is_some() {
            return false;
        }
        self.closing = true;
        let next = self.next;
        self.lanes.iter_mut().for_each(|lane| lane.sync_wanted = next);
        true
    }

    /// Returns the lanes to ask so that enough replicas sync up to `end`, and records them as asked. It asks no more
    /// lanes than necessary, because further syncs only slow shared disks.
    pub fn want_sync(&mut self, end: u32) -> Vec<usize> {
        let mut replicas = 0;
        let enough = |&lane: &usize| {
            let enough = replicas >= self.required;
            if !self.lanes[lane].failed {
                replicas += self.lanes[lane].prompt;
            }
            !enough
        };
        let wanted = self.order.iter().copied().take_while(enough).collect();
        self.ask(wanted, end)
    }

    /// As `want_sync`, after the chosen lanes have been too slow. It asks all lanes, and moves the slow ones to the end
    /// of the order.
    pub fn want_sync_of_all(&mut self, end: u32) -> Vec<usize> {
        let lanes = &self.lanes;
        self.order.sort_by_key(|&lane| (lanes[lane].synced < end, lanes[lane].sync_wanted >= end));
        self.ask(self.order.clone(), end)
    }

    fn ask(&mut self, mut wanted: Vec<usize>, end: u32) -> Vec<usize> {
        let ended = self.end.is_some();
        wanted.retain(|&lane| !ended && !self.lanes[lane].failed && self.lanes[lane].sync_wanted < end);
        // Data that is placed beyond `end` may not have been sent yet.
        wanted.iter().for_each(|&lane| self.lanes[lane].sync_wanted = end);
        wanted
    }

    /// Whether enough replicas have synced everything up to `end`.
    pub fn is_synced(&self, end: u32) -> bool {
        let replicas = self.lanes.iter().filter(|lane| !lane.failed && lane.synced >= end).map(|lane| lane.prompt);
        replicas.sum::<usize>() >= self.required
    }

    /// How far enough of the working replicas have synced.
    fn synced(&self) -> u32 {
        self.lanes.iter().map(|lane| lane.synced).filter(|&end| self.is_synced(end)).max().unwrap_or(0)
    }

    /// A new commit may put bytes up to this offset into files, because they survive a power cut.
    pub fn commit_limit(&self) -> u32 {
        self.synced().max(self.acknowledged.0)
    }

    /// The longest length that a commit may give the chunk. Unlike `commit_limit`, a failure does not lower it.
    pub fn durable(&self) -> u32 {
        self.durable
    }

    /// Whether the chunk has ended with acknowledged bytes that can never be committed. The client sends them again.
    pub fn strands_bytes(&self) -> bool {
        self.end.is_some_and(|end| end.lost || self.commit_limit() < self.acked)
    }

    /// Whether lanes that are not asked to sync may lag. They may not if one replica is enough, because the death of
    /// one datanode would then lose journaled data.
    pub fn may_lag(&self) -> bool {
        self.required > 1
    }

    /// Whether everything up to `end`, which is the end of a piece, can count as journaled.
    pub fn can_acknowledge(&self, end: u32) -> bool {
        self.is_synced(end) && (self.may_lag() || self.acked >= end)
    }

    /// Marks the data up to `end` as journaled, if possible. Must not be called while a commit is in flight, because
    /// that has already checked for lagging lanes.
    pub fn acknowledge(&mut self, end: u32) -> bool {
        let can = self.can_acknowledge(end);
        if can {
            self.acknowledged.0 = end;
            self.acknowledged.1.clone_from(&self.counted);
        }
        can
    }

    /// Whether a working lane lacks journaled data. Until it has that data, nothing may be committed, and the lane
    /// continues even if the chunk has ended.
    pub fn lags(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.silent && lane.written < self.acknowledged.0)
    }

    /// The length that a commit may name once no lane lags, and its replicas. Normally that is what all those replicas
    /// have acknowledged. If too many failed before all had the journaled data, it is the journaled length with all
    /// replicas that may have it, some of which may be short.
    pub fn committable(&self) -> (u32, &[NodeId]) {
        let (acknowledged, replicas) = &self.acknowledged;
        if *acknowledged > self.acked { (*acknowledged, replicas) } else { (self.acked, &self.counted) }
    }

    /// How many nodes of a lane sync when they are asked to.
    pub fn prompt(&self, lane: usize) -> usize {
        self.lanes[lane].prompt
    }

    /// Whether a lane owes an acknowledgement of bytes, and whether it owes one of a sync.
    pub fn owes(&self, lane: usize) -> (bool, bool) {
        let lane = &self.lanes[lane];
        (lane.written < self.next, lane.synced < lane.sync_wanted)
    }

    /// Bytes that every replica in `counted` has acknowledged.
    pub fn acked(&self) -> u32 {
        self.acked
    }

    /// Whether a lane may end without having failed: it owes nothing and will get nothing.
    pub fn is_over(&self, lane: usize) -> bool {
        let (bytes, sync) = self.owes(lane);
        !bytes && (self.end.is_some() || self.closing && !sync)
    }

    pub fn is_closing(&self) -> bool {
        self.closing
    }

    pub fn end(&self) -> Option<&End> {
        self.end.as_ref()
    }

    pub fn is_idle(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Removes the pieces that every lane has acknowledged, and ends the chunk once it is closed and fully synced.
    fn progress(&mut self, settled: &mut Settled) {
        let live = || self.lanes.iter().filter(|lane| !lane.failed);
        let written = live().map(|lane| lane.written).min().unwrap_or(0);
        let synced = live().map(|lane| lane.synced).min().unwrap_or(0);
        while let Some(&(id, end)) = self.pieces.front().filter(|(_, end)| *end <= written) {
            self.pieces.pop_front();
            self.acked = end;
            settled.acked.push(id);
        }
        if self.closing && self.pieces.is_empty() && synced == self.next {
            self.end = Some(End { lost: false });
            settled.ended = true;
        }
    }
}

/// The size of a frame in a long run. A read of a few bytes must fetch and verify a whole frame. 16 KiB take two thirds
/// of the time of 64 KiB from a disk, and a quarter over a network. Smaller frames are hashed at a lower rate, and need
/// more headers.
pub(crate) const FRAME_CUT: u32 = 16 << 10;
const _: () = assert!(FRAME_CUT <= FRAME_MAX && CHUNK_MAX / FRAME_CUT <= CHUNK_FRAMES_MAX / 2);

/// The number of frames in a run at `at`. Frames end at multiples of `FRAME_CUT` in the chunk, so a long run has full
/// frames however it is cut into pieces.
fn frames_of(at: u32, len: u32) -> u32 {
    (at % FRAME_CUT + len).div_ceil(FRAME_CUT)
}

/// Where the frames of a run at `at` start and end, relative to the run.
pub(crate) fn frame_bounds(at: u32, len: u32) -> impl Iterator<Item = (u32, u32)> {
    let first = (len > 0).then(|| (0, (FRAME_CUT - at % FRAME_CUT).min(len)));
    std::iter::successors(first, move |&(_, end)| (end < len).then(|| (end, (end + FRAME_CUT).min(len))))
}

#[cfg(test)]
mod tests;
