//! Warnings about access through the S3 gateway. They leave the health alone, because an administrator can choose them.

use dfs_client::internal::{DISABLED_S3_KEY_PREFIX, S3_KEY_PREFIX};
use dfs_client::{Caller, Dfs, InodeId};
use dfs_proto::settings::Setting;

use crate::cluster_status::DEADLINE;

/// There are none for a cluster without access keys, or for a restricted key, which cannot see them.
pub async fn warnings(dfs: &Dfs) -> Vec<&'static str> {
    let root = Caller::ROOT;
    let asked = futures::future::try_join(dfs.list_xattrs(&root, InodeId::ROOT), dfs.settings());
    let Ok(Ok((names, settings))) = tokio::time::timeout(DEADLINE, asked).await else { return Vec::new() };
    let has = |prefix: &str| names.iter().any(|name| name.as_bytes().starts_with(prefix.as_bytes()));
    let is_off = |setting| has(S3_KEY_PREFIX) && settings.contains(&(setting, 0));
    let warnings = [
        (
            has(DISABLED_S3_KEY_PREFIX),
            "a restore has disabled S3 access keys; see `dfs s3 key list`, and confirm or remove each",
        ),
        (
            is_off(Setting::S3PrivateBuckets),
            "every S3 access key can read a new bucket; run `dfs config set s3-private-buckets on`",
        ),
    ];
    warnings.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}
