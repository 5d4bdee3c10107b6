//! Checks capabilities and stripe tickets. Those of restricted keys are signed with a secret that datanodes lack. Once the
//! leader has verified one, this datanode signs a copy with its own secret, and checks that like any other.

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::msg::stripes::StripeTicket;
use dfs_proto::{Access, Capability, CapabilityKey, ChunkId, ErrorKind, NodeId, PeerIdentity, WireError};

use crate::node::Node;

/// Whether `peer` may access `chunk` with this capability.
pub async fn admit(
    node: &Node,
    peer: &PeerIdentity,
    capability: &Capability,
    chunk: ChunkId,
    wanted: Access,
) -> Result<(), WireError> {
    let &Capability { access, holder, expires, key: number, .. } = capability;
    if is_restricted(holder) {
        node.revocations.check(peer.id)?;
        let request = MetaRequest::VerifyCapability(capability.clone());
        let key = Box::pin(verify(node, chunk, number, request)).await?;
        let copy = Capability::sign(&key, capability.chunk, access, holder, expires);
        return node.check_capability(peer, &copy, chunk, wanted);
    }
    node.check_capability(peer, capability, chunk, wanted)
}

/// The ticket for `chunk` in the form that `Members::new` checks.
pub async fn ticket(
    node: &Node,
    holder: NodeId,
    chunk: ChunkId,
    ticket: StripeTicket,
) -> Result<StripeTicket, WireError> {
    if is_restricted(holder) {
        let request = MetaRequest::VerifyTicket { holder, ticket: ticket.clone() };
        let key = Box::pin(verify(node, chunk, ticket.key, request)).await?;
        return Ok(StripeTicket::sign(&key, ticket.layout));
    }
    Ok(ticket)
}

/// The secret with which to sign the copy.
async fn verify(node: &Node, chunk: ChunkId, number: u32, request: MetaRequest) -> Result<CapabilityKey, WireError> {
    node.approvals.require(&node.pool, chunk, request).await?;
    let unknown = || WireError::new(ErrorKind::CapabilityExpired, format!("capability secret {number} is not in use"));
    node.capability_key(GroupId::of_chunk(chunk), number).ok_or_else(unknown)
}
