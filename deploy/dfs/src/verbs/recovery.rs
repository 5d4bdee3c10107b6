//! The commands for recovery that run a role or open the state of a node.

pub mod backup;
pub mod mirror;
pub mod safe_mode;
