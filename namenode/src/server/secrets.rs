//! Creates the secrets that only namenodes know, and verifies signatures for the datanodes. `PROTOCOL.md`, "Capabilities
//! of restricted keys".

use dfs_meta::Command;
use dfs_meta::machine::chunk_keys::ChunkKeys;
use dfs_meta::machine::secrets::{due_separation, key_for};
use dfs_proto::msg::stripes::StripeTicket;
use dfs_proto::{Capability, CapabilityKey, ErrorKind, NodeId, Refusal, WireError};
use tracing::info;

use crate::namenode::Namenode;

/// Sets a new grant secret if a datanode or a revoked namenode knows the present one.
pub async fn separate(namenode: &Namenode) -> Result<(), WireError> {
    let Some(key) = namenode.read(|view| due_separation(view, rand::random))? else { return Ok(()) };
    match namenode.propose(Command::SeparateSecrets(key)).await {
        Ok(_) => info!(target: "audit", "grant secret replaced"),
        // Another task has replaced it.
        Err(_) if namenode.read(|view| due_separation(view, || [0; 32]))?.is_none() => namenode.leading().map(drop)?,
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The secret with this number that signs for `holder`.
pub fn key_of(namenode: &Namenode, holder: NodeId, number: u32) -> Result<CapabilityKey, WireError> {
    namenode.leading()?;
    let keys = namenode.read(ChunkKeys::read)?.accepted(namenode.consensus.now());
    let retired = || WireError::new(ErrorKind::CapabilityExpired, format!("capability secret {number} is not in use"));
    let shared = keys.iter().find(|key| key.number == number).ok_or_else(retired)?;
    namenode.read(|view| key_for(view, holder, shared))
}

pub fn refused(capability: &Capability, refusal: Refusal) -> WireError {
    let kind = match refusal {
        Refusal::Expired | Refusal::UnknownKey => ErrorKind::CapabilityExpired,
        Refusal::Forged | Refusal::Mismatch => ErrorKind::Forbidden,
    };
    WireError::new(kind, format!("capability for chunk {}: {refusal}", capability.chunk))
}

/// Checks only the signature. The datanode checks the rest for every request.
pub fn verify_capability(namenode: &Namenode, capability: &Capability) -> Result<(), WireError> {
    let key = key_of(namenode, capability.holder, capability.key)?;
    let checked = capability.check(&[key], capability.chunk, capability.access, capability.expires);
    checked.map_err(|refusal| refused(capability, refusal))
}

pub fn verify_ticket(namenode: &Namenode, holder: NodeId, ticket: &StripeTicket) -> Result<(), WireError> {
    match ticket.is_valid(&key_of(namenode, holder, ticket.key)?) {
        true => Ok(()),
        false => Err(WireError::new(ErrorKind::Forbidden, "the stripe layout has an invalid signature")),
    }
}
