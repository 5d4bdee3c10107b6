//! The identities and roles of peers, and the planes on which they talk.
//!
//! An identity is a DNS name in the certificate, `<id>.<role>.<cluster>.dfs`, so that the TLS library itself verifies
//! that a connection reaches the intended node.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, NodeId};
use crate::release::Release;

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Role {
    Namenode,
    Datanode,
    /// A mount or a command. It may access files on behalf of the users that it names.
    Client,
    /// A client that may also administer the cluster.
    Admin,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Namenode => "namenode",
            Role::Datanode => "datanode",
            Role::Client => "client",
            Role::Admin => "admin",
        }
    }

    pub fn parse(text: &str) -> Option<Role> {
        [Role::Namenode, Role::Datanode, Role::Client, Role::Admin].into_iter().find(|role| role.as_str() == text)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct PeerIdentity {
    pub cluster: ClusterId,
    pub role: Role,
    /// For a client, this identifies the certificate and not a node.
    pub id: NodeId,
}

impl PeerIdentity {
    /// Reads `<id>.<role>.<cluster>.dfs`.
    pub fn parse(dns_name: &str) -> Option<PeerIdentity> {
        let mut parts = dns_name.split('.');
        let identity = PeerIdentity {
            id: NodeId(parts.next()?.parse().ok()?),
            role: Role::parse(parts.next()?)?,
            cluster: parts.next()?.parse().ok()?,
        };
        (parts.next() == Some("dfs") && parts.next().is_none()).then_some(identity)
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.dfs", self.id, self.role.as_str(), self.cluster)
    }
}

/// One of the protocols. The TLS handshake (ALPN) names it with its version.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Plane {
    /// Clients and datanodes to namenodes: `msg::meta`, `msg::node`, `msg::admin`.
    Meta,
    /// Namenode to namenode.
    Raft,
    /// Bulk bytes to and from datanodes: `msg::data`.
    Data,
}

impl Plane {
    pub const ALL: [Plane; 3] = [Plane::Meta, Plane::Raft, Plane::Data];

    pub fn alpn_of(self, release: Release) -> &'static [u8] {
        match (self, release) {
            (Plane::Meta, Release::Current) => b"dfs-meta/25",
            (Plane::Meta, Release::Previous) => b"dfs-meta/24",
            (Plane::Raft, Release::Current) => b"dfs-raft/7",
            (Plane::Raft, Release::Previous) => b"dfs-raft/6",
            (Plane::Data, Release::Current) => b"dfs-data/11",
            (Plane::Data, Release::Previous) => b"dfs-data/10",
        }
    }

    /// The plane and the release that a negotiated name stands for.
    pub fn of_alpn(name: &[u8]) -> Option<(Plane, Release)> {
        let mut all = Plane::ALL.into_iter().flat_map(|plane| Release::ALL.map(|release| (plane, release)));
        all.find(|(plane, release)| plane.alpn_of(*release) == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_survives_its_name_and_foreign_names_are_refused() {
        let me = PeerIdentity { cluster: ClusterId([9; 16]), role: Role::Datanode, id: NodeId(14) };
        assert_eq!(PeerIdentity::parse(&me.to_string()), Some(me));
        for bad in ["localhost", "1.king.00.dfs", "1.admin", &format!("{me}.org")] {
            assert_eq!(PeerIdentity::parse(bad), None, "{bad}");
        }
    }
}
