//! `cargo xtask fixture`: saves the data that the current program writes, for later versions to open.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use dfs_cluster::fixture::Fixture;

use crate::prerequisites;
use crate::run::program;

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Name of the new directory in deploy/testbed/fixtures; use a date, so that names sort chronologically
    #[arg(long)]
    name: String,
}

pub fn run(options: &Options) -> Result<()> {
    prerequisites::install()?;
    ensure!(rustix::process::geteuid().is_root(), "a fixture needs root: it has files of several owners, and a device");
    let program = program(options.program.as_deref())?;
    // The data folder records this path, so it should reveal nothing about the machine.
    let scratch = std::env::temp_dir().join(format!("dfs-fixture-{}", options.name));
    std::fs::create_dir_all(&scratch).with_context(|| scratch.display().to_string())?;
    let made = Fixture::make(&program, &options.name, &scratch);
    match &made {
        Ok(_) => std::fs::remove_dir_all(&scratch)?,
        Err(_) => eprintln!("the partial output is in {}", scratch.display()),
    }
    let made = made?;
    println!("{}: {} names, {} KiB", made.name(), made.manifest()?.names(), made.len_bytes()? >> 10);
    Ok(())
}
