//! The program behind `cargo xtask`. It runs the demo itself, so that a first run does not compile the test suites and
//! benchmarks. For any other task it builds and runs the `xtask` crate.

use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use dfs_demo::{demo, run};

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    Demo(demo::Options),
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.peek().is_some_and(|task| task == "demo") {
        let Task::Demo(options) = Task::parse();
        return run::exit_code(demo::run(&options));
    }
    let mut xtask = run::cargo(["run", "--release", "--bin", "xtask", "--manifest-path"]);
    // Relative paths among the arguments start at the caller's directory.
    xtask.arg(run::workspace().join("Cargo.toml")).arg("--").args(arguments).current_dir(".");
    run::exit_code(Err(xtask.exec()).context("cannot run cargo"))
}
