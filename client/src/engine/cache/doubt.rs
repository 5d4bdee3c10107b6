//! Ends the suspension of the cache after a change without a known outcome. The leader refuses a request once a later
//! one has acknowledged its number, so any successful change settles the doubt.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, RequestId};
use tracing::debug;

use super::{MetadataCache, PAUSE};
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;

impl MetadataCache {
    /// The leader will not apply any earlier request of this session.
    pub fn settled_below(&self, request: RequestId) {
        self.memory.lock().settled_below(request);
    }
}

impl Client {
    /// Sends an empty change if the cache is suspended, because the application may make no further change itself.
    pub(super) fn settle_doubt_soon(self: &Arc<Self>, session: &Arc<Session>) {
        if !self.cache.memory.lock().is_suspended() || self.cache.is_settling.swap(true, Ordering::Relaxed) {
            return;
        }
        let (client, session) = (self.clone(), session.clone());
        tokio::spawn(async move {
            let (caller, empty) = (Caller::ROOT, Op::Release { inodes: Vec::new() });
            if let Err(failed) = client.mutate_in(&session, &caller, empty, Deadline::after(ATTEMPT)).await {
                debug!(error = %failed.error, "failed to settle a change without a known outcome");
            }
            tokio::time::sleep(PAUSE).await;
            client.cache.is_settling.store(false, Ordering::Relaxed);
        });
    }
}
