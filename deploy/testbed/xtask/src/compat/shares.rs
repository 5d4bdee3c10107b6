//! The suite in `deploy/testbed/compat/shares`: `dfs share` with Debian's Samba and NFS-Ganesha.

use std::process::Command;

use anyhow::Result;

use super::{Bed, pytest_counts, python, sources};
use crate::{loopback, tools};

pub fn run(bed: &Bed) -> Result<String> {
    let (suite, report) = (sources().join("shares"), bed.dir.join("shares.xml"));
    let python = loopback::outside(|| python("shares", &suite.join("requirements.txt")))?;
    let servers = loopback::outside(tools::file_servers)?;
    let mut pytest = Command::new("unshare");
    pytest.args(["--mount", "--pid", "--mount-proc", "--kill-child", "bash"]).arg(suite.join("sandbox.sh"));
    pytest.arg(servers).arg(python).args(["-B", "-m", "pytest", "--junit-xml"]).arg(&report).arg(&suite);
    bed.run_with_faults("shares", &mut pytest)?;
    pytest_counts(&report)
}
