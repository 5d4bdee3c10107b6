//! What a namenode keeps in memory about certificates: which are revoked or disabled, and when those in use expire.
//!
//! The revoked and confirmed keys are copies of rows, and an older copy never replaces a newer one. The expiry reports
//! come from the certificates' holders; they are bounded and not replicated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::secrets::nodes_among;
use dfs_meta::state::rows::confirmation::confirmed_keys;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::keys::{EXPIRY_WARNING_S, Expiring};
use dfs_proto::{NodeId, PeerIdentity, WireError, codec};
use dfs_rpc::{Connection, Handler, RecvStream, SendStream, Tls};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::audit::Record;
use crate::namenode::Namenode;

/// Datanodes, and clients whose certificates expire soon, report every few seconds. One that is silent for this long
/// has stopped.
const REPORT_KEPT: Duration = Duration::from_secs(60);

/// A holder that was sent a renewed certificate and still has the old one may run only daily, as the backup does. Its
/// report is kept until the old certificate has expired.
const UNSAVED_KEPT: Duration = Duration::from_secs(EXPIRY_WARNING_S as u64);

/// Enough for every datanode and thousands of clients. More warnings tell an administrator nothing new.
const REPORTS_MAX: usize = 16_384;

pub struct Credentials {
    pub tls: Tls,
    /// A copy of the row, at most a second old, with its digest.
    revoked: RwLock<(Vec<NodeId>, u64)>,
    /// The nodes among the revoked IDs.
    revoked_nodes: RwLock<Vec<NodeId>>,
    /// The digest of the confirmed keys, or 0 if no key is disabled.
    confirmed: Mutex<u64>,
    /// With the time until which each report is kept.
    expiring: Mutex<BTreeMap<NodeId, (Expiring, Instant)>>,
}

fn digest(hash: blake3::Hash) -> u64 {
    hash.as_bytes()[..8].iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

impl Credentials {
    pub fn new(tls: Tls) -> Credentials {
        let (revoked, revoked_nodes, confirmed, expiring) = Default::default();
        Credentials { tls, revoked, revoked_nodes, confirmed, expiring }
    }

    /// Revocation is permanent, so a list that was read earlier does not replace a longer one.
    fn set_revoked(&self, ids: Vec<NodeId>, nodes: Vec<NodeId>) {
        let mut revoked = self.revoked.write();
        if ids.len() > revoked.0.len() {
            let mut hasher = blake3::Hasher::new();
            for id in &ids {
                hasher.update(&id.0.to_le_bytes());
            }
            *revoked = (ids, digest(hasher.finalize()));
            *self.revoked_nodes.write() = nodes;
        }
    }

    pub fn is_revoked(&self, id: NodeId) -> bool {
        self.revoked.read().0.binary_search(&id).is_ok()
    }

    /// The list and its digest, unless that is `known`. The digest also covers the confirmed keys.
    pub fn revoked_unless(&self, known: u64) -> Option<(Vec<NodeId>, u64)> {
        let confirmed = *self.confirmed.lock();
        let revoked = self.revoked.read();
        let digest = revoked.1 ^ confirmed;
        (digest != known).then(|| (revoked.0.clone(), digest))
    }

    /// `None` forgets the holder's earlier report.
    pub fn reported(&self, id: NodeId, report: Option<Expiring>, is_renewed: bool, now: Instant) {
        let mut expiring = self.expiring.lock();
        expiring.remove(&id);
        if expiring.len() >= REPORTS_MAX {
            expiring.retain(|_, (_, until)| now < *until);
        }
        if let Some(report) = report.filter(|_| expiring.len() < REPORTS_MAX) {
            expiring.insert(id, (report, now + if is_renewed { UNSAVED_KEPT } else { REPORT_KEPT }));
        }
    }

    pub fn reports(&self, now: Instant) -> Vec<Expiring> {
        let mut expiring = self.expiring.lock();
        expiring.retain(|id, (_, until)| now < *until && !self.is_revoked(*id));
        expiring.values().map(|(report, _)| *report).collect()
    }
}

/// Keeps revoked namenodes, and those of other metadata groups, away from the Raft port.
pub struct RaftGuard<H> {
    pub inner: H,
    pub namenode: Arc<Namenode>,
}

impl<H: Handler> Handler for RaftGuard<H> {
    fn admits(&self, peer: &PeerIdentity) -> bool {
        // The periodic copy comes too late for a namenode that starts right after its revocation. It also repeats a failed read.
        let _ = self.namenode.follow_revocations();
        self.inner.admits(peer) && GroupId::of_namenode(peer.id) == self.namenode.group()
    }

    async fn handle(&self, connection: &Connection, send: SendStream, recv: RecvStream) {
        if !self.namenode.is_revoked_node(connection.peer().id) {
            return self.inner.handle(connection, send, recv).await;
        }
        self.namenode.process.audit.push([Record::refusal(connection, "raft", "this certificate was revoked")]);
        connection.close();
    }
}

impl Namenode {
    /// Copies the row of revoked keys into memory.
    pub(crate) fn follow_revocations(&self) -> Result<(), WireError> {
        let (credentials, ids) = (&self.process.credentials, self.read(dfs_meta::state::rows::revoked)?);
        let known = credentials.revoked.read().0.len();
        if ids.len() > known {
            let nodes = self.read(|view| nodes_among(view, &ids))?;
            credentials.set_revoked(ids, nodes);
        }
        Ok(())
    }

    /// The nodes that clients must not use.
    pub(crate) fn revoked_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.process.credentials.revoked_nodes.read().clone();
        nodes.retain(|node| self.is_revoked_node(*node));
        nodes
    }

    /// Applies the row of confirmed keys to this process's connections.
    pub(crate) fn follow_confirmed_keys(&self) -> Result<(), WireError> {
        let credentials = &self.process.credentials;
        // Locked first, so that an older row cannot replace a newer one.
        let mut confirmed = credentials.confirmed.lock();
        let keys = self.read(confirmed_keys)?;
        let bytes = codec::encode(&keys).ok().filter(|_| keys != ConfirmedKeys::ALL);
        *confirmed = bytes.map_or(0, |bytes| digest(blake3::hash(&bytes)));
        credentials.tls.admit_only(keys.nodes);
        Ok(())
    }

    /// Requests within a session do not check their key, so the session must end when the key is revoked or disabled.
    pub(crate) fn end_sessions_of_refused_keys(&self) -> Result<(), WireError> {
        let (revoked, confirmed) = (self.read(dfs_meta::state::rows::revoked)?, self.read(confirmed_keys)?);
        self.sessions.cut_short(|holder| revoked.binary_search(&holder).is_ok() || !confirmed.contains(holder));
        Ok(())
    }

    /// Older versions accepted the revocation of a member's ID without effect. It must not split the group now.
    pub fn is_revoked_node(&self, id: NodeId) -> bool {
        self.process.credentials.is_revoked(id) && !self.consensus.raft_status().members.contains_key(&id.0)
    }
}
