//! Reads an erasure-coded chunk whose replica is lost, damaged or silent. A datanode decodes the range from the other
//! members of the stripe, so the client needs no access to those.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::meta::{ChunkLocation, ReplicaAt};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::stripes::{MemberAt, StripeTicket};
use dfs_proto::{Capability, ChunkId, ErrorKind, Extent};
use dfs_rpc::RpcError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::streams::Stream;
use super::{Miss, Reader, Round, receive};
use crate::chunk::read_order::Turn;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::{Deadline, within};

/// A chunk's only replica may send nothing for at least this long before the client also tries decoding.
const SILENCE: Duration = Duration::from_secs(1);

/// How often a waiting read checks whether its replica is silent.
const SILENCE_POLL: Duration = Duration::from_millis(100);

/// A connection takes a few milliseconds. After this long, the client asks the leader whether the replica is lost.
const CONNECTING: Duration = Duration::from_millis(25);

/// Consecutive ranges of this many bytes go to different datanodes, because each receives k - 1 times what it sends.
const DECODER_BYTES: u32 = 1 << 20;

/// How long the leader's answer about a chunk is used. Then the client tries the chunk's replica again.
const REMEMBERED: Duration = Duration::from_secs(5);

/// Chunks whose answer is cached. With more, all are forgotten.
const REMEMBERED_MAX: usize = 4096;

/// Datanodes that are asked in turn to decode one range.
const DECODERS_MAX: usize = 3;

/// For the first bytes. Longer than a decoding datanode waits for one member.
const DECODING: Duration = Duration::from_secs(15);

/// The chunks that recently could not be read from a replica, each with its stripe if it has one.
#[derive(Default)]
pub(crate) struct Stripes(Mutex<HashMap<ChunkId, (Instant, Answer)>>);

type Answer = Option<Arc<StripeTicket>>;

impl Stripes {
    /// Whether reads of the chunk are being decoded.
    pub fn is_degraded(&self, chunk: ChunkId) -> bool {
        self.get(chunk).is_some_and(|stripe| stripe.is_some())
    }

    fn get(&self, chunk: ChunkId) -> Option<Answer> {
        self.0.lock().get(&chunk).filter(|(since, _)| since.elapsed() < REMEMBERED).map(|(_, stripe)| stripe.clone())
    }

    /// Reads go to the chunk's replica again. That a chunk has no stripe stays known.
    fn forget(&self, chunk: ChunkId) {
        let mut known = self.0.lock();
        if known.get(&chunk).is_some_and(|(_, stripe)| stripe.is_some()) {
            known.remove(&chunk);
        }
    }

    fn put(&self, chunk: ChunkId, stripe: Answer) {
        let mut known = self.0.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(chunk, (Instant::now(), stripe));
    }
}

/// Why a range was not decoded.
enum Undecoded {
    NoStripe,
    /// The chunk has a replica that the client did not know.
    Moved,
    Failed(Miss),
}

