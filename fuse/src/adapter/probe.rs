//! A trial mount. Linux shows its FUSE capabilities only in the `INIT` request of a mount.

use std::io;
use std::path::Path;
use std::sync::mpsc;

use fuser::{Config, Filesystem, KernelConfig, MountOption, Request};

use super::attach::attach;
use super::kernel::Kernel;

struct Probe(mpsc::SyncSender<Kernel>);

impl Filesystem for Probe {
    /// Refuses the connection, so that no program can wait for this file system.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = self.0.try_send(Kernel::offering(config));
        Err(io::Error::from_raw_os_error(libc::ECANCELED))
    }
}

/// Mounts on the empty directory `dir`, and unmounts at once.
pub fn probe(dir: &Path) -> io::Result<Kernel> {
    let (sender, seen) = mpsc::sync_channel(1);
    let mut config = Config::default();
    config.mount_options = vec![MountOption::Subtype("dfs-probe".to_owned()), MountOption::RO];
    let failure = attach(Probe(sender), dir, config, &[]).err();
    seen.try_recv().map_err(|_| failure.unwrap_or_else(|| io::Error::other("the kernel sent no INIT request")))
}
