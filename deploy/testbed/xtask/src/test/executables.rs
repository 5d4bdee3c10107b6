//! Builds the test executables of the whole workspace at once, and runs them as cargo would.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use dfs_rpc::internal::SKIPPED_TESTS_VARIABLE;
use serde_json::Value;

use crate::run::cargo;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// The project's crates without optimisation (`.cargo/quick.toml`), in a fifth of the time.
    Quick,
    Optimised,
}

impl Build {
    /// `cargo test` for the whole workspace. Selecting one package could change the features of its dependencies.
    pub fn cargo_test(self) -> Command {
        let mut test = cargo(["test", "--release", "--workspace"]);
        if self == Build::Quick {
            test.args(["--config", ".cargo/quick.toml"]);
        }
        test
    }
}

pub struct Executable {
    pub path: PathBuf,
    pub package: PathBuf,
    /// The name of the target.
    name: String,
    pub is_benchmark: bool,
}

impl Executable {
    /// Whether this is the integration test `name` of the package in this directory of the workspace.
    pub fn is(&self, package: &str, name: &str) -> bool {
        self.package.ends_with(package) && self.name == name
    }

    /// Unlike the target's name, this is unique in the workspace.
    pub fn file_name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub fn command(&self) -> Command {
        eprintln!("-- {} in {}", self.name, self.package.display());
        self.silent_command()
    }

    fn silent_command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        // As in `.cargo/quick.toml`.
        command.env("RUST_MIN_STACK", "67108864");
        command.env(SKIPPED_TESTS_VARIABLE, skipped_list());
        command
    }

    pub fn tests(&self) -> Result<Vec<String>> {
        let list = crate::run::output(self.silent_command().args(["--list", "--format=terse"]))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

/// The file to which a test adds a line if it cannot run on this machine.
pub fn skipped_list() -> PathBuf {
    std::env::temp_dir().join(format!("dfs-skipped-tests-{}", std::process::id()))
}

/// `--all-targets` leaves out the mount tests, which run only when asked for by name.
pub const ALL_TARGETS: &[&[&str]] = &[&["--all-targets"], &["--test", "mount"]];

/// Runs cargo once for each selection of targets.
pub fn build(build: Build, selections: &[&[&str]]) -> Result<Vec<Executable>> {
    let mut executables = Vec::new();
    for &targets in selections {
        let mut cargo = build.cargo_test();
        cargo.args(["--no-run", "--message-format=json-render-diagnostics"]).args(targets);
        let built = cargo.stderr(Stdio::inherit()).output().context("cargo test --no-run")?;
        ensure!(built.status.success(), "{cargo:?}: {}", built.status);
        for line in built.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            executables.extend(executable(&serde_json::from_slice(line).context("cargo printed invalid JSON")?));
        }
    }
    executables.sort_by(|a, b| a.path.cmp(&b.path));
    executables.dedup_by(|a, b| a.path == b.path);
    Ok(executables)
}

fn executable(message: &Value) -> Option<Executable> {
    message["profile"]["test"].as_bool().filter(|is_test| *is_test)?;
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        package: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        name: message["target"]["name"].as_str()?.to_owned(),
        is_benchmark: message["target"]["kind"][0] == "bench",
    })
}
