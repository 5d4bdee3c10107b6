//! The leader's decisions: placement, repair, compaction, stripes and admin states.
//!
//! Each decision is a pure function of the rows and the leader's soft state, so this crate does no I/O, reads no clock
//! and uses no randomness. A decision takes effect only as a command or an order, and needs no version of the rules.

pub mod access;
pub mod admin_state;
pub mod admin_state_change;
pub mod compaction;
pub mod erasure;
pub mod groups;
pub mod placement;
pub mod pressure;
pub mod reconcile;
pub mod repair;
pub mod retention;
#[cfg(test)]
#[path = "../../meta/src/testing.rs"]
#[allow(dead_code, reason = "the state machine's own tests use the rest")]
mod testing;
#[cfg(test)]
mod tests;
pub mod trash;
