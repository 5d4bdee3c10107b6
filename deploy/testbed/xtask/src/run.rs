//! Running other programs, and where the project's own are.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;

/// Runs a command with our own terminal; an exit code other than 0 is an error.
pub fn must(command: &mut Command) -> Result<()> {
    let line = format!("{command:?}");
    let status = command.status().with_context(|| line.clone())?;
    if !status.success() {
        bail!("{line}: {status}");
    }
    Ok(())
}

/// `cargo` in the workspace's folder.
pub fn cargo<const N: usize>(args: [&str; N]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args).current_dir(workspace());
    // Cargo tells us about ourselves by these. Some build scripts look at them, and would find them
    // changed, and build again, whenever cargo is run by hand in between.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|own| name.to_string_lossy().starts_with(own)) {
            command.env_remove(name);
        }
    }
    command
}

pub fn workspace() -> PathBuf {
    // As cargo says now, and not when this was compiled: checkouts that share a target folder share compiled crates.
    let here = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&here).ancestors().nth(3).expect("xtask is three folders below the workspace").to_owned()
}

/// Where the one binary is: `ready` if given, otherwise it is built.
pub fn program(ready: Option<&Path>) -> Result<PathBuf> {
    match ready {
        Some(path) => path.canonicalize().with_context(|| path.display().to_string()),
        None => build_dfs(),
    }
}

fn build_dfs() -> Result<PathBuf> {
    must(&mut cargo(["build", "--release", "--bin", "dfs"]))?;
    built_dfs()
}

/// Where a build has left the one binary.
pub fn built_dfs() -> Result<PathBuf> {
    // This program was built by the same cargo into the same folder.
    let program = std::env::current_exe()?.with_file_name("dfs");
    if !program.exists() {
        bail!("{} is not there after the build", program.display());
    }
    Ok(program)
}

/// The test programs of the package in this folder, as a build of the whole workspace has left them. Cargo asked for the
/// tests of one package would choose other features for what all share, and compile half of the workspace once more.
pub fn built_tests(package: &Path) -> Result<Vec<PathBuf>> {
    let mut build = cargo(["test", "--no-run", "--release", "--workspace", "--all-targets", "--message-format=json"]);
    let built = build.stderr(Stdio::inherit()).output().context("cargo test --no-run")?;
    if !built.status.success() {
        bail!("{build:?}: {}", built.status);
    }
    let manifest = package.join("Cargo.toml");
    let mut tests = Vec::new();
    for line in built.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let message: Value = serde_json::from_slice(line).context("cargo says something that is not JSON")?;
        if let Some(program) = message["executable"].as_str()
            && message["manifest_path"].as_str().is_some_and(|path| Path::new(path) == manifest)
        {
            tests.push(PathBuf::from(program));
        }
    }
    if tests.is_empty() {
        bail!("there are no tests in {}", package.display());
    }
    Ok(tests)
}
