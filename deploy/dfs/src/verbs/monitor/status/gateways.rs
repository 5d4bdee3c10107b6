//! A warning about access through the S3 gateway. It leaves the health alone, because an administrator can choose it.

use dfs_cli::cluster_status::DEADLINE;
use dfs_client::{Caller, DISABLED_S3_KEY_PREFIX, Dfs, InodeId};

/// There is none for a restricted key, which cannot see the access keys.
pub async fn warning(dfs: &Dfs) -> Option<&'static str> {
    let names = tokio::time::timeout(DEADLINE, dfs.list_xattrs(&Caller::ROOT, InodeId::ROOT)).await.ok()?.ok()?;
    let has_disabled = names.iter().any(|name| name.as_bytes().starts_with(DISABLED_S3_KEY_PREFIX.as_bytes()));
    has_disabled.then_some("a restore has disabled S3 access keys; see `dfs s3 key list`, and confirm or remove each")
}
