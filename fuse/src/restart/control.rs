//! The socket on which a supervisor takes requests for a hand-over.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep, timeout};

use super::child::own_program;
use super::link::Link;
use super::messages::STEP;

/// How long each side waits for the other to begin. A mount answers calls a moment before its supervisor listens.
const BEGIN: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(50);

const BACKLOG: i32 = 4;

#[derive(Serialize, Deserialize)]
enum Request {
    HandOver,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    Done { worker: u32 },
    Failed { reason: String },
}

/// Makes this program serve the mount with the device number `device`, and returns the new worker's process ID.
pub async fn hand_over(folder: &Path, device: &str) -> anyhow::Result<u32> {
    let (program, path, socket) = (own_program()?, socket_path(folder, device), socket()?);
    let home = rustix::fs::fstat(&program)?.st_dev;
    let home = format!("{}:{}", rustix::fs::major(home), rustix::fs::minor(home));
    ensure!(home != device, "this program is on the mount itself; copy it to a local disk");
    let (address, end) = (SocketAddrUnix::new(&path)?, Instant::now() + BEGIN);
    while let Err(error) = net::connect(&socket, &address) {
        ensure!(
            Instant::now() < end,
            "no supervisor answers on {} ({error}): the mount is dead, belongs to another user, or is older than 0.3.0",
            path.display()
        );
        sleep(RETRY).await;
    }
    let link = Link::new(socket)?;
    link.send(&Request::HandOver, &[program.as_fd()])?;
    match timeout(6 * STEP, link.receive()).await.context("the supervisor is not responding")?? {
        Some((Outcome::Done { worker }, _)) => Ok(worker),
        Some((Outcome::Failed { reason }, _)) => bail!(reason),
        None => bail!("the supervisor closed the connection"),
    }
}

pub(super) struct Listener {
    socket: UnixListener,
    path: PathBuf,
    inode: u64,
}

impl Listener {
    pub fn bind(folder: &Path, device: &str) -> anyhow::Result<Listener> {
        let (path, socket) = (socket_path(folder, device), socket()?);
        // No other mount has this device number now.
        let _ = fs::remove_file(&path);
        net::bind(&socket, &SocketAddrUnix::new(&path)?).with_context(|| path.display().to_string())?;
        net::listen(&socket, BACKLOG)?;
        let inode = fs::metadata(&path)?.ino();
        Ok(Listener { socket: UnixListener::from_std(socket.into())?, path, inode })
    }

    /// The next request: where to send its outcome, and the new program.
    pub async fn next(&self) -> (Link, OwnedFd) {
        loop {
            match self.accept().await {
                Ok(request) => return request,
                Err(error) => tracing::warn!("refused a request for a hand-over: {error:#}"),
            }
            sleep(RETRY).await;
        }
    }

    async fn accept(&self) -> anyhow::Result<(Link, OwnedFd)> {
        let (socket, _) = self.socket.accept().await?;
        let user = socket.peer_cred()?.uid();
        ensure!(user == rustix::process::geteuid().as_raw(), "it comes from user {user}");
        let link = Link(socket);
        let (Request::HandOver, attached) = timeout(BEGIN, link.receive()).await??.context("it is empty")?;
        let [program] = attached.take()?;
        ensure!(!link.is_closed(), "the command has stopped waiting");
        Ok((link, program))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // After the unmount, a new mount may have got the same device number.
        if fs::metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn socket_path(folder: &Path, device: &str) -> PathBuf {
    folder.join(format!("mount-{device}.sock"))
}

fn socket() -> rustix::io::Result<OwnedFd> {
    net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}
