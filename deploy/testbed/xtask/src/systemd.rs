//! `cargo xtask systemd`: runs the package's units under a real systemd, in a `systemd-nspawn` container.
//!
//! `systemd/boot.sh` starts the container, and `systemd/services.sh` is the test that runs inside it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::run::{must, program, workspace};
use crate::{package, prerequisites, tools};

const SCRIPTS: &str = "deploy/testbed/xtask/src/systemd";

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    run_units(&program(options.program.as_deref())?)
}

/// Fails if the container cannot be started.
fn run_units(program: &Path) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the systemd test needs root for its container");
    prerequisites::install()?;
    prerequisites::install_for_package()?;
    prerequisites::install_for_systemd()?;
    let dir = std::env::temp_dir().join(format!("dfs-systemd-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    package::stage(package::Platform::Native, program, &dir.join("package/usr"))?;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "--net", "bash"]).arg(workspace().join(SCRIPTS).join("boot.sh")).arg(tools::file_servers()?);
    must(shell.current_dir(&dir).stdin(Stdio::null()))
        .with_context(|| format!("the systemd test failed; its files are in {}", dir.display()))?;
    fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())
}
