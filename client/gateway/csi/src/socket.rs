//! The Unix sockets on which the driver's processes listen.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use dfs_metrics::next_connection;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The kubelet opens a connection per call, and runs about 110 pods. Further callers wait in the backlog.
const CONNECTIONS_MAX: usize = 256;

pub struct Listener {
    socket: UnixListener,
    slots: Arc<Semaphore>,
}

impl Listener {
    /// Replaces the socket of a process that has ended.
    pub async fn bind(path: &Path) -> Result<Listener> {
        let bind = async {
            if let Ok(found) = fs::symlink_metadata(path) {
                ensure!(found.file_type().is_socket(), "the file exists and is not a socket");
                ensure!(UnixStream::connect(path).await.is_err(), "another process listens there");
                fs::remove_file(path)?;
            }
            let socket = UnixListener::bind(path)?;
            fs::set_permissions(path, Permissions::from_mode(0o600))?;
            Ok(socket)
        };
        let socket = bind.await.with_context(|| format!("cannot listen on {}", path.display()))?;
        tracing::info!(socket = ?path, "listening");
        Ok(Listener { socket, slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)) })
    }

    /// The caller keeps the permit for as long as it serves the connection.
    pub async fn accept(&self) -> (UnixStream, OwnedSemaphorePermit) {
        let slot = self.slots.clone().acquire_owned().await.expect("the semaphore is never closed");
        let report = |error: io::Error| tracing::warn!(%error, "cannot accept a connection");
        let (stream, _) = next_connection(|| self.socket.accept(), report).await;
        (stream, slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_unused_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, file) = (dir.path().join("socket"), dir.path().join("file"));
        let first = Listener::bind(&socket).await.unwrap();
        assert!(Listener::bind(&socket).await.is_err());
        drop(first);
        assert!(Listener::bind(&socket).await.is_ok());
        fs::write(&file, "kept").unwrap();
        assert!(Listener::bind(&file).await.is_err());
        assert_eq!(fs::read(&file).unwrap(), b"kept");
    }
}
