//! A network namespace with only a loopback interface, for programs that listen on all interfaces.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::process::Command;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::prerequisites;
use crate::run::must;

/// The namespace of the main thread, which never leaves it.
const ORIGINAL: &str = "/proc/self/ns/net";

/// Runs `work`, and the processes that it starts, in a new namespace. The namespace ends with the last of them.
pub fn inside<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    prerequisites::install_for_loopback()?;
    on_thread(|| {
        // SAFETY: the thread keeps sharing its file descriptors.
        #[allow(unsafe_code)]
        let unshared = unsafe { unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWUTS) };
        unshared.context("cannot create a network namespace; run this as root")?;
        // Java resolves the host name, and the machine's own may stand for an address that the namespace lacks.
        rustix::system::sethostname(b"localhost")?;
        must(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        work()
    })
}

/// Runs a download on the network on which this program was started.
pub fn outside<T: Send>(download: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    if fs::read_link("/proc/thread-self/ns/net")? == fs::read_link(ORIGINAL)? {
        return download();
    }
    on_thread(|| {
        move_into_link_name_space(File::open(ORIGINAL)?.as_fd(), Some(LinkNameSpaceType::Network))?;
        download()
    })
}

fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
