//! Answers questions about erasure-coded stripes.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_meta::inspect::health;
use dfs_meta::inspect::query;
use dfs_meta::machine::stripes;
use dfs_meta::state::rows::{self, ChunkFileRow};
use dfs_meta::{Fault, View};
use dfs_planner::erasure;
use dfs_proto::msg::admin::{ChunkInfo, Liveness};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::requests::MetaReply;
use dfs_proto::msg::stripes::{
    STORED_FILES_MAX, STRIPE_CHUNKS_MAX, Share, StripeInfo, StripeReply, StripeRequest, StripeStatus, StripeTicket,
};
use dfs_proto::{Capability, ChunkId, ErrorKind, InodeId, PeerIdentity, WireError};
use dfs_rpc::SendStream;

use super::secrets;
use crate::namenode::Namenode;
use crate::workers::stripe_ticket;

/// One `StoredBytes` request stops at the file that takes it beyond this many extents.
const EXTENTS_MAX: usize = 65_536;

/// The layout of the stripe of a chunk that the peer may read.
pub async fn locate(namenode: &Namenode, peer: PeerIdentity, capability: Capability) -> Result<MetaReply, WireError> {
    namenode.confirm_leading().await?;
    let (chunk, now) = (capability.chunk, namenode.consensus.now());
    let key = secrets::key_of(namenode, peer.id, capability.key)?;
    let checked = capability.check_from(&peer, &[key], chunk, capability.access, now);
    checked.map_err(|refusal| secrets::refused(&capability, refusal))?;
    let Some((ticket, _)) = namenode.read(|view| stripe_ticket(namenode, view, chunk, true))? else {
        return Ok(MetaReply::Stripe(None));
    };
    namenode.term.peer_reads.allow_decoding(&ticket.layout, tokio::time::Instant::now());
    let key = secrets::key_of(namenode, peer.id, ticket.key)?;
    Ok(MetaReply::Stripe(Some(StripeTicket::sign(&key, ticket.layout))))
}

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    caller: &mut SendStream,
    request: StripeRequest,
) -> Result<StripeReply, WireError> {
    namenode.confirm_leading().await?;
    match request {
        StripeRequest::Status => status(namenode).map(StripeReply::Status),
        StripeRequest::AcceptLoss { remove } => {
            Ok(StripeReply::Losses(Box::new(super::admin_states::accept_loss(namenode, caller, remove).await?)))
        }
        StripeRequest::OfChunks { inode, chunks } if chunks.len() <= STRIPE_CHUNKS_MAX => {
            let only_of = is_restricted(peer.id).then_some(inode);
            namenode
                .read_long_with(move |me, view| describe(me, view, &chunks, only_of))
                .await
                .map(StripeReply::Stripes)
        }
        StripeRequest::StoredBytes { inodes } if inodes.len() <= STORED_FILES_MAX => {
            namenode.read_long(move |view| shares(view, &inodes)).await.map(StripeReply::StoredBytes)
        }
        _ => Err(WireError::new(ErrorKind::InvalidArgument, "too many chunks or files in one request")),
    }
}

pub fn status(namenode: &Namenode) -> Result<StripeStatus, WireError> {
    let counts = namenode.read(rows::stripe_counts)?;
    let blocked = namenode.encodings.blocked.lock().clone().filter(|_| counts.due_chunks > 0);
    Ok(StripeStatus { counts, degraded_chunks: namenode.term.repair_state.rebuildable(), blocked })
}

/// With `only_of`, leaves out the chunks that this file does not use.
pub fn describe(
    namenode: &Namenode,
    view: &dyn View,
    chunks: &[ChunkId],
    only_of: Option<InodeId>,
) -> Result<Vec<StripeInfo>, Fault> {
    let mut found = BTreeMap::new();
    for chunk in chunks.iter().copied() {
        if only_of
            .map_or(Ok(true), |inode| rows::get(view, &ChunkFileRow::key(chunk, inode)).map(|row| row.is_some()))?
        {
            found.extend(stripes::of_chunk(view, chunk)?);
        }
    }
    let is_bad = |chunk, node| namenode.term.repair_state.is_bad(chunk, node);
    let mut infos = Vec::new();
    for (id, stripe) in found {
        let mut members = Vec::new();
        for chunk in stripe.members.iter().map(|member| member.chunk) {
            members.extend(rows::chunk(view, chunk)?.map(|row| ChunkInfo {
                chunk,
                epoch: row.epoch,
                len: row.len,
                lost: 0,
                live_bytes: row.live_bytes,
                sealed: row.is_sealed(),
                target: row.target,
                replicas: row.replicas.iter().map(|node| (*node, namenode.liveness(*node))).collect(),
                damaged: row.replicas.iter().copied().filter(|node| is_bad(chunk, *node)).collect(),
            }));
        }
        let margin = namenode.with_health(|known| health::margin_of(view, &stripe, known))?;
        infos.push(StripeInfo { stripe: id, scheme: stripe.scheme, state: stripe.state, members, margin });
    }
    Ok(infos)
}

/// A file that is gone has no share. Of a file with more than `EXTENTS_MAX` extents only that many count.
fn shares(view: &dyn View, inodes: &[InodeId]) -> Result<Vec<Share>, Fault> {
    let (mut shares, mut visited) = (Vec::new(), 0);
    for inode in inodes {
        if visited >= EXTENTS_MAX {
            break;
        }
        let (mut extents, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next.filter(|_| extents.len() < EXTENTS_MAX) {
            let Ok((info, after)) = query::file_info_page(view, *inode, from, &|_| Liveness::Live)? else { break };
            extents.extend(info.extents);
            next = after;
        }
        visited += extents.len();
        shares.push(erasure::stored_share(view, &extents)?);
    }
    Ok(shares)
}
