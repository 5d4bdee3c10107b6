//! Erasure-coded stripes: where their members are, and what the leader reports about them.

use serde::{Deserialize, Serialize};

use crate::capability::CapabilityKey;
use crate::codec;
use crate::erasure::{BLOCK, Code, Scheme};
use crate::ids::{ChunkId, Epoch, InodeId, NodeId};
use crate::limits::CHUNK_MAX;
use crate::msg::admin::{AdminStatePlan, ChunkInfo};
use crate::msg::meta::ReplicaAt;
use crate::tags::tagged;

/// Chunks in one `StripeRequest::OfChunks`. Their stripes stay below `limits::CONTROL_FRAME_MAX`.
pub const STRIPE_CHUNKS_MAX: usize = 128;

/// Files in one `StripeRequest::StoredBytes`.
pub const STORED_FILES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeLayout {
    /// The number of data members.
    pub data: u8,
    /// The data members, then the parity members.
    pub members: Vec<MemberAt>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MemberAt {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// The replicas to read, in order. Empty if the member is lost.
    pub replicas: Vec<ReplicaAt>,
}

impl StripeLayout {
    pub fn code(&self) -> Code {
        let data = usize::from(self.data);
        Code { data, parity: self.members.len().saturating_sub(data) }
    }

    pub fn position(&self, chunk: ChunkId) -> Option<usize> {
        self.members.iter().position(|member| member.chunk == chunk)
    }

    /// The length of each parity member.
    pub fn parity_len(&self) -> u32 {
        self.members.last().map_or(0, |member| member.len)
    }

    fn is_valid(&self) -> bool {
        let (Code { data, parity }, len) = (self.code(), self.parity_len());
        (1..=usize::from(*Scheme::DATA.end())).contains(&data)
            && (1..=usize::from(*Scheme::PARITY.end())).contains(&parity)
            && len <= CHUNK_MAX
            && len.is_multiple_of(BLOCK)
            && self.members.iter().all(|member| (1..=len).contains(&member.len))
    }
}

/// A layout that the leader has signed. It gives a client no access. The signature matters because a datanode that
/// decoded from a forged layout could return bytes of the other members.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeTicket {
    pub layout: StripeLayout,
    /// The number of the capability key.
    pub key: u32,
    pub mac: [u8; 32],
}

impl StripeTicket {
    pub fn sign(key: &CapabilityKey, layout: StripeLayout) -> StripeTicket {
        StripeTicket { key: key.number, mac: *mac(key, &layout).as_bytes(), layout }
    }

    /// Whether `key` signed the layout, and its numbers are within their limits.
    pub fn is_valid(&self, key: &CapabilityKey) -> bool {
        // `blake3::Hash` compares in constant time.
        self.layout.is_valid() && mac(key, &self.layout) == self.mac
    }
}

