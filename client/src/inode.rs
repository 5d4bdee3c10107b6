//! The state that the client keeps for one open inode.

pub(crate) mod dirty;
pub(crate) mod extent_map;
pub(crate) mod write_errors;
