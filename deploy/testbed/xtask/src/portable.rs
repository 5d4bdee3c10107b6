//! The portable build, which runs on every distribution with glibc 2.28 or newer. Its compilers and its copy of glibc
//! come from conda-forge.

mod profile;

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use self::profile::{Profile, Trainer};
use crate::compat::conda;
use crate::run::{Build, must, output, target_dir, workspace};

/// The version in RHEL 8.
pub const GLIBC: &str = "2.28";

/// The version of libgcc_s that RHEL 8 has.
const LIBGCC: &str = "7.0.0";

/// Every system has these libraries, and the loader.
const SYSTEM_LIBRARIES: [&str; 7] =
    ["libc.so.6", "libdl.so.2", "libgcc_s.so.1", "libm.so.6", "libpthread.so.0", "librt.so.1", "libutil.so.1"];

pub struct Toolchain {
    prefix: PathBuf,
}

pub struct Built {
    pub program: PathBuf,
    /// The native module of the Python package.
    pub extension: PathBuf,
}

impl Toolchain {
    pub fn install() -> Result<Toolchain> {
        let platform = if ARCH == "x86_64" { "64" } else { ARCH };
        let packages = [format!("gxx_linux-{platform}=16"), format!("sysroot_linux-{platform}={GLIBC}")];
        let programs = conda(&format!("glibc-{GLIBC}"), &packages.each_ref().map(String::as_str))?;
        let toolchain = Toolchain { prefix: programs.parent().context("the toolchain has no directory")?.to_owned() };
        toolchain.remove_rpath()?;
        Ok(toolchain)
    }

    /// conda-forge's compiler gives every program its own directory as an RPATH, and has no flag against that.
    fn remove_rpath(&self) -> Result<()> {
        let file = PathBuf::from(output(Command::new(self.tool("gcc")).arg("-print-file-name=specs"))?.trim());
        let specs = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let rpath = format!(" %{{!static:-rpath {}/lib}}", self.prefix.display());
        if specs.contains(&rpath) {
            // The file may be a hard link into micromamba's cache.
            let new = file.with_extension("new");
            fs::write(&new, specs.replace(&rpath, ""))?;
            fs::rename(new, file)?;
        }
        Ok(())
    }

    fn tool(&self, name: &str) -> PathBuf {
        self.prefix.join(format!("bin/{ARCH}-conda-linux-gnu-{name}"))
    }

    /// The version of the compiler, and of the C++ library that it links in.
    pub fn version(&self) -> Result<String> {
        Ok(output(Command::new(self.tool("gcc")).arg("-dumpfullversion"))?.trim().to_owned())
    }

    /// Builds without a profile.
    pub fn build(&self) -> Result<Built> {
        self.compile(None)
    }

    /// Builds an instrumented program, trains it, and builds again with its profile. The training needs root.
    pub fn build_with_profile(&self) -> Result<Built> {
        let trainer = Trainer::install()?;
        let instrumented = self.compile(Some(Profile::Record))?.program;
        let profile = trainer.train(&instrumented, &target_dir()?.join("portable/profile"))?;
        self.compile(Some(Profile::Use(&profile)))
    }

    /// One command builds both files, so that they share their dependencies.
    fn compile(&self, profile: Option<Profile>) -> Result<Built> {
        let (dir, mut build) = (target_dir()?.join("portable"), Build::Optimised.cargo("build"));
        build.args(["--locked", "--package=dfs", "--package=dfs-python", "--bin=dfs", "--target-dir"]);
        build.arg(&dir).env("CC", self.tool("gcc")).env("AR", self.tool("ar"));
        build.env("CXX", workspace().join(".cargo/cxx")).env("DFS_CXX", self.tool("g++"));
        build.env(format!("CARGO_TARGET_{}_UNKNOWN_LINUX_GNU_LINKER", ARCH.to_uppercase()), self.tool("gcc"));
        if !matches!(profile, Some(Profile::Record)) {
            build.arg("--lib");
        }
        if let Some(profile) = profile {
            if dir.exists() {
                must(Build::Optimised.cargo("clean").args(["--workspace", "--target-dir"]).arg(&dir))?;
            }
            profile.apply_to(&mut build);
        }
        must(build.env("PYO3_NO_PYTHON", "1"))?;
        Ok(Built { program: dir.join("release/dfs"), extension: dir.join("release/libdfs_python.so") })
    }

