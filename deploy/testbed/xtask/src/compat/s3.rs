//! Runs the pytest suite in `deploy/testbed/compat/s3`, which drives S3 gateways with boto3 and other clients.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use super::{Bed, python, sources};
use crate::run::{must, target_dir};

/// Debian has no s5cmd.
const S5CMD: &str = "s5cmd=2.3.0";

/// The boto3 tests without the mark `long`.
pub fn short(bed: &Bed) -> Result<String> {
    run(bed, false)
}

/// The other clients, load and failures.
pub fn long(bed: &Bed) -> Result<String> {
    run(bed, true)
}

/// The suite starts its own clusters, because it counts their bytes and kills their processes.
fn run(bed: &Bed, long: bool) -> Result<String> {
    let (name, requirements) = if long { ("s3-long", "requirements-long.txt") } else { ("s3", "requirements.txt") };
    let (suite, report) = (sources().join("s3"), bed.dir.join("s3.xml"));
    let mut pytest = Command::new(python(name, &suite.join(requirements))?);
    pytest.args(["-B", "-m", "pytest", "--quiet", "-m", if long { "long" } else { "not long" }]).current_dir(&suite);
    pytest.arg("--junit-xml").arg(&report).arg("--basetemp").arg(bed.dir.join(name));
    if long {
        pytest.env("PATH", path_with_s5cmd()?);
    }
    must(pytest.env("DFS_TEST_PROGRAM", &bed.program))?;
    let report = fs::read_to_string(&report)?;
    let skipped = report.matches("<skipped ").count();
    Ok(format!("{} passed, {skipped} skipped", report.matches("<testcase ").count() - skipped))
}

fn path_with_s5cmd() -> Result<std::ffi::OsString> {
    let mut path: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    let prefix = target_dir()?.join("tools/s5cmd");
    path.push(prefix.join("bin"));
    if !path.iter().any(|dir| dir.join("s5cmd").exists()) {
        let mut create = Command::new("micromamba");
        must(create.args(["create", "--quiet", "--yes", "-c", "conda-forge", S5CMD, "-p"]).arg(&prefix))
            .context("cannot install s5cmd; put s5cmd or micromamba on the PATH")?;
    }
    Ok(std::env::join_paths(path)?)
}
