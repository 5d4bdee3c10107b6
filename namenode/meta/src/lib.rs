//! The part that decides: `apply(view, commands) -> outcomes + changes + events`, queries, placement,
//! repair planning, checks.
//!
//! This crate does no IO, reads no clock, draws no random number and starts no task. Every namenode
//! that applies the same commands to the same rows computes the same changes, byte for byte. The
//! argument why the whole is consistent is told in `namenode/CONSISTENCY.md`.

pub mod audit;
pub mod backup;
pub mod chunk_keys;
pub mod classes;
pub mod command;
pub mod compaction;
pub mod delegation;
pub mod domain;
pub mod duty;
pub mod extents;
pub mod fsck;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[doc(hidden)]
pub mod internal;
pub mod lifecycle;
pub mod locks;
pub mod past;
pub mod placement;
pub mod private;
pub mod query;
pub mod reconcile;
pub mod removal;
pub mod repair;
pub mod risk;
pub mod rows;
pub mod rules;
pub mod scope;
pub mod spread;
pub mod stripes;
pub mod top_level;
pub mod trash;
pub mod view;

mod acl;
mod apply;
mod bitmap;
mod chunks;
mod dedup;
mod deprecated;
mod effects;
mod hashes;
mod local;
#[cfg(test)]
mod model;
mod ops;
mod parents;
mod permission;
#[cfg(test)]
mod testing;
mod tree;
mod tx;
mod usage;
mod xattrs;

pub use apply::apply;
pub use command::{Applied, Body, Command, Event, HolderChange, Outcome, Reply};
pub use local::{LocalTree, Missing, Queued, Routed, shortened};
pub use ops::release::TAKEN_APART_MAX;
pub use permission::mode_allows_search;
pub use view::{Change, Fault, MemoryView, Table, View};
