//! The process that keeps a mount's connection open and replaces its worker.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::{LocalBoxFuture, OptionFuture};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::child::{Child, own_program};
use super::control::{Listener, Outcome, Stopped, Wish};
use super::link::{Attached, Link};
use super::messages::{Description, Order, Report, STEP};
use super::status::Status;
use crate::adapter::device::is_disconnected;

/// The supervisor gives up when this many workers in a row have served for less than `STABLE`. The pauses add up
/// to 11 s, which outlasts the replacement of a key, and keeps the waiting calls within their default deadline.
const FAILURES_MAX: u32 = 12;
const STABLE: Duration = Duration::from_secs(1);

/// The pause before a restart, for each earlier failure in a row.
const BACKOFF: Duration = Duration::from_millis(200);

/// The exit code of a Rust program whose main thread has panicked.
const PANICKED: i32 = 101;

/// Runs this program with `arguments` as the worker of a mount until that ends, and returns the worker's exit code. The
/// control socket goes into `folder`. Must run on the main thread.
///
/// With `detach`, this process starts a new session, and the first worker remains in the caller's process group.
pub fn supervise(
    arguments: Vec<OsString>,
    folder: Option<PathBuf>,
    detach: bool,
    stop: CancellationToken,
) -> LocalBoxFuture<'static, anyhow::Result<u8>> {
    Box::pin(async move {
        let worker = Child::start(Arc::new(own_program()?), &arguments, &Order::Mount, &[])?;
        if detach {
            super::leave_process_group();
        }
        let mut supervisor = Supervisor {
            arguments,
            folder,
            stop,
            worker,
            generation: 0,
            failures: 0,
            mounted: None,
            ledger: None,
            listener: None,
            stopper: None,
            _watchdog: None,
        };
        let ended = supervisor.run().await;
        if let Some(caller) = &supervisor.stopper {
            // The caller may have stopped waiting.
            let _ = caller.send(&Stopped { has_stored_all: matches!(ended, Ok(0)) }, &[]);
        }
        ended
    })
}

struct Supervisor {
    arguments: Vec<OsString>,
    folder: Option<PathBuf>,
    stop: CancellationToken,
    worker: Child,
    /// Of the last worker that was started.
    generation: u64,
    failures: u32,
    mounted: Option<(Description, OwnedFd)>,
    /// The ledger of the last worker that served, and the program that can read it.
    ledger: Option<(OwnedFd, Arc<OwnedFd>)>,
    listener: Option<Listener>,
    /// The first process that has asked for a stop.
    stopper: Option<Link>,
    _watchdog: Option<std::io::PipeWriter>,
}

