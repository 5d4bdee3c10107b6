//! The socket on which a supervisor takes requests for a hand-over or a stop.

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

/// Longer than all steps of a mount's end.
const STOP: Duration = Duration::from_secs(80);

const BACKLOG: i32 = 4;

#[derive(Serialize, Deserialize)]
enum Request {
    HandOver,
    Stop,
}

/// An accepted request.
pub(super) enum Wish {
    /// To this program.
    HandOver(OwnedFd),
    Stop,
}

/// The answer to `Request::Stop`.
#[derive(Serialize, Deserialize)]
pub(super) struct Stopped {
    pub has_stored_all: bool,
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

/// Ends the mount as SIGTERM does, and returns whether it has stored everything. `None` if no supervisor takes the request.
pub async fn stop_mount(folder: &Path, device: &str) -> anyhow::Result<Option<bool>> {
    let socket = socket()?;
    if net::connect(&socket, &SocketAddrUnix::new(socket_path(folder, device))?).is_err() {
        return Ok(None);
    }
    let link = Link::new(socket)?;
    link.send(&Request::Stop, &[])?;
    let answer = timeout(STOP, link.receive()).await.context("the mount is not responding")??;
    Ok(answer.map(|(Stopped { has_stored_all }, _)| has_stored_all))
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

    /// The next request: where to send its outcome, and what it asks for.
    pub async fn next(&self) -> (Link, Wish) {
        loop {
            match self.accept().await {
                Ok(request) => return request,
                Err(error) => tracing::warn!("refused a request for a hand-over or a stop: {error:#}"),
            }
            sleep(RETRY).await;
        }
    }

    async fn accept(&self) -> anyhow::Result<(Link, Wish)> {
        let (socket, _) = self.socket.accept().await?;
        let user = socket.peer_cred()?.uid();
        ensure!(user == rustix::process::geteuid().as_raw(), "it comes from user {user}");
        let link = Link(socket);
        let (request, attached) = timeout(BEGIN, link.receive()).await??.context("it is empty")?;
        let wish = match request {
            Request::HandOver => attached.take().map(|[program]| Wish::HandOver(program))?,
            Request::Stop => Wish::Stop,
        };
        ensure!(!link.is_closed(), "the command has stopped waiting");
        Ok((link, wish))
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
