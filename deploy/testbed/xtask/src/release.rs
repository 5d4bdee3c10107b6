//! `cargo xtask release`: builds all files of a release in `target/dist`, and checks that they are portable.

mod wheel;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::compat::conda;
use crate::package::{Packages, Platform};
use crate::portable::{self, Built, Toolchain};
use crate::run::{cargo, must, output, target_dir, workspace};
use crate::{arm64, image, kubernetes, package, prerequisites};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args)]
pub struct Options {
    /// Use this portable dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Also cross-build the package and the tarball for arm64, or make them from this arm64 binary
    #[arg(long, value_name = "FILE")]
    arm64: Option<Option<PathBuf>>,
    /// Use this manylinux wheel instead of building one
    #[arg(long, value_name = "FILE")]
    wheel: Option<PathBuf>,
    /// Build without profile-guided optimisation, which compiles dfs twice and runs a training in between
    #[arg(long)]
    no_profile: bool,
    /// Fail unless this git tag is `v` followed by the version
    #[arg(long)]
    tag: Option<String>,
}

pub fn run(options: &Options) -> Result<()> {
    if let Some(tag) = &options.tag {
        ensure!(tag.strip_prefix('v') == Some(VERSION), "the tag is {tag}, but the version is {VERSION}");
    }
    prerequisites::install()?;
    prerequisites::install_for_package()?;
    let toolchain = Toolchain::install()?;
    let (program, extension) = match &options.program {
        Some(ready) => (ready.canonicalize().with_context(|| ready.display().to_string())?, None),
        None => build(&toolchain, options).map(|built| (built.program, Some(built.extension)))?,
    };
    portable::check(&program)?;
    require_version(Platform::Portable, &program)?;
    // A failed run must not leave a directory that looks like a release.
    let (out, complete) = (target_dir()?.join("dist.partial"), target_dir()?.join("dist"));
    let work = out.join("checks");
    remove(&out)?;
    fs::create_dir_all(&work)?;
    let wheel = match (&options.wheel, extension) {
        (Some(ready), _) => ready.clone(),
        (None, Some(extension)) => wheel::build(&extension, &work)?,
        (None, None) => wheel::build(&toolchain.build()?.extension, &work)?,
    };
    wheel::check(&wheel, &work)?;
    fs::copy(&wheel, out.join(wheel.file_name().unwrap_or_default()))?;
    chart(&out)?;
    let packages = package::build(Platform::Portable, &program, &out)?;
    check_packages(&toolchain, &packages, &work)?;
    remove(&work)?;
    if let Some(ready) = &options.arm64 {
        let program = arm64::cross_program(ready.as_deref())?;
        require_version(Platform::Arm64, &program)?;
        package::build(Platform::Arm64, &program, &out)?;
    }
    image::of_dfs(&program, &out.join(format!("dfs-{VERSION}-image-{}.tar", std::env::consts::ARCH)))?;
    fs::write(out.join("DEPENDENCIES.tsv"), dependencies(&toolchain, &program, &packages.deb)?)?;
    let names = fs::read_dir(&out)?.map(|entry| Ok(entry?.file_name())).collect::<Result<BTreeSet<_>>>()?;
    let sums = output(Command::new("sha256sum").args(names).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), &sums)?;
    remove(&complete)?;
    fs::rename(&out, &complete)?;
    print!("{}:\n{sums}", complete.display());
    Ok(())
}

fn build(toolchain: &Toolchain, options: &Options) -> Result<Built> {
    if options.no_profile {
        return toolchain.build();
    }
    if !rustix::process::geteuid().is_root() {
        eprintln!("building without profile-guided optimisation, because its training needs root");
        return toolchain.build();
    }
    toolchain.build_with_profile()
}

/// Runs actionlint, with ShellCheck for the workflows' commands.
pub fn check_workflows() -> Result<()> {
    let tools = conda("actionlint", &["actionlint=1.7", "shellcheck"])?;
    let mut lint = Command::new(tools.join("actionlint"));
    must(lint.arg("-shellcheck").arg(tools.join("shellcheck")).current_dir(workspace()))
}

fn require_version(platform: Platform, program: &Path) -> Result<()> {
    let version = output(platform.command(program)?.arg("--version"))?;
    ensure!(version.split_whitespace().nth(1) == Some(VERSION), "the program is {}, not {VERSION}", version.trim());
    Ok(())
}

fn remove(dir: &Path) -> Result<()> {
    if dir.exists() { fs::remove_dir_all(dir).with_context(|| dir.display().to_string()) } else { Ok(()) }
}

/// Installs the RPM, and runs the demo with its program on the oldest glibc.
fn check_packages(toolchain: &Toolchain, packages: &Packages, work: &Path) -> Result<()> {
    let rpm = packages.rpm.as_ref().context("the release has no RPM")?;
    let program = package::rpm::install_and_compare(rpm, &packages.deb, work)?;
    toolchain.bind_to_old_glibc(&program)?;
    let mut demo = Command::new(std::env::current_exe()?);
    must(demo.args(["demo", "--once", "--files=300", "--large-mib=160", "--program"]).arg(program).current_dir(work))
        .with_context(|| format!("the demo failed with glibc {}", portable::GLIBC))
}

fn chart(out: &Path) -> Result<()> {
    let mut helm = Command::new(conda("helm", &[kubernetes::HELM])?.join("helm"));
    output(helm.arg("package").arg(workspace().join("deploy/helm")).arg("--destination").arg(out))?;
    ensure!(out.join(format!("dfs-{VERSION}.tgz")).exists(), "deploy/helm/Chart.yaml does not have version {VERSION}");
    Ok(())
}

/// What is linked into the program and the wheel, the packages that the `.deb` needs, and those in the image.
fn dependencies(toolchain: &Toolchain, program: &Path, deb: &Path) -> Result<String> {
    let mut rows = BTreeSet::new();
    for (part, package) in [("program", "dfs"), ("wheel", "dfs-python")] {
        let mut tree = cargo(["tree", "--locked", "--edges=normal", "--prefix=none", "--format={p}|{l}|"]);
        let tree = output(tree.args(["--color=never", "--package", package]))?;
        rows.extend(tree.lines().filter_map(crate_row).map(|row| format!("{part}\t{row}\n")));
    }
    rows.insert(format!("program\tlibstdc++\t{}\tGPL-3.0-or-later WITH GCC-exception-3.1\n", toolchain.version()?));
    for needed in output(Command::new("dpkg-deb").arg("--field").arg(deb).arg("Depends"))?.trim().split(", ") {
        let needed = needed.split(" | ").next().unwrap_or(needed);
        let (name, version) = needed.split_once(' ').unwrap_or((needed, ""));
        rows.insert(format!("deb\t{name}\t{}\t\n", version.trim_matches(['(', ')'])));
    }
    rows.extend(image::packages(program)?.iter().map(|(name, version)| format!("image\t{name}\t{version}\t\n")));
    Ok(rows.iter().fold("part\tname\tversion\tlicence\n".to_owned(), |text, row| text + row.as_str()))
}

/// The name, version and licence in a line of `cargo tree`. `None` for this project's crates, which have a path.
fn crate_row(line: &str) -> Option<String> {
    let mut fields = line.split('|');
    let mut words = fields.next().filter(|package| !package.contains(" (/"))?.split(' ');
    Some(format!("{}\t{}\t{}", words.next()?, words.next()?.strip_prefix('v')?, fields.next()?))
}
