//! Writes small files durably. A crash leaves a file either complete or unchanged.

use std::fs::File;
use std::io;
use std::path::Path;

use dfs_cli::error::{Failure, Result};
use dfs_rpc::small_file::{self, Owner};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub const PRIVATE: u32 = 0o600;

/// Replaces a file, or a symbolic link in its place. Root gives the file to the owner of its directory.
pub fn write(path: &Path, mode: u32, contents: impl AsRef<[u8]>) -> Result {
    small_file::replace_shared(path, contents, mode, Owner::OfDirectory).map_err(|error| Failure::local(path, &error))
}

/// Makes a new or renamed entry of a directory durable.
pub fn sync_entry(path: &Path) -> Result {
    File::open(path.with_file_name(".")).and_then(|dir| dir.sync_all()).map_err(|error| Failure::local(path, &error))
}

/// `None` if the file does not exist.
pub fn read(path: &Path) -> Result<Option<String>> {
    match dfs_rpc::config_file::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(|error| Failure::local(path, &error)),
    }
}

pub fn save(path: &Path, value: &impl Serialize) -> Result {
    write(path, PRIVATE, serde_json::to_vec(value).map_err(|error| Failure::failed(error.to_string()))?)
}

pub fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let parsed = read(path)?.map(|text| serde_json::from_str(&text)).transpose();
    parsed.map_err(|error| Failure::failed(error.to_string()).at(path.display()))
}
