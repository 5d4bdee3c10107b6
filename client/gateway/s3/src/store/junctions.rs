//! A bucket can be a junction, but cannot contain one.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::{Attr, Caller, InodeId};
use parking_lot::Mutex;

use super::Store;
use crate::error::Result;

/// The cache is cleared when it reaches this size.
const LISTED_MAX: usize = 1 << 18;

/// The listing has already waited for the group.
const RECHECK_DEADLINE: Duration = Duration::from_secs(1);

/// Whether a user's last ListBuckets showed a bucket that is a junction.
#[derive(Default)]
pub struct Listed(Mutex<HashMap<(u32, InodeId), bool>>);

impl Store {
    /// An object must be in the metadata group of its bucket's versions, locks and uploads.
    pub(super) fn require_one_group(&self, below_bucket: &[Attr]) -> Result {
        if below_bucket.iter().any(|attr| self.dfs.is_junction(attr.inode)) {
            return Err(refuse!(
                InvalidRequest,
                "The key lies in a junction. A bucket can be a junction, but cannot contain one."
            ));
        }
        Ok(())
    }

    /// Like `may_use`, but returns the user's last result while the bucket's metadata group does not respond.
    pub async fn is_listed_for(&self, caller: &Caller, bucket: &str, listed: &Attr) -> Result<bool> {
        if !self.dfs.is_junction(listed.inode) {
            return self.may_use(caller, bucket, listed).await;
        }
        let (key, mut attr) = ((caller.uid, listed.inode), listed.clone());
        // A listing gives these attributes to a junction that it cannot reach.
        if (attr.mode, attr.uid) == (0, 0) {
            if let Some(is_listed) = self.listed.0.lock().get(&key) {
                return Ok(*is_listed);
            }
            attr = match tokio::time::timeout(RECHECK_DEADLINE, self.dfs.getattr(&Caller::ROOT, attr.inode)).await {
                Ok(Ok(attr)) => attr,
                Ok(Err(error)) if !error.kind.retryable() => return Ok(false),
                _ => {
                    return Err(refuse!(
                        ServiceUnavailable,
                        "A metadata group does not respond, so the gateway cannot tell which of its buckets you may use."
                    ));
                }
            };
        }
        let is_listed = self.may_use(caller, bucket, &attr).await?;
        let mut known = self.listed.0.lock();
        if known.len() == LISTED_MAX {
            known.clear();
        }
        known.insert(key, is_listed);
        Ok(is_listed)
    }
}
