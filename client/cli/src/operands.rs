//! From the paths that a user typed to the paths that a command works on. A verb first calls `locate`, which translates
//! paths below a mount point and may choose the cluster, and then expands globs once it is connected.

mod glob;
pub mod mounts;

pub use self::glob::{destination, expand, expand_all, expand_one, matches};
pub use self::mounts::{locate, locate_optional};
