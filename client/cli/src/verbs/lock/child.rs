//! The command that runs under a lock. It stays in this process group, so that it can use the terminal.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use futures::future::select_all;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{self, Pid, PidfdFlags, Signal};
use tokio::signal::unix::{self, SignalKind};

use super::witness::Witness;
use crate::error::{Exit, Failure, Result};
use crate::role;

const FORWARDED: [Signal; 6] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// How often `terminate` checks whether the processes have ended.
const POLL: Duration = Duration::from_millis(20);

pub struct Signals(Vec<(Signal, unix::Signal)>, Witness);

impl Signals {
    pub fn listen() -> Result<Signals> {
        // Under nohup, the command inherits the ignored SIGHUP.
        let wanted = FORWARDED.into_iter().filter(|signal| *signal != Signal::HUP || !role::started_under_nohup());
        let listeners = wanted.map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        listeners
            .collect::<io::Result<_>>()
            .map(|listeners| Signals(listeners, Witness::start()))
            .map_err(|error| Failure::io("cannot listen for signals", &error))
    }

    async fn next(&mut self) -> Signal {
        let (_, index, _) = select_all(self.0.iter_mut().map(|(_, listener)| Box::pin(listener.recv()))).await;
        self.0[index].0
    }
}

pub struct Child(tokio::process::Child);

impl Child {
    /// Starts the command, which is killed if the calling thread dies. Must be called on the main thread.
    pub fn spawn(words: &[OsString], token: u64) -> Result<Child> {
        let Some((program, arguments)) = words.split_first() else { return Err(Failure::usage("no command given")) };
        let mut command = tokio::process::Command::new(program);
        command.args(arguments).env("DFS_FENCING_TOKEN", token.to_string());
        // SAFETY: the closure makes one system call and does not allocate, which is allowed between fork and exec.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(|| Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?));
        }
        command.spawn().map(Child).map_err(|error| {
            let mut failure = Failure::io(format!("cannot run {}", program.display()), &error);
            failure.exit = Exit::Code(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
            failure
        })
    }

    /// Forwards signals until the command ends. Returns its exit code as a shell reports it.
    pub async fn wait(&mut self, signals: &mut Signals) -> Result<u8> {
        loop {
            tokio::select! {
                status = self.0.wait() => {
                    let status = status.map_err(|error| Failure::io("cannot wait for the command", &error))?;
                    return Ok(status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1) as u8);
                }
                signal = signals.next() => {
                    let is_in_group = || self.pid().is_some_and(|pid| process::getpgid(Some(pid)) == Ok(process::getpgrp()));
                    // A signal to the process group has reached the command already.
                    if !(signals.1.has_received(signal) && is_in_group()) {
                        self.signal(signal);
                    }
                }
            }
        }
    }

    /// Sends SIGTERM to the command and its descendants, and SIGKILL to those that are left after `grace`.
    pub async fn terminate(&mut self, grace: Duration) {
        let mut below = descendants(self.pid().into_iter().collect());
        self.signal(Signal::TERM);
        signal_all(&below, Signal::TERM);
        let ended = async {
            let _ = self.0.wait().await;
            while below.iter().any(|(_, handle)| is_running(handle)) {
                tokio::time::sleep(POLL).await;
            }
        };
        if tokio::time::timeout(grace, ended).await.is_err() {
            below.retain(|(_, handle)| is_running(handle));
            below.extend(descendants(below.iter().map(|(pid, _)| *pid).chain(self.pid()).collect()));
            signal_all(&below, Signal::KILL);
            let _ = self.0.kill().await;
        }
    }

    /// `None` once the command has been waited for, when its ID may belong to another process.
    fn pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.0.id()?).ok()?)
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            // The command may have just ended.
            let _ = process::kill_process(pid, signal);
        }
    }
}

/// All processes below `parents`, each with a handle that cannot come to mean another process.
fn descendants(mut parents: Vec<Pid>) -> Vec<(Pid, OwnedFd)> {
    let with_parent = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, parent_in(&String::from_utf8_lossy(&std::fs::read(entry.path().join("stat")).ok()?))?))
    };
    let mut all: Vec<_> = std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for (pid, _) in all.extract_if(.., |(_, above)| *above == parent) {
            parents.push(pid);
            found.extend(process::pidfd_open(pid, PidfdFlags::empty()).ok().map(|handle| (pid, handle)));
        }
    }
    found
}

/// The parent in the text of `/proc/PID/stat`: the second field after the name, which may contain any character.
fn parent_in(stat: &str) -> Option<Pid> {
    Pid::from_raw(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?)
}

fn signal_all(processes: &[(Pid, OwnedFd)], signal: Signal) {
    for (_, handle) in processes {
        // The process may have just ended.
        let _ = process::pidfd_send_signal(handle, signal);
    }
}

fn is_running(handle: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(handle, PollFlags::IN)], Some(&Timespec::default())) != Ok(1)
}
