//! A datanode stores checksummed replicas of chunks, serves them over QUIC, and executes the leader's orders.
//!
//! * `store`: chunk files, crash recovery and the table of replicas. It blocks, and does not use the network.
//! * `serve`: the data plane, with reads and append streams.
//! * `heartbeat`: reports the datanode's state to every namenode, and receives the leader's orders.
//! * `orders`, `replicate`, `compaction`: execute those orders. They read from other datanodes through `source`.
//! * `stripe`: parity, verification and rebuilding of erasure-coded stripes.
//! * `scrub`, `upkeep`, `drain`, `balance`, `compression`: background work, which `pacing` makes yield to clients.
//!
//! `FORMAT.md` specifies the formats on disk.

mod activity;
mod approvals;
mod balance;
mod classes;
mod clock;
mod compaction;
mod compression;
mod config;
mod confirmation;
mod credentials;
mod drain;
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
pub use store::{is_on_system_disk, missing_mount, volumes_in_use};

#[cfg(test)]
mod scratch;
#[cfg(test)]
mod tests;
