//! A worker as its supervisor sees it.

use std::ffi::OsString;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::timeout;

use super::link::{Attached, Link};
use super::messages::{Order, Report};
use super::status::Status;

/// How often the supervisor checks for a worker that has died without closing its socket, and how long it waits for the
/// last thread of a dead worker. A thread that invalidates pages cannot end while a read of those pages is unanswered.
const STUCK: Duration = Duration::from_millis(400);

/// How often a suspended worker gets SIGCONT. The first signal may come before it has stopped.
const WAKE: Duration = Duration::from_millis(10);

/// Dropping it kills the process.
pub struct Child {
    process: tokio::process::Child,
    link: Link,
    pub pid: u32,
    pub program: Arc<OwnedFd>,
    /// Since when the worker serves.
    pub serving: Option<(Instant, Status)>,
    is_suspended: bool,
}

/// This process's program, also if its file was replaced.
pub fn own_program() -> anyhow::Result<OwnedFd> {
    rustix::fs::open("/proc/self/exe", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
        .context("cannot find this program")
}

impl Child {
    /// The worker dies with the calling thread.
    pub fn start(
        program: Arc<OwnedFd>,
        arguments: &[OsString],
        order: &Order,
        attached: &[BorrowedFd<'_>],
    ) -> anyhow::Result<Child> {
        let (link, far) = Link::pair()?;
        link.send(order, attached)?;
        let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
        command.arg0("dfs").args(arguments).stdin(far).kill_on_drop(true);
        let process = command.spawn().context("cannot start a worker")?;
        Ok(Child { pid: process.id().unwrap_or(0), process, link, program, serving: None, is_suspended: false })
    }

    /// If the worker has died, `next` reports that.
    pub fn send(&self, order: &Order, attached: &[BorrowedFd<'_>]) {
        if let Err(error) = self.link.send(order, attached) {
            tracing::debug!(worker = self.pid, ?order, %error, "cannot send to the worker");
        }
    }

    /// `None` from the worker's death on. Dropping the future loses no report.
    pub async fn next(&mut self) -> Option<(Report, Attached)> {
        loop {
            if self.is_suspended
                && let Some(pid) = self.process.id().and_then(|pid| Pid::from_raw(pid as i32))
            {
                let _ = kill_process(pid, Signal::CONT);
            }
            match timeout(if self.is_suspended { WAKE } else { STUCK }, self.link.receive()).await {
                Ok(Ok(Some((Report::Suspending, _)))) => self.is_suspended = true,
                Ok(Ok(Some((Report::Resumed, _)))) => self.is_suspended = false,
                Ok(Ok(report)) => return report,
                Ok(Err(error)) => {
                    tracing::error!(worker = self.pid, "ending the worker: {error:#}");
                    return None;
                }
                Err(_) if self.exit_status().is_some() => return None,
                Err(_) => {}
            }
        }
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.serving.as_ref()?.1.exit_status()
    }

    /// Kills the worker unless it is exiting, and waits until it can no longer read or answer a request.
    pub async fn end(&mut self) -> ExitStatus {
        let _ = self.process.start_kill();
        loop {
            let status = self.exit_status();
            match (timeout(STUCK, self.process.wait()).await, status) {
                (Ok(ended), _) => return ended.unwrap_or(ExitStatus::from_raw(libc::SIGKILL)),
                (Err(_), Some(status)) => return status,
                (Err(_), None) => {}
            }
        }
    }
}
