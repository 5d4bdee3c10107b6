//! The command that runs under a lock. It stays in this process group, so that it can use the terminal.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{self, SignalKind};

use super::front::{Forwarded, Front, SOCKET_VARIABLE};
use crate::error::{Exit, Failure, Result};
use crate::process_handle::Handle;
use crate::role::Signals;

pub const FORWARDED: [Signal; 6] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The pause between two rounds of SIGKILL, and their number. A process that survives them is stuck in the kernel, and runs
/// no more code of its own.
const KILL_PAUSE: Duration = Duration::from_millis(20);
const KILL_ROUNDS: usize = 100;

pub struct Child {
    /// The command, or its exit code once it has been waited for. Its ID may then belong to another process.
    state: std::result::Result<Pid, u8>,
    /// The command was killed or told to stop, so it may not have waited for its own children.
    pub was_stopped: bool,
    signals: Signals,
    exits: unix::Signal,
}

impl Child {
    /// Starts the command, which is killed if the calling thread dies. Must be called on the main thread.
    pub fn spawn(words: &[OsString], token: u64, signals: Signals) -> Result<Child> {
        let Some((program, arguments)) = words.split_first() else { return Err(Failure::usage("no command given")) };
        adopt_orphans()?;
        let exits =
            unix::signal(SignalKind::child()).map_err(|error| Failure::io("cannot listen for signals", &error))?;
        let mut command = std::process::Command::new(program);
        command.args(arguments).env("DFS_FENCING_TOKEN", token.to_string()).env_remove(SOCKET_VARIABLE);
        die_with_parent(&mut command);
        let pid = command.spawn().map(|child| Pid::from_child(&child)).map_err(|error| {
            let mut failure = Failure::io(format!("cannot run {}", program.display()), &error);
            failure.exit = Exit::Code(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 });
            failure
        })?;
        Ok(Child { state: Ok(pid), was_stopped: false, signals, exits })
    }

    /// Delivers the front's signals until the command ends, and kills the command if the front dies. Returns its exit code.
    pub async fn wait(&mut self, front: &mut Front) -> u8 {
        let mut has_front = true;
        loop {
            let pid = match self.state {
                Ok(pid) => pid,
                Err(code) => return code,
            };
            tokio::select! {
                // The command may have exited because of a signal that has also reached this process.
                biased;
                signal = self.signals.next() => self.was_stopped |= asks_to_stop(signal),
                forwarded = front.next(), if has_front => {
                    has_front = forwarded.is_some();
                    let Forwarded { signal, reached_group } =
                        forwarded.unwrap_or(Forwarded { signal: Signal::KILL, reached_group: false });
                    self.was_stopped |= asks_to_stop(signal);
                    if !(reached_group && process::getpgid(Some(pid)) == Ok(process::getpgrp())) {
                        // The command may have just ended.
                        let _ = process::kill_process(pid, signal);
                    }
                }
                _ = self.exits.recv() => {
                    self.reap();
                }
            }
        }
    }

    /// Waits until the command and all its descendants have ended.
    pub async fn wait_for_all(&mut self) {
        while self.reap() {
            self.exits.recv().await;
        }
    }

    /// Sends SIGTERM to the command and its descendants, and SIGKILL to those that are left after `grace`.
    pub async fn terminate(&mut self, grace: Duration) {
        signal_all(&descendants(vec![process::getpid()]), Signal::TERM);
        if tokio::time::timeout(grace, self.wait_for_all()).await.is_err() {
            kill_descendants().await;
        }
    }

    /// Collects the children that have ended, and returns whether any is left.
    fn reap(&mut self) -> bool {
        loop {
            match process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if self.state == Ok(pid) => {
                    self.was_stopped |= status.signaled();
                    self.state = Err(exit_code(status.exit_status(), status.terminating_signal()));
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }
}

fn asks_to_stop(signal: Signal) -> bool {
    signal != Signal::USR1 && signal != Signal::USR2
}

/// As a shell reports it.
pub fn exit_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    code.or(signal.map(|signal| 128 + signal)).unwrap_or(1) as u8
}

/// Makes this process the parent of its descendants when their own parents die, so that it can still find them.
pub fn adopt_orphans() -> Result {
    process::set_child_subreaper(Some(process::getpid()))
        .map_err(|error| Failure::io("cannot keep track of child processes", &error.into()))
}

/// Repeats the kill, because a process may start another one meanwhile.
pub async fn kill_descendants() {
    for _ in 0..KILL_ROUNDS {
        while let Ok(Some(_)) = process::wait(WaitOptions::NOHANG) {}
        let below = descendants(vec![process::getpid()]);
        if below.is_empty() {
            return;
        }
        signal_all(&below, Signal::KILL);
        tokio::time::sleep(KILL_PAUSE).await;
    }
}

/// All processes below `parents`.
fn descendants(mut parents: Vec<Pid>) -> Vec<Handle> {
    let with_parent = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, parent_in(&String::from_utf8_lossy(&std::fs::read(entry.path().join("stat")).ok()?))?))
    };
    let mut all: Vec<_> = std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for (pid, _) in all.extract_if(.., |(_, above)| *above == parent) {
            parents.push(pid);
            found.extend(Handle::open(pid));
        }
    }
    found
}

/// The parent in the text of `/proc/PID/stat`: the second field after the name, which may contain any character.
fn parent_in(stat: &str) -> Option<Pid> {
    Pid::from_raw(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?)
}

fn signal_all(processes: &[Handle], signal: Signal) {
    for handle in processes {
        // The process may have become another user's.
        let _ = handle.signal(signal);
    }
}

/// Has the kernel kill the process when the thread that starts it ends.
pub fn die_with_parent(command: &mut std::process::Command) {
    // SAFETY: the closure makes one system call and does not allocate, which is allowed between fork and exec.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(|| Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?));
    }
}
