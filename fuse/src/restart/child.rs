//! A worker as its supervisor sees it.

use std::ffi::OsString;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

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
    pub serving: Option<(Instant, Arc<Status>)>,
    has_died: CancellationToken,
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
        Ok(Child {
            pid: process.id().unwrap_or(0),
            process,
            link,
            program,
            serving: None,
            has_died: CancellationToken::new(),
            is_suspended: false,
        })
    }

    /// Records that the worker is serving, and starts to check whether it has died.
    pub fn begin_serving(&mut self, status: Status) -> anyhow::Result<()> {
        let status = Arc::new(status);
        let (watched, has_died) = (Arc::downgrade(&status), self.has_died.clone());
        self.serving = Some((Instant::now(), status));
        let thread = std::thread::Builder::new().name("watch-worker".into());
        thread.spawn(move || watch(&watched, &has_died)).map(drop).context("cannot watch the worker")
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
            let received = tokio::select! {
                biased;
                received = self.link.receive::<Report>() => received,
                () = self.has_died.cancelled() => return None,
                () = sleep(WAKE), if self.is_suspended => continue,
            };
            match received {
                Ok(Some((Report::Suspending, _))) => self.is_suspended = true,
                Ok(Some((Report::Resumed, _))) => self.is_suspended = false,
                Ok(report) => return report,
                Err(error) => {
                    tracing::error!(worker = self.pid, "ending the worker: {error:#}");
                    return None;
                }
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

/// Runs until the worker has died or its `Child` is dropped. It has a thread, because a timer of the runtime would wake the
/// process twice for each check.
fn watch(status: &Weak<Status>, has_died: &CancellationToken) {
    while status.upgrade().is_some_and(|status| status.exit_status().is_none()) {
        std::thread::sleep(STUCK);
    }
    has_died.cancel();
}
