//! HDFS's quota calls, on the quotas of dfs. HDFS limits the bytes of all replicas and dfs those of one, so the gateway
//! converts with the cluster's default replication.

use std::time::Duration;

use bytes::Bytes;
use dfs_client::admin::Quota;
use dfs_client::{Caller, ErrorKind, FileKind, InodeId, LeasedFile};

use super::Fs;
use crate::exception::{At, Class, Result};
use crate::path::Path;

/// In total, the retries last three times as long as a gateway needs to close a file after its last read and report
/// that to the leader.
const RETRIES: u32 = 12;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

const UNLIMITED: i64 = -1;
/// In a request: the limit stays as it is.
pub const UNCHANGED: i64 = i64::MAX;

/// A directory's own quota, as HDFS states it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub names: i64,
    pub space_bytes: i64,
}

impl Limits {
    fn of(quota: Quota, replication: u64) -> Limits {
        let limit = |limit: Option<u64>, factor: u64| {
            limit.map_or(UNLIMITED, |limit| i64::try_from(limit.saturating_mul(factor)).unwrap_or(i64::MAX))
        };
        Limits { names: limit(quota.files, 1), space_bytes: limit(quota.bytes, replication) }
    }

    fn applied_to(self, quota: Quota, replication: u64) -> Result<Quota> {
        let limit = |wanted: i64, lowest: i64, before: Option<u64>, divisor: u64| match wanted {
            UNCHANGED => Ok(before),
            UNLIMITED => Ok(None),
            _ if wanted < lowest => Err(Class::IllegalArgument.with(format!("invalid quota: {wanted}"))),
            _ => Ok(Some(wanted as u64 / divisor)),
        };
        Ok(Quota {
            files: limit(self.names, 1, quota.files, 1)?,
            bytes: limit(self.space_bytes, 0, quota.bytes, replication)?,
        })
    }
}

/// Waits briefly if a quota is full, because a file that was just overwritten or deleted counts while a gateway has it open.
pub async fn write_within_quota(file: &LeasedFile, offset: u64, data: Bytes) -> dfs_client::Result<()> {
    for _ in 0..RETRIES {
        match file.write(offset, data.clone()).await {
            Err(error) if error.kind == ErrorKind::QuotaExceeded => tokio::time::sleep(RETRY_PAUSE).await,
            written => return written,
        }
    }
    file.write(offset, data).await
}

impl Fs {
    pub(super) async fn limits(&self, directory: InodeId) -> Result<Limits> {
        Ok(Limits::of(self.own_quota(directory).await?, self.config.replication.into()))
    }

    async fn own_quota(&self, directory: InodeId) -> Result<Quota> {
        if directory.snapshot().is_some() {
            return Ok(Quota::default());
        }
        Ok(self
            .dfs
            .effective_policy(directory)
            .await?
            .own(directory)
            .map(|quota_domain| quota_domain.quota)
            .unwrap_or_default())
    }

    pub async fn set_quota(&self, caller: &Caller, path: &Path, wanted: Limits) -> Result<()> {
        if caller.uid != 0 {
            return Err(Class::AccessControl.with("only the superuser may set a quota"));
        }
        let dir = self.existing(caller, path).await?;
        if dir.kind != FileKind::Directory {
            return Err(Class::FileNotFound.with(format!("Path is not a directory: {path}")));
        }
        let quota = wanted.applied_to(self.own_quota(dir.inode).await?, self.config.replication.max(1).into())?;
        match self.dfs.admin().set_quota(dir.inode, quota).await {
            Err(error) if error.kind == ErrorKind::Forbidden => {
                Err(Class::AccessControl.with("the gateway's key is not an administrator's; use `dfs quota set`"))
            }
            set => set.at(path),
        }
    }

    /// How much the file may grow, up to one allowance, if a quota limits that.
    pub async fn quota_left_bytes(&self, file: InodeId) -> Result<Option<u64>> {
        Ok(self.dfs.allowed_bytes(file).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_set_kept_or_removed_and_space_counts_all_replicas() {
        let before = Quota { bytes: Some(10), files: Some(5) };
        let after = |names, space_bytes| Limits { names, space_bytes }.applied_to(before, 3).ok();
        assert_eq!(after(UNCHANGED, 100), Some(Quota { bytes: Some(33), ..before }));
        assert_eq!(after(UNLIMITED, UNCHANGED), Some(Quota { files: None, ..before }));
        assert_eq!((after(0, UNCHANGED), after(1, -2)), (None, None));
        assert_eq!(Limits::of(Quota { files: None, ..before }, 3), Limits { names: UNLIMITED, space_bytes: 30 });
    }
}
