//! `dfs synthesize`: the loading step of `cargo xtask bench scale` and `files`, which cannot link the metadata store.

use std::path::PathBuf;

use dfs_cli::error::{Failure, Result};
use dfs_cli::role;

/// Fill the only namenode of a new, stopped cluster with empty chunks or small files; for benchmarks
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Configuration file of the namenode
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// File with three datanode numbers for each chunk, as 32-bit little-endian integers
    #[arg(long, value_name = "FILE", required_unless_present = "files")]
    holders: Option<PathBuf>,
    /// Instead, create this many clones of 4 KiB of /source, which must be the only file
    #[arg(long, value_name = "N", conflicts_with = "holders")]
    files: Option<u64>,
}

pub fn run(args: &Args) -> Result {
    let config = dfs_namenode::Config::load(&args.config).map_err(|error| role::bad_config(&args.config, &error))?;
    let Some(path) = &args.holders else {
        return dfs_namenode::synthesize_files(&config, args.files.unwrap_or(0))
            .map_err(|error| Failure::usage(format!("{error:#}")));
    };
    let bytes = std::fs::read(path).map_err(|error| Failure::local(path, &error))?;
    let number = |bytes: &[u8], at: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[4 * at + byte]));
    let holders: Vec<[u32; 3]> =
        bytes.as_chunks::<12>().0.iter().map(|chunk| [0, 1, 2].map(|at| number(chunk, at))).collect();
    if holders.len() * 12 != bytes.len() || holders.iter().any(|[a, b, c]| a == b || a == c || b == c) {
        return Err(Failure::usage(format!("{} must list three different datanodes per chunk", path.display())));
    }
    dfs_namenode::synthesize(&config, &holders).map_err(|error| Failure::usage(format!("{error:#}")))
}
