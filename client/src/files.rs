//! The rules that the command line, the S3 gateway, the Python package and restores share when they copy and replace
//! files. `docs/copies.md` states them for users.

pub mod entries;
pub mod reserved;
