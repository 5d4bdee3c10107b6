//! Commands that protect data and recover it.

pub mod backup;
pub mod blame;
pub mod changes;
mod late;
pub mod mirror;
pub mod retain;
pub mod safe_mode;
pub mod snapshot;
pub mod trash;
pub mod undo;
pub mod versions;
