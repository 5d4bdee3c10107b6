//! Running other programs, and where the project's own are.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

/// Runs a command with our own terminal; an exit code other than 0 is an error.
pub fn must(command: &mut Command) -> Result<()> {
    let line = command_line(command);
    let status = command.status().with_context(|| line.clone())?;
    if !status.success() {
        bail!("{line}: {status}");
    }
    Ok(())
}

/// Runs a command and returns its standard output; an exit code other than 0 is an error.
pub fn output(command: &mut Command) -> Result<String> {
    let line = command_line(command);
    let output = command.output().with_context(|| line.clone())?;
    if !output.status.success() {
        bail!("{line}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Prints the error of a task. Returning it from `main` would print a backtrace whenever `RUST_BACKTRACE` is set.
pub fn exit_code(result: Result<()>) -> ExitCode {
    result.inspect_err(|error| eprintln!("error: {error:#}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// The program and its arguments, for an error message. `Debug` would also list every change to the environment.
fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// `cargo` in the workspace's folder.
pub fn cargo<const N: usize>(args: [&str; N]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    without_cargo_variables(command.args(args).current_dir(workspace()));
    command
}

/// Removes the variables by which cargo describes xtask. Some build scripts depend on them, and would run again whenever
/// cargo is run by hand in between.
pub fn without_cargo_variables(command: &mut Command) -> &mut Command {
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

/// Cargo's target directory: this program is in its `release` directory.
pub fn target_dir() -> Result<PathBuf> {
    std::env::current_exe()?.ancestors().nth(2).map(Path::to_owned).context("cannot find the target directory")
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
fn built_dfs() -> Result<PathBuf> {
    // This program was built by the same cargo into the same folder.
    let program = std::env::current_exe()?.with_file_name("dfs");
    if !program.exists() {
        bail!("{} is not there after the build", program.display());
    }
    Ok(program)
}
