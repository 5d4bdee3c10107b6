//! Starts programs from a process that has no files open.
//!
//! A forked child inherits its parent's open files and closes them at `exec`. Closing a file on a mount sends a request
//! that blocks while the cluster is unavailable, so the child could not start the missing nodes or restore a link. The
//! launcher therefore starts a shell before there are any files to inherit.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

/// A start script mounts a disk and waits for a process to exist.
const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) struct Launcher {
    shell: Child,
    orders: Mutex<Orders>,
    waiting: Waiting,
}

struct Orders {
    stdin: ChildStdin,
    last: u64,
}

/// The callers that wait for an exit code, by the number of their command.
type Waiting = Arc<Mutex<HashMap<u64, Sender<i32>>>>;

impl Launcher {
    pub fn new() -> Result<Launcher> {
        // Ctrl-C ends a torture run only after the current round, which may still need to start nodes.
        let mut shell = Command::new("sh");
        let mut shell = shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("sh")?;
        let stdin = shell.stdin.take().context("the shell has no input")?;
        let stdout = shell.stdout.take().context("the shell has no output")?;
        let waiting = Waiting::default();
        let hears = waiting.clone();
        // The thread ends when the shell exits.
        std::thread::spawn(move || hear(stdout, &hears));
        Ok(Launcher { shell, orders: Mutex::new(Orders { stdin, last: 0 }), waiting })
    }

    /// Runs a program with its arguments, and waits until it exits. Several programs may run at the same time.
    pub fn run(&self, words: &[&str]) -> Result<()> {
        let (sender, outcome) = channel();
        let quoted: Vec<String> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
        {
            let mut orders = locked(&self.orders);
            orders.last += 1;
            let number = orders.last;
            locked(&self.waiting).insert(number, sender);
            let line = quoted.join(" ");
            // `jobs` makes the shell reap its earlier children.
            writeln!(orders.stdin, "{{ {line} </dev/null >&2; echo {number} $?; }} & jobs >/dev/null")
                .context("order a start")?;
        }
        let code = outcome.recv_timeout(DEADLINE).map_err(|_| anyhow!("{} did not end", words.join(" ")))?;
        ensure!(code == 0, "{} ended with {code}", words.join(" "));
        Ok(())
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        // Killing the shell does not affect the processes that it has started.
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

/// Reads lines that each have a command's number and its exit code.
fn hear(stdout: ChildStdout, waiting: &Waiting) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let mut words = line.split(' ');
        let mut number = || words.next()?.parse::<i64>().ok();
        if let (Some(number), Some(code)) = (number(), number())
            && let Some(sender) = locked(waiting).remove(&number.unsigned_abs())
        {
            // The caller may have stopped waiting.
            let _ = sender.send(code as i32);
        }
    }
    // The shell has exited, so no more replies will arrive.
    locked(waiting).clear();
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    fn script(dir: &Path, name: &str, text: &str) -> String {
        let path = dir.join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path.to_str().unwrap().to_owned()
    }

    #[test]
    fn programs_run_beside_each_other_and_each_has_its_own_outcome() {
        let dir = tempfile::tempdir().unwrap();
        let launcher = Launcher::new().unwrap();
        let made = dir.path().join("made");
        // The first ends only when the second has run.
        let waits = script(dir.path(), "it waits", &format!("until [ -e '{}' ]; do sleep 0.01; done", made.display()));
        let text = format!("echo noise; touch \"{}/$1\" '{}'; exit 3", dir.path().display(), made.display());
        let makes = script(dir.path(), "makes", &text);
        std::thread::scope(|scope| {
            let first = scope.spawn(|| launcher.run(&[&waits]));
            let second = launcher.run(&[&makes, "it's"]).unwrap_err().to_string();
            assert!(second.contains("makes it's ended with 3"), "{second}");
            first.join().unwrap().unwrap();
        });
        assert!(dir.path().join("it's").exists());
    }
}
