//! Backup files, and the restore of a namenode from one. `CONSISTENCY.md`, section 13.

mod file;
mod full;
mod plain;
mod restore;
mod row_file;

pub use file::{BackupError, Writer, verify};
pub use restore::restore;

/// For the other crates of dfs. Not a stable interface.
#[doc(hidden)]
pub mod internal {
    pub use dfs_meta::internal::full_backup::{Census, Homes, Stored};

    pub use super::file::{Cipher, Label, Reader, resume};
    pub use super::full::{Catalog, Export};
    pub use super::plain::Plain;
    pub use super::restore::{KeyPolicy, KeyState, Restored, restore_onto};
}
