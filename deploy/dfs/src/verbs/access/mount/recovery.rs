//! Chooses the local directory in which a mount keeps data that it cannot store.

use std::path::{Path, PathBuf};

use dfs_cli::error::{Failure, Result};
use dfs_cli::operands::kernel::is_absolute_outside;
use dfs_cli::text::quote_path;

const NAME: &str = "dfs-recovery";

/// `chosen` is the value of the option `recovery`. The result is not below the mount point, where it could not be written.
pub fn directory(chosen: Option<&Path>, mountpoint: &Path) -> Result<PathBuf> {
    let is_usable = |path: &Path| is_absolute_outside(path, mountpoint);
    if let Some(chosen) = chosen {
        return match is_usable(chosen) {
            true => Ok(chosen.to_owned()),
            false => Err(Failure::usage(format!(
                "the recovery directory {} must be an absolute path outside the mount",
                quote_path(chosen)
            ))),
        };
    }
    let (user, variable) = (rustix::process::geteuid(), |name| std::env::var_os(name).map(PathBuf::from));
    let state = match user.is_root() {
        true => Some(PathBuf::from("/var/lib")),
        false => variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state"))),
    };
    let usual = state.map(|state| state.join(NAME)).filter(|path| is_usable(path));
    Ok(usual.unwrap_or_else(|| PathBuf::from(format!("/var/tmp/{NAME}-{}", user.as_raw()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_and_parent_directories_do_not_lead_into_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for name in ["mount", "other"] {
            std::fs::create_dir(top.join(name)).unwrap();
        }
        std::os::unix::fs::symlink("mount", top.join("link")).unwrap();
        let is_accepted = |path| directory(Some(&top.join(path)), &top.join("mount")).is_ok();
        assert_eq!(["link/new", "other/../mount/new", "other/../new"].map(is_accepted), [false, false, true]);
    }

    #[test]
    fn the_recovery_directory_is_outside_the_mount() {
        let chosen = |path: &str| directory(Some(Path::new(path)), Path::new("/mnt")).ok();
        assert_eq!([chosen("/mnt2"), chosen("/mnt/kept"), chosen("kept")], [Some("/mnt2".into()), None, None]);
        assert!(!directory(None, Path::new("/var/lib")).unwrap().starts_with("/var/lib"));
    }
}
