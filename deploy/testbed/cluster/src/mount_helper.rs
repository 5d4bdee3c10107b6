//! Installs the links in `/sbin` through which `mount -t dfs` and `umount` find the program, for the duration of a
//! test.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// mount(8) uses the first link for the type `dfs`. It uses the second for a remount, because the mount table shows the
/// type `fuse.dfs`. umount(8) finds the third by that same type.
const LINKS: [&str; 3] = ["/sbin/mount.dfs", "/sbin/mount.fuse.dfs", "/sbin/umount.fuse.dfs"];

/// The links that a test has created, which are removed when this is dropped. The links of an installed package are
/// left alone. Only one instance exists on a machine at a time. While it exists, every `umount` on the machine finds
/// the program, unless it is called with `-i`.
pub struct MountHelper {
    made: Vec<PathBuf>,
    _turn: File,
}

impl MountHelper {
    /// Waits until no other instance exists, and creates the links that are missing or dangling. Needs root.
    pub fn install(program: &Path) -> Result<MountHelper> {
        let program = program.canonicalize().with_context(|| program.display().to_string())?;
        let turn = File::open("/sbin")?;
        turn.lock().context("cannot lock /sbin")?;
        let mut helper = MountHelper { made: Vec::new(), _turn: turn };
        for link in LINKS.map(Path::new) {
            if link.exists() {
                continue;
            }
            match fs::remove_file(link) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error).context("a dead link"),
                _ => {}
            }
            symlink(&program, link).with_context(|| link.display().to_string())?;
            helper.made.push(link.to_owned());
        }
        Ok(helper)
    }
}

impl Drop for MountHelper {
    fn drop(&mut self) {
        for link in &self.made {
            if let Err(error) = fs::remove_file(link) {
                eprintln!("{}: {error}", link.display());
            }
        }
    }
}
