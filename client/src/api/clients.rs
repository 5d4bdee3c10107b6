//! Lists locks and evicts sessions. Each call concerns one metadata group.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::clients::{ClientsReply, ClientsRequest, Eviction, LockList};
use dfs_proto::{InodeId, SessionId};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::deadline::Deadline;
pub use crate::engine::locks::report::Locker;
use crate::engine::locks::report::Lockers;
use crate::error::{Result, expect_reply};

/// The leader waits 2 s for the clients' reports.
const LIST: Duration = Duration::from_secs(10);
/// The leader waits up to 40 s for the client.
const EVICT: Duration = Duration::from_secs(50);

impl Admin<'_> {
    /// Lists the holders and waiters of one file, or of all.
    pub async fn locks(self, only: Option<InodeId>) -> Result<LockList> {
        let request = ClientsRequest::Locks { only };
        let reply = self.dfs.client.group.call(&request, LIST, self.dfs.client.deadline()).await?;
        expect_reply!(reply, ClientsReply::Locks(list) => list, "Locks")
    }

    /// Asks the client of a session to store its changes, and ends the session. It needs an administrator's key.
    pub async fn evict(self, session: SessionId) -> Result<Eviction> {
        let request = ClientsRequest::Evict { session };
        let reply = self.dfs.client.group.call(&request, EVICT, Deadline::after(2 * EVICT)).await?;
        expect_reply!(reply, ClientsReply::Evicted(eviction) => eviction, "Evict")
    }
}

impl Dfs {
    /// Tells the client of a mount how to find the processes behind its locks.
    pub fn name_lockers(&self, list: impl Fn() -> Vec<Locker> + Send + Sync + 'static) {
        let list: Lockers = Arc::new(list);
        self.set_up("lockers", move |client| {
            client.locks.reporter.lockers.get_or_init(|| list.clone());
        });
    }
}
