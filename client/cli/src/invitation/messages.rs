//! The requests of `dfs join` and their replies: `JOIN.md`, section 3. A change here needs a new prefix for tokens.

use std::net::IpAddr;
use std::path::PathBuf;

use dfs_proto::{NodeId, PeerIdentity};
use serde::{Deserialize, Serialize};

use super::token::Secret;

/// A hash of the machine's private keys, which tells it from any other holder of the token.
pub type Proof = [u8; 32];

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub secret: Secret,
    pub proof: Proof,
    pub step: Step,
}

#[derive(Serialize, Deserialize)]
pub enum Step {
    Describe,
    /// The public key of each holder of the offer.
    Claim(Vec<Vec<u8>>),
    ReadBackup {
        namenode: NodeId,
        offset: u64,
    },
    /// The machine's nodes are filled, and none of its earlier namenodes runs.
    Ready,
    Done,
}

#[derive(Serialize, Deserialize)]
pub enum Reply {
    Refused(Refusal),
    Offer(Offer),
    Grant(Grant),
    /// Empty at the end of the file.
    Backup(Vec<u8>),
    /// The machines with namenodes that are not ready yet.
    WaitFor(Vec<String>),
    Done,
}

#[derive(Serialize, Deserialize, PartialEq, Eq, Debug)]
pub enum Refusal {
    Unknown,
    Expired,
    Used,
    Failed(String),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Offer {
    pub machine: String,
    pub is_claimed: bool,
    pub holders: Vec<Offered>,
    pub restore: Option<Restore>,
}

/// A node or a client key.
#[derive(Clone, Serialize, Deserialize)]
pub struct Offered {
    pub name: String,
    pub identity: PeerIdentity,
    /// The only public key that will be certified, if the holder may not get a new one.
    pub required_key: Option<Vec<u8>>,
    /// `None` for a client.
    pub place: Option<Place>,
}

/// Where a node runs.
#[derive(Clone, Serialize, Deserialize)]
pub struct Place {
    pub ip: IpAddr,
    pub home: PathBuf,
    pub program: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Restore {
    /// Stays the same when the administrator repeats an interrupted command.
    pub id: u64,
    pub backup: String,
    pub is_full: bool,
    /// The namenode of each group that reads the backup. The others start empty.
    pub seeds: Vec<NodeId>,
    pub alone: bool,
    /// The datanodes of a full backup whose data goes to the others.
    pub without: Vec<NodeId>,
    /// The key that a full restore leaves enabled.
    pub admin: NodeId,
    /// The restore certifies keys at this time or later. A full restore disables all older keys of nodes.
    pub cutoff_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Grant {
    pub roots: String,
    /// In the order of the offer.
    pub files: Vec<Files>,
    pub repository: Option<RepositoryAccess>,
}

#[derive(Serialize, Deserialize)]
pub struct Files {
    pub certificate: String,
    pub config: String,
    /// Empty for a client.
    pub unit: String,
}

/// The contents of the files that open a full backup.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepositoryAccess {
    pub config: String,
    /// Where the relative paths in `config` begin.
    pub dir: PathBuf,
    pub identity: String,
    pub s3_roots: Option<String>,
}
