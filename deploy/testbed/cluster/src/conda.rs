//! Programs from conda-forge.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Installs the packages into `prefix` unless they are there, and returns the directory of their programs.
pub fn install(prefix: &Path, packages: &[&str]) -> Result<PathBuf> {
    let (complete, list) = (prefix.join("complete"), packages.join(" "));
    if !fs::read_to_string(&complete).is_ok_and(|installed| installed == list) {
        eprintln!("installing {list} with micromamba");
        _ = fs::remove_dir_all(prefix);
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--override-channels", "-c", "conda-forge", "-p"]).arg(prefix);
        let status = create
            .args(packages)
            .status()
            .context("cannot install from conda-forge; micromamba must be on the PATH")?;
        ensure!(status.success(), "micromamba cannot install {list}: {status}");
        fs::write(complete, list)?;
    }
    Ok(prefix.join("bin"))
}