impl Reader {
    /// As `fetch_from_any`, with decoding as the last resort. `is_fresh`: the leader has just sent the location.
    pub async fn fetch_or_decode(
        &self,
        location: &ChunkLocation,
        extent: &Extent,
        deadline: Deadline,
        mut turn: Option<Turn>,
        is_fresh: bool,
    ) -> Result<Bytes, Round> {
        let decode = || Box::pin(self.decode(location, extent, deadline, is_fresh));
        if self.stripes.is_degraded(location.chunk) {
            drop(turn.take());
            if let Ok(bytes) = decode().await {
                return Ok(bytes);
            }
        }
        let flows = AtomicBool::new(false);
        let hedge = async {
            let [only] = location.replicas[..] else { return pending().await };
            let (health, asked) = (&self.datanodes.health, Instant::now());
            if !health.is_suspect(only.node) && !Box::pin(self.is_lost(location, &only, deadline)).await {
                // Decoding reads k members, which is too much for the budget of hedges.
                let mut heard = Instant::now();
                while heard.elapsed() < SILENCE || !health.admit_overdue(only.node, heard.elapsed()) {
                    tokio::time::sleep(SILENCE_POLL).await;
                    if flows.swap(false, Ordering::Relaxed) {
                        heard = Instant::now();
                    }
                }
            }
            let hedged = Instant::now();
            match decode().await {
                Ok(bytes) => {
                    health.overtaken(only.node, asked.elapsed(), hedged.elapsed());
                    Ok(bytes)
                }
                Err(Undecoded::Moved) => Err(Round::outdated("the chunk has moved")),
                Err(_) => pending().await,
            }
        };
        let mut round = tokio::select! {
            biased;
            direct = self.fetch_from_any(location, extent, deadline, turn, &flows) => match direct {
                Ok(bytes) => {
                    self.stripes.forget(location.chunk);
                    return Ok(bytes);
                }
                Err(round) => round,
            },
            decoded = hedge => return decoded,
        };
        // An old location is the more likely cause, and the caller comes back with a new one.
        if !is_fresh || round.cut_short {
            return Err(round);
        }
        match decode().await {
            Ok(bytes) => {
                self.report(location, &round);
                return Ok(bytes);
            }
            Err(Undecoded::NoStripe | Undecoded::Moved) => {}
            Err(Undecoded::Failed(miss)) => {
                round.all_bad &= matches!(miss, Miss::Bad(_));
                let (Miss::Bad(reason) | Miss::Missing(reason) | Miss::Outdated(reason) | Miss::Away(reason)) = miss;
                round.last = format!("{}; {reason}", round.last);
            }
        }
        Err(round)
    }

    /// Whether the replica's datanode accepts no connection, and the leader has given up the replica too.
    async fn is_lost(&self, location: &ChunkLocation, replica: &ReplicaAt, deadline: Deadline) -> bool {
        let Some(capability) = &location.capability else { return false };
        if tokio::time::timeout(CONNECTING, self.datanodes.connect(replica)).await.is_ok() {
            return false;
        }
        let Ok(Some(stripe)) = self.locate_stripe(capability, deadline).await else { return false };
        let is_listed = |member: &MemberAt| member.chunk == location.chunk && member.replicas.contains(replica);
        let is_lost = !stripe.layout.members.iter().any(is_listed);
        if !is_lost {
            self.stripes.forget(location.chunk);
        }
        is_lost
    }

    async fn decode(
        &self,
        location: &ChunkLocation,
        extent: &Extent,
        deadline: Deadline,
        is_fresh: bool,
    ) -> Result<Bytes, Undecoded> {
        let (chunk, capability) = (location.chunk, location.capability.as_ref().ok_or(Undecoded::NoStripe)?);
        let stripe = self.locate_stripe(capability, deadline).await.map_err(Undecoded::Failed)?;
        let stripe = stripe.ok_or(Undecoded::NoStripe)?;
        let (own, others): (Vec<_>, Vec<_>) = stripe.layout.members.iter().partition(|member| member.chunk == chunk);
        let good: Vec<ReplicaAt> = own.iter().flat_map(|member| member.replicas.iter().copied()).collect();
        let decoded = match good.iter().any(|replica| !location.replicas.contains(replica)) && !is_fresh {
            true => Err(Undecoded::Moved),
            false => {
                let decoders: Vec<ReplicaAt> =
                    others.iter().flat_map(|member| member.replicas.iter().copied()).collect();
                let asked = self.ask_decoders(&decoders, &stripe, extent, capability);
                let late = |_| Err(Miss::Away("no datanode decoded the range before the deadline".into()));
                deadline.bound("decoding", asked).await.unwrap_or_else(late).map_err(Undecoded::Failed)
            }
        };
        match &decoded {
            // The leader has no use for these replicas either, so other chunks need not wait for their datanodes.
            Ok(_) if good.is_empty() => location.replicas.iter().for_each(|at| self.datanodes.health.suspect(at.node)),
            Ok(_) => {}
            Err(_) => self.stripes.forget(chunk),
        }
        decoded
    }

