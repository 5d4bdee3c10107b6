//! Runs workloads as an ordinary user, for whom the kernel and the mounts check more than for root.

use std::os::unix::fs::chown;

use anyhow::Result;
use rustix::thread::{
    CapabilitySet, CapabilitySets, Gid, Uid, capabilities, configure_capability_in_ambient_set, set_capabilities,
    set_thread_gid, set_thread_groups, set_thread_res_uid,
};

use super::everyday::Mounts;

/// The user and group `nobody`.
pub const NOBODY: u32 = 65534;

/// Gives the mounts' directories to the user. The threads and programs that `work` starts run as that user too.
pub fn as_user(mounts: &Mounts, work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return work();
    }
    [&mounts.a, &mounts.b].into_iter().try_for_each(|dir| chown(dir, Some(NOBODY), Some(NOBODY)))?;
    on_a_thread(|| {
        set_thread_groups(&[])?;
        set_thread_gid(Gid::from_raw(NOBODY))?;
        set_thread_res_uid(Uid::from_raw(NOBODY), Uid::from_raw(NOBODY), Uid::ROOT)?;
        // The directories above the mounts may be closed to the user. The kernel tries the mode and the ACL first.
        let search = CapabilitySet::DAC_READ_SEARCH;
        set_capabilities(None, CapabilitySets { effective: search, inheritable: search, ..capabilities(None)? })?;
        configure_capability_in_ambient_set(search, true)?;
        work()
    })
}

/// For the steps of a workload that need root. Fails if root has not started the benchmark.
pub fn as_root(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    on_a_thread(|| {
        set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT)?;
        work()
    })
}

fn on_a_thread(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    std::thread::scope(|scope| scope.spawn(work).join().expect("the workloads do not panic"))
}
