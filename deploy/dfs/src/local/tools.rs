//! Runs the system's tools for the options of `dfs up` that need root.

use std::io::ErrorKind;
use std::process::{Command, Output, Stdio};

use dfs_cli::error::{Failure, Result, install_hint};

pub fn require_root(flag: &str, reason: &str) -> Result {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(Failure::usage(format!("{flag} needs root: {reason}")).hint(format!("omit {flag}, or use sudo")))
}

/// Fails only if the tool cannot be started. `apt` and `dnf` are the packages that contain it.
pub fn output(command: &mut Command, [apt, dnf]: [&str; 2]) -> Result<Output> {
    // Not every user has the system's tools in `PATH`.
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    let output = command.env("PATH", path).stdin(Stdio::null()).output();
    let name = command.get_program().display();
    output.map_err(|error| match error.kind() {
        ErrorKind::NotFound => Failure::usage(format!("{name} is not installed")).hint(install_hint(apt, dnf)),
        _ => Failure::io(name, &error),
    })
}
