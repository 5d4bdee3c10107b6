//! A datanode: keeps chunk replicas with checksums, serves them over QUIC, and does what the leading
//! namenode orders.
//!
//! * `store`: files, crash rules, the table of what is where. Blocks; knows no network.
//! * `serve`: the data plane, reads and append streams.
//! * `heartbeat`: tells every namenode how the node stands, and hears the leader.
//! * `orders`, `replicate`, `gather`: what the leader orders, carried out; `source` is how they read of other nodes.
//! * `stripe`: parity, verification and rebuilding of erasure-coded stripes.
//! * `scrub`, `upkeep`, `drain`, `compression`: background work; `pacing` lets it yield to clients.
//!
//! The formats on disk are drawn in `FORMAT.md`.

mod activity;
mod approvals;
mod classes;
mod clock;
mod compression;
mod config;
mod confirmation;
mod credentials;
mod drain;
mod gather;
mod heartbeat;
mod import;
mod monitoring;
mod node;
mod orders;
mod pacing;
mod queues;
mod reachability;
mod replicate;
mod run;
mod scrub;
mod serve;
mod source;
mod store;
mod stripe;
mod upkeep;

pub use config::{Config, NamenodeAddr};
pub use confirmation::save_confirmed_keys;
pub use import::Import;
pub use run::{prepare, run};
#[cfg(any(test, fuzzing))]
pub use store::fuzz;
pub use store::{FileReport, VerifyError, directories, verify_file};
pub use store::{is_on_system_disk, volumes_in_use};

#[cfg(test)]
mod scratch;
#[cfg(test)]
mod tests;
