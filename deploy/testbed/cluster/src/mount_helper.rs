//! `mount -t dfs` and `umount`: the links in `/sbin` by which they find the program, for as long as a test needs them.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// mount(8) looks for the first when it is asked for the type `dfs`, and for the second when it remounts, because that
/// is the type in the mount table, by which umount(8) finds the third.
const LINKS: [&str; 3] = ["/sbin/mount.dfs", "/sbin/mount.fuse.dfs", "/sbin/umount.fuse.dfs"];

/// Links that were made here and are removed with this. The links of an installed package are left alone. There is one
/// at a time on a machine; meanwhile `umount` finds the program everywhere, unless it is called with `-i`.
pub struct MountHelper {
    made: Vec<PathBuf>,
    _turn: File,
}

impl MountHelper {
    /// Waits for its turn, and makes the links that are not there, or that lead nowhere. Needs root.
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
