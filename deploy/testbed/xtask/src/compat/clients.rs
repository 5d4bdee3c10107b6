//! The suite in `deploy/testbed/compat/hdfs`: HDFS clients other than Hadoop's, and bad input.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::bed::Bed;
use super::{python, sources};

/// An interpreter that has fsspec with its clients for HDFS and WebHDFS.
pub fn hdfs_python() -> Result<PathBuf> {
    python("hdfs-clients", &sources().join("hdfs/requirements.txt"))
}

pub fn run(bed: &Bed) -> Result<String> {
    let dir = sources().join("hdfs");
    let mut tests = Command::new(hdfs_python()?);
    tests.args(["-B", "-m", "unittest", "discover", "--verbose", "--start-directory"]).arg(dir);
    let log = bed.start_suite("hdfs-clients", &mut tests)?.finish()?;
    let ran = log.lines().find_map(|line| line.strip_prefix("Ran ")?.split(' ').next()?.parse::<usize>().ok());
    let skipped = log.matches("... skipped").count();
    Ok(format!("{} passed, {skipped} skipped, 0 excluded", ran.context("the suite printed no result")? - skipped))
}
