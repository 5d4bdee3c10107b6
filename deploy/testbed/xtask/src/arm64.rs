//! `cargo xtask arm64`: cross-builds dfs for arm64, and tests its package under qemu.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::compat::conda;
use crate::package::{self, Platform};
use crate::run::{Build, cargo, must, output, program, target_dir, without_cargo_variables, workspace};
use crate::{prerequisites, test, tools};

const TARGET: &str = "aarch64-unknown-linux-gnu";

/// Where Debian's cross compiler keeps the headers and libraries.
pub const SYSROOT: &str = "/usr/aarch64-linux-gnu";

/// It opens the fixtures, which were all recorded on x86-64.
const FIXTURE_TEST: &str = "fixtures::fixtures_of_released_versions_open_hold_their_files_and_accept_changes";

#[derive(clap::Args)]
pub struct Options {
    /// Use this arm64 binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the arm64 test needs root for its namespaces and mounts");
    prerequisites::install()?;
    let built = cross_program(options.program.as_deref())?;
    let dir = std::env::temp_dir().join(format!("dfs-arm64-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    check(&built, &dir).with_context(|| format!("the arm64 test failed; its files are in {}", dir.display()))?;
    Ok(fs::remove_dir_all(&dir)?)
}

fn check(built: &Path, dir: &Path) -> Result<()> {
    let deb = package::build(Platform::Arm64, built, dir)?.deb;
    must(Command::new("dpkg-deb").arg("--extract").arg(deb).arg(dir))?;
    let program = dir.join("usr/bin/dfs");
    let mut demo = with_emulation(std::env::current_exe()?)?;
    must(demo.args(["demo", "--once", "--files=300", "--large-mib=160", "--program"]).arg(&program).current_dir(dir))?;
    let tests = test::Executable::build(Build::Quick, test::CLUSTER)?;
    let mut fixtures = with_emulation(&tests.path)?;
    fixtures.args(["--exact", "--nocapture"]).args(tests.select(FIXTURE_TEST)?);
    fixtures.env("CARGO_MANIFEST_DIR", workspace().join(&tests.package));
    must(fixtures.env("DFS_TEST_PROGRAM", program))
}

/// The arm64 binary: `ready` if given, and otherwise a new build.
pub fn cross_program(ready: Option<&Path>) -> Result<PathBuf> {
    prerequisites::install_for_arm64()?;
    if ready.is_some() {
        return program(ready);
    }
    let (dir, mut build) = (target_dir()?.join("arm64"), cross_cargo()?);
    build.args(["build", "--release", "--locked", "--bin", "dfs", "--target", TARGET, "--target-dir"]).arg(&dir);
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    must(build.env("BINDGEN_EXTRA_CLANG_ARGS_aarch64_unknown_linux_gnu", format!("--sysroot={SYSROOT}")))?;
    Ok(dir.join(TARGET).join("release/dfs"))
}

/// If the toolchain lacks the target, conda-forge's compiles the standard library from its sources.
fn cross_cargo() -> Result<Command> {
    let library = output(Command::new("rustc").args(["--print", "target-libdir", "--target", TARGET]))?;
    if Path::new(library.trim()).exists() {
        return Ok(cargo([]));
    }
    let packages = ["rust", "rust-src"].map(|name| format!("{name}={}", env!("CARGO_PKG_RUST_VERSION")));
    let tools = conda("rust-src", &packages.each_ref().map(String::as_str))?;
    let mut cargo = Command::new(tools.join("cargo"));
    // rustup's library path would make that compiler load the other toolchain.
    without_cargo_variables(&mut cargo).env_remove("LD_LIBRARY_PATH").env("RUSTC", tools.join("rustc"));
    cargo.env("RUSTC_BOOTSTRAP", "1").env("CARGO_UNSTABLE_BUILD_STD", "std").current_dir(workspace());
    Ok(cargo)
}

/// It is unpacked, because installing it would register it for the whole machine.
fn qemu() -> Result<PathBuf> {
    Ok(tools::unpacked("qemu-user-static")?.join("qemu-aarch64-static"))
}

/// Runs an arm64 program that starts no other.
pub fn emulated(program: &Path) -> Result<Command> {
    let mut command = Command::new(qemu()?);
    command.args(["-L", SYSROOT]).arg(program);
    Ok(command)
}

/// Runs a program in namespaces where the kernel passes arm64 programs to qemu.
fn with_emulation(program: impl AsRef<OsStr>) -> Result<Command> {
    prerequisites::install_for_loopback()?;
    let mut shell = Command::new("bash");
    shell.arg(workspace().join("deploy/testbed/xtask/src/arm64/emulate.sh")).arg(qemu()?).arg(program);
    shell.env("QEMU_LD_PREFIX", SYSROOT);
    Ok(shell)
}
