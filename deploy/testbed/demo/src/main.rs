//! The program behind `cargo xtask`. It runs the demo itself, so that a first run does not compile the test suites and
//! benchmarks. For any other task it builds and runs the `xtask` crate.

use std::process::ExitCode;

use clap::Parser;
use dfs_demo::demo;
use dfs_demo::run::{self, Build};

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
    run::exit_code(run::exec(Build::Unoptimised, "xtask", arguments))
}
