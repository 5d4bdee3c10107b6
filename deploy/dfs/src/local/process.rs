//! The processes that start scripts have started and PID files name. A PID alone proves nothing, because the kernel
//! reuses it. A process belongs to the cluster only if its command line names its own directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout, Member};
use dfs_cli::process_handle::Handle;
use dfs_cli::text;
use dfs_client::ClusterConfig;
use rustix::process::{Pid, Signal};

use super::mounts;

/// How many lines of a log are shown when its process fails to do what the command waits for.
const LOG_TAIL_LINES: usize = 8;
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// A mount's process ends within 35 s of the unmount, or mounts within 30 s of its start.
const UNMOUNTED_DEADLINE: Duration = Duration::from_secs(45);
const UNMOUNTED_POLL: Duration = Duration::from_millis(50);

/// How long the child of a start script may take from the fork until it executes the program.
const BECOMING_DEADLINE: Duration = Duration::from_secs(2);
const BECOMING_POLL: Duration = Duration::from_millis(5);

const COMMAND_LINE_BYTES_MAX: usize = 64 << 10;

/// A running process of the cluster.
pub struct Process {
    pub pid: i32,
    handle: Arc<Handle>,
}

impl Process {
    /// The process of `member`, if it runs.
    pub fn find(layout: &Layout, member: Member) -> Option<Process> {
        running(&layout.pid(member), &layout.folder(member), &layout.start(member))
    }

    pub fn signal(&self, signal: Signal) -> Result {
        self.handle.signal(signal).map_err(|error| Failure::io(format!("cannot stop process {}", self.pid), &error))
    }

    /// Waits for the end; `false` if the deadline passes first.
    pub async fn ended(&self, deadline: Duration) -> bool {
        let handle = self.handle.clone();
        tokio::task::spawn_blocking(move || handle.wait(deadline)).await.unwrap_or(false)
    }
}

/// The process that `pid_file` names, if its command line names something in `folder`.
fn running(pid_file: &Path, folder: &Path, script: &Path) -> Option<Process> {
    let pid: i32 = fs::read_to_string(pid_file).ok()?.trim().parse().ok().filter(|pid| *pid > 0)?;
    let handle = Arc::new(Handle::open(Pid::from_raw(pid)?)?);
    let becoming_by = Instant::now() + BECOMING_DEADLINE;
    loop {
        // Read this after opening the handle, so that both refer to the same process.
        let command_line = command_line(pid).ok()?;
        if names(&command_line, folder) {
            return Some(Process { pid, handle });
        }
        // A zombie has no arguments either, but its handle shows that it has ended.
        if !may_become(&command_line, script) || Instant::now() >= becoming_by || handle.wait(BECOMING_POLL) {
            return None;
        }
    }
}

/// Uses a single `read`, because several could join parts from before and after an `exec`.
fn command_line(pid: i32) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; COMMAND_LINE_BYTES_MAX];
    let len = io::Read::read(&mut fs::File::open(format!("/proc/{pid}/cmdline"))?, &mut bytes)?;
    bytes.truncate(len);
    Ok(bytes)
}

/// Whether a process with these arguments may be about to execute the program. Between fork and exec it is still the
/// start script, and during exec it has no arguments at all.
fn may_become(command_line: &[u8], script: &Path) -> bool {
    let script = script.as_os_str().as_encoded_bytes();
    command_line.is_empty() || command_line.split(|byte| *byte == 0).any(|argument| argument == script)
}

/// Whether one of the arguments is a path in `folder`. A zombie has no arguments.
fn names(command_line: &[u8], folder: &Path) -> bool {
    let mut prefix = folder.as_os_str().as_encoded_bytes().to_vec();
    prefix.push(b'/');
    command_line.split(|byte| *byte == 0).any(|argument| argument.starts_with(&prefix))
}

pub fn this_program() -> Result<PathBuf> {
    std::env::current_exe().map_err(|error| Failure::io("cannot find this program", &error))
}

