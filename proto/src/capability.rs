//! Signed permissions that need no stored record.
//!
//! A *capability* lets one client read or append to one chunk for a limited time, and datanodes check it. A *grant*
//! proves to any leader that a file was opened with permission. A later `chmod` therefore does not affect an open file,
//! and no table of open files has to be replicated.
//!
//! Both are BLAKE3 keyed MACs under keys in the replicated state. Datanodes get the key for capabilities, which
//! rotates. They lack the key for restricted clients, and ask the leader to verify those capabilities.

use serde::{Deserialize, Serialize};

use crate::attr::Timestamp;
use crate::identity::PeerIdentity;
use crate::ids::{ChunkId, InodeId, NodeId, SessionId};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapabilityKey {
    /// Incremented with each rotation.
    pub number: u32,
    pub secret: [u8; 32],
}

impl std::fmt::Debug for CapabilityKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CapabilityKey({}, ..)", self.number)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Access {
    Read,
    /// Append to an open chunk, and read it.
    Append,
    /// Read these bytes and no others. Restricted keys get this, because a chunk can hold files of several tenants.
    Range {
        offset: u32,
        len: u32,
    },
}

impl Access {
    /// Whether a capability with this access allows `wanted`.
    pub fn allows(self, wanted: Access) -> bool {
        let end = |offset: u32, len: u32| u64::from(offset) + u64::from(len);
        match (self, wanted) {
            (Access::Append, _) | (Access::Read, Access::Read | Access::Range { .. }) => true,
            (Access::Range { offset, len }, Access::Range { offset: from, len: count }) => {
                offset <= from && end(from, count) <= end(offset, len)
            }
            (Access::Read | Access::Range { .. }, Access::Append) | (Access::Range { .. }, Access::Read) => false,
        }
    }
}

/// Why a capability or a grant was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("expired")]
    Expired,
    #[error("signed with an unknown key")]
    UnknownKey,
    #[error("signature does not match")]
    Forged,
    #[error("issued for another chunk, file, access or peer")]
    Mismatch,
}

/// Lets the peer whose certificate has number `holder` access one chunk until `expires`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Capability {
    pub chunk: ChunkId,
    pub access: Access,
    pub holder: NodeId,
    pub expires: Timestamp,
    pub key: u32,
    pub mac: [u8; 32],
}

impl Capability {
    pub fn sign(key: &CapabilityKey, chunk: ChunkId, access: Access, holder: NodeId, expires: Timestamp) -> Capability {
        let mut capability = Capability { chunk, access, holder, expires, key: key.number, mac: [0; 32] };
        capability.mac = capability.expected_mac(key);
        capability
    }

    /// Checks everything except the peer's identity, which `check_from` adds.
    pub fn check(&self, keys: &[CapabilityKey], chunk: ChunkId, access: Access, now: Timestamp) -> Result<(), Refusal> {
        let key = keys.iter().find(|key| key.number == self.key).ok_or(Refusal::UnknownKey)?;
        if !same(&self.mac, &self.expected_mac(key)) {
            return Err(Refusal::Forged);
        }
        if self.chunk != chunk || !self.access.allows(access) {
            return Err(Refusal::Mismatch);
        }
        if self.expires < now {
            return Err(Refusal::Expired);
        }
        Ok(())
    }

    /// As `check`, and also requires that the connection's peer is the holder. A datanode may present a client's
    /// capability under its own certificate, because it forwards appends on the client's behalf.
    pub fn check_from(
        &self,
        peer: &PeerIdentity,
        keys: &[CapabilityKey],
        chunk: ChunkId,
        access: Access,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        self.check(keys, chunk, access, now)?;
        match peer.role {
            crate::Role::Client | crate::Role::Admin if peer.id != self.holder => Err(Refusal::Mismatch),
            _ => Ok(()),
        }
    }

    fn expected_mac(&self, key: &CapabilityKey) -> [u8; 32] {
        let mut mac = blake3::Hasher::new_keyed(&key.secret);
        mac.update(b"chunk capability 1");
        mac.update(&self.chunk.0.to_le_bytes());
        match self.access {
            Access::Read => mac.update(&[0]),
            Access::Append => mac.update(&[1]),
            Access::Range { offset, len } => mac.update(&[2]).update(&offset.to_le_bytes()).update(&len.to_le_bytes()),
        };
        mac.update(&self.holder.0.to_le_bytes());
        mac.update(&self.expires.secs.to_le_bytes());
        mac.update(&self.expires.nanos.to_le_bytes());
        mac.update(&self.key.to_le_bytes());
        *mac.finalize().as_bytes()
    }
}

/// Proves that a session opened an inode with permission to read or write it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Grant {
    pub inode: InodeId,
    pub session: SessionId,
    pub read: bool,
    pub write: bool,
    pub key: u32,
    pub mac: [u8; 32],
}

impl Grant {
    pub fn sign(key: &CapabilityKey, inode: InodeId, session: SessionId, read: bool, write: bool) -> Grant {
        let mut grant = Grant { inode, session, read, write, key: key.number, mac: [0; 32] };
        grant.mac = grant.expected_mac(key);
        grant
    }