fn mac(key: &CapabilityKey, layout: &StripeLayout) -> blake3::Hash {
    let encoded = codec::encode(layout).expect("a layout holds only numbers and addresses");
    blake3::Hasher::new_keyed(&key.secret).update(b"stripe layout 1").update(&encoded).finalize()
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StripeRequest {
    /// Answer: `Status`.
    Status = 0,
    /// The stripes of at most `STRIPE_CHUNKS_MAX` chunks of a file. Answer: `Stripes`.
    OfChunks { inode: InodeId, chunks: Vec<ChunkId> } = 1,
    /// The disk space of at most `STORED_FILES_MAX` files. Answer: `StoredBytes`.
    StoredBytes { inodes: Vec<InodeId> } = 2,
    /// Writes off the chunks, encoded or not, that are lost with removed datanodes. It first removes the dead datanode
    /// `remove`, whatever that loses. Without one, it also writes off damaged chunks. Answer: `Losses`.
    AcceptLoss { remove: Option<NodeId> } = 3,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StripeReply {
    Status(StripeStatus) = 0,
    Stripes(Vec<StripeInfo>) = 1,
    /// For the first files, and at least one.
    StoredBytes(Vec<Share>) = 2,
    Losses(Box<AcceptedLoss>) = 3,
}

/// The result of accepting a loss.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct AcceptedLoss {
    /// The removal of the datanode, if one was named.
    pub removal: Option<AdminStatePlan>,
    /// The chunks that were given up, and their lengths.
    pub chunks: u64,
    pub bytes: u64,
    /// Unreadable chunks that stay because files can still read parts of them or of their stripes.
    pub in_files: u64,
    /// Unreadable chunks that stay because datanodes that are down can bring them back.
    pub may_return: u64,
}

/// The erasure-coded part of a file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Share {
    pub coded_bytes: u64,
    /// `coded_bytes` with their share of the parity.
    pub stored_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StripeState {
    /// The parity is being written. The data chunks keep their replicas.
    Encoding,
    /// Each member has one replica.
    Coded,
    /// The data chunks are being replicated again. The parity stays until they are.
    Dissolving,
}

impl StripeState {
    pub fn name(self) -> &'static str {
        match self {
            StripeState::Encoding => "encoding",
            StripeState::Coded => "coded",
            StripeState::Dissolving => "dissolving",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeInfo {
    pub stripe: ChunkId,
    pub scheme: Scheme,
    pub state: StripeState,
    /// The data members, then `scheme.parity` parity members.
    pub members: Vec<ChunkInfo>,
    /// How many more members can be lost. `None` while encoding, and if too many are lost.
    pub margin: Option<u8>,
}

/// Counters that every command keeps up to date.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct StripeCounts {
    /// Stripes by state.
    pub encoding: u64,
    pub coded: u64,
    pub dissolving: u64,
    /// The members of coded and dissolving stripes.
    pub data_bytes: u64,
    pub parity_bytes: u64,
    /// Of `data_bytes`: deleted chunks that their stripes still need.
    pub dead_bytes: u64,
    /// Replicated chunks that wait for a stripe.
    pub due_chunks: u64,
    pub due_bytes: u64,
    /// Of `coded`: stripes that wait to be dissolved.
    pub outdated: u64,
}

impl StripeCounts {
    /// These counts with one contribution replaced by another. `None` if a count would become negative.
    pub fn shifted(self, before: StripeCounts, after: StripeCounts) -> Option<StripeCounts> {
        let shift = |count: fn(&StripeCounts) -> u64| (count(&self) + count(&after)).checked_sub(count(&before));
        Some(StripeCounts {
            encoding: shift(|counts| counts.encoding)?,
            coded: shift(|counts| counts.coded)?,
            dissolving: shift(|counts| counts.dissolving)?,
            data_bytes: shift(|counts| counts.data_bytes)?,
            parity_bytes: shift(|counts| counts.parity_bytes)?,
            dead_bytes: shift(|counts| counts.dead_bytes)?,
            due_chunks: shift(|counts| counts.due_chunks)?,
            due_bytes: shift(|counts| counts.due_bytes)?,
            outdated: shift(|counts| counts.outdated)?,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct StripeStatus {
    pub counts: StripeCounts,
    /// Members without a readable replica that can be rebuilt.
    pub degraded_chunks: u64,
    /// Why due chunks cannot be encoded now.
    pub blocked: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_layout_or_another_key_is_refused() {
        let key = CapabilityKey { number: 1, secret: [7; 32] };
        let member = |id| MemberAt { chunk: ChunkId(id), epoch: Epoch::FIRST, len: 128, replicas: Vec::new() };
        let ticket = StripeTicket::sign(&key, StripeLayout { data: 2, members: (1..=3).map(member).collect() });
        assert!(ticket.is_valid(&key));
        assert!(!ticket.is_valid(&CapabilityKey { number: 1, secret: [8; 32] }));
        let changes: [fn(&mut StripeLayout); 4] = [
            |layout| layout.data = 1,
            |layout| layout.members.swap(0, 1),
            |layout| layout.members[1].len = 1,
            |layout| layout.members[1].chunk = ChunkId(9),
        ];
        for change in changes {
            let mut forged = ticket.clone();
            change(&mut forged.layout);
            assert!(!forged.is_valid(&key));
        }
    }
}
