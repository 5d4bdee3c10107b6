//! Serves a range of an erasure-coded chunk by decoding it from the other members of its stripe.
//!
//! The client gets only the bytes that its capability covers, and never those of another member.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::data::ReadReply;
use dfs_proto::msg::stripes::StripeTicket;
use dfs_proto::{Access, Capability, ChunkId, ErrorKind, PeerIdentity, WireError};
use dfs_rpc::{SendStream, framed};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::admission;
use crate::monitoring::events;
use crate::node::Node;
use crate::stripe::{self, Lookup, Members, WINDOW};

/// A client that reads nothing for this long loses its decoding slot.
const SEND_DEADLINE: Duration = Duration::from_secs(30);

/// How long a request waits for a decoding slot. The client then asks another datanode.
const QUEUE_DEADLINE: Duration = Duration::from_secs(10);

pub struct Request {
    pub chunk: ChunkId,
    pub offset: u32,
    pub len: u32,
    pub capability: Capability,
    pub stripe: StripeTicket,
}

pub async fn serve(node: &Arc<Node>, peer: PeerIdentity, request: Request, mut send: SendStream) {
    let (chunk, began, mut has_replied) = (request.chunk, Instant::now(), false);
    let served = stream(node, peer, request, &mut send, &mut has_replied).await;
    events::finished(&events::DECODE, chunk, began.elapsed(), served.is_err());
    node.meter.add(Load::request(began.elapsed()));
    if let Err(error) = served {
        debug!(kind = ?error.kind, error = error.message, "cannot decode the range");
        if has_replied {
            return send.reset();
        }
        let _ = timeout(SEND_DEADLINE, send.send(&Err::<ReadReply, WireError>(error))).await;
    }
    node.leaving.run_until_cancelled(send.deliver()).await;
}

async fn stream(
    node: &Arc<Node>,
    peer: PeerIdentity,
    request: Request,
    send: &mut SendStream,
    has_replied: &mut bool,
) -> Result<(), WireError> {
    let Request { chunk, offset, len, capability, stripe } = request;
    crate::approvals::require_client(&peer)?;
    admission::admit(node, &peer, &capability, chunk, Access::Range { offset, len }).await?;
    let member = stripe.layout.position(chunk).map(|at| (at, stripe.layout.members[at].len));
    let member = member.filter(|(_, total)| len > 0 && offset.checked_add(len).is_some_and(|end| end <= *total));
    let outside = || WireError::new(ErrorKind::InvalidArgument, "the requested range is outside the stripe");
    let (at, total) = member.ok_or_else(outside)?;
    let stripe = admission::ticket(node, peer.id, chunk, stripe).await?;
    let mut members = Members::new(node, stripe)?;
    let place = timeout(QUEUE_DEADLINE, node.decodings.acquire()).await.ok().and_then(Result::ok);
    let _place = place.ok_or_else(|| WireError::new(ErrorKind::Unavailable, "too many concurrent degraded reads"))?;
    let lost = |reason: String| WireError::new(ErrorKind::Unavailable, reason);
    let (mut start, end) = (offset, offset + len);
    while start < end {
        node.clients.note_request();
        let decoded = match node.prefetched.take(chunk, start, WINDOW.min(end - start)) {
            Lookup::Found(bytes) => bytes,
            Lookup::Missing(missing) => {
                let others =
                    if node.prefetched.wants(len.min(WINDOW)) { members.lost_after(at, start) } else { Vec::new() };
                let (decoded, others) = members.decode(at, &others, start, missing).await?;
                others.into_iter().for_each(|(other, bytes)| node.prefetched.insert(other, start, bytes));
                decoded
            }
        };
        let read_bytes = decoded.len() as u64;
        let frames = node.store.blocking(move |_| stripe::frames(chunk, start, &decoded));
        let mut pieces = Vec::new();
        if !*has_replied {
            let reply = Ok::<ReadReply, WireError>(ReadReply { len: total, sealed: true });
            pieces.push(framed(&reply).map_err(|error| lost(error.to_string()))?);
        }
        for (header, bytes) in frames.await? {
            pieces.extend([Bytes::copy_from_slice(&header.to_bytes()), bytes]);
        }
        *has_replied = true;
        let sent = timeout(SEND_DEADLINE, send.send_raw_all(&mut pieces)).await;
        sent.map_err(|_| lost("the client stopped reading".into()))?.map_err(|error| lost(error.to_string()))?;
        node.meter.add(Load { read_bytes, ..Load::default() });
        start += read_bytes as u32;
    }
    Ok(())
}
