//! S3's lifecycle rules on files that another protocol has moved.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use dfs_client::{Caller, Dfs, Name, RenameMode};
use dfs_proto::msg::listing::KeyRange;
use dfs_s3::direct::Bucket;

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;
const DAY_S: u64 = 86_400;
const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix>bin/</Prefix>\
    <Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>";

#[test]
fn a_move_restarts_the_age_of_an_object() {
    // Ages count in calendar days, so the test runs across midnight.
    let midnight = Duration::from_secs((dfs_rpc::since_1970().as_secs() / DAY_S + 1) * DAY_S);
    crate::in_virtual_time_from(midnight - Duration::from_secs(60), Box::pin(moving(midnight))).unwrap();
}

async fn moving(midnight: Duration) -> Result<()> {
    let bed = Bed::start(1).await?;
    let (dfs, bucket) = (&bed.observer, Bucket::new(bed.observer.clone(), Vec::new(), "bucket", ROOT));
    for directory in ["bin/busy", "bin/marked", "tree/sub"] {
        dfs.mkdir_all(&ROOT, format!("/bucket/{directory}"), 0o755).await?;
    }
    for file in ["file", "tree/sub/file", "bin/old", "bin/busy/old", "bin/marked/file"] {
        dfs.write_file(&ROOT, format!("/bucket/{file}"), Bytes::new()).await?;
    }
    for key in ["object", "tree/object", "bin/implicit/old"] {
        bucket.put(key, Bytes::new()).await?;
    }
    let left_after = async |days: u64| -> Result<Vec<String>> {
        bucket.expire(RULES, (midnight.as_secs() + days * DAY_S) as i64).await?;
        Ok(bucket.versions(KeyRange::default(), 1000).await?.into_iter().map(|version| version.key).collect())
    };
    assert_eq!(left_after(0).await?.len(), 8);

    tokio::time::sleep(midnight + Duration::from_secs(1) - dfs_rpc::since_1970()).await;
    for name in ["file", "object", "tree"] {
        move_to_bin(dfs, "/bucket", name, name).await?;
    }
    move_to_bin(dfs, "/bucket/bin", "marked", "renamed").await?;
    // These hide the move in the times of one directory, and give another the times of a moved one.
    for file in ["bin/tree/new", "bin/busy/new"] {
        dfs.write_file(&ROOT, format!("/bucket/{file}"), Bytes::new()).await?;
    }
    let young = ["busy/new", "file", "object", "renamed/file", "tree/new", "tree/object", "tree/sub/file"];
    assert_eq!(left_after(7).await?, young.map(|key| format!("bin/{key}")));
    assert!(dfs.resolve(&ROOT, "/bucket/bin/implicit").await.is_err());
    // The second pass meets the directories that the first has emptied.
    left_after(8).await?;
    assert_eq!(left_after(9).await?, Vec::<String>::new());
    for directory in ["busy", "renamed", "tree/sub"] {
        dfs.resolve(&ROOT, format!("/bucket/bin/{directory}")).await?;
    }
    bed.stop().await
}

async fn move_to_bin(dfs: &Dfs, directory: &str, name: &str, new_name: &str) -> Result<()> {
    let (from, to) = (dfs.resolve(&ROOT, directory).await?.inode, dfs.resolve(&ROOT, "/bucket/bin").await?.inode);
    dfs.rename(&ROOT, from, &Name::new(name)?, to, &Name::new(new_name)?, RenameMode::NoReplace).await?;
    Ok(())
}
