//! Reads verified ranges of a stripe's members, and decodes one member from the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::erasure::{BLOCK, Code, CodeError, Combination};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Outcome;
use dfs_proto::msg::stripes::{MemberAt, StripeLayout, StripeTicket};
use dfs_proto::{Access, Capability, CapabilityKey, ChunkId, ErrorKind, FrameHeader, Timestamp, WireError};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{Instrument, Span};

use crate::clock;
use crate::node::Node;
use crate::source::{self, SourceError, Wanted};
use crate::store::{Store, StoreError};

/// If no member has arrived for this long, one more is requested. A dead datanode would otherwise cost a timeout.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// The lifetime of the capabilities that this datanode signs for its own reads. It covers the skew between clocks.
const CAPABILITY_SECS: i64 = 3600;

/// Computing a combination takes about as long as applying it to a window, so this many are cached.
const COMBINATIONS_MAX: usize = 4096;

/// The code, the sources and the wanted member.
type Pattern = (Code, Vec<usize>, usize);

static COMBINATIONS: Mutex<BTreeMap<Pattern, Combination>> = Mutex::new(BTreeMap::new());

pub struct Members {
    node: Arc<Node>,
    layout: StripeLayout,
    key: CapabilityKey,
    /// For each member, whether it failed or was slow for an earlier window. Such members are asked last.
    demoted: Vec<bool>,
}

impl Members {
    pub fn new(node: &Arc<Node>, ticket: StripeTicket) -> Result<Members, WireError> {
        let unknown =
            || WireError::new(ErrorKind::CapabilityExpired, "the stripe layout is signed with an unknown key");
        let key = node.capability_key(ticket.key).ok_or_else(unknown)?;
        if !ticket.is_valid(&key) {
            return Err(WireError::new(ErrorKind::Forbidden, "the stripe layout has an invalid signature"));
        }
        let demoted = vec![false; ticket.layout.members.len()];
        Ok(Members { node: node.clone(), layout: ticket.layout, key, demoted })
    }

    /// The same range of every member, each from a sealed and therefore synced replica.
    pub async fn read_all(&self, offset: u32, len: u32) -> Result<Vec<Bytes>, String> {
        let mut reads = JoinSet::new();
        (0..self.layout.members.len()).for_each(|at| self.start(&mut reads, at, offset, len, true));
        let mut window = vec![Bytes::new(); self.layout.members.len()];
        while let Some(read) = reads.join_next().await {
            let (at, result) = read.map_err(|error| error.to_string())?;
            window[at] = result.map_err(|miss| miss.reason)?;
        }
        Ok(window)
    }

    /// A range of the member `wanted`, from any others that suffice.
    ///
    /// # Errors
    /// `Corrupt` if too many members are damaged in this range, and `Unavailable` if some may still come back.
    pub async fn decode(&mut self, wanted: usize, offset: u32, len: u32) -> Result<Bytes, WireError> {
        let (code, members) = (self.layout.code(), &self.layout.members);
        let start = offset / BLOCK * BLOCK;
        let span = (offset + len).next_multiple_of(BLOCK) - start;
        // A member that ends before the range is all zeros there, even if it is lost.
        let has_ended = |at: usize| members[at].len <= start;
        let is_usable = |at: &usize| *at != wanted && (has_ended(*at) || !members[*at].replicas.is_empty());
        let is_local = |at: usize| members[at].replicas.iter().any(|replica| replica.node == self.node.id());
        let mut order: Vec<usize> = (0..members.len()).filter(is_usable).collect();
        order.sort_by_key(|at| (!has_ended(*at), self.demoted[*at], !is_local(*at)));

        let (mut reads, mut found, mut misses) = (JoinSet::new(), BTreeMap::new(), Vec::<Miss>::new());
        let (mut asked, mut extra) = (0, 0);
        while found.len() < code.data {
            while asked < order.len().min(code.data + misses.len() + extra) {
                self.start(&mut reads, order[asked], start, span, false);
                asked += 1;
            }
            match tokio::time::timeout(HEDGE_AFTER, reads.join_next()).await {
                Err(_) => extra += 1,
                Ok(Some(Ok((at, Ok(bytes))))) => _ = found.insert(at, bytes),
                Ok(Some(Ok((_, Err(miss))))) => misses.push(miss),
                Ok(Some(Err(error))) => return Err(WireError::new(ErrorKind::Internal, error.to_string())),
                Ok(None) => {
                    // The member's own replica may be damaged elsewhere and intact here.
                    self.start(&mut reads, wanted, offset, len, false);
                    let own = reads.join_next().await.and_then(|read| read.ok()?.1.ok());
                    return own.ok_or_else(|| undecodable(code, found.len(), &misses));
                }
            }
        }
        order[..asked].iter().for_each(|at| self.demoted[*at] = !found.contains_key(at));

        let skip = (offset - start) as usize;
        let decoded = self.node.store.blocking(move |_| {
            let (sources, bytes): (Vec<usize>, Vec<Bytes>) = found.into_iter().unzip();
            combination((code, sources, wanted)).map(|combination| combination.apply(&bytes, skip + len as usize))
        });
        let decoded = decoded.await.map_err(|error| error.to_wire())?;
        let decoded = decoded.map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))?;
        Ok(Bytes::from(decoded).slice(skip..))
    }

    /// Starts reading the part of a range that a member has.
    fn start(&self, reads: &mut Reads, at: usize, offset: u32, len: u32, sealed_only: bool) {
        let (node, member) = (self.node.clone(), self.layout.members[at].clone());
        let range = Range { chunk: member.chunk, offset, len: len.min(member.len.saturating_sub(offset)), sealed_only };
        let now = clock::now();
        let expires = Timestamp { secs: now.secs + CAPABILITY_SECS, ..now };
        let capability = Capability::sign(&self.key, member.chunk, Access::Read, node.id(), expires);
        reads.spawn(async move { (at, read(&node, &member, range, &capability).await) }.instrument(Span::current()));
    }
}