    pub fn check(
        &self,
        keys: &[CapabilityKey],
        inode: InodeId,
        session: SessionId,
        write: bool,
    ) -> Result<(), Refusal> {
        let key = keys.iter().find(|key| key.number == self.key).ok_or(Refusal::UnknownKey)?;
        if !same(&self.mac, &self.expected_mac(key)) {
            return Err(Refusal::Forged);
        }
        let allowed = if write { self.write } else { self.read };
        if self.inode != inode || self.session != session || !allowed {
            return Err(Refusal::Mismatch);
        }
        Ok(())
    }

    fn expected_mac(&self, key: &CapabilityKey) -> [u8; 32] {
        let mut mac = blake3::Hasher::new_keyed(&key.secret);
        mac.update(b"open file grant 1");
        mac.update(&self.inode.0.to_le_bytes());
        mac.update(&self.session.0.to_le_bytes());
        mac.update(&[self.read as u8, self.write as u8]);
        mac.update(&self.key.to_le_bytes());
        *mac.finalize().as_bytes()
    }
}

/// Compares in constant time, through `blake3::Hash`.
fn same(a: &[u8; 32], b: &[u8; 32]) -> bool {
    blake3::Hash::from_bytes(*a) == blake3::Hash::from_bytes(*b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Role};

    fn key(number: u32) -> CapabilityKey {
        CapabilityKey { number, secret: [number as u8; 32] }
    }

    fn at(secs: i64) -> Timestamp {
        Timestamp { secs, nanos: 0 }
    }

    fn peer(role: Role, id: u64) -> PeerIdentity {
        PeerIdentity { cluster: ClusterId([0; 16]), role, id: NodeId(id) }
    }

    #[test]
    fn every_field_of_a_capability_is_under_the_signature() {
        let good = Capability::sign(&key(1), ChunkId(5), Access::Read, NodeId(9), at(100));
        let check = |c: &Capability| c.check(&[key(1)], c.chunk, c.access, at(50));
        assert_eq!(check(&good), Ok(()));
        assert_eq!(check(&Capability { chunk: ChunkId(6), ..good.clone() }), Err(Refusal::Forged));
        assert_eq!(check(&Capability { access: Access::Append, ..good.clone() }), Err(Refusal::Forged));
        assert_eq!(check(&Capability { holder: NodeId(8), ..good.clone() }), Err(Refusal::Forged));
        assert_eq!(check(&Capability { expires: at(999), ..good.clone() }), Err(Refusal::Forged));
        assert_eq!(good.check(&[key(2)], ChunkId(5), Access::Read, at(50)), Err(Refusal::UnknownKey));
    }

    #[test]
    fn a_capability_serves_its_chunk_access_holder_and_time_only() {
        let read = Capability::sign(&key(1), ChunkId(5), Access::Read, NodeId(9), at(100));
        let keys = [key(1)];
        assert_eq!(read.check(&keys, ChunkId(6), Access::Read, at(50)), Err(Refusal::Mismatch));
        assert_eq!(read.check(&keys, ChunkId(5), Access::Append, at(50)), Err(Refusal::Mismatch));
        assert_eq!(read.check(&keys, ChunkId(5), Access::Read, at(101)), Err(Refusal::Expired));
        let from = |p| read.check_from(&p, &keys, ChunkId(5), Access::Read, at(50));
        assert_eq!(from(peer(Role::Client, 9)), Ok(()));
        assert_eq!(from(peer(Role::Client, 8)), Err(Refusal::Mismatch));
        assert_eq!(from(peer(Role::Datanode, 3)), Ok(()));
    }

    #[test]
    fn a_capability_for_a_range_serves_nothing_outside_it() {
        let range = |offset, len| Access::Range { offset, len };
        let signed = Capability::sign(&key(1), ChunkId(5), range(10, 20), NodeId(9), at(100));
        let check = |wanted| signed.check(&[key(1)], ChunkId(5), wanted, at(50));
        assert_eq!((check(range(10, 20)), check(range(29, 1))), (Ok(()), Ok(())));
        for wanted in [range(9, 2), range(10, 21), range(20, u32::MAX), Access::Read, Access::Append] {
            assert_eq!(check(wanted), Err(Refusal::Mismatch), "{wanted:?}");
        }
        for access in [range(0, 30), range(10, 21), Access::Read] {
            let widened = Capability { access, ..signed.clone() };
            assert_eq!(widened.check(&[key(1)], ChunkId(5), range(10, 1), at(50)), Err(Refusal::Forged));
        }
    }

    #[test]
    fn a_read_grant_does_not_write() {
        let grant = Grant::sign(&key(1), InodeId(2), SessionId(3), true, false);
        assert_eq!(grant.check(&[key(1)], InodeId(2), SessionId(3), false), Ok(()));
        assert_eq!(grant.check(&[key(1)], InodeId(2), SessionId(3), true), Err(Refusal::Mismatch));
        assert_eq!(grant.check(&[key(1)], InodeId(2), SessionId(4), false), Err(Refusal::Mismatch));
        let forged = Grant { write: true, ..grant };
        assert_eq!(forged.check(&[key(1)], InodeId(2), SessionId(3), true), Err(Refusal::Forged));
    }
}
