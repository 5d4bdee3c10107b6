//! Asks the leader before this datanode serves a chunk to another one, which could have signed its own capability.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::internal::groups::{GROUPS_MAX, GroupId};
use dfs_proto::internal::{AddedReply, AddedRequest, Call};
use dfs_proto::release::Release;
use dfs_proto::{ChunkId, ErrorKind, NodeId, PeerIdentity, Role, WireError};
use dfs_rpc::{Pool, RpcError, Target, call};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Long enough to hear from a new leader, and shorter than the reader waits for its reply.
const DEADLINE: Duration = Duration::from_secs(8);
const CALL_DEADLINE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Encoding and decoding read one chunk in many requests.
const CACHE_TIME: Duration = Duration::from_secs(60);
/// A full cache is emptied.
const CACHED_MAX: usize = 4096;

#[derive(Default)]
pub struct Approvals {
    leaders: [watch::Sender<Option<Target>>; GROUPS_MAX],
    cached: Mutex<HashMap<(NodeId, ChunkId), Instant>>,
}

impl Approvals {
    pub fn follow(&self, group: GroupId, leader: Target) {
        self.leaders[group.index()].send_if_modified(|known| known.replace(leader) != Some(leader));
    }

    pub fn leader(&self, group: GroupId) -> Option<Target> {
        *self.leaders[group.index()].borrow()
    }

    pub async fn require(&self, pool: &Pool, reader: NodeId, chunk: ChunkId) -> Result<(), WireError> {
        if self.cached.lock().get(&(reader, chunk)).is_some_and(|at| at.elapsed() < CACHE_TIME) {
            return Ok(());
        }
        let mut leaders = self.leaders[GroupId::of_chunk(chunk).index()].subscribe();
        let decided = async {
            loop {
                let leader = *leaders.borrow_and_update();
                let decision = tokio::select! {
                    biased;
                    decision = ask(pool, leader, reader, chunk) => decision,
                    _ = leaders.changed() => continue,
                };
                match decision {
                    Some(decision) => return decision,
                    None => sleep(RETRY_PAUSE).await,
                }
            }
        };
        let silent = |_| WireError::new(ErrorKind::Unavailable, "no leader is reachable to approve a datanode's read");
        timeout(DEADLINE, decided).await.map_err(silent)??;
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert((reader, chunk), Instant::now());
        Ok(())
    }
}

/// `None` if no leader has decided. Until an upgrade is finalized, the capability suffices.
async fn ask(pool: &Pool, leader: Option<Target>, reader: NodeId, chunk: ChunkId) -> Option<Result<(), WireError>> {
    let connection = pool.get(&leader?).await.ok()?;
    if connection.release() == Release::Previous {
        return Some(Ok(()));
    }
    let request = AddedRequest::MayRead { reader, chunk };
    let reply = call::<_, AddedReply>(&connection, &request.framed(), CALL_DEADLINE).await;
    match reply {
        Ok(_) => Some(Ok(())),
        Err(RpcError::Refused(error)) if error.kind == ErrorKind::NotSupported => Some(Ok(())),
        Err(RpcError::Refused(error)) if error.kind == ErrorKind::Forbidden => Some(Err(error)),
        Err(_) => None,
    }
}

/// For the kinds of read that no order needs.
pub fn require_client(peer: &PeerIdentity) -> Result<(), WireError> {
    match peer.role {
        Role::Datanode => Err(WireError::new(ErrorKind::Forbidden, "a datanode certificate does not allow this read")),
        _ => Ok(()),
    }
}
