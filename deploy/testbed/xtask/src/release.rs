//! `cargo xtask release`: builds all files of a release in `target/dist`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::compat::{self, conda};
use crate::package::Platform;
use crate::run::{Build, cargo, must, output, target_dir, workspace};
use crate::{arm64, image, kubernetes, package, prerequisites};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Also cross-build the package and the tarball for arm64, or make them from this arm64 binary
    #[arg(long, value_name = "FILE")]
    arm64: Option<Option<PathBuf>>,
    /// Use this wheel instead of building one
    #[arg(long, value_name = "FILE")]
    wheel: Option<PathBuf>,
    /// Fail unless this git tag is `v` followed by the version
    #[arg(long)]
    tag: Option<String>,
}

pub fn run(options: &Options) -> Result<()> {
    if let Some(tag) = &options.tag {
        ensure!(tag.strip_prefix('v') == Some(VERSION), "the tag is {tag}, but the version is {VERSION}");
    }
    prerequisites::install()?;
    let program = Build::Optimised.program(options.program.as_deref())?;
    require_version(Platform::Native, &program)?;
    // A failed run must not leave a directory that looks like a release.
    let (out, complete) = (target_dir()?.join("dist.partial"), target_dir()?.join("dist"));
    remove(&out)?;
    fs::create_dir(&out)?;
    wheel(options.wheel.as_deref(), &out)?;
    chart(&out)?;
    let [_, deb] = package::build(Platform::Native, &program, &out)?;
    if let Some(ready) = &options.arm64 {
        let program = arm64::cross_program(ready.as_deref())?;
        require_version(Platform::Arm64, &program)?;
        package::build(Platform::Arm64, &program, &out)?;
    }
    image::of_dfs(&program, &out.join(format!("dfs-{VERSION}-image-{}.tar", std::env::consts::ARCH)))?;
    fs::write(out.join("DEPENDENCIES.tsv"), dependencies(&deb)?)?;
    let names = fs::read_dir(&out)?.map(|entry| Ok(entry?.file_name())).collect::<Result<BTreeSet<_>>>()?;
    let sums = output(Command::new("sha256sum").args(names).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), &sums)?;
    remove(&complete)?;
    fs::rename(&out, &complete)?;
    print!("{}:\n{sums}", complete.display());
    Ok(())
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

fn wheel(ready: Option<&Path>, out: &Path) -> Result<()> {
    let Some(file) = ready else { return compat::package::wheel(out) };
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let is_ours = name.starts_with(&format!("dfs_fsspec-{VERSION}-")) && name.ends_with(".whl");
    ensure!(is_ours, "{} is not a wheel of dfs-fsspec {VERSION}", file.display());
    fs::copy(file, out.join(name)).map(drop).with_context(|| file.display().to_string())
}

fn chart(out: &Path) -> Result<()> {
    let mut helm = Command::new(conda("helm", &[kubernetes::HELM])?.join("helm"));
    output(helm.arg("package").arg(workspace().join("deploy/helm")).arg("--destination").arg(out))?;
    ensure!(out.join(format!("dfs-{VERSION}.tgz")).exists(), "deploy/helm/Chart.yaml does not have version {VERSION}");
    Ok(())
}

/// The crates of the program and of the wheel, the packages that the `.deb` needs, and those that the image contains.
fn dependencies(deb: &Path) -> Result<String> {
    let mut rows = BTreeSet::new();
    for (part, package) in [("program", "dfs"), ("wheel", "dfs-python")] {
        let mut tree = cargo(["tree", "--locked", "--edges=normal", "--prefix=none", "--format={p}|{l}|"]);
        let tree = output(tree.args(["--color=never", "--package", package]))?;
        rows.extend(tree.lines().filter_map(crate_row).map(|row| format!("{part}\t{row}\n")));
    }
    for needed in output(Command::new("dpkg-deb").arg("--field").arg(deb).arg("Depends"))?.trim().split(", ") {
        let (name, version) = needed.split_once(' ').unwrap_or((needed, ""));
        rows.insert(format!("deb\t{name}\t{}\t\n", version.trim_matches(['(', ')'])));
    }
    rows.extend(image::packages()?.iter().map(|(name, version)| format!("image\t{name}\t{version}\t\n")));
    Ok(rows.iter().fold("part\tname\tversion\tlicence\n".to_owned(), |text, row| text + row.as_str()))
}

/// The name, version and licence in a line of `cargo tree`. `None` for this project's crates, which have a path.
fn crate_row(line: &str) -> Option<String> {
    let mut fields = line.split('|');
    let mut words = fields.next().filter(|package| !package.contains(" (/"))?.split(' ');
    Some(format!("{}\t{}\t{}", words.next()?, words.next()?.strip_prefix('v')?, fields.next()?))
}
