//! Reads and writes files of a cluster: `Dfs` is the file system, `File` an open file.
//!
//! Everything here runs inside a tokio runtime. Bytes written are kept in memory until they are
//! committed, uploaded in the background, and overlaid on what is read.

mod api;
mod chunk;
mod clock;
mod cluster;
mod config;
mod deadline;
mod engine;
mod error;
mod heat;
mod inode;
#[cfg(test)]
mod layers;
mod metrics;
mod mode;
mod ranges;

pub use api::dfs::Dfs;
pub use api::file::File;
pub use api::locks::Chance;
pub use api::namespace::{Made, MakeOptions};
pub use api::paths::{Walk, WalkEntry};
pub use config::{ClusterConfig, MountDir, NodeAddr, Options};
pub use dfs_rpc::TlsFiles;
pub use engine::kernel_cache::{Mark, TakeBack};
pub use error::{Error, Result};
pub use mode::{Fallocate, OpenMode};
