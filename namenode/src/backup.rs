//! Backup files, and the restore of a namenode from one. `CONSISTENCY.md`, section 13.

mod file;
mod restore;

pub use file::{BackupError, Writer, verify};
pub use restore::restore;
