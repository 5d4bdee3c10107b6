//! How the `dfs` command learns of data that a mount could not store.

/// A virtual extended attribute that describes the mount's losses. It is empty if there are none, and is not listed.
pub const LOSSES_ATTRIBUTE: &str = "system.dfs.losses";

/// A virtual extended attribute that is `1` if the mount has nothing to store, and otherwise empty. It is not listed.
pub const CLEAN_ATTRIBUTE: &str = "system.dfs.clean";

/// Precedes the description of the losses in the error with which the mount exits. `dfs down` looks for it in the
/// mount's log.
pub const EXIT_REPORT: &str = "the mount has lost changes: ";

/// As `EXIT_REPORT`, for the changes that the next mount will store.
pub const EXIT_KEPT: &str = "the mount has not stored all changes: ";
