//! Writes a file and reads it back. The argument is the cluster's `cluster.toml`.

use std::io;
use std::path::Path;

use dfs_client::{Caller, ClusterConfig, Dfs, Options};
use tokio::io::AsyncWriteExt;

#[tokio::main]
async fn main() -> io::Result<()> {
    let config = std::env::args().nth(1).unwrap_or("dfs-data/cluster.toml".into());
    let dfs = Dfs::connect(&ClusterConfig::load(Path::new(&config))?, Options::default()).await?;
    let caller = Caller::ROOT;

    dfs.mkdir_all(&caller, "/examples", 0o755).await?;
    let mut file = dfs.create_file(&caller, "/examples/hello.txt").await?.into_stream();
    file.write_all(b"Hello, dfs!\n").await?;
    file.shutdown().await?; // The data is now durable and visible to other clients.

    let bytes = dfs.read_file(&caller, "/examples/hello.txt").await?;
    print!("{}", String::from_utf8_lossy(&bytes));
    Ok(dfs.shutdown().await?)
}
