//! Copies a file into or out of a cluster, replacing the target. Paths in the cluster start with `dfs:`.
//!
//! ```text
//! dfs up
//! cargo run --release -p dfs-client --example copy dfs-data/cluster.toml README.md dfs:/readme
//! cargo run --release -p dfs-client --example copy dfs-data/cluster.toml dfs:/readme readme.copy
//! ```

use std::io;
use std::path::Path;
use std::process::ExitCode;

use dfs_client::{Caller, ClusterConfig, Dfs, OpenMode, Options};
use tokio::io::{AsyncWriteExt, BufReader};

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [config, from, to] = &args[..] else {
        eprintln!("usage: copy CLUSTER.toml LOCAL dfs:/PATH\n       copy CLUSTER.toml dfs:/PATH LOCAL");
        return ExitCode::from(2);
    };
    match run(Path::new(config), Options::default(), from, to).await {
        Ok(bytes) => {
            println!("copied {bytes} bytes");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("cannot copy {from} to {to}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Connects, copies and disconnects. Returns the number of bytes copied.
pub async fn run(config: &Path, options: Options, from: &str, to: &str) -> io::Result<u64> {
    let dfs = Dfs::connect(&ClusterConfig::load(config)?, options).await?;
    let copied = match (from.strip_prefix("dfs:"), to.strip_prefix("dfs:")) {
        (None, Some(to)) => upload(&dfs, from, to).await,
        (Some(from), None) => download(&dfs, from, to).await,
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "exactly one path must start with `dfs:`")),
    };
    // Also after an error, so that the session does not have to expire.
    let closed = dfs.shutdown().await;
    copied.and_then(|bytes| Ok(closed.map(|()| bytes)?))
}

async fn upload(dfs: &Dfs, from: &str, to: &str) -> io::Result<u64> {
    let source = tokio::fs::File::open(from).await?;
    if source.metadata().await?.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let mut target = dfs.create_file(&Caller::ROOT, to).await?.into_stream();
    let bytes = tokio::io::copy_buf(&mut BufReader::with_capacity(1 << 20, source), &mut target).await?;
    target.shutdown().await?;
    Ok(bytes)
}

async fn download(dfs: &Dfs, from: &str, to: &str) -> io::Result<u64> {
    let mut source = dfs.open_file(&Caller::ROOT, from, OpenMode::READ).await?.into_stream();
    let mut target = tokio::fs::File::create(to).await?;
    tokio::io::copy_buf(&mut source, &mut target).await
}
