//! Storage classes: reports the class of each volume to the leader, and moves replicas between volumes on its order.
//!
//! The datanode sends the labels again whenever they or the leader's term change. Sending them never delays a
//! heartbeat.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ChunkId;
use dfs_proto::class::Class;
use dfs_proto::msg::node::{NodeRequest, Outcome};
use dfs_proto::msg::placement::VolumeLabel;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_rpc::{Connection, call};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use crate::drain::BYTES_PER_S;
use crate::node::Node;
use crate::orders::rest;
use crate::store::Moved;

const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// The pause after a refusal.
const RETRY: Duration = Duration::from_secs(5);

/// Sends the labels to one namenode while it leads.
#[derive(Default)]
pub struct Announcer {
    /// The labels that the leader has accepted, with its term.
    accepted: Arc<Mutex<Option<Announcement>>>,
    sending: Option<AbortOnDropHandle<()>>,
}

type Announcement = (u64, Vec<VolumeLabel>);

impl Announcer {
    /// Called after each heartbeat that a leader has answered. Never delays the next one.
    pub fn after_heartbeat(&mut self, node: &Node, leader: &Connection, term: u64) {
        let current = (term, node.store.labels());
        let is_sending = self.sending.as_ref().is_some_and(|sending| !sending.is_finished());
        if is_sending || self.accepted.lock().as_ref() == Some(&current) {
            return;
        }
        let (leader, accepted) = (leader.clone(), self.accepted.clone());
        self.sending = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let request = MetaRequest::Node(NodeRequest::Classes(current.1.clone()));
            let answer = call::<_, MetaReply>(&leader, &request, CALL_DEADLINE).await;
            // After a timeout the leader may have either set of labels.
            *accepted.lock() = answer.is_ok().then_some(current);
            if let Err(error) = answer {
                debug!(%error, "the storage classes were not accepted");
                tokio::time::sleep(RETRY).await;
            }
        })));
    }
}

/// Carries out `Order::MoveToClass`. Without an outcome, the leader repeats the order.
pub async fn move_replica(node: &Arc<Node>, chunk: ChunkId, class: Class) -> Option<Outcome> {
    let (wanted, begun) = (class.clone(), Instant::now());
    match node.store.blocking(move |store| store.move_to_class(chunk, &wanted)).await.flatten() {
        Ok(Moved::Yes) => {
            info!(%class, "replica moved to its storage class");
            let bytes = node.store.get(chunk).map_or(0, |replica| u64::from(replica.len));
            tokio::time::sleep(rest(bytes, BYTES_PER_S).saturating_sub(begun.elapsed())).await;
            Some(Outcome::Class { chunk, class, placed: true })
        }
        Ok(Moved::Needless) => Some(Outcome::Class { chunk, class, placed: true }),
        Ok(Moved::NoSpace) => Some(Outcome::Class { chunk, class, placed: false }),
        Ok(Moved::Damaged(reason)) => Some(Outcome::Bad { chunk, epoch: node.store.get(chunk)?.epoch, reason }),
        Ok(Moved::NotNow) => None,
        Err(error) => {
            info!(%error, "cannot move a replica yet; the leader will retry");
            None
        }
    }
}
