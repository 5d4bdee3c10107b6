//! Small files that share a chunk with files of another policy.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs};
use dfs_proto::ChunkId;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::policy::{Coding, Policy};
use tokio::time::{Instant, sleep};

use crate::buckets::on_a_cluster;

const ROOT: Caller = Caller::ROOT;
const DEADLINE: Duration = Duration::from_secs(300);

#[test]
fn small_files_leave_a_shared_chunk_when_their_directory_gets_erasure_coding() {
    on_a_cluster(async |bed| {
        let dfs = &bed.observer;
        // The policy needs all three datanodes, which register meanwhile.
        sleep(Duration::from_secs(5)).await;
        let files = [("/cold/a", 1), ("/hot/a", 2), ("/cold/b", 3), ("/hot/b", 4), ("/hot/c", 5)];
        for directory in ["/cold", "/hot"] {
            dfs.mkdir_all(&ROOT, directory, 0o755).await?;
        }
        let writer = bed.client(10, false, false).await?;
        for (path, byte) in files {
            writer.write_file(&ROOT, path, Bytes::from(vec![byte; 1000])).await?;
        }
        writer.shutdown().await?;
        ensure!(chunk_of(dfs, "/cold/a").await? == chunk_of(dfs, "/hot/a").await?, "the files share no chunk");

        let coding = Some(Coding::Erasure { scheme: Scheme { data: 2, parity: 1 }, after_s: 0 });
        let cold = dfs.resolve(&ROOT, "/cold").await?.inode;
        dfs.admin().set_policy(cold, Policy { coding, ..Policy::default() }).await?;
        let end = Instant::now() + DEADLINE;
        loop {
            let counts = dfs.admin().stripe_status().await?.counts;
            if counts.due_bytes + counts.data_bytes > 0 {
                break;
            }
            ensure!(Instant::now() < end, "no chunk is due for erasure coding after {DEADLINE:?}");
            sleep(Duration::from_secs(1)).await;
        }
        let chunk = chunk_of(dfs, "/cold/a").await?;
        for (path, byte) in files {
            ensure!((chunk_of(dfs, path).await? == chunk) == path.starts_with("/cold"), "{path} is in the wrong chunk");
            ensure!(dfs.read_file(&ROOT, path).await? == vec![byte; 1000], "{path} has changed");
        }
        Ok(())
    });
}

async fn chunk_of(dfs: &Dfs, path: &str) -> Result<ChunkId> {
    Ok(dfs.admin().file_info(dfs.resolve(&ROOT, path).await?.inode).await?.extents[0].chunk)
}
