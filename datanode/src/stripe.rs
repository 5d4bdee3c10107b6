//! The datanode's part in erasure coding: it writes parity, verifies a stripe, and rebuilds lost members.
//!
//! All of it works on one window of the members at a time, so a job holds about 2 MiB for each member.

mod fetch;
mod members;
mod prefetch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::node::Outcome;
use dfs_proto::msg::stripes::StripeTicket;
use dfs_proto::{ChunkId, Epoch, FrameHeader};
use tracing::info;

use crate::compaction::short_hash;
use crate::monitoring::events;
use crate::node::Node;
use crate::pacing::Pacer;
use crate::replicate;
use crate::store::{Incoming, StoreError};
pub use members::Members;
pub use prefetch::{Lookup, Prefetched};

/// Bytes of each member that are processed at a time.
pub const WINDOW: u32 = 1 << 20;

/// Writes and syncs a parity chunk.
pub async fn encode(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, ticket: StripeTicket, pacer: Pacer<'_>) -> Outcome {
    // A repeated order must not replace a parity chunk that is in use by now. The leader has it verified in any case.
    if node.store.has_sealed(chunk, epoch, ticket.layout.parity_len()) {
        return Outcome::Encoded { chunk, fault: None };
    }
    let fault = make(node, chunk, epoch, ticket, None, pacer).await.err();
    match &fault {
        None => info!("parity chunk written"),
        Some(reason) => info!(reason, "failed to write a parity chunk"),
    }
    Outcome::Encoded { chunk, fault }
}

/// Rebuilds a member from the others. `hash` is the hash that the stripe has recorded for it.
pub async fn rebuild(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, ticket: StripeTicket, hash: u64) -> Outcome {
    let len = ticket.layout.position(chunk).map_or(0, |at| ticket.layout.members[at].len);
    if replicate::already_here(node, chunk, epoch, len).await {
        return Outcome::Copied { chunk, epoch, len };
    }
    let began = tokio::time::Instant::now();
    // Repair is never paced.
    let made = make(node, chunk, epoch, ticket, Some(hash), Pacer::new(&node.clients, Duration::ZERO)).await;
    events::finished(&events::COPY, chunk, began.elapsed(), made.is_err());
    match made {
        Ok(()) => {
            info!(%epoch, len, "chunk rebuilt from its stripe");
            Outcome::Copied { chunk, epoch, len }
        }
        Err(reason) => {
            info!(%epoch, reason, "failed to rebuild a chunk");
            Outcome::CopyFailed { chunk, epoch, reason, bad_sources: Vec::new() }
        }
    }
}

/// Reads every member from the listed replicas, and verifies the parity by decoding.
pub async fn check(node: &Arc<Node>, stripe: ChunkId, ticket: StripeTicket, pacer: Pacer<'_>) -> Outcome {
    match hash_and_verify(node, ticket, pacer).await {
        Ok(hashes) => Outcome::StripeChecked { stripe, hashes, fault: None },
        Err(reason) => {
            info!(reason, "a new stripe failed its verification");
            Outcome::StripeChecked { stripe, hashes: Vec::new(), fault: Some(reason) }
        }
    }
}

async fn hash_and_verify(node: &Arc<Node>, ticket: StripeTicket, mut pacer: Pacer<'_>) -> Result<Vec<u64>, String> {
    let (code, len) = (ticket.layout.code(), ticket.layout.parity_len());
    let members = Members::new(node, ticket).map_err(|error| error.message)?;
    let mut hashers = vec![blake3::Hasher::new(); code.data + code.parity];
    for offset in (0..len).step_by(WINDOW as usize) {
        let len = WINDOW.min(len - offset);
        let window = members.read_all(offset, len).await?;
        let verified = node.store.blocking(move |_| {
            hashers.iter_mut().zip(&window).for_each(|(hasher, bytes)| _ = hasher.update(bytes));
            code.verify(&window, len as usize).map(|()| hashers)
        });
        hashers = verified.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        pacer.rest().await;
    }
    Ok(hashers.iter().map(short_hash).collect())
}

async fn make(
    node: &Arc<Node>,
    chunk: ChunkId,
    epoch: Epoch,
    ticket: StripeTicket,
    hash: Option<u64>,
    mut pacer: Pacer<'_>,
) -> Result<(), String> {
    let at = ticket.layout.position(chunk).ok_or("the chunk is not in the stripe")?;
    let len = ticket.layout.members[at].len;
    let mut members = Members::new(node, ticket).map_err(|error| error.message)?;
    let begin = node.store.blocking(move |store| store.begin_copy(chunk, epoch, len)).await;
    let incoming = begin.flatten().map_err(|error| error.to_string())?;
    let mut making = (incoming, blake3::Hasher::new());
    let mut decoded = Bytes::new();
    for offset in (0..len).step_by(WINDOW as usize) {
        // One window is written while the next is decoded.
        let next = members.decode(at, &[], offset, WINDOW.min(len - offset));
        let (written, next) = tokio::join!(write(node, making, decoded), next);
        (making, decoded) = (written?, next.map_err(|error| error.message)?.0);
        pacer.rest().await;
    }
    let (incoming, hasher) = write(node, making, decoded).await?;
    if hash.is_some_and(|hash| hash != short_hash(&hasher)) {
        return Err("the decoded bytes do not have the hash that the stripe recorded".into());
    }
    node.store.blocking(move |store| store.publish(incoming)).await.flatten().map_err(|error| error.to_string())?;
    events::TOTALS.written_bytes.increment(len.into());
    node.meter.add(Load { operations: 1, written_bytes: len.into(), ..Load::default() });
    Ok(())
}

/// A replica that is being written, and the hash of its bytes so far.
type Making = (Incoming, blake3::Hasher);

async fn write(node: &Arc<Node>, making: Making, bytes: Bytes) -> Result<Making, String> {
    if bytes.is_empty() {
        return Ok(making);
    }
    let written = node.store.blocking(move |store| {
        let (mut incoming, mut hasher) = making;
        hasher.update(&bytes);
        let frames = frames(incoming.chunk, incoming.have(), &bytes);
        store.copy_frames(&mut incoming, &frames)?;
        Ok((incoming, hasher))
    });
    written.await.flatten().map_err(|error: StoreError| error.to_string())
}

/// Cuts the bytes of a chunk from `offset` on into frames.
pub fn frames(chunk: ChunkId, offset: u32, bytes: &Bytes) -> Vec<(FrameHeader, Bytes)> {
    let frame = |(at, part): (u32, &[u8])| (FrameHeader::new(chunk, at, part), bytes.slice_ref(part));
    (offset..).step_by(FRAME_MAX as usize).zip(bytes.chunks(FRAME_MAX as usize)).map(frame).collect()
}
