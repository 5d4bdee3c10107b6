//! The HDFS gateway: Hadoop's RPC and data transfer protocols, and WebHDFS, over the client library.
//!
//! `fs` holds the semantics of HDFS. `rpc`, `data` and `web` each translate one protocol into calls of it. Write leases
//! are in the cluster, and a block names its file and its offset, so any gateway can continue what another began.
//! `SPECIFICATION.md` describes what clients see.

// The futures of the client library nest deeply.
#![recursion_limit = "256"]

mod auth;
mod checksum;
mod config;
mod contact;
mod data;
mod exception;
mod fs;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod messages;
mod metrics;
mod path;
mod rpc;
mod server;
mod token;
mod users;
mod web;

pub use auth::{Kerberos, Protection, Settings};
pub use config::{Config, DATA_PORT, Endpoint, parse_network};
pub use ipnet::IpNet;
pub use rpc::direct::DirectGateway;
pub use server::Gateway;