/// Dropping it ends the reads in progress.
type Reads = JoinSet<(usize, Result<Bytes, Miss>)>;

/// Why a member could not be read.
struct Miss {
    /// Every listed replica is damaged or missing.
    is_damaged: bool,
    reason: String,
}

fn undecodable(code: Code, found: usize, misses: &[Miss]) -> WireError {
    let damaged = misses.iter().filter(|miss| miss.is_damaged).count();
    let kind = if damaged >= code.parity { ErrorKind::Corrupt } else { ErrorKind::Unavailable };
    let last = misses.last().map_or(String::new(), |miss| format!("; {}", miss.reason));
    WireError::new(
        kind,
        format!("decoding needs {} chunks of the stripe, but only {found} can be read{last}", code.data),
    )
}

fn combination(pattern: Pattern) -> Result<Combination, CodeError> {
    if let Some(known) = COMBINATIONS.lock().get(&pattern) {
        return Ok(known.clone());
    }
    let combination = pattern.0.combination(&pattern.1, pattern.2)?;
    let mut cache = COMBINATIONS.lock();
    if cache.len() == COMBINATIONS_MAX {
        cache.clear();
    }
    cache.insert(pattern, combination.clone());
    Ok(combination)
}

#[derive(Clone, Copy)]
struct Range {
    chunk: ChunkId,
    offset: u32,
    len: u32,
    sealed_only: bool,
}

/// Reads a range from the first replica that has all of it, this datanode's own first.
async fn read(node: &Arc<Node>, member: &MemberAt, range: Range, capability: &Capability) -> Result<Bytes, Miss> {
    if range.len == 0 {
        return Ok(Bytes::new());
    }
    let &MemberAt { chunk, epoch, .. } = member;
    let mut replicas = member.replicas.clone();
    replicas.sort_by_key(|replica| replica.node != node.id());
    let mut miss = Miss { is_damaged: true, reason: format!("chunk {chunk} has no replica") };
    for replica in replicas {
        let result = match replica.node == node.id() {
            true => node.store.blocking(move |store| read_local(store, range)).await.map_err(SourceError::Here),
            false => Ok(read_remote(node, &replica, range, capability).await),
        };
        let error = match result.and_then(|result| result) {
            Ok(bytes) => return Ok(bytes),
            Err(error) => error,
        };
        let is_damaged = matches!(error, SourceError::Bad(_));
        if is_damaged {
            node.outcomes.push(Outcome::Suspected { chunk, epoch, node: replica.node });
        }
        miss.is_damaged &= is_damaged;
        miss.reason = format!("chunk {chunk} on node {}: {error}", replica.node);
    }
    Err(miss)
}

fn read_local(store: &Store, range: Range) -> Result<Bytes, SourceError> {
    let classify = |error: StoreError| match error.kind() {
        ErrorKind::BadReplica => SourceError::Bad(error.to_string()),
        _ => SourceError::Here(error),
    };
    let mut reader = store.reader(range.chunk, dfs_proto::Epoch::FIRST, range.offset, range.len).map_err(classify)?;
    require_sealed(range, reader.is_sealed())?;
    let mut frames = Vec::new();
    while let Some(batch) = reader.next_batch().map_err(classify)? {
        frames.extend(batch.iter().map(|(header, bytes)| (*header, bytes)));
    }
    assemble(range, &frames)
}

async fn read_remote(
    node: &Arc<Node>,
    replica: &ReplicaAt,
    range: Range,
    capability: &Capability,
) -> Result<Bytes, SourceError> {
    let Range { chunk, offset, len, .. } = range;
    // A byte of a chunk is written once, so a replica of any epoch has the right one.
    let wanted = Wanted { chunk, epoch: dfs_proto::Epoch::FIRST, offset, len, capability };
    let (mut recv, reply) = source::request_with_reply(node, &wanted, replica).await?;
    require_sealed(range, reply.sealed)?;
    let (mut frames, mut received) = (Vec::<(FrameHeader, Bytes)>::new(), 0);
    while frames.last().is_none_or(|(header, _)| header.end() < offset + len)
        && received <= 2 * len as usize + (1 << 20)
    {
        let (more, end) = source::receive_frames(&mut recv).await;
        received += more.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        frames.extend(more);
        if let Some(end) = end {
            end?;
            break;
        }
    }
    node.store.blocking(move |_| assemble(range, &frames)).await?
}

fn require_sealed(range: Range, is_sealed: bool) -> Result<(), SourceError> {
    match range.sealed_only && !is_sealed {
        true => Err(SourceError::Here(StoreError::NotSealed(range.chunk))),
        false => Ok(()),
    }
}

/// Verifies the frames that cover a range, and cuts the range out of them.
fn assemble(range: Range, frames: &[(FrameHeader, Bytes)]) -> Result<Bytes, SourceError> {
    let (mut at, end) = (range.offset, range.offset + range.len);
    let mut bytes = Vec::with_capacity(range.len as usize);
    for (header, data) in frames {
        if at == end {
            break;
        }
        if !(header.offset..header.end()).contains(&at) || !header.matches(range.chunk, data) {
            return Err(SourceError::Bad(format!("the frame at byte {} is damaged", header.offset)));
        }
        let until = header.end().min(end);
        bytes.extend_from_slice(&data[(at - header.offset) as usize..(until - header.offset) as usize]);
        at = until;
    }
    if at < end { Err(SourceError::Bad(format!("the replica ends at byte {at}"))) } else { Ok(bytes.into()) }
}
