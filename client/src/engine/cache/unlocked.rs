//! Caches the ranges in which a lock test has found no conflict. Samba makes such a test before each read and write.

use std::collections::HashMap;
use std::sync::Arc;

use dfs_proto::msg::caching::locks_of;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockRange};
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{Caller, InodeId, SessionId};
use dfs_rpc::Moment;

use crate::engine::client::Client;
use crate::error::{Result, unexpected_answer};

/// Together these bound the cache at about 2 MiB.
const FILES_MAX: usize = 1024;
const CLAIMS_PER_FILE_MAX: usize = 32;

/// The claims with which no lock conflicts, by the `locks_of` number of their file.
#[derive(Default)]
pub(super) struct Unlocked(HashMap<InodeId, Vec<LockClaim>>);

impl Unlocked {
    pub fn covers(&self, locks: InodeId, claim: &LockClaim) -> bool {
        self.0.get(&locks).into_iter().flatten().any(|free| {
            free.owner == claim.owner
                && (free.mode == LockMode::Exclusive || claim.mode == LockMode::Shared)
                && free.range.first <= claim.range.first
                && claim.range.last <= free.range.last
        })
    }

    /// `conflict` is the one that starts first, so the part of the claim before it is free.
    pub fn learn(&mut self, locks: InodeId, mut claim: LockClaim, conflict: Option<LockRange>) {
        match conflict {
            Some(held) if held.first <= claim.range.first => return,
            Some(held) => claim.range.last = held.first - 1,
            None => {}
        }
        if self.covers(locks, &claim) {
            return;
        }
        if self.0.len() >= FILES_MAX {
            self.0.clear();
        }
        let claims = self.0.entry(locks).or_default();
        if claims.len() >= CLAIMS_PER_FILE_MAX {
            claims.remove(0);
        }
        claims.push(claim);
    }

    pub fn forget(&mut self, locks: InodeId) {
        self.0.remove(&locks);
    }
}

impl Client {
    /// The first replicated lock that conflicts with `claim`.
    pub async fn conflicting_lock(
        self: &Arc<Self>,
        inode: InodeId,
        claim: LockClaim,
    ) -> Result<Option<(SessionId, LockClaim)>> {
        if self.cache.memory.lock().is_unlocked(locks_of(inode), &claim, Moment::now()) {
            return Ok(None);
        }
        // The answer for the rest of the file also serves the next blocks.
        let rest = LockClaim { range: LockRange { last: u64::MAX, ..claim.range }, ..claim };
        match self.query_and_cache(&Caller::ROOT, Query::TestLock { inode, claim: rest }).await? {
            Answer::Lock(found) => Ok(found.filter(|(_, held)| held.range.overlaps(&claim.range))),
            _ => Err(unexpected_answer("TestLock")),
        }
    }
}
