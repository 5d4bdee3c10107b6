//! The fair queues of the leader. Each user of a session is a client of its own.
//!
//! A request holds its permit only for the work itself, and never while it waits for a recall, a token or an
//! invalidation. The requests that end such waits need permits too.

use std::time::Duration;

use dfs_proto::{ErrorKind, SessionId, WireError};
use dfs_rpc::fair_queue::{FairQueue, Permit};

use crate::namenode::Namenode;

/// Changes that are proposed at a time: enough for one full log entry in flight, and for the next.
const CHANGES_MAX: usize = 2048;
/// Applying this many takes about as long as replicating an entry.
const CHANGES_SHARE: usize = 64;

/// Queries that have a thread of their own, such as listings: half of the runtime's blocking threads.
const READS_MAX: usize = 256;
const READS_SHARE: usize = 16;

/// The client has sent its request again by then.
const WAIT_DEADLINE: Duration = Duration::from_secs(10);

type Client = (SessionId, u32);

pub struct Queues {
    changes: FairQueue<Client>,
    reads: FairQueue<Client>,
}

impl Default for Queues {
    fn default() -> Queues {
        Queues { changes: FairQueue::new(CHANGES_MAX, CHANGES_SHARE), reads: FairQueue::new(READS_MAX, READS_SHARE) }
    }
}

impl Queues {
    pub fn waiting_changes(&self) -> usize {
        self.changes.waiting()
    }
}

pub async fn admit_change(namenode: &Namenode, client: Client) -> Result<Permit<Client>, WireError> {
    admit(namenode, &namenode.queues.changes, client).await
}

pub async fn admit_read(namenode: &Namenode, client: Client) -> Result<Permit<Client>, WireError> {
    admit(namenode, &namenode.queues.reads, client).await
}

async fn admit(namenode: &Namenode, queue: &FairQueue<Client>, client: Client) -> Result<Permit<Client>, WireError> {
    let term = namenode.leading()?;
    let permit = tokio::time::timeout(WAIT_DEADLINE, queue.acquire(client, 1)).await;
    // The request may depend on the soft state of its term.
    if namenode.leading()? != term {
        return Err(WireError::new(ErrorKind::Unavailable, "the leader has changed"));
    }
    permit.map_err(|_| WireError::new(ErrorKind::Unavailable, "too many requests are waiting at the leader"))
}
