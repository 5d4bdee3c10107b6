//! Compares the versions in the buckets with the model, through the S3 gateway.

use anyhow::{Context, Result, ensure};
use dfs_client::Dfs;
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::{Bucket, Listed};

use crate::model::state::{BUCKET, Tree, bucket, top};
use crate::model::{ROOT, name};
use crate::versions::content;

/// `root` is the path of a snapshot, or empty.
pub fn gateway(dfs: &Dfs, root: &str, directory: usize) -> Bucket {
    let parent = format!("{root}{}", top(directory));
    Bucket::new(dfs.clone(), parent.split('/').skip(1).map(name).collect(), BUCKET, ROOT)
}

pub async fn list(gateway: &Bucket, prefix: &str) -> Result<Vec<Listed>> {
    let mut listed = gateway.versions(KeyRange { prefix: prefix.to_owned(), ..KeyRange::default() }, 1000).await?;
    // A failed request can leave an empty directory, which is listed as an object.
    listed.retain(|version| !version.key.ends_with('/'));
    Ok(listed)
}

pub async fn compare(dfs: &Dfs, root: &str, tree: &Tree) -> Result<()> {
    for (directory, expected) in &tree.buckets {
        let (gateway, path) = (gateway(dfs, root, *directory), bucket(*directory));
        let found = list(&gateway, "").await.with_context(|| format!("list {path}"))?;
        ensure!(found.iter().eq(expected.versions()), "{path} has {found:?}, and {:?} in the model", expected.keys);
        for version in found.iter().filter(|version| !version.is_marker) {
            let read = gateway.get(&version.key, version.id.as_deref()).await;
            let bytes = read.with_context(|| format!("read {version:?} of {path}"))?;
            ensure!(bytes == content(version.size), "{version:?} of {path} differs from the model");
        }
    }
    Ok(())
}
