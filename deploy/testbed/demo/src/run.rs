//! Runs other programs, and locates or builds the project's own.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

/// Runs a command on this process's terminal. A nonzero exit code is an error.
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
    // Prefer the value at run time to the one at compile time, because checkouts that share a target folder share
    // compiled crates.
    let here = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&here).ancestors().nth(3).expect("xtask is three folders below the workspace").to_owned()
}

/// Cargo's target directory. This program is in the directory of one of its profiles.
pub fn target_dir() -> Result<PathBuf> {
    std::env::current_exe()?.ancestors().nth(2).map(Path::to_owned).context("cannot find the target directory")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// Cargo's `dev` profile, which compiles fastest. For the demo, the short tests and xtask.
    Unoptimised,
    /// The `dev` profile with the optimisation of `.cargo/quick.toml`.
    Quick,
    /// The `release` profile, for packages, benchmarks and long tests.
    Optimised,
}

impl Build {
    /// A cargo command with this profile.
    pub fn cargo(self, command: &str) -> Command {
        match self {
            Build::Unoptimised => cargo([command]),
            Build::Quick => cargo([command, "--config", ".cargo/quick.toml"]),
            Build::Optimised => cargo([command, "--release"]),
        }
    }

    pub fn dir(self) -> Result<PathBuf> {
        Ok(target_dir()?.join(if self == Build::Optimised { "release" } else { "debug" }))
    }

    /// The `dfs` program: `ready` if given, and otherwise a new build.
    pub fn program(self, ready: Option<&Path>) -> Result<PathBuf> {
        match ready {
            Some(path) => path.canonicalize().with_context(|| path.display().to_string()),
            None => self.binary("dfs"),
        }
    }

    /// Builds a binary of the workspace, and returns its path.
    pub fn binary(self, name: &str) -> Result<PathBuf> {
        must(self.cargo("build").args(["--bin", name]))?;
        let path = self.dir()?.join(name);
        ensure!(path.exists(), "{} is not there after the build", path.display());
        Ok(path)
    }
}

/// The `dfs` program for a test: `ready` if given, and otherwise the quick build.
pub fn program(ready: Option<&Path>) -> Result<PathBuf> {
    Build::Quick.program(ready)
}

/// Builds a binary and replaces this process with it. Returns only an error.
pub fn exec(build: Build, binary: &str, arguments: impl IntoIterator<Item = OsString>) -> Result<()> {
    let path = build.binary(binary)?;
    Err(Command::new(&path).args(arguments).exec()).with_context(|| path.display().to_string())
}