    async fn locate_stripe(&self, capability: &Capability, deadline: Deadline) -> Result<Answer, Miss> {
        if let Some(known) = self.stripes.get(capability.chunk) {
            return Ok(known);
        }
        let request = MetaRequest::LocateStripe { capability: capability.clone() };
        let stripe = match self.group.call(&request, ATTEMPT, Deadline::after(deadline.cap(ATTEMPT))).await {
            Ok(MetaReply::Stripe(stripe)) => stripe.map(Arc::new),
            Ok(_) => None,
            Err(failed) => return Err(Miss::Away(format!("cannot ask the leader for a stripe: {}", failed.error))),
        };
        self.stripes.put(capability.chunk, stripe.clone());
        Ok(stripe)
    }

    async fn ask_decoders(
        &self,
        decoders: &[ReplicaAt],
        stripe: &StripeTicket,
        extent: &Extent,
        capability: &Capability,
    ) -> Result<Bytes, Miss> {
        let &Extent { chunk, chunk_offset: offset, len, .. } = extent;
        let first_member = stripe.layout.members.first().map_or(chunk, |member| member.chunk);
        let mut decoders = decoder_order(first_member, offset, decoders);
        decoders.sort_by_cached_key(|decoder| self.datanodes.health.is_suspect(decoder.node));
        let (capability, stripe) = (capability.clone(), stripe.clone());
        let request = DataRequest::ReadDecoded { chunk, offset, len, capability, stripe };
        let mut miss = Miss::Away("no other chunk of its stripe is readable".into());
        for decoder in decoders.into_iter().take(DECODERS_MAX) {
            let _reading = self.datanodes.health.reading(decoder.node);
            let started = async {
                let opening = async { Stream::open(self.datanodes.connect(&decoder).await?, len, false).await };
                let stream = within(super::PROGRESS, opening).await?;
                within(DECODING, stream.ask(&request)).await
            };
            miss = match started.await {
                Ok(mut stream) => match receive(&mut stream.recv, chunk, offset, len, &AtomicBool::new(false)).await {
                    Ok(bytes) => return Ok(bytes),
                    Err(_) => Miss::Away(format!("{} stopped decoding", self.datanodes.name(decoder.node))),
                },
                // Any other datanode would read the same damaged members.
                Err(RpcError::Refused(error)) if error.kind == ErrorKind::Corrupt => {
                    return Err(Miss::Bad(error.message));
                }
                Err(RpcError::Refused(error)) => Miss::Away(error.message),
                Err(error) => {
                    self.datanodes.health.suspect(decoder.node);
                    Miss::Away(error.to_string())
                }
            };
        }
        Err(miss)
    }
}

/// The order in which to ask for a range. It is the same for every lost member of a stripe, so the client asks the
/// datanode that has prefetched the range while it decoded an earlier member.
fn decoder_order(first_member: ChunkId, offset: u32, decoders: &[ReplicaAt]) -> Vec<ReplicaAt> {
    let mut order = decoders.to_vec();
    // The multiplication spreads stripes whose IDs are a multiple of k apart.
    let turn = (first_member.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) + u64::from(offset / DECODER_BYTES);
    order.rotate_left(turn.checked_rem(decoders.len() as u64).unwrap_or(0) as usize);
    order
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dfs_proto::NodeId;

    use super::*;

    #[test]
    fn the_datanodes_of_a_stripe_share_its_ranges_and_short_stripes_start_on_different_ones() {
        let at = |node: u8| ReplicaAt { node: NodeId(node.into()), addr: ([10, 0, 0, node], 1).into() };
        let decoders: Vec<ReplicaAt> = (1..=6).map(at).collect();
        let first = |stripe, offset| decoder_order(ChunkId(stripe), offset, &decoders)[0].node;
        assert_eq!((0..6).map(|range| first(1, range * DECODER_BYTES)).collect::<BTreeSet<_>>().len(), 6);
        assert_eq!((0..100).map(|stripe| first(6 * stripe, 0)).collect::<BTreeSet<_>>().len(), 6);
        assert!(decoder_order(ChunkId(1), 0, &[]).is_empty());
    }
}
