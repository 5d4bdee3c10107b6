//! Full backups: the metadata and the data of a cluster in an S3 bucket or a folder. `FORMAT.md` specifies the repository.
//!
//! This crate serves the command line and the tests. It is not a stable interface.
//!
//! * `config`, `format`, `names`, `crypto`, `signature`: the settings, the stored formats, the encryption and the signatures.
//! * `store`, `repository`, `lock`: objects, their verification, and the exclusion of writers.
//! * `create`, `prune`, `verify`, `restore`, `archive`, `keys`: the commands. `export` stores the metadata of a run,
//!   and `chunk_list` has its chunks. `key_service` opens single objects for the machines of a restore.
//! * `metadata_key`: the same encryption for metadata backups.

mod archive;
mod chunk_list;
mod config;
mod create;
mod crypto;
mod export;
mod format;
mod key_service;
mod keys;
mod lock;
mod metadata_key;
mod names;
mod prune;
mod repository;
mod restore;
mod signature;
mod store;
#[cfg(test)]
mod tests;
mod verify;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use dfs_client::{Error, ErrorKind, Result};
use tokio_util::task::AbortOnDropHandle;

pub use archive::Archive;
pub use config::{Config, Location, SigningSecret};
pub use create::Pinned;
pub use crypto::{Identity, ObjectKey};
pub use format::Manifest;
pub use key_service::KeyService;
pub use keys::{KEYS_BYTES_MAX, SavedKeys};
pub use lock::Lock;
pub use metadata_key::MetadataKey;
pub use names::next_time;
pub use prune::Pruned;
pub use repository::Repository;
pub use restore::Seed;
pub use store::Throttle;
pub use verify::Depth;

/// The number of pieces in flight. Each takes up to twice its size in memory.
const PARALLEL: usize = 6;

/// Counts bytes of chunks.
#[derive(Default)]
pub struct Progress {
    pub total_bytes: AtomicU64,
    /// Includes the bytes that needed no transfer.
    pub done_bytes: AtomicU64,
    pub transferred_bytes: AtomicU64,
}

impl Progress {
    fn advance(&self, len: u32, is_transferred: bool) {
        self.done_bytes.fetch_add(len.into(), Ordering::Relaxed);
        self.transferred_bytes.fetch_add(if is_transferred { len.into() } else { 0 }, Ordering::Relaxed);
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidArgument, message)
}

fn damaged(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Corrupt, message).with_hint("`dfs backup full verify` shows whether a backup is intact")
}

fn failed(error: impl Display) -> Error {
    Error::new(ErrorKind::Internal, format!("{error:#}"))
}

/// Joins the chain of errors without repetitions, because some errors of a node's store already end with their cause.
fn node_failed(error: anyhow::Error) -> Error {
    let mut layers: Vec<String> = error.chain().map(ToString::to_string).collect();
    layers.dedup_by(|cause, outer| outer.ends_with(cause.as_str()));
    failed(layers.join(": "))
}

/// Prefers `/var/tmp` unless `TMPDIR` is set, because `/tmp` is often in memory.
fn temporary_dir() -> PathBuf {
    let on_disk = Path::new("/var/tmp");
    if std::env::var_os("TMPDIR").is_none() && on_disk.is_dir() { on_disk.into() } else { std::env::temp_dir() }
}

fn temporary_failed(error: std::io::Error) -> Error {
    failed(format!("cannot use temporary files in {}: {error}", temporary_dir().display()))
        .with_hint("set TMPDIR to a directory with more free space")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(failed)?
}

/// Runs `work` as a task that ends with the caller.
async fn spawned<T: Send + 'static>(work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
    AbortOnDropHandle::new(tokio::spawn(work)).await.map_err(failed)?
}
