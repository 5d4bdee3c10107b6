//! The metadata logic: `apply(view, commands) -> outcomes + changes + events`, queries, placement, repair planning and
//! consistency checks.
//!
//! This crate does no I/O, reads no clock, uses no randomness and starts no task. Every namenode that applies the same
//! commands to the same rows computes the same changes, byte for byte. `namenode/CONSISTENCY.md` explains why the
//! system as a whole is consistent.

// The planner's tests share `testing.rs`, which therefore names this crate.
#[cfg(test)]
extern crate self as dfs_meta;

#[cfg(any(test, fuzzing))]
pub mod fuzz;

pub mod inspect;
pub mod local;
pub mod machine;
pub mod state;
#[cfg(test)]
mod testing;

pub use local::{LocalTree, Missing, Queued, Routed, shortened};
pub use machine::apply;
pub use machine::command::{Applied, Command, Event, HolderChange, Outcome, Reply, StampedCommand};
pub use machine::ops::release::TAKEN_APART_MAX;
pub use machine::permission::mode_allows_search;
pub use state::view::{Change, Fault, MemoryView, Table, View};
