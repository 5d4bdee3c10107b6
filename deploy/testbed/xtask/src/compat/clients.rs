//! The suite in `deploy/testbed/compat/hdfs`: HDFS clients other than Hadoop's, and bad input.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use super::bed::Bed;
use super::{installed, sources};
use crate::prerequisites;
use crate::programs::PYTHON;
use crate::run::must;

pub fn run(bed: &Bed) -> Result<String> {
    prerequisites::install_for_hdfs_clients()?;
    let (dir, requirements) = (sources().join("hdfs"), sources().join("hdfs/requirements.txt"));
    let venv = installed("hdfs-clients", &requirements)?;
    let (python, complete) = (venv.join("bin/python"), venv.join("complete"));
    if !complete.exists() {
        eprintln!("installing HDFS clients with pip");
        must(Command::new(PYTHON).args(["-m", "venv", "--clear"]).arg(&venv))?;
        must(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--no-compile", "-r"]).arg(&requirements))?;
        fs::write(complete, "")?;
    }
    let mut tests = Command::new(python);
    tests.args(["-B", "-m", "unittest", "discover", "--verbose", "--start-directory"]).arg(dir);
    let log = bed.start_suite("hdfs-clients", &mut tests)?.finish()?;
    let ran = log.lines().find_map(|line| line.strip_prefix("Ran ")?.split(' ').next()?.parse::<usize>().ok());
    let skipped = log.matches("... skipped").count();
    Ok(format!("{} passed, {skipped} skipped, 0 excluded", ran.context("the suite printed no result")? - skipped))
}
