//! Where a mount keeps data that it could not store, and how the `dfs` command learns of the loss.

use std::path::PathBuf;
use std::sync::OnceLock;

/// A virtual extended attribute that describes the mount's losses. It is empty if there are none, and is not listed.
pub const LOSSES_ATTRIBUTE: &str = "system.dfs.losses";

/// A virtual extended attribute that is `1` if the mount has nothing to store, and otherwise empty. It is not listed.
pub const CLEAN_ATTRIBUTE: &str = "system.dfs.clean";

/// Precedes the description of the losses in the error with which the mount exits. `dfs down` looks for it in the
/// mount's log.
pub const EXIT_REPORT: &str = "the mount has lost changes: ";

/// As `EXIT_REPORT`, for the changes that the next mount will store.
pub const EXIT_KEPT: &str = "the mount has not stored all changes: ";

static RECOVERY: OnceLock<PathBuf> = OnceLock::new();

/// Sets the local directory in which the mounts of this process create their recovery folders. Only the first call has
/// an effect.
pub fn set_recovery_directory(path: PathBuf) {
    RECOVERY.get_or_init(|| path);
}

pub(crate) fn recovery_directory() -> Option<PathBuf> {
    RECOVERY.get().cloned()
}
