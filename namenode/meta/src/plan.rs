//! The leader's decisions, from the rows and its soft state. They take effect only as commands or orders, so they need
//! no version of the rules. This layer imports `machine` and `state`.

pub mod access;
pub mod compaction;
pub mod duty;
pub mod erasure;
pub mod groups;
pub mod placement;
pub mod reconcile;
pub mod repair;
pub mod retention;
pub mod trash;
