//! Backup files, and the restore of a namenode from one. `CONSISTENCY.md`, section 13.
//!
//! The rows of a file count as verified only after the reader has reached its end. A restore needs a stopped namenode
//! without metadata. It builds the stores in a staging directory, so a failed restore leaves no state.

mod file;
mod full;
mod plain;
pub mod restore;
mod row_file;

pub use dfs_meta::machine::backup::full::{Census, Homes, Stored};
pub use file::{BackupError, Writer, verify};
pub use restore::restore;

pub use file::{Cipher, Label, Reader, resume};
pub use full::{Catalog, Export};
pub use plain::Plain;
pub use restore::{KeyPolicy, KeyState, Restored};
