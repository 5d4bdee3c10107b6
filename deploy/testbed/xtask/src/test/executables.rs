//! Builds test executables, and runs them as cargo would.

use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::run::{Build, output, workspace};

/// An integration test.
#[derive(Clone, Copy)]
pub struct Target {
    /// The package's directory in the workspace.
    package: &'static str,
    name: &'static str,
}

pub const CLUSTER: Target = Target { package: "deploy/testbed/cluster", name: "cluster" };
pub const SIMULATION: Target = Target { package: "deploy/testbed/cluster", name: "simulation" };
pub const MOUNT: Target = Target { package: "fuse", name: "mount" };

/// As in `.cargo/config.toml`.
pub const STACK_BYTES: &str = "67108864";

#[derive(Clone)]
pub struct Executable {
    pub path: PathBuf,
    /// The package's directory in the workspace.
    pub package: String,
    /// The name of the target.
    pub name: String,
    pub is_benchmark: bool,
}

impl Executable {
    pub fn build(build: Build, target: Target) -> Result<Executable> {
        find(&build_targets(build, &["--test", target.name])?, target)
    }

    /// An executable that has been built already.
    pub fn at(path: &Path, target: Target) -> Result<Executable> {
        let path = path.canonicalize().with_context(|| path.display().to_string())?;
        Ok(Executable { path, package: target.package.to_owned(), name: target.name.to_owned(), is_benchmark: false })
    }

    pub fn is(&self, target: Target) -> bool {
        self.package == target.package && self.name == target.name
    }

    pub fn command(&self) -> Command {
        self.in_its_package(Command::new(&self.path))
    }

    /// For tests that compute. Linux divides the processors among sessions, and every node has its own. These tests
    /// would otherwise share one part with the scripts of all other checks, and delay them. Ctrl-C does not reach
    /// another session, so the kernel kills the process when the thread that started it ends.
    pub fn command_in_own_session(&self) -> Command {
        let mut command = Command::new("setsid");
        command.args(["setpriv", "--pdeathsig=KILL"]).arg(&self.path);
        self.in_its_package(command)
    }

    fn in_its_package(&self, mut command: Command) -> Command {
        let package = workspace().join(&self.package);
        command.current_dir(&package).env("CARGO_MANIFEST_DIR", &package).env("RUST_MIN_STACK", STACK_BYTES);
        command
    }

    pub fn tests(&self) -> Result<Vec<String>> {
        let list = output(self.command().args(["--list", "--format=terse"]))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// The test of this name, or else those whose names contain it.
    pub fn select(&self, name: &str) -> Result<Vec<String>> {
        let selected = select(self.tests()?, name);
        ensure!(!selected.is_empty(), "no {} test has `{name}` in its name", self.name);
        Ok(selected)
    }

    /// As `select`, for several names.
    pub fn select_all(&self, names: &[impl AsRef<str>]) -> Result<Vec<String>> {
        Ok(names.iter().map(|name| self.select(name.as_ref())).collect::<Result<Vec<_>>>()?.concat())
    }
}

fn select(mut tests: Vec<String>, name: &str) -> Vec<String> {
    let is_full_name = tests.iter().any(|test| test == name);
    tests.retain(|test| if is_full_name { test == name } else { test.contains(name) });
    tests
}

pub fn find(executables: &[Executable], target: Target) -> Result<Executable> {
    let found = executables.iter().find(|tests| tests.is(target));
    found.cloned().with_context(|| format!("the {} tests are missing", target.name))
}

/// Builds these targets, and returns the test executables among them.
pub fn build_targets(build: Build, targets: &[&str]) -> Result<Vec<Executable>> {
    build_and_announce(build, targets, |_| {})
}

/// As `build_targets`, and calls `announce` as soon as an executable is complete.
pub fn build_and_announce(build: Build, targets: &[&str], announce: impl Fn(&Executable)) -> Result<Vec<Executable>> {
    let mut cargo = build.cargo("build");
    // Selecting one package could change the features of its dependencies.
    cargo.args(["--workspace", "--message-format=json-render-diagnostics"]).args(targets);
    // The progress bar would overwrite the results of the checks that run meanwhile.
    cargo.env("CARGO_TERM_PROGRESS_WHEN", "never");
    let mut child = cargo.stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
    let messages = BufReader::new(child.stdout.take().expect("the output is piped"));
    let mut executables = Vec::new();
    let read = serde_json::Deserializer::from_reader(messages)
        .into_iter()
        .try_for_each(|message| message.map(|message| executables.extend(executable(&message).inspect(&announce))));
    let status = child.wait()?;
    read.context("cargo printed invalid JSON")?;
    ensure!(status.success(), "cargo build {}: {status}", targets.join(" "));
    Ok(executables)
}

fn executable(message: &Value) -> Option<Executable> {
    message["profile"]["test"].as_bool().filter(|is_test| *is_test)?;
    let package = Path::new(message["manifest_path"].as_str()?).parent()?;
    // A test must not go missing because the workspace has another path here.
    let package = package.strip_prefix(workspace()).unwrap_or(package);
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        package: package.to_string_lossy().into_owned(),
        name: message["target"]["name"].as_str()?.to_owned(),
        is_benchmark: message["target"]["kind"][0] == "bench",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_name_selects_one_test_and_a_part_selects_all_that_contain_it() {
        let tests = || ["trash::restores", "trash::restores_links", "keys::expire"].map(str::to_owned).to_vec();
        assert_eq!(select(tests(), "trash::restores"), ["trash::restores"]);
        assert_eq!(select(tests(), "trash::"), ["trash::restores", "trash::restores_links"]);
        assert!(select(tests(), "quotas").is_empty());
    }
}
