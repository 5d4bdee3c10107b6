//! The directory that a node's plugin and mounter share.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

pub struct StateDir(PathBuf);

impl StateDir {
    pub fn open(dir: &Path) -> Result<StateDir> {
        let open = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            let (found, dir) = (fs::metadata(dir)?, dir.canonicalize()?);
            ensure!(
                found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o022 == 0,
                "other users can write to it, and so replace the program in it"
            );
            // It becomes part of a mount option.
            ensure!(dir.to_str().is_some_and(|dir| !dir.contains(',')), "its path must be UTF-8 without a comma");
            Ok(StateDir(dir))
        };
        open().with_context(|| format!("cannot use the state directory {}", dir.display()))
    }

    pub fn program(&self) -> PathBuf {
        self.0.join("dfs")
    }

    /// Mounts run a copy, because the plugin's image can be deleted before they end.
    pub fn install_program(&self) -> Result<()> {
        let new = self.0.join("dfs.new");
        let installed = fs::copy("/proc/self/exe", &new).and_then(|_| fs::rename(&new, self.program()));
        installed.with_context(|| format!("cannot copy this program to {}", self.0.display()))
    }

    pub fn mounter_socket(&self) -> PathBuf {
        self.0.join("mounter.sock")
    }

    pub fn recovery(&self) -> PathBuf {
        self.0.join("recovery")
    }

    pub fn temporary_bind(&self, target: &Path) -> PathBuf {
        self.0.join("binds").join(hash(target))
    }

    /// The file with the required options of the mount on `staging`. The mount table does not show most of them.
    pub fn options(&self, staging: &Path) -> PathBuf {
        self.0.join(format!("options-{}", hash(staging)))
    }
}

fn hash(path: &Path) -> String {
    blake3::hash(path.as_os_str().as_encoded_bytes()).to_string()
}
