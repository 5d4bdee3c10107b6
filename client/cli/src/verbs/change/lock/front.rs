//! The process that the user starts. A second process, the holder, has the lock and runs the command, so that the lock
//! outlasts a kill of this one. Whichever of the two survives keeps the command's processes from running without the lock.
//!
//! They share a socket. The front sends two bytes for each signal: its number, and whether the whole process group got it.
//! The holder sends one byte, the exit code, if it has to stay after the command has ended.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::net::UnixStream as StdStream;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::child::{self, FORWARDED};
use super::witness::Witness;
use crate::error::{Failure, Result};
use crate::role::Signals;

/// Tells the holder the number of its end of the socket.
pub const SOCKET_VARIABLE: &str = "DFS_LOCK_SOCKET";

/// Starts the holder, passes signals on to it, and returns the exit code.
pub async fn run() -> Result<u8> {
    let (mut signals, mut witness) = (Signals::listen(&FORWARDED)?, Witness::start());
    child::adopt_orphans()?;
    let (mut holder, mut socket) = spawn_holder().map_err(|error| Failure::io("cannot start a process", &error))?;
    loop {
        tokio::select! {
            signal = signals.next() => {
                // This fails if the holder has just ended.
                let _ = socket.write_all(&[signal.as_raw() as u8, witness.has_received(signal).into()]).await;
            }
            code = socket.read_u8() => match code {
                Ok(code) => return Ok(code),
                Err(_) => break,
            },
        }
    }
    let status = holder.wait().await.map_err(|error| Failure::io("cannot wait for the command", &error))?;
    if status.code().is_none() {
        // The lock ends with the lease of the killed holder.
        child::kill_descendants().await;
    }
    Ok(child::exit_code(status.code(), std::os::unix::process::ExitStatusExt::signal(&status)))
}

fn spawn_holder() -> io::Result<(tokio::process::Child, UnixStream)> {
    let (ours, theirs) = StdStream::pair()?;
    fcntl_setfd(&theirs, FdFlags::empty())?;
    let (mut command, mut words) = (tokio::process::Command::new("/proc/self/exe"), std::env::args_os());
    command.arg0(words.next().unwrap_or_default()).args(words).env(SOCKET_VARIABLE, theirs.as_raw_fd().to_string());
    ours.set_nonblocking(true)?;
    Ok((command.spawn()?, UnixStream::from_std(ours)?))
}

/// The holder's connection to the front.
pub struct Front(UnixStream);

pub struct Forwarded {
    pub signal: Signal,
    pub reached_group: bool,
}

impl Front {
    /// `None` in the front itself.
    pub fn inherited() -> Result<Option<Front>> {
        let Ok(number) = std::env::var(SOCKET_VARIABLE) else { return Ok(None) };
        let is_socket = |number: &RawFd| {
            let target = std::fs::read_link(format!("/proc/self/fd/{number}"));
            target.is_ok_and(|target| target.to_string_lossy().starts_with("socket:"))
        };
        let number = number.parse().ok().filter(is_socket);
        let number = number.ok_or_else(|| Failure::usage(format!("{SOCKET_VARIABLE} is reserved; unset it")))?;
        // SAFETY: the descriptor is open, and the front has left it to this process for this one use.
        #[allow(unsafe_code)]
        let socket = unsafe { StdStream::from_raw_fd(number) };
        let adopt = || {
            fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
            socket.set_nonblocking(true)?;
            UnixStream::from_std(socket)
        };
        // The kernel has named the process after `/proc/self/exe`.
        let _ = rustix::thread::set_name(c"dfs-lock");
        adopt().map(|socket| Some(Front(socket))).map_err(|error| Failure::io("cannot use the socket", &error))
    }

    /// `None` if the front was killed. Safe to cancel, because both bytes arrive together.
    pub async fn next(&mut self) -> Option<Forwarded> {
        let mut message = [0; 2];
        self.0.read_exact(&mut message).await.ok()?;
        Some(Forwarded { signal: Signal::from_named_raw(message[0].into())?, reached_group: message[1] != 0 })
    }

    /// Lets the front exit with `code`, and closes the standard streams, on which its caller may wait.
    pub async fn detach(mut self, code: u8) {
        if let Ok(null) = std::fs::File::options().read(true).write(true).open("/dev/null") {
            let _ = (nix::unistd::dup2_stdin(&null), nix::unistd::dup2_stdout(&null), nix::unistd::dup2_stderr(&null));
        }
        // This fails if the front was killed.
        let _ = self.0.write_all(&[code]).await;
    }
}
