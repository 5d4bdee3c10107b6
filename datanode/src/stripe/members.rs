//! Chooses which members of a stripe to read, and decodes lost members from them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::erasure::{BLOCK, Code, CodeError, Combination};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::stripes::{StripeLayout, StripeTicket};
use dfs_proto::{Access, Capability, CapabilityKey, ChunkId, ErrorKind, Timestamp, WireError};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::fetch::{Miss, Range, read};
use crate::clock::{self, LeaderClock};
use crate::node::Node;

/// If no member has arrived for this long, one more may be requested. A dead datanode would otherwise cost a timeout.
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
        let mut groups = ticket.layout.members.iter().map(|member| GroupId::of_chunk(member.chunk));
        let group = groups.next().unwrap_or_default();
        if groups.any(|other| other != group) {
            return Err(WireError::new(ErrorKind::Forbidden, "the stripe has chunks of several metadata groups"));
        }
        let key = node.capability_key(group, ticket.key).ok_or_else(unknown)?;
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

    /// The lost data members that reach beyond `offset`, and that a sequential reader comes to after the member `at`.
    /// A file's chunks are allocated in the order of their IDs.
    pub fn lost_after(&self, at: usize, offset: u32) -> Vec<usize> {
        let members = &self.layout.members;
        let is_next = |other: &usize| members[*other].chunk > members[at].chunk && members[*other].len > offset;
        (0..self.layout.code().data).filter(is_next).filter(|other| members[*other].replicas.is_empty()).collect()
    }

    /// A range of the member `wanted`, from any members that suffice. From the same reads it also decodes what the
    /// members `others` have of the range, if it can.
    ///
    /// # Errors
    /// `Corrupt` if too many members are damaged in this range, and `Unavailable` if some may still come back.
    pub async fn decode(
        &mut self,
        wanted: usize,
        others: &[usize],
        offset: u32,
        len: u32,
    ) -> Result<(Bytes, Vec<(ChunkId, Bytes)>), WireError> {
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
        let mut last_request = Instant::now();
        while found.len() < code.data {
            while asked < order.len().min(code.data + misses.len() + extra) {
                self.start(&mut reads, order[asked], start, span, false);
                asked += 1;
                last_request = Instant::now();
            }
            match tokio::time::timeout(HEDGE_AFTER, reads.join_next()).await {
                Err(_) => extra += usize::from(asked < order.len() && self.admit_hedge(span, last_request)),
                Ok(Some(Ok((at, Ok(bytes))))) => _ = found.insert(at, bytes),
                Ok(Some(Ok((_, Err(miss))))) => misses.push(miss),
                Ok(Some(Err(error))) => return Err(WireError::new(ErrorKind::Internal, error.to_string())),
                Ok(None) => {
                    // The member's own replica may be damaged elsewhere and intact here.
                    self.start(&mut reads, wanted, offset, len, false);
                    let own = reads.join_next().await.and_then(|read| read.ok()?.1.ok());
                    return own.map(|own| (own, Vec::new())).ok_or_else(|| undecodable(code, found.len(), &misses));
                }
            }
        }
        order[..asked].iter().for_each(|at| self.demoted[*at] = !found.contains_key(at));

        let skip = (offset - start) as usize;
        let part = |at: &usize| (*at, members[*at].chunk, len.min(members[*at].len.saturating_sub(offset)));
        let others: Vec<(usize, ChunkId, u32)> = others.iter().map(part).collect();
        let decoded = self.node.store.blocking(move |_| {
            let (sources, bytes): (Vec<usize>, Vec<Bytes>) = found.into_iter().unzip();
            let decode = |at: usize, len: u32| {
                let decoded = combination((code, sources.clone(), at))?.apply(&bytes, skip + len as usize);
                Ok::<_, CodeError>(Bytes::from(decoded).slice(skip..))
            };
            let others = others.into_iter().map(|(at, chunk, len)| decode(at, len).map(|bytes| (chunk, bytes)));
            Ok::<_, CodeError>((decode(wanted, len)?, others.collect::<Result<Vec<_>, CodeError>>()?))
        });
        decoded.await?.map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))
    }

    fn admit_hedge(&self, bytes: u32, last_request: Instant) -> bool {
        let mut budget = self.node.hedges.lock();
        budget.spend(bytes) || last_request.elapsed() >= budget.overdue(Instant::now())
    }

    /// Starts reading the part of a range that a member has.
    fn start(&self, reads: &mut Reads, at: usize, offset: u32, len: u32, sealed_only: bool) {
        let (node, member) = (self.node.clone(), self.layout.members[at].clone());
        let range = Range { chunk: member.chunk, offset, len: len.min(member.len.saturating_sub(offset)), sealed_only };
        let now = node.leader_clock(GroupId::of_chunk(member.chunk)).map_or_else(clock::now, LeaderClock::latest);
        let expires = Timestamp { secs: now.secs.saturating_add(CAPABILITY_SECS), ..now };
        let capability = Capability::sign(&self.key, member.chunk, Access::Read, node.id(), expires);
        let timed = async move {
            let asked = Instant::now();
            let result = read(&node, &member, range, &capability).await;
            if result.is_ok() {
                node.hedges.lock().earn(range.len, asked.elapsed(), Instant::now());
            }
            (at, result)
        };
        reads.spawn(timed.instrument(Span::current()));
    }
}

/// Dropping it ends the reads in progress.
type Reads = JoinSet<(usize, Result<Bytes, Miss>)>;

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
