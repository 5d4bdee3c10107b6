//! The manylinux wheel. maturin writes only its metadata, because it would compile the client and all of its
//! dependencies a second time.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::VERSION;
use crate::compat::{self, package::sources};
use crate::portable::GLIBC;
use crate::run::{must, output, without_cargo_variables, workspace};

/// Packs the Python package with this native module into `work`.
pub fn build(extension: &Path, work: &Path) -> Result<PathBuf> {
    let (python, tree) = (python()?, work.join("wheel"));
    fs::create_dir(&tree)?;
    let mut metadata = Command::new(python.with_file_name("maturin"));
    metadata.args(["pep517", "write-dist-info", "--metadata-directory"]).arg(&tree).arg("--interpreter").arg(&python);
    output(without_cargo_variables(&mut metadata).current_dir(sources()))?;
    let mut copy = Command::new("find");
    copy.args(["dfs", "-type", "f", "(", "-name", "*.py", "-o", "-name", "*.pyi", "-o", "-name", "py.typed", ")"]);
    must(copy.args(["-exec", "cp", "--parents", "-t"]).arg(&tree).args(["{}", "+"]).current_dir(sources()))?;
    must(Command::new("strip").arg("-o").arg(tree.join("dfs/_native.abi3.so")).arg(extension))?;
    must(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    let description = tree.join(format!("dfs_fsspec-{VERSION}.dist-info/WHEEL"));
    let text = fs::read_to_string(&description).with_context(|| description.display().to_string())?;
    fs::write(description, text.replace(&format!("-linux_{ARCH}"), &format!("-{}", platform())))?;
    output(Command::new(python).args(["-m", "wheel", "pack", "--dest-dir"]).arg(work).arg(tree))?;
    Ok(work.join(format!("dfs_fsspec-{VERSION}-cp314-abi3-{}.whl", platform())))
}

/// Fails unless this is a wheel of this version that auditwheel accepts for its platform, and that can be imported.
pub fn check(wheel: &Path, work: &Path) -> Result<()> {
    let name = wheel.file_name().unwrap_or_default().to_string_lossy();
    let is_ours = name.starts_with(&format!("dfs_fsspec-{VERSION}-")) && name.ends_with(".whl");
    ensure!(is_ours, "{} is not a wheel of dfs-fsspec {VERSION}", wheel.display());
    ensure!(name.contains(&platform()), "{} is not a wheel for {}", wheel.display(), platform());
    let python = python()?;
    let report = output(Command::new(&python).args(["-m", "auditwheel", "show"]).arg(wheel))?;
    ensure!(is_accepted(&report), "{} needs more than {} allows:\n{report}", wheel.display(), platform());
    let site = work.join("site");
    output(Command::new(&python).args(["-m", "pip", "install", "--target"]).arg(&site).arg(wheel))?;
    let load = "import fsspec; fsspec.get_filesystem_class('dfs'); import dfs._native";
    must(Command::new(python).args(["-c", load]).current_dir(site))
}

/// auditwheel succeeds for any wheel, and names the oldest platform that it is consistent with.
fn is_accepted(report: &str) -> bool {
    let minor = |version: &str| version.split(['_', '.']).nth(1)?.parse::<u32>().ok();
    let oldest = report.split('"').nth(1).and_then(|tag| minor(tag.strip_prefix("manylinux_")?));
    oldest.is_some() && oldest <= minor(GLIBC)
}

fn platform() -> String {
    format!("manylinux_{}_{ARCH}", GLIBC.replace('.', "_"))
}

fn python() -> Result<PathBuf> {
    compat::python("wheel", &workspace().join("deploy/testbed/xtask/src/release/requirements.txt"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wheel_that_needs_a_newer_or_unknown_platform_is_refused() {
        let report = |tag| format!("a.whl is consistent with the\nfollowing platform tag: \"{tag}\".\n");
        let tags = ["manylinux_2_5_x86_64", "manylinux_2_28_x86_64", "manylinux_2_34_x86_64", "linux_x86_64"];
        assert_eq!(tags.map(|tag| is_accepted(&report(tag))), [true, true, false, false]);
    }
}
