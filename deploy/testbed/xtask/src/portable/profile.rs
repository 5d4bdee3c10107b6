//! Profile-guided optimisation: an instrumented program runs the demo and the benchmark's workloads, and the compiler
//! uses its counts for the next build.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::compat::conda;
use crate::run::{Build, must, output, workspace};

/// The training kills nodes, so the counters live in a mapped file. Such a file cannot hold value profiles.
const RECORD: [&str; 3] = ["-Cprofile-generate", "-Cllvm-args=-runtime-counter-relocation", NO_VALUES];
const NO_VALUES: &str = "-Cllvm-args=-disable-vp";

/// All processes count in one file.
const RAW_FILE: &str = "%m%c.profraw";

/// Every path that a user's request takes must run here, because the compiler treats all others as cold.
const WORKLOADS: [&[&str]; 3] = [
    &["--only=large,copy,synced,small,trees,existing,dataset,image,training,uncached"],
    &["--only=large,dataset", "--local"],
    &["--only=crowd", "--crowds=2,8"],
];
const DFS_ALONE: [&str; 2] = ["--skip=dirsync,moosefs,strict,cephfs,seaweedfs,glusterfs", "--rounds=1"];
const SIZES: [&str; 4] = ["--large-mib=256", "--files=1000", "--tree-files=1000", "--seconds=1"];

/// What a build does with a profile.
#[derive(Clone, Copy)]
pub enum Profile<'a> {
    Record,
    Use(&'a Path),
}

impl Profile<'_> {
    /// Cargo does not notice a change of these flags, so the caller must remove the workspace's artefacts first.
    pub fn apply_to(self, cargo: &mut Command) {
        let flags = match self {
            Profile::Record => RECORD.join("\n"),
            Profile::Use(file) => format!("-Cprofile-use={}\n{NO_VALUES}", file.display()),
        };
        let wrapper = workspace().join("deploy/testbed/xtask/src/portable/rustc-with-profile");
        cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("DFS_PROFILE_FLAGS", flags);
    }
}

/// The programs that a training needs. Getting them first avoids a failure after the long instrumented build.
pub struct Trainer {
    benchmark: PathBuf,
    profdata: PathBuf,
}

impl Trainer {
    pub fn install() -> Result<Trainer> {
        let compiler = output(Command::new("rustc").arg("-vV").current_dir(workspace()))?;
        let llvm = llvm_major(&compiler).context("`rustc -vV` names no version of LLVM")?;
        let profdata = conda(&format!("llvm-{llvm}"), &[&format!("llvm-tools={llvm}")])?.join("llvm-profdata");
        Ok(Trainer { benchmark: Build::Unoptimised.binary("xtask-bench")?, profdata })
    }

    /// Runs the workloads with the instrumented `program`, and returns the profile. It replaces the directory `dir`.
    pub fn train(&self, program: &Path, dir: &Path) -> Result<PathBuf> {
        let (raw, merged) = (dir.join("raw"), dir.join("dfs.profdata"));
        if dir.exists() {
            fs::remove_dir_all(dir).with_context(|| dir.display().to_string())?;
        }
        fs::create_dir_all(&raw)?;
        // The workloads run as `nobody`, who may not be allowed to enter the target folder.
        let work = tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir()?.keep();
        let run = |command: &mut Command| {
            must(command.arg("--program").arg(program).env("LLVM_PROFILE_FILE", raw.join(RAW_FILE)).current_dir(&work))
        };
        run(Command::new(std::env::current_exe()?).args(["demo", "--once", "--large-mib=1024"]))?;
        for workloads in WORKLOADS {
            run(Command::new(&self.benchmark).arg("peers").args(workloads).args(DFS_ALONE).args(SIZES))?;
        }
        // A failed training leaves its logs.
        fs::remove_dir_all(&work).with_context(|| work.display().to_string())?;
        ensure!(fs::read_dir(&raw)?.next().is_some(), "{} wrote no profile", program.display());
        must(Command::new(&self.profdata).arg("merge").arg("--output").arg(&merged).arg(raw))?;
        Ok(merged)
    }
}

/// The format of a profile depends on the major version of the compiler's LLVM.
fn llvm_major(verbose_version: &str) -> Option<u32> {
    let version = verbose_version.lines().find_map(|line| line.strip_prefix("LLVM version: "))?;
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_llvm_comes_from_its_own_line() {
        assert_eq!(llvm_major("rustc 1.95.0\nrelease: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major("rustc 1.95.0\nrelease: 1.95.0\n"), None);
    }
}
