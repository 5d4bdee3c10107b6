//! Stops a worker while its supervisor is stopped, which cannot pass SIGSTOP on.
//!
//! The kernel reports a stop only to the parent, so the worker polls. It uses a thread, because a timer of the runtime would
//! wake the process twice for each check.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::runtime::Handle;

use super::link::Link;
use super::messages::Report;
use super::status::Status;
use crate::fs::Fs;
use crate::fs::calls::Calls;

/// How often the worker checks whether its supervisor is stopped.
const PERIOD: Duration = Duration::from_millis(100);
/// The same while the mount is idle and holds nothing. A call ends the pause.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// After this many checks without a call, the worker finds out whether the mount holds anything.
const QUIET_CHECKS: u32 = 30;

#[derive(Default)]
pub struct Stops {
    mount: OnceLock<(Arc<Calls>, Weak<Fs>)>,
}

impl Stops {
    /// Must be called within a tokio runtime.
    pub fn follow(link: Arc<Link>) -> io::Result<Arc<Stops>> {
        let stops = Arc::new(Stops::default());
        if let Some(supervisor) = Status::own()?.parent() {
            let (stops, runtime) = (stops.clone(), Handle::current());
            std::thread::Builder::new().name("follow-stops".into()).spawn(move || {
                let _context = runtime.enter();
                stops.run(&supervisor, &link);
            })?;
        }
        Ok(stops)
    }

    /// Allows rare checks while this mount is idle.
    pub fn serving(&self, fs: &Arc<Fs>) {
        self.mount.get_or_init(|| (fs.calls.clone(), Arc::downgrade(fs)));
    }

    fn run(&self, supervisor: &Status, link: &Link) {
        let mut idleness = Idleness::default();
        loop {
            match self.mount.get() {
                Some((calls, fs)) if idleness.check(calls.take(), || fs.upgrade().is_none_or(|fs| fs.is_in_use())) => {
                    calls.wait(IDLE_PERIOD);
                }
                _ => std::thread::sleep(PERIOD),
            }
            if supervisor.is_stopped() && link.send(&Report::Suspending, &[]).is_ok() {
                let _ = nix::sys::signal::raise(nix::sys::signal::SIGSTOP);
                let _ = link.send(&Report::Resumed, &[]);
            }
        }
    }
}

#[derive(Default)]
struct Idleness {
    quiet_checks: u32,
    is_idle: bool,
}

impl Idleness {
    /// Whether the mount is idle. Only a call can make it hold something again.
    fn check(&mut self, had_call: bool, is_in_use: impl FnOnce() -> bool) -> bool {
        if had_call {
            *self = Idleness::default();
        } else if !self.is_idle {
            self.quiet_checks = (self.quiet_checks + 1) % QUIET_CHECKS;
            self.is_idle = self.quiet_checks == 0 && !is_in_use();
        }
        self.is_idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_rare_only_while_a_mount_has_no_calls_and_holds_nothing() {
        let mut idleness = Idleness::default();
        assert!((0..3 * QUIET_CHECKS).all(|_| !idleness.check(false, || true)));
        for _ in 0..2 {
            assert!(!idleness.check(true, || false));
            assert!((1..QUIET_CHECKS).all(|_| !idleness.check(false, || false)));
            assert!((0..3 * QUIET_CHECKS).all(|_| idleness.check(false, || false)));
        }
    }
}
