//! The numbered folders of the state's databases, and the file that names the one in use.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::store::files::write_durably;
use crate::store::{StoreError, io};

const LIVE: &str = "LIVE";

pub fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(number.to_string())
}

pub fn numbers(dir: &Path) -> Result<Vec<u64>, StoreError> {
    let entries = fs::read_dir(dir).map_err(io(dir))?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect())
}

pub fn unused_number(dir: &Path) -> Result<u64, StoreError> {
    Ok(1 + numbers(dir)?.into_iter().max().unwrap_or(0))
}

/// The generation that a restart opens. `None` in a new folder.
pub fn live_number(dir: &Path) -> Result<Option<u64>, StoreError> {
    let path = dir.join(LIVE);
    let invalid = |_| StoreError::Damaged(format!("{} does not contain a valid generation number", path.display()));
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map_err(io(&path))?.trim().parse().map(Some).map_err(invalid),
    }
}

pub fn set_live(dir: &Path, number: u64) -> Result<(), StoreError> {
    write_durably(&dir.join(LIVE), number.to_string().as_bytes())
}
