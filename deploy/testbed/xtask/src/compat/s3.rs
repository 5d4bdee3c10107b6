//! Runs the pytest suite in `deploy/testbed/compat/s3`, which drives S3 gateways with boto3 and other clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{conda, installed, pytest_counts, python, s5cmd, sources};
use crate::run::must;
use crate::{loopback, prerequisites};

/// From conda-forge. Debian's AWS CLI and Node.js are too old.
const PROGRAMS: [&str; 3] = ["awscli=2.36.47", "nodejs=26", "restic=0.18.1"];

/// The boto3 tests without a mark.
pub fn short(program: &Path, dir: &Path) -> Result<String> {
    run(program, dir, &mut pytest(dir, "s3", "requirements.txt", "not long and not defaults")?)
}

/// The other clients, load, failures and the slowest boto3 tests.
pub fn long(program: &Path, dir: &Path) -> Result<String> {
    run(
        program,
        dir,
        pytest(dir, "s3-long", "requirements-long.txt", "long")?.env("PATH", path_with(s5cmd()?.parent())?),
    )
}

/// Programs with their default settings.
pub fn defaults(program: &Path, dir: &Path) -> Result<String> {
    prerequisites::install_browser()?;
    let programs = conda("s3-programs", &PROGRAMS)?;
    let mut pytest = pytest(dir, "s3-defaults", "requirements-defaults.txt", "defaults")?;
    run(program, dir, pytest.env("PATH", path_with(Some(&programs))?).env("NODE_PATH", node_modules(&programs)?))
}

fn pytest(dir: &Path, name: &str, requirements: &str, marks: &str) -> Result<Command> {
    let suite = sources().join("s3");
    let mut pytest = Command::new(python(name, &suite.join(requirements))?);
    pytest.args(["-B", "-m", "pytest", "--quiet", "-m", marks, "--basetemp"]).arg(dir.join(name));
    pytest.current_dir(&suite);
    Ok(pytest)
}

/// The suite starts its own clusters, because it counts their bytes and kills their processes. It has a network namespace,
/// so that no other test takes the ports of a stopped cluster.
fn run(program: &Path, dir: &Path, pytest: &mut Command) -> Result<String> {
    prerequisites::install_xfs()?;
    let report = dir.join("s3.xml");
    loopback::inside(|| must(pytest.arg("--junit-xml").arg(&report).env("DFS_TEST_PROGRAM", program)))?;
    pytest_counts(&report)
}

/// Installs the JavaScript SDK with the npm among `programs`.
fn node_modules(programs: &Path) -> Result<PathBuf> {
    let list = sources().join("s3/javascript/package.json");
    let prefix = installed("s3-javascript", &list)?;
    if !prefix.join("complete").exists() {
        eprintln!("installing the JavaScript SDK with npm");
        fs::create_dir_all(&prefix)?;
        fs::copy(list, prefix.join("package.json"))?;
        let mut npm = Command::new(programs.join("npm"));
        npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]);
        must(npm.env("PATH", path_with(Some(programs))?).current_dir(&prefix))?;
        fs::write(prefix.join("complete"), "")?;
    }
    Ok(prefix.join("node_modules"))
}

fn path_with(first: Option<&Path>) -> Result<std::ffi::OsString> {
    let rest = std::env::var_os("PATH").unwrap_or_default();
    Ok(std::env::join_paths(first.map(Path::to_owned).into_iter().chain(std::env::split_paths(&rest)))?)
}
