//! Faults that strace injects at system calls: a process dies at its k-th call, or a sync fails or is slow.
//!
//! strace counts the calls of each thread separately.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

use super::{Fault, poll_until};
use crate::local::Cluster;
use crate::worker::parent_of_running;

/// The kinds of system call that have an effect outside the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Calls {
    /// Calls that make data durable.
    Sync,
    /// Calls that write data.
    Write,
    /// Calls that create, move, truncate and remove files. They are rare.
    Names,
    /// Calls that send messages: requests to nodes, and a mount's replies to its kernel.
    Send,
}

impl Calls {
    pub const OF_BYTES: [Calls; 2] = [Calls::Sync, Calls::Write];

    fn list(self) -> &'static str {
        match self {
            Calls::Sync => "fsync,fdatasync,sync_file_range",
            Calls::Write => "write,writev,pwrite64,pwritev",
            Calls::Names => "rename,renameat,renameat2,unlink,unlinkat,ftruncate,fallocate,mkdir,mkdirat",
            Calls::Send => "sendmsg,sendmmsg,write,writev",
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Calls::Sync => "sync",
            Calls::Write => "write",
            Calls::Names => "name",
            Calls::Send => "send",
        }
    }
}

/// A process that will be killed at a call it has not made yet.
#[must_use = "dropped, it is undone"]
pub struct CrashPoint<'a> {
    cluster: &'a Cluster,
    node: String,
    tracer: Option<Child>,
}

/// The process of `node` is killed as one of its threads enters its `k`-th call of this kind, counted from now.
pub fn crash_at<'a>(cluster: &'a Cluster, node: &str, calls: Calls, k: u64) -> Result<CrashPoint<'a>> {
    let inject = format!("inject={}:signal=SIGKILL:when={k}", calls.list());
    end_with_worker(cluster.pid(node)?, cluster.worker_pid(node)?)?;
    let tracer = trace(cluster, node, calls.list(), &inject)?;
    Ok(CrashPoint { cluster, node: node.to_owned(), tracer: Some(tracer) })
}

/// Kills a mount's supervisor when its worker dies, so that the whole mount crashes. The next worker would wait for 0.7 s
/// before it executes a call.
fn end_with_worker(supervisor: Pid, worker: Pid) -> Result<()> {
    if supervisor != worker {
        let supervisor = pidfd_open(supervisor, PidfdFlags::empty())?;
        std::thread::spawn(move || {
            while parent_of_running(worker).is_some() {
                std::thread::sleep(Duration::from_millis(5));
            }
            let _ = pidfd_send_signal(supervisor, Signal::KILL);
        });
    }
    Ok(())
}

impl CrashPoint<'_> {
    /// Whether the call was made.
    pub fn has_struck(&self) -> bool {
        self.cluster.has_died(&self.node)
    }

    /// Restarts the process. If it has not reached the call yet, this kills it first.
    pub fn undo(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        let Some(tracer) = self.tracer.take() else { return Ok(()) };
        end_tracer(tracer)?;
        self.cluster.kill(&self.node)?;
        self.cluster.start(&self.node)
    }
}

impl Drop for CrashPoint<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("after a crash point of {}: {error:#}", self.node);
        }
    }
}

/// Makes syncs of `node` fail with EIO without running them: the `nth` sync of each thread, and with `for_ever` all
/// later ones too.
pub fn sync_fails<'a>(cluster: &'a Cluster, node: &str, nth: u64, for_ever: bool) -> Result<Fault<'a>> {
    let more = if for_ever { "+" } else { "" };
    let inject = format!("inject={}:error=EIO:when={nth}{more}", Calls::Sync.list());
    let tracer = trace(cluster, node, Calls::Sync.list(), &inject)?;
    Ok(Fault::new(format!("sync number {nth}{more} of {node} fails"), move || end_tracer(tracer)))
}

/// Delays each sync of `node` by `delay`.
pub fn sync_is_slow<'a>(cluster: &'a Cluster, node: &str, delay: Duration) -> Result<Fault<'a>> {
    let inject = format!("inject={}:delay_enter={}", Calls::Sync.list(), delay.as_micros());
    let tracer = trace(cluster, node, Calls::Sync.list(), &inject)?;
    Ok(Fault::new(format!("syncs of {node} take {delay:?} longer"), move || end_tracer(tracer)))
}

/// Each sync of `node` succeeds without doing anything. This is for negative controls.
pub fn sync_is_skipped<'a>(cluster: &'a Cluster, node: &str) -> Result<Fault<'a>> {
    let tracer = trace(cluster, node, Calls::Sync.list(), &format!("inject={}:retval=0", Calls::Sync.list()))?;
    Ok(Fault::new(format!("syncs of {node} do nothing"), move || end_tracer(tracer)))
}

const ATTACH_DEADLINE: Duration = Duration::from_secs(10);

/// Attaches strace, and returns once the injection is active.
fn trace(cluster: &Cluster, node: &str, calls: &str, inject: &str) -> Result<Child> {
    let pid = cluster.worker_pid(node)?;
    let mut command = Command::new("strace");
    command.args(["-f", "-qq", "-o", "/dev/null", "-p", &pid.as_raw_nonzero().to_string()]);
    command.args(["-e", &format!("trace={calls}"), "-e", inject]).stdin(Stdio::null());
    let mut tracer = command.spawn().context("strace, of the package strace")?;
    let attached = poll_until(ATTACH_DEADLINE, "strace attaches", || {
        // The process may have died before strace attached, or at its first call.
        if parent_of_running(pid).is_none() {
            return Ok(true);
        }
        match tracer.try_wait()? {
            Some(status) if parent_of_running(pid).is_some() => bail!("strace ended with {status}"),
            Some(_) => Ok(true),
            None => Ok(threads_are_traced(pid)),
        }
    });
    if let Err(error) = attached {
        end_tracer(tracer)?;
        return Err(error);
    }
    Ok(tracer)
}

fn threads_are_traced(pid: Pid) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())) else { return false };
    let mut threads = threads.flatten();
    threads.all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.lines().any(|line| line.strip_prefix("TracerPid:").is_some_and(|pid| pid.trim() != "0"))
    })
}

/// How long strace may take to detach from a process.
const DETACH_DEADLINE: Duration = Duration::from_secs(3);

/// On SIGTERM, strace detaches and the process continues. Sometimes strace waits forever for a traced thread that was
/// killed. SIGKILL then makes the kernel detach it.
fn end_tracer(mut tracer: Child) -> Result<()> {
    // The tracer may have exited already.
    let _ = kill_process(Pid::from_child(&tracer), Signal::TERM);
    if poll_until(DETACH_DEADLINE, "strace ends", || Ok(tracer.try_wait()?.is_some())).is_err() {
        tracer.kill()?;
        tracer.wait()?;
    }
    Ok(())
}
