//! Reads the files of metadata backups, for the backup commands and for the invitation of a restore.

pub mod download;
pub mod keyring;

use std::path::Path;

use dfs_cli::error::{Failure, Result};
use dfs_namenode::backup::BackupError;
use dfs_proto::ErrorKind;

/// Runs long file work on another thread, so that Ctrl-C still ends the command.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Failure::failed(error.to_string()))
}

pub fn unreadable(path: &Path, error: &BackupError) -> Failure {
    let message = format!("{}: {error}", path.display());
    match error {
        BackupError::Io(error) => Failure::local(path, error),
        BackupError::Damaged(_) => Failure::of(ErrorKind::Corrupt, message).hint("use another copy or an older backup"),
        BackupError::Newer { .. } => Failure::failed(message).hint("use the newer version of dfs"),
        BackupError::Encrypted(_) => Failure::of(ErrorKind::AccessDenied, message).hint(
            "pass its private key with --key, or run `dfs backup decrypt` where that key is, and pipe the output to \
             `dfs backup restore -`",
        ),
        BackupError::NotABackup => Failure::failed(message),
    }
}
