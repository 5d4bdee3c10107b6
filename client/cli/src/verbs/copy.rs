//! Commands that copy data.

pub mod append;
pub mod clone;
pub mod cp;
pub mod get;
pub mod put;
pub mod sync;
