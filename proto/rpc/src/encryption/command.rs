//! Runs a key command, with limits on its time and its output.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

/// Enough for a key that is wrapped for hundreds of recipients.
pub const OUTPUT_MAX: u64 = 64 << 10;
/// Bytes of a command's messages that an error quotes. The error travels in heartbeats.
const MESSAGE_MAX: u64 = 300;
const POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug)]
pub struct Shell {
    pub directory: PathBuf,
    /// The user and group of the command, if they are not those of this process.
    pub user: Option<(u32, u32)>,
    pub timeout: Duration,
}

impl Shell {
    /// Returns what the command prints for `input`. An error continues a sentence that begins with the command's name.
    pub fn run(&self, line: &str, input: Vec<u8>) -> Result<Vec<u8>, String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(&self.directory).env_remove("NOTIFY_SOCKET").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        if let Some((uid, gid)) = self.user {
            command.uid(uid).gid(gid);
        }
        let mut child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
        self.exchange(&mut child, input).unwrap_or_else(|error| {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            // A process that waits for a disk does not end at once.
            thread::spawn(move || child.wait());
            Err(error)
        })
    }

    /// The outer error means that the command may still be running.
    fn exchange(&self, child: &mut Child, input: Vec<u8>) -> Result<Result<Vec<u8>, String>, String> {
        let end = Instant::now() + self.timeout;
        let left = || end.saturating_duration_since(Instant::now());
        let late = || format!("did not finish within {} s", self.timeout.as_secs());
        let mut stdin = child.stdin.take().expect("stdin is piped");
        thread::spawn(move || stdin.write_all(&input));
        let output = collect(child.stdout.take().expect("stdout is piped"), OUTPUT_MAX + 1);
        let message = collect(child.stderr.take().expect("stderr is piped"), MESSAGE_MAX);
        let output = output.recv_timeout(left()).map_err(|_| late())?;
        if output.len() as u64 > OUTPUT_MAX {
            return Err(format!("printed more than {OUTPUT_MAX} bytes"));
        }
        loop {
            match child.try_wait().map_err(|error| format!("cannot be awaited: {error}"))? {
                Some(status) if status.success() => return Ok(Ok(output)),
                Some(status) => {
                    let message = quote(&message.recv_timeout(left()).unwrap_or_default());
                    return Ok(Err(format!(
                        "failed ({status}){}{message}",
                        if message.is_empty() { "" } else { ": " }
                    )));
                }
                None if left().is_zero() => return Err(late()),
                None => thread::sleep(POLL),
            }
        }
    }
}

/// Delivers the first `limit` bytes of a pipe, and discards the rest.
fn collect(mut pipe: impl Read + Send + 'static, limit: u64) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // The caller verifies every key, and so notices incomplete output.
        let _ = pipe.by_ref().take(limit).read_to_end(&mut bytes);
        let _ = sender.send(bytes);
        io::copy(&mut pipe, &mut io::sink())
    });
    receiver
}

/// One line, without words that may hold a key. A traced script prints its input.
fn quote(message: &[u8]) -> String {
    let is_secret = |word: &str| word.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= 16);
    let text = String::from_utf8_lossy(message).replace(char::is_control, " ");
    text.split_whitespace().map(|word| if is_secret(word) { "[hidden]" } else { word }).collect::<Vec<_>>().join(" ")
}