impl Supervisor {
    async fn run(&mut self) -> anyhow::Result<u8> {
        let (mut is_stopping, mut died_stopping) = (false, None);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    self.worker.send(&Order::Stop, &[]);
                }
                report = self.worker.next() => match report {
                    Some((report, attached)) => self.note(report, attached).await?,
                    None => {
                        let status = self.worker.end().await;
                        if let Some(status) = died_stopping {
                            bail!("the worker died while it was stopping ({status}); changes may be lost");
                        }
                        if let Some(code) = self.final_code(status) {
                            return Ok(code);
                        }
                        // A mount that is stopping gets one more worker, which reports the losses and unmounts.
                        (is_stopping, died_stopping) = (false, self.stop.is_cancelled().then_some(status));
                        self.restart(status).await?;
                    }
                },
                Some((caller, wish)) = OptionFuture::from(self.listener.as_ref().map(Listener::next)) => match wish {
                    Wish::HandOver(program) => {
                        let outcome = outcome(self.hand_over(program).await);
                        // The caller may have stopped waiting.
                        let _ = caller.send(&outcome, &[]);
                    }
                    Wish::Stop => {
                        self.stopper.get_or_insert(caller);
                        self.stop.cancel();
                    }
                },
            }
        }
    }

    async fn note(&mut self, report: Report, attached: Attached) -> anyhow::Result<()> {
        match report {
            Report::Mounted(mount) => {
                let [fuse] = attached.take()?;
                match self.folder.as_ref().map(|folder| Listener::bind(folder, &mount.site.device)).transpose() {
                    Ok(listener) => self.listener = listener,
                    Err(error) => tracing::warn!("this mount cannot be handed over: {error:#}"),
                }
                match super::watchdog::start(&mount.site.device).await {
                    Ok(watchdog) => self._watchdog = Some(watchdog),
                    Err(error) => tracing::debug!(%error, "the mount has no watchdog"),
                }
                self.mounted = Some((mount, fuse));
            }
            Report::Serving => {
                let [ledger, status] = attached.take()?;
                self.ledger = Some((ledger, self.worker.program.clone()));
                self.worker.begin_serving(Status(status.into()))?;
                tracing::info!(worker = self.worker.pid, generation = self.generation, "the worker is serving");
            }
            // A late answer in a hand-over that has failed.
            _ => {}
        }
        Ok(())
    }

    /// The exit code of the mount, unless the worker has crashed or has failed to take over.
    fn final_code(&self, status: ExitStatus) -> Option<u8> {
        let code = status.code().filter(|code| *code != PANICKED)?;
        let is_over = self.stop.is_cancelled() || self.mounted.as_ref().is_none_or(|(_, fuse)| is_disconnected(fuse));
        (code == 0 || is_over || self.worker.serving.is_some()).then_some(code as u8)
    }

    async fn restart(&mut self, status: ExitStatus) -> anyhow::Result<()> {
        let (Some((mount, fuse)), Some((ledger, program))) = (&self.mounted, &self.ledger) else {
            bail!("the worker died before it had mounted ({status})");
        };
        let was_stable = self.worker.serving.as_ref().is_some_and(|(since, _)| since.elapsed() >= STABLE);
        self.failures = if was_stable { 0 } else { self.failures + 1 };
        ensure!(self.failures < FAILURES_MAX, "{FAILURES_MAX} workers in a row died ({status}); changes may be lost");
        tracing::error!(worker = self.worker.pid, %status, "the worker died; starting another one");
        tokio::time::sleep(BACKOFF * self.failures.saturating_sub(1)).await;
        self.generation += 1;
        let order = Order::Recover { mount: mount.clone(), generation: self.generation };
        self.worker = Child::start(program.clone(), &self.arguments, &order, &[fuse.as_fd(), ledger.as_fd()])?;
        Ok(())
    }

    async fn hand_over(&mut self, program: OwnedFd) -> anyhow::Result<u32> {
        let stop = self.stop.clone();
        let prepared = stop.run_until_cancelled(self.prepare_successor(program)).await.context("the mount is stopping");
        let successor = prepared.flatten().inspect_err(|_| self.worker.send(&Order::Continue, &[]))?;
        self.worker.end().await;
        (self.worker, self.failures) = (successor, 0);
        self.worker.send(&Order::Serve, &[]);
        let report = timeout(STEP, self.worker.next()).await;
        let Ok(Some((Report::Serving, attached))) = report else {
            self.worker.end().await;
            bail!("the new worker failed after it took over; the mount recovers as from a crash");
        };
        self.note(Report::Serving, attached).await?;
        Ok(self.worker.pid)
    }

    /// Returns a worker that has the state of the current one, which is paused.
    async fn prepare_successor(&mut self, program: OwnedFd) -> anyhow::Result<Child> {
        let serving = self.mounted.as_ref().filter(|_| self.worker.serving.is_some());
        let (mount, fuse) = serving.context("the mount is still recovering from a crash")?;
        ensure!(mount.terms.resends, "a hand-over needs Linux 6.9 or later");
        self.generation += 1;
        let generation = self.generation;
        let order = Order::Succeed { mount: mount.clone(), generation };
        let mut successor = Child::start(Arc::new(program), &self.arguments, &order, &[fuse.as_fd()])?;
        self.step(&mut successor).await.context("the new worker could not start and reach the cluster")?;
        let state = memfd_create("dfs-state", MemfdFlags::CLOEXEC)?;
        self.worker.send(&Order::Save { generation }, &[state.as_fd()]);
        self.step(&mut successor).await.context("the old worker could not store its pending changes")?;
        successor.send(&Order::Load, &[state.as_fd()]);
        self.step(&mut successor).await.context("the new worker could not read the state")?;
        Ok(successor)
    }

    /// Waits for the answer to the last order. Fails if either worker dies.
    async fn step(&mut self, successor: &mut Child) -> anyhow::Result<()> {
        let end = tokio::time::Instant::now() + STEP;
        loop {
            let (report, _) = tokio::select! {
                report = self.worker.next() => report.context("the old worker has ended")?,
                report = successor.next() => report.context("the new worker has ended; the mount's log says why")?,
                () = tokio::time::sleep_until(end) => bail!("timed out after {STEP:?}"),
            };
            match report {
                Report::Saved { generation, .. } if generation != self.generation => {}
                Report::Saved { error: Some(error), .. } => bail!(error),
                Report::Ready | Report::Saved { .. } | Report::Loaded => return Ok(()),
                other => bail!("unexpected message {other:?}"),
            }
        }
    }
}

fn outcome(result: anyhow::Result<u32>) -> Outcome {
    match result {
        Ok(worker) => Outcome::Done { worker },
        Err(error) => {
            tracing::warn!("the hand-over failed: {error:#}");
            Outcome::Failed { reason: format!("{error:#}") }
        }
    }
}
