//! Handles the signals that stop a process, and reports the failures of a namenode, a datanode or a mount.
//!
//! For a role, the first SIGTERM or SIGINT requests an orderly stop, and the second ends the process at once.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use dfs_proto::PeerIdentity;
use dfs_rpc::other_addresses::OtherAddresses;
use dfs_rpc::{DataDirError, Tls, TlsFiles};
use futures::future::select_all;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::error::{Exit, Failure, Result};

/// Records the addresses that a node has in other networks. `path` is its configuration file.
pub fn learn_own_addresses(path: &Path, addrs: &OtherAddresses, me: PeerIdentity, listen: SocketAddr) -> Result {
    addrs.learn_as_own(me, listen).map_err(|error| bad_config(path, &anyhow::Error::msg(error)))
}

/// Cancelled by SIGTERM, SIGINT or, unless the process was started under `nohup`, SIGHUP.
pub fn stop_signal() -> Result<CancellationToken> {
    stop_by_signals(!started_under_nohup())
}

/// As `stop_signal`, for a process that has left its terminal. A SIGHUP is then always a request to stop.
pub fn detached_stop_signal() -> Result<CancellationToken> {
    stop_by_signals(true)
}

/// As `stop_signal`, for the worker of a background mount. It shares the caller's terminal until it has mounted, and
/// must survive a hang-up if the caller runs under `nohup`.
pub fn stop_signal_ignoring_hangup() -> Result<CancellationToken> {
    // tokio's handler stays installed after its listener is dropped.
    drop(signal(SignalKind::hangup()).map_err(|error| Failure::io("cannot listen for signals", &error))?);
    stop_by_signals(false)
}

/// The second SIGTERM or SIGINT ends the process at once. SIGHUP does not count towards that: at shutdown systemd sends
/// it right after SIGTERM, and the two may be delivered in either order.
fn stop_by_signals(on_hangup: bool) -> Result<CancellationToken> {
    let failed = |error| Failure::io("cannot listen for signals", &error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let stop = CancellationToken::new();
    if on_hangup {
        let (mut hangup, stop) = (signal(SignalKind::hangup()).map_err(failed)?, stop.clone());
        tokio::spawn(async move {
            hangup.recv().await;
            stop.cancel();
            tracing::info!(signal = "SIGHUP", "stopping");
        });
    }
    let first = stop.clone();
    tokio::spawn(async move {
        for last in [false, true] {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            };
            if last {
                tracing::warn!(signal = name, "stopping immediately");
                std::process::exit(Exit::Interrupted.code().into());
            }
            tracing::info!(signal = name, "stopping");
            first.cancel();
        }
    });
    Ok(stop)
}

/// Makes the first Ctrl-C, SIGTERM or terminal hang-up cancel a command, so that it can remove its unfinished work.
pub fn interrupt_by_signals(interrupt: &CancellationToken) -> Result {
    let mut signals = Signals::listen(&[Signal::INT, Signal::TERM, Signal::HUP])?;
    let interrupt = interrupt.clone();
    tokio::spawn(async move {
        signals.next().await;
        interrupt.cancel();
    });
    Ok(())
}

pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Under `nohup`, SIGHUP stays ignored, also for the programs that this process starts.
    pub fn listen(signals: &[Signal]) -> Result<Signals> {
        let wanted = signals.iter().filter(|signal| **signal != Signal::HUP || !started_under_nohup());
        let listeners = wanted.map(|kind| Ok((*kind, signal(SignalKind::from_raw(kind.as_raw()))?)));
        let listeners: io::Result<_> = listeners.collect();
        listeners.map(Signals).map_err(|error| Failure::io("cannot listen for signals", &error))
    }

    pub async fn next(&mut self) -> Signal {
        let (_, index, _) = select_all(self.0.iter_mut().map(|(_, listener)| Box::pin(listener.recv()))).await;
        self.0[index].0
    }
}

/// A process that was started with SIGHUP ignored is meant to outlive its terminal.
pub fn started_under_nohup() -> bool {
    ignores_hangup(&std::fs::read_to_string("/proc/self/status").unwrap_or_default())
}

/// Reads the text of `/proc/PID/status`, in whose signal masks SIGHUP, number 1, is the lowest bit.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

/// The failure of a role that could not start or had to stop. Each layer of the error becomes a cause.
pub fn failed(what: &str, error: &anyhow::Error) -> Failure {
    let is_wrong_directory = |cause: &(dyn std::error::Error + 'static)| {
        matches!(cause.downcast_ref(), Some(DataDirError::Foreign { .. } | DataDirError::NotOurs(_)))
    };
    let failure = if error.chain().any(is_wrong_directory) { Failure::usage(what) } else { Failure::failed(what) };
    error.chain().fold(failure, |failure, cause| failure.cause(cause.to_string()))
}

/// Refuses a node's configuration that contradicts its certificate or its machine.
pub fn check_node(path: &Path, tls: &TlsFiles, me: PeerIdentity, listen: &[SocketAddr]) -> Result {
    let invalid = |cause: String| bad_config(path, &anyhow::Error::msg(cause));
    let holder = Tls::load(tls).map_err(|error| invalid(format!("cannot load the certificate: {error}")))?.identity();
    if holder != me {
        return Err(invalid(format!("the certificate was issued to {holder}, but this node is {me}"))
            .hint("check `cluster`, `node` and `tls` in the configuration"));
    }
    let is_foreign = |addr: &&SocketAddr| {
        let mut any_port = **addr;
        any_port.set_port(0);
        UdpSocket::bind(any_port).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    };
    match listen.iter().find(is_foreign) {
        Some(addr) => Err(invalid(format!("cannot listen on {addr}: this machine does not have that address"))),
        None => Ok(()),
    }
}

/// A configuration file that cannot be used.
pub fn bad_config(path: &Path, error: &anyhow::Error) -> Failure {
    let failure = Failure::usage(format!("cannot use the configuration file {}", path.display()));
    // The outermost layer only names the file.
    let causes = error.chain().skip(usize::from(error.chain().len() > 1));
    causes.fold(failure, |failure, cause| failure.cause(cause.to_string()))
}

/// A cause without the file's name at its start, for an error that names the file already.
pub fn without_path(cause: &str, path: &Path) -> String {
    cause.split_once(&format!("{}: ", path.display())).map_or(cause, |(_, rest)| rest).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn a_command_under_nohup_is_told_from_others() {
        assert!(ignores_hangup("SigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n"));
        assert!(!ignores_hangup("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\n") && !ignores_hangup(""));
    }

    #[test]
    fn every_layer_of_an_error_is_told() {
        let error = Err::<(), _>(std::io::Error::other("disk on fire")).context("opening the store").unwrap_err();
        let text = failed("the namenode ended", &error).render(false);
        assert_eq!(text, "error: the namenode ended\ncause: opening the store\ncause: disk on fire\n");
    }
}
