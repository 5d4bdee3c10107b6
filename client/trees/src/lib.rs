//! Operations on whole trees: comparisons, clones, restores, undo, mirrors, and moves between metadata groups.
//!
//! They use only the public methods of [`dfs_client::Dfs`], and keep their progress in the cluster, so a command can
//! repeat one that was interrupted.

pub mod buckets;
pub mod clone;
pub mod diff;
mod exclusion;
mod exposure;
pub mod migration;
pub mod mirror;
pub mod moving;
mod pairing;
mod parallel;
mod parts;
pub mod ranges;
pub mod restore;
pub mod undo;
pub mod versions;
mod walk;

/// The most levels below its top that one clone, one move between metadata groups or one restore from the trash handles.
/// The leader checks all ancestors of each entry, so its work grows with the square of the depth.
pub const LEVELS_MAX: usize = 512;
