//! The suites in `deploy/testbed/compat/csi`: the CSI driver without Kubernetes.

use std::process::Command;

use anyhow::Result;

use super::{Bed, counts, pytest_counts, python, sources};
use crate::{go, loopback};

/// Calls the driver as Kubernetes does, and uses its mounts.
pub fn driver(bed: &Bed) -> Result<String> {
    let (mut pytest, report) = (interpreter()?, bed.dir.join("csi.xml"));
    pytest.args(["-m", "pytest", "--junit-xml"]).arg(&report).arg(sources().join("csi"));
    bed.start_suite("csi", &mut pytest)?.finish()?;
    pytest_counts(&report)
}

/// The conformance tests of the Kubernetes CSI project.
pub fn sanity(bed: &Bed) -> Result<String> {
    let mut script = interpreter()?;
    script.arg(sources().join("csi/sanity.py")).arg(go::CSI_SANITY.path()?);
    counts(&bed.start_suite("csi-sanity", &mut script)?.finish()?)
}

fn interpreter() -> Result<Command> {
    let mut python = Command::new(loopback::outside(|| python("csi", &sources().join("csi/requirements.txt")))?);
    python.arg("-B");
    Ok(python)
}
