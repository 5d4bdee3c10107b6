//! Which calls of the library count against a rate limit. The client's own work, such as storing buffered data or renewing
//! a lease, never waits for one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::Caller;
use dfs_proto::msg::meta::{Op, Query};

use crate::cluster::limiter::{FrontEnd, Wait, Work};
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::error::Result;

pub(crate) fn operations_of_change(op: &Op) -> u64 {
    let is_own_work = matches!(
        op,
        Op::Release { .. }
            | Op::AllocateChunks { .. }
            | Op::RecordReads { .. }
            | Op::Commit { hashes: Some(_), .. }
            | Op::RenewLeases { .. }
    );
    (!is_own_work).into()
}

pub(crate) fn operations_of_query(query: &Query) -> u64 {
    match query {
        Query::Allowance { .. } | Query::EffectivePolicy { .. } | Query::Removing { .. } => 0,
        Query::OpenAhead { others, .. } => 1 + others.len() as u64,
        _ => 1,
    }
}

impl Client {
    pub async fn charge(&self, uid: u32, work: Work, wait: Wait) {
        self.limiter.charge(self.key.known_scope().users.map_uid(uid), work, wait).await;
    }

    /// Call it before the operation's deadline starts. It fails only if the client cannot open its first session.
    pub async fn charge_operations(self: &Arc<Self>, caller: &Caller, count: u64) -> Result<()> {
        if count == 0 || self.limiter.front_end.get().is_some() {
            return Ok(());
        }
        if !self.limiter.has_started() {
            // Together, so that a command needs no further round trip.
            futures::future::join(self.session(self.deadline()), Box::pin(self.limiter.start())).await.0?;
        }
        self.charge(caller.uid, Work::Operations(count), Wait::Fully).await;
        Ok(())
    }
}

impl Handle {
    pub async fn charge_read(&self, offset: u64, len: usize) {
        self.charge(|| Work::Read(self.file.inner.lock().end_of_read(offset, len).saturating_sub(offset))).await;
    }

    pub async fn charge_write(&self, len: usize) {
        self.charge(|| Work::Write(len as u64)).await;
    }

    async fn charge(&self, work: impl FnOnce() -> Work) {
        if self.client.limiter.front_end.get() != Some(&FrontEnd::Mount) {
            self.client.charge(self.charged_uid.load(Ordering::Relaxed), work(), Wait::Fully).await;
        }
    }
}
