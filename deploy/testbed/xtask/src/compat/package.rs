//! Builds, checks and tests the Python package in `client/python`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::bed::start_suite;
use super::{conda, pytest_counts, python};
use crate::loopback;
use crate::run::{Build, must, target_dir, without_cargo_variables, workspace};
use crate::test::STACK_BYTES;

/// From conda-forge, because PyPI's build of PyTorch brings gigabytes of GPU libraries. It has no version, because
/// conda-forge does not build each release for each Python.
const TORCH: [&str; 3] = ["python=3.14", "pip", "pytorch-cpu"];

const LIBRARIES: &str = "tests/libraries";

pub fn sources() -> PathBuf {
    workspace().join("client/python")
}

pub(super) fn lint(python: &Path) -> Result<()> {
    let checks = ["ruff check --no-cache", "ruff format --check --no-cache", "mypy --cache-dir=/dev/null dfs"];
    checks
        .iter()
        .try_for_each(|check| must(Command::new(python).arg("-m").args(check.split(' ')).current_dir(sources())))
}

/// Everything but PyTorch, the installation and the libraries of `libraries`. The network namespace keeps other tests
/// from taking the ports of a stopped cluster.
pub(super) fn short(program: &Path, dir: &Path) -> Result<String> {
    let mut python = with_package(dir, "python", "tests")?;
    loopback::inside(|| pytest(program, dir, "python", &mut python, "tests", &["tests/long", LIBRARIES]))
}

/// zarr, xarray, dask, TensorBoard and Hugging Face datasets, which are slow to install and to import.
pub(super) fn libraries(program: &Path, dir: &Path) -> Result<String> {
    let mut python = with_package(dir, "python-libraries", LIBRARIES)?;
    loopback::inside(|| pytest(program, dir, "python-libraries", &mut python, LIBRARIES, &[]))
}

/// An interpreter that has the package, and the requirements of the directory `tests`.
fn with_package(dir: &Path, name: &str, tests: &str) -> Result<Command> {
    let mut python = Command::new(python(name, &sources().join(tests).join("requirements.txt"))?);
    let site = dir.join(format!("{name}-package"));
    assemble(&site, &build_extension(Build::Quick)?)?;
    python.env("PYTHONPATH", site);
    Ok(python)
}

/// All tests but those of `libraries`, with the package as pip installs it.
pub(super) fn long(program: &Path, dir: &Path) -> Result<String> {
    let python = conda("python-torch", &TORCH)?.join("python");
    install(&python, &sources().join("tests/requirements.txt"))?;
    pytest(program, dir, "python-long", &mut builder(&python)?, "tests", &[LIBRARIES])
}

/// Lays out the package in `site`, with the `ready` extension or else an optimised build. An interpreter needs `site`
/// as its `PYTHONPATH`.
pub fn for_benchmark(site: &Path, ready: Option<&Path>) -> Result<()> {
    match ready {
        Some(extension) => assemble(site, extension),
        None => assemble(site, &build_extension(Build::Optimised)?),
    }
}

pub fn python_with_s3fs() -> Result<PathBuf> {
    python("python-bench", &sources().join("bench/requirements.txt"))
}

fn pytest(
    program: &Path,
    dir: &Path,
    name: &str,
    python: &mut Command,
    tests: &str,
    ignored: &[&str],
) -> Result<String> {
    let report = dir.join(name).join("report.xml");
    python.args(["-m", "pytest", "--basetemp=files", "--junit-xml"]).arg(&report);
    python.args(ignored.iter().map(|path| format!("--ignore={}/{path}", sources().display())));
    python.arg(sources().join(tests)).env("DFS_TEST_PROGRAM", program);
    // The threads of the unoptimised extension need large stacks.
    python.env("RUST_MIN_STACK", STACK_BYTES);
    start_suite(dir, name, python)?.finish()?;
    pytest_counts(&report)
}

fn build_extension(build: Build) -> Result<PathBuf> {
    // With the default members selected, the dependencies are those that the program was built with.
    must(build.cargo("build").args(["--lib", "--package=dfs", "--package=xtask", "--package=dfs-python"]))?;
    Ok(build.dir()?.join("libdfs_python.so"))
}

/// Lays out the package in `site` as pip would.
fn assemble(site: &Path, extension: &Path) -> Result<()> {
    let metadata = site.join("dfs_fsspec-0.dist-info");
    fs::create_dir_all(&metadata)?;
    fs::write(metadata.join("entry_points.txt"), "[fsspec.specs]\ndfs = dfs:DfsFileSystem\n")?;
    must(Command::new("cp").arg("-r").arg(sources().join("dfs")).arg(site))?;
    fs::copy(extension, site.join("dfs/_native.abi3.so")).with_context(|| extension.display().to_string())?;
    Ok(())
}

fn install(python: &Path, requirements: &Path) -> Result<()> {
    eprintln!("installing the Python package with pip");
    must(builder(python)?.args(["-m", "pip", "install", "--quiet", "-r"]).arg(requirements).arg(sources()))
}

/// An interpreter whose pip keeps the compiled crates between runs.
fn builder(python: &Path) -> Result<Command> {
    let mut command = Command::new(python);
    without_cargo_variables(&mut command).env("CARGO_TARGET_DIR", target_dir()?.join("tools/python-build"));
    Ok(command)
}
