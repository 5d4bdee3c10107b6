//! The requests of `dfs join` and their replies: `JOIN.md`, section 3. Add variants only at the end, because
//! the other side may run an older version.

use std::net::IpAddr;
use std::path::PathBuf;

use dfs_backup::ObjectKey;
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
    /// Retired: the server refuses a claim without signatures.
    Claim(Vec<Vec<u8>>),
    ReadBackup {
        namenode: NodeId,
        offset: u64,
    },
    /// The machine's nodes are filled, and none of its earlier namenodes runs.
    Ready,
    Done,
    /// The public key of each holder of the offer, and a signature by each key.
    SignedClaim {
        keys: Vec<Vec<u8>>,
        signatures: Vec<Vec<u8>>,
    },
    /// The start of an encrypted object of a full backup.
    OpenObject(Vec<u8>),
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
    ObjectKey(ObjectKey),
}

impl Reply {
    /// Whether the connection stays open, because more requests of the same kind follow.
    pub fn keeps_connection(&self) -> bool {
        matches!(self, Reply::Backup(_) | Reply::ObjectKey(_))
    }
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

impl Offer {
    pub fn is_full_restore(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.is_full)
    }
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

/// What a machine needs to download a full backup. It can neither decrypt nor sign objects with this.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepositoryAccess {
    /// The repository's file, without `signing_secret`.
    pub config: String,
    /// Where the relative paths in `config` begin.
    pub dir: PathBuf,
    /// The key of the manifest. Its hash covers the whole backup, so the machine needs no signatures.
    pub manifest: String,
    pub s3_roots: Option<String>,
}
