//! `cargo xtask systemd`: runs the package's units under a real systemd, in a `systemd-nspawn` container.
//!
//! `systemd/boot.sh` starts the container, and `services.sh` and `reboots.sh` are the tests that run inside it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::run::{must, program, workspace};
use crate::{package, prerequisites, tools};

const SCRIPTS: &str = "deploy/testbed/xtask/src/systemd";

/// The tests, each with the number of its boots.
const TESTS: [(&str, u32); 2] = [("services", 1), ("reboots", 4)];

#[derive(clap::Args)]
pub struct Options {
    /// Run only this test
    #[arg(long, value_parser = TESTS.map(|(name, _)| name))]
    only: Option<String>,
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    let program = program(options.program.as_deref())?;
    let mut tests = TESTS.into_iter().filter(|(name, _)| options.only.as_deref().is_none_or(|only| only == *name));
    tests.try_for_each(|(name, boots)| run_units(&program, name, boots))
}

/// Fails if the container cannot be started.
fn run_units(program: &Path, test: &str, boots: u32) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the systemd test needs root for its container");
    prerequisites::install()?;
    prerequisites::install_for_package()?;
    prerequisites::install_for_systemd()?;
    let dir = std::env::temp_dir().join(format!("dfs-systemd-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    package::stage(package::Platform::Native, program, &dir.join("package/usr"))?;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "--net", "bash"]).arg(workspace().join(SCRIPTS).join("boot.sh")).arg(tools::file_servers()?);
    shell.args([format!("{test}.sh"), boots.to_string()]);
    must(shell.current_dir(&dir).stdin(Stdio::null()))
        .with_context(|| format!("the systemd test failed; its files are in {}", dir.display()))?;
    fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())
}
