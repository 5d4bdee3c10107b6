//! Runs the pytest suite in `deploy/testbed/compat/s3`, which drives S3 gateways with boto3 and other clients.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Bed, pytest_counts, python, s5cmd, sources};
use crate::run::must;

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
    pytest_counts(&report)
}

fn path_with_s5cmd() -> Result<std::ffi::OsString> {
    let mut path: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    path.extend(s5cmd()?.parent().map(Path::to_owned));
    Ok(std::env::join_paths(path)?)
}
