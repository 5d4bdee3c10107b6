//! The namenode, which keeps the namespace and the placement of every chunk in a replicated state machine.
//!
//! `dfs_meta` has the metadata logic, and this crate does the I/O. It replicates commands (`raft`), stores rows
//! (`store`) and answers requests (`server`). While a namenode is the leader, it also monitors sessions, datanodes and
//! replicas (`leader`, `workers`).

pub mod backup;

mod activity;
mod audit;
mod background;
mod config;
mod console;
mod cores;
mod credentials;
mod fail_stop;
mod group;
mod leader;
mod monitoring;
mod namenode;
mod process;
mod raft;
pub mod recover;
mod run;
mod server;
mod store;
mod survey;
mod synthetic;
mod ticks;
mod workers;

pub use config::{Config, Peer, StoreSettings, Timers};
pub use console::uses_https;
pub use raft::Left;
pub use recover::{look, recover};
pub use run::run;
pub use synthetic::files::synthesize_files;
pub use synthetic::synthesize;