/// Runs a start script, which returns when the process has been started.
pub fn start(layout: &Layout, member: Member) -> Result {
    let script = layout.start(member);
    let output = Command::new(&script).stdin(Stdio::null()).output();
    let output = output.map_err(|error| Failure::local(&script, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let failure = Failure::failed(format!("{} could not be started", member.name()));
    Err(said.lines().fold(failure, Failure::cause).hint(format!("to try again, run `{}`", text::quote_path(&script))))
}

/// Waits for the processes of unmounted mounts to end, so that they can be started again. Such a process still flushes
/// its pending changes, which takes a while if its cluster was unreachable.
pub async fn wait_for_ending_mounts(layout: &Layout, config: &ClusterConfig) -> Result {
    let members = Member::all(Kind::Mount, config.mounts.len());
    for (member, mount) in members.into_iter().zip(&config.mounts) {
        let deadline = Instant::now() + UNMOUNTED_DEADLINE;
        while let Some(process) = Process::find(layout, member) {
            if mounts::dfs_mount_at(&mount.dir).is_ok() || process.ended(UNMOUNTED_POLL).await {
                break;
            }
            if Instant::now() >= deadline {
                let failure = Failure::temporary(format!(
                    "{} no longer serves {} but has not exited",
                    mount.name,
                    mount.dir.display()
                ));
                return Err(with_log(failure, layout, member));
            }
        }
    }
    Ok(())
}

/// The end of a log, for the causes of a failure.
pub fn log_tail(path: &Path) -> Vec<String> {
    let read = || -> io::Result<String> {
        use std::io::{Read, Seek, SeekFrom};
        let mut file = fs::File::open(path)?;
        let len = file.metadata()?.len();
        file.seek(SeekFrom::Start(len.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = read().unwrap_or_default();
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].iter().map(|line| line.to_string()).collect()
}

/// Adds why a process failed, from the end of its log: its final error, or else its warnings and anything that is not a
/// log line, such as a panic.
pub fn with_causes_from(mut failure: Failure, lines: &[String]) -> Failure {
    let last_error = lines.iter().rposition(|line| line.starts_with("error: "));
    for line in &lines[last_error.unwrap_or(0)..] {
        let mut words = line.split_whitespace();
        let is_logged = words.next().is_some_and(|time| time.starts_with(|c: char| c.is_ascii_digit()));
        failure = match (line.split_once(": "), words.next().filter(|_| is_logged)) {
            (Some(("hint", hint)), _) => failure.hint(hint),
            (Some(("error", text)), _) if text == failure.message() => failure,
            (Some(("error" | "cause", text)), _) | (Some((_, text)), Some("WARN" | "ERROR")) => failure.cause(text),
            (_, Some("TRACE" | "DEBUG" | "INFO")) => failure,
            _ => failure.cause(line.trim()),
        };
    }
    failure
}

/// A failure of a member, with the causes that its log gives.
pub fn with_log(failure: Failure, layout: &Layout, member: Member) -> Failure {
    let log: PathBuf = layout.log(member);
    with_causes_from(failure.hint(format!("the full log is in {}", log.display())), &log_tail(&log))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_known_by_the_folder_on_its_command_line() {
        let folder = Path::new("/data/nn1");
        assert!(names(b"/bin/dfs\0namenode\0--config\0/data/nn1/namenode.toml\0", folder));
        assert!(!names(b"/bin/dfs\0namenode\0--config\0/data/nn10/namenode.toml\0", folder));
        assert!(!names(b"/bin/dfs\0namenode\0--config\0/other/data/nn1/namenode.toml\0", folder));
        assert!(!names(b"", folder));
    }

    #[tokio::test]
    async fn a_pid_file_that_names_somebody_else_names_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let (pid_file, script) = (dir.path().join("nn1.pid"), dir.path().join("nn1.start"));
        assert!(running(&pid_file, dir.path(), &script).is_none());
        for text in ["", "x", "-1", "0", "999999999"] {
            fs::write(&pid_file, text).unwrap();
            assert!(running(&pid_file, dir.path(), &script).is_none(), "{text}");
        }
        // This test's own process is alive, and its command line does not name the folder.
        fs::write(&pid_file, std::process::id().to_string()).unwrap();
        assert!(running(&pid_file, dir.path(), &script).is_none());
    }

    #[test]
    fn a_script_may_become_its_program_and_nobody_else_may() {
        let script = Path::new("/data/nn1.start");
        assert!(may_become(b"/bin/sh\0/data/nn1.start\0", script));
        assert!(may_become(b"", script));
        assert!(!may_become(b"/bin/sh\0/data/nn10.start\0", script));
        assert!(!may_become(b"/bin/dfs\0namenode\0--config\0/data/nn10/namenode.toml\0", script));
    }

    #[tokio::test]
    async fn a_process_is_found_signalled_and_seen_to_end() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("nn1");
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read x"]).arg(folder.join("x")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        // `spawn` may return while the kernel is still loading the new program, and until then the command line is
        // empty.
        std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let (pid_file, script) = (dir.path().join("nn1.pid"), dir.path().join("nn1.start"));
        fs::write(&pid_file, child.id().to_string()).unwrap();
        let process = running(&pid_file, &folder, &script).unwrap();
        assert!(!process.ended(Duration::ZERO).await);
        process.signal(Signal::KILL).unwrap();
        assert!(process.ended(Duration::from_secs(10)).await);
        assert!(running(&pid_file, &folder, &script).is_none(), "a zombie does not run");
        child.wait().unwrap();
        process.signal(Signal::TERM).unwrap();
    }

    #[test]
    fn a_process_is_found_while_it_changes_its_program() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, pid_file) = (dir.path().join("nn1"), dir.path().join("nn1.pid"));
        let swap_arguments = r#"echo; exec sh -c "$0" "$0" "$2" "$1""#;
        let mut shell = Command::new("sh");
        shell.args(["-c", swap_arguments, swap_arguments, &"x".repeat(2000)]).arg(folder.join("x"));
        let mut child = shell.stdout(Stdio::piped()).spawn().unwrap();
        io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        fs::write(&pid_file, child.id().to_string()).unwrap();
        let misses = (0..3000).filter(|_| running(&pid_file, &folder, &pid_file).is_none()).count();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(misses, 0);
    }

    #[test]
    fn a_failed_process_is_explained_without_raw_log_lines() {
        let explained = |log: &str| {
            let lines: Vec<_> = log.lines().map(str::to_owned).collect();
            with_causes_from(Failure::failed("dn1 exited"), &lines).render(false)
        };
        let log = "2026-11-21T10:00:00Z  INFO dfs::run: started\n2026-11-21T10:00:01Z  WARN dfs::disk: slow sync\n";
        assert_eq!(explained(log), "error: dn1 exited\ncause: slow sync\n");
        let text = explained(&format!("{log}error: no volume\ncause: EIO\nhint: add one"));
        assert_eq!(text, "error: dn1 exited\ncause: no volume\ncause: EIO\nhint: add one\n");
    }

    #[test]
    fn the_tail_of_a_log_is_its_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("nn1.log");
        assert!(log_tail(&log).is_empty());
        fs::write(&log, (0..100).map(|n| format!("line {n}\n")).collect::<String>()).unwrap();
        assert_eq!(log_tail(&log).last().unwrap(), "line 99");
        assert_eq!(log_tail(&log).len(), LOG_TAIL_LINES);
    }
}
