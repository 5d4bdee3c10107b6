//! The public methods of `Dfs` and `File`. They check their arguments and call the engine.

pub(crate) mod admin;
mod backup;
pub(crate) mod bulk;
pub(crate) mod content_hash;
pub(crate) mod dfs;
pub(crate) mod diagnose;
pub(crate) mod fencing;
pub(crate) mod file;
pub(crate) mod hadoop;
mod kernel_cache;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod listing;
mod locations;
pub(crate) mod locks;
pub(crate) mod losses;
pub(crate) mod namespace;
pub(crate) mod paths;
mod placement;
pub(crate) mod policy;
pub(crate) mod publish;
pub mod restart;
pub(crate) mod stream;
mod stripes;
pub(crate) mod trees;
mod upgrade;
pub mod urls;
