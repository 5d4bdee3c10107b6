//! From the paths that a user typed to the paths that a command works on. A verb first calls `locate`, which translates
//! paths below a mount point and may choose the cluster, and then expands globs once it is connected.

mod ambiguity;
mod each;
mod glob;
pub mod kernel;
mod locate;
pub mod mounts;
mod view;

pub use self::each::{Effect, expand_all, for_each, for_each_in, for_each_of};
pub use self::glob::{
    destination, expand, expand_completely, expand_each, expand_one, expand_to_change, matches, matches_to_change,
    new_name,
};
pub use self::locate::{Intent, locate, locate_for, locate_to_read, require_cluster_path};
pub use self::view::{View, path_of, require_changeable, require_writable, require_writable_entries};
