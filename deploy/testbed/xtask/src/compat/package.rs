//! Builds, checks and tests the Python package in `client/python`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::bed::start_suite;
use super::{conda, pytest_counts, python};
use crate::loopback;
use crate::run::{Build, must, target_dir, without_cargo_variables, workspace};
use crate::test::STACK_BYTES;

/// From conda-forge, because PyPI's build of PyTorch brings gigabytes of GPU libraries.
const TORCH: [&str; 3] = ["python=3.12", "pip", "pytorch-cpu=2.13.0"];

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
    python.env("PYTHONPATH", assemble(&dir.join(format!("{name}-package")))?);
    Ok(python)
}

/// All tests but those of `libraries`, with the package as pip installs it.
pub(super) fn long(program: &Path, dir: &Path) -> Result<String> {
    let python = conda("python-torch", &TORCH)?.join("python");
    install(&python, &sources().join("tests/requirements.txt"))?;
    pytest(program, dir, "python-long", &mut builder(&python)?, "tests", &[LIBRARIES])
}

/// The interpreter of an environment that has the optimised package and s3fs.
pub fn for_benchmark() -> Result<PathBuf> {
    let requirements = sources().join("bench/requirements.txt");
    let python = python("python-bench", &requirements)?;
    install(&python, &requirements)?;
    Ok(python)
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

/// Lays out the package in `site` as pip would, with the quick build of the extension.
fn assemble(site: &Path) -> Result<&Path> {
    // With the default members selected, the dependencies are those that the program was built with.
    must(Build::Quick.cargo("build").args(["--lib", "--package=dfs", "--package=xtask", "--package=dfs-python"]))?;
    let metadata = site.join("dfs_fsspec-0.dist-info");
    fs::create_dir_all(&metadata)?;
    fs::write(metadata.join("entry_points.txt"), "[fsspec.specs]\ndfs = dfs:DfsFileSystem\n")?;
    must(Command::new("cp").arg("-r").arg(sources().join("dfs")).arg(site))?;
    fs::copy(Build::Quick.dir()?.join("libdfs_python.so"), site.join("dfs/_native.abi3.so"))?;
    Ok(site)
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