    /// Makes `program` use the toolchain's loader and glibc. Passing it to that loader would not do, because dfs starts
    /// its own executable again.
    pub fn bind_to_old_glibc(&self, program: &Path) -> Result<()> {
        let glibc = self.prefix.join(format!("{ARCH}-conda-linux-gnu/sysroot/lib64"));
        let loader = glibc.join(format!("ld-{GLIBC}.so"));
        let patchelf = conda("patchelf", &["patchelf"])?.join("patchelf");
        let libraries = std::env::join_paths([glibc, self.prefix.join("lib")])?;
        must(Command::new(&patchelf).arg("--set-interpreter").arg(loader).arg(program))?;
        must(Command::new(&patchelf).args(["--force-rpath", "--set-rpath"]).arg(libraries).arg(program))?;
        let loaded = output(Command::new(program).env("LD_TRACE_LOADED_OBJECTS", "1"))?;
        let mut paths = loaded.split_whitespace().filter(|word| word.starts_with('/')).peekable();
        let is_bound = paths.peek().is_some() && paths.all(|path| Path::new(path).starts_with(&self.prefix));
        ensure!(is_bound, "{} does not load only the toolchain's libraries:\n{loaded}", program.display());
        Ok(())
    }
}

/// Fails if the program needs anything that a system with the oldest glibc may lack.
pub fn check(program: &Path) -> Result<()> {
    let mut readelf = Command::new("readelf");
    let listing = output(readelf.args(["--wide", "--dynamic", "--version-info"]).arg(program).env("LC_ALL", "C"))?;
    let obstacles = obstacles(&listing).join(", ");
    ensure!(
        obstacles.is_empty(),
        "{} is not portable, because it needs {obstacles}; `cargo xtask package` accepts such a program",
        program.display()
    );
    Ok(())
}

/// The libraries, symbol versions and search paths in readelf's listing that a portable program must not need.
fn obstacles(listing: &str) -> Vec<String> {
    let obstacle = |line: &str| {
        let value = line.split(['[', ']']).nth(1).unwrap_or_default();
        if line.contains("(RPATH)") || line.contains("(RUNPATH)") {
            return Some(format!("the search path {value}"));
        }
        if line.contains("(NEEDED)") {
            return (!SYSTEM_LIBRARIES.contains(&value) && !value.starts_with("ld-linux-")).then(|| value.to_owned());
        }
        let version = line.split_once(" Name: ")?.1.split(' ').next()?;
        (!is_old_enough(version)).then(|| version.to_owned())
    };
    listing.lines().filter_map(obstacle).collect()
}

fn is_old_enough(symbol_version: &str) -> bool {
    let numbers = |version: &str| version.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>();
    let (needed, newest) = match symbol_version.split_once('_') {
        Some(("GLIBC", needed)) => (needed, GLIBC),
        Some(("GCC", needed)) => (needed, LIBGCC),
        _ => return false,
    };
    numbers(needed).is_some_and(|needed| Some(needed) <= numbers(newest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_symbols_other_libraries_and_search_paths_are_not_portable() {
        let listing = "\
 0x0000000000000001 (NEEDED)             Shared library: [libstdc++.so.6]
 0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]
 0x0000000000000001 (NEEDED)             Shared library: [ld-linux-x86-64.so.2]
 0x000000000000000f (RPATH)              Library rpath: [/opt/lib]
 0x000000000000001d (RUNPATH)            Library runpath: [$ORIGIN]
  0x0010:   Name: GLIBC_2.3.4  Flags: none  Version: 11
  0x0020:   Name: GLIBC_2.28  Flags: none  Version: 12
  0x0030:   Name: GLIBC_2.29  Flags: none  Version: 13
  0x0040:   Name: GLIBC_ABI_DT_RELR  Flags: none  Version: 14
  0x0050:   Name: GCC_4.2.0  Flags: none  Version: 15
  0x0060:   Name: GCC_12.0.0  Flags: none  Version: 16
  0x0070:   Name: GLIBCXX_3.4  Flags: none  Version: 17";
        assert_eq!(
            obstacles(listing).join(", "),
            "libstdc++.so.6, the search path /opt/lib, the search path $ORIGIN, GLIBC_2.29, GLIBC_ABI_DT_RELR, \
             GCC_12.0.0, GLIBCXX_3.4"
        );
    }
}
