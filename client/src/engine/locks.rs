//! File locks that the client grants itself.

pub(crate) mod delegation;
pub(crate) mod inheritance;
pub(crate) mod lock_table;
mod lock_tables;
pub(crate) mod reclaim;
pub(crate) mod report;

pub(crate) use lock_tables::LockTables;
