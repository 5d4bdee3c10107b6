//! Consensus among the namenodes. Only this module uses openraft; the rest of the crate uses `Consensus`.
//!
//! A proposal returns after its command is committed and applied on this namenode. Every namenode applies the same
//! commands in the same order.
//!
//! ```text
//! propose ─► batcher ─► openraft ─► log_store ─► store::log_writer (synced)
//!                          │ committed
//!                          ▼
//!                    state_machine ─► dfs_meta::apply ─► store::state (one write batch)
//! ```
#![allow(clippy::result_large_err, reason = "the errors are openraft's own")]

mod alone;
mod barrier;
mod batcher;
mod change;
mod claims;
mod clock;
mod elections;
mod handover;
mod lease;
mod links;
mod log_store;
mod membership;
mod network;
mod node;
mod presence;
mod prevote;
mod restored;
mod retention;
mod snapshot;
mod snapshot_transfer;
mod space;
mod state_machine;
mod types;

pub use alone::{Left, go_alone, look};
pub use batcher::Kept;
pub use change::{Change, Picture, Steps, plan};
pub use clock::machine_time;
pub use links::Links;
pub use network::RaftServer;
pub use node::{Consensus, RaftStatus};
pub use restored::{found_group, position};
pub use types::Member;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod suite_test;
