//! The RPM package, which has the same files as the Debian package.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::{AFTER_INSTALLATION, DESCRIPTION, VERSION};
use crate::prerequisites;
use crate::run::{must, output};

/// The package owns these directories. The others belong to the system.
const OWN_DIRECTORIES: [&str; 2] = ["/usr/share/dfs", "/usr/share/doc/dfs"];

/// Packs `root/usr`.
pub fn build(work: &Path, root: &Path, out: &Path) -> Result<PathBuf> {
    prerequisites::install_for_rpm()?;
    let files = output(Command::new("find").args(["usr", "!", "-type", "d", "-printf", "/%p\n"]).current_dir(root))?;
    let (top, spec_file) = (work.join("rpm"), work.join("dfs.spec"));
    fs::write(&spec_file, spec(&files))?;
    let mut rpmbuild = Command::new("rpmbuild");
    for (name, path) in [("_topdir", &*top), ("_dbpath", &top.join("db")), ("staged", root)] {
        rpmbuild.arg("--define").arg(format!("{name} {}", path.display()));
    }
    output(rpmbuild.arg("-bb").arg(spec_file))?;
    let name = format!("dfs-{VERSION}-1.{ARCH}.rpm");
    fs::rename(top.join("RPMS").join(ARCH).join(&name), out.join(&name))?;
    Ok(out.join(name))
}

/// rpmbuild finds the required libraries by itself. The rpm of RHEL 8 reads gzip, and needs SHA-256 in FIPS mode.
fn spec(files: &str) -> String {
    let is_listed = |file: &&str| !OWN_DIRECTORIES.iter().any(|dir| Path::new(file).starts_with(dir));
    let files = files.lines().filter(is_listed).chain(OWN_DIRECTORIES).collect::<Vec<_>>().join("\n");
    format!(
        "%global __os_install_post %{{nil}}
%global debug_package %{{nil}}
%global _build_id_links none
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
Name: dfs
Version: {VERSION}
Release: 1
Summary: Distributed file system
License: Apache-2.0
Requires: fuse3
Suggests: krb5-libs

%description
{}

%install
mkdir -p '%{{buildroot}}'
cp -a '%{{staged}}/usr' '%{{buildroot}}'

%post
{AFTER_INSTALLATION}
%files
%defattr(-,root,root,-)
{files}
",
        DESCRIPTION.join("\n")
    )
}

/// Installs the RPM under `dir/rpm` and unpacks the Debian package in `dir/deb`. Fails unless their files are the same.
/// Returns the installed program.
pub fn install_and_compare(rpm: &Path, deb: &Path, dir: &Path) -> Result<PathBuf> {
    let roots = ["rpm", "deb"].map(|name| dir.join(name));
    roots.iter().try_for_each(fs::create_dir_all)?;
    // rpm changes its root directory, which other users may do only in a user namespace.
    let mut install = Command::new("unshare");
    install.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    // That root has no other packages, and no shell for the script.
    install.args(["rpm", "--install", "--nodeps", "--noscripts", "--dbpath=/var/lib/rpm", "--root"]);
    output(install.arg(&roots[0]).arg(rpm))?;
    must(Command::new("dpkg-deb").arg("--extract").arg(deb).arg(&roots[1]))?;
    let [from_rpm, from_deb] = roots.map(|root| root.join("usr"));
    must(Command::new("diff").args(["--recursive", "--brief", "--no-dereference"]).arg(&from_rpm).arg(&from_deb))?;
    let [rpm_modes, deb_modes] = [modes(&from_rpm)?, modes(&from_deb)?];
    let different = rpm_modes.iter().zip(&deb_modes).find(|(rpm, deb)| rpm != deb);
    ensure!(different.is_none(), "the RPM and the Debian package differ: {different:?}");
    Ok(from_rpm.join("bin/dfs"))
}

fn modes(dir: &Path) -> Result<Vec<String>> {
    let listing = output(Command::new("find").arg(dir).args(["!", "-type", "d", "-printf", "%P %M %U:%G\n"]))?;
    let mut lines: Vec<_> = listing.lines().map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}
