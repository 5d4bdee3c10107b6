//! Asks the leader to approve requests whose capabilities another datanode could have signed: the reads of datanodes,
//! and the requests of restricted keys.
//!
//! Approvals are cached for `CACHE_TIME`, and the number of concurrent calls to each leader is limited.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{ChunkId, ErrorKind, PeerIdentity, Role, WireError, codec, refusals};
use dfs_rpc::{Pool, RpcError, Target, call_namenode};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// Long enough to hear from a new leader, and shorter than the reader waits for its reply.
const DEADLINE: Duration = Duration::from_secs(8);
const CALL_DEADLINE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Clients, encoding and decoding read one chunk in many requests.
const CACHE_TIME: Duration = Duration::from_secs(60);
/// About 4 MiB. A full cache is emptied.
const CACHED_MAX: usize = 50_000;

/// Concurrent requests to one leader. They must leave streams of the connection for the heartbeats.
const CALLS_MAX: usize = 64;

pub struct Approvals {
    leaders: [watch::Sender<Option<Target>>; GROUPS_MAX],
    calls: [Semaphore; GROUPS_MAX],
    /// The time of each approval, by the hash of the chunk and the request.
    cached: Mutex<HashMap<blake3::Hash, Instant>>,
}

impl Default for Approvals {
    fn default() -> Approvals {
        let calls = std::array::from_fn(|_| Semaphore::new(CALLS_MAX));
        Approvals { leaders: Default::default(), calls, cached: Mutex::default() }
    }
}

impl Approvals {
    pub fn follow(&self, group: GroupId, leader: Target) {
        self.leaders[group.index()].send_if_modified(|known| known.replace(leader) != Some(leader));
    }

    pub fn leader(&self, group: GroupId) -> Option<Target> {
        *self.leaders[group.index()].borrow()
    }

    /// Sends `request` to the leader of the chunk's group, unless that leader has approved it recently.
    pub async fn require(&self, pool: &Pool, chunk: ChunkId, request: MetaRequest) -> Result<(), WireError> {
        let encoded = codec::encode(&(chunk, &request));
        let hash = blake3::hash(&encoded.map_err(|error| WireError::new(ErrorKind::Malformed, error.to_string()))?);
        if self.cached.lock().get(&hash).is_some_and(|at| at.elapsed() < CACHE_TIME) {
            return Ok(());
        }
        let group = GroupId::of_chunk(chunk).index();
        let mut leaders = self.leaders[group].subscribe();
        let decided = async {
            let _call = self.calls[group].acquire().await;
            loop {
                let leader = *leaders.borrow_and_update();
                let decision = tokio::select! {
                    biased;
                    decision = ask(pool, leader, &request) => decision,
                    _ = leaders.changed() => continue,
                };
                match decision {
                    Some(decision) => return decision,
                    None => sleep(RETRY_PAUSE).await,
                }
            }
        };
        let silent =
            |_| WireError::new(ErrorKind::Unavailable, "the datanode cannot reach a leader to approve the request");
        timeout(DEADLINE, decided).await.map_err(silent)??;
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(hash, Instant::now());
        Ok(())
    }
}

/// `None` if no leader has decided.
async fn ask(pool: &Pool, leader: Option<Target>, request: &MetaRequest) -> Option<Result<(), WireError>> {
    let connection = pool.get(&leader?).await.ok()?;
    let reply = call_namenode(&connection, request, CALL_DEADLINE).await;
    match reply {
        Ok(_) => Some(Ok(())),
        Err(RpcError::Refused(error)) => match error.kind {
            ErrorKind::Forbidden | ErrorKind::CapabilityExpired | ErrorKind::NotSupported => Some(Err(error)),
            _ => None,
        },
        Err(_) => None,
    }
}

/// Guards the kinds of read that only clients need, because no order uses them.
pub fn require_client(peer: &PeerIdentity) -> Result<(), WireError> {
    match peer.role {
        Role::Datanode => Err(refusals::wrong_role(peer.role, "this read")),
        _ => Ok(()),
    }
}
