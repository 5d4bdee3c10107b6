//! What the mount asks of the kernel in `INIT`.

use std::io;

use fuser::{InitFlags, KernelConfig};

use super::Adapter;
use super::kernel::{Feature, Kernel};
use super::session::Terms;
use crate::fs::caller::Squash;

/// The largest request: what the kernel allows without a change of `fs.fuse.max_pages_limit`.
const REQUEST_MAX: u32 = 1 << 20;

/// Requests that no thread waits for (read-ahead, write-back, releases) in the kernel's queue at one time. Each
/// reader that waits for a rate limit occupies one, and the reads of all users wait when none is left.
const BACKGROUND_MAX: u16 = 192;

/// With this many of them, the kernel stops optional read-ahead. At 1 MiB each they cover the cluster's latency.
const CONGESTED: u16 = 48;

/// Requested if the kernel offers them. The writeback cache is left out, because the kernel would then own the size and
/// the mtime of files that other mounts write.
const CAPABILITIES: [InitFlags; 15] = [
    InitFlags::FUSE_ASYNC_READ,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_ASYNC_DIO,
    // The kernel looks up `.` and `..` to resolve file handles of inodes that it has dropped.
    InitFlags::FUSE_EXPORT_SUPPORT,
    // Targets of symlinks never change.
    InitFlags::FUSE_CACHE_SYMLINKS,
    // Open and truncate arrive as one request, so that the truncation uses the permission of the open.
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    // Append handles bypass the cache and may still be mapped.
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    // The mount handles `fcntl` and `flock` locks. Otherwise other mounts would not see them.
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    // The kernel sends the umask instead of applying it to the mode, because a default ACL overrides it.
    InitFlags::FUSE_DONT_MASK,
    // The kernel fetches ACLs, and evaluates them as the namenode does.
    InitFlags::FUSE_POSIX_ACL,
    // The mount removes the set-ID bits and capabilities of a changed file, so the kernel need not ask for the
    // capability before each write. The caller's uid decides whether they are removed.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    // The kernel passes `syncfs` on to a privileged mount.
    InitFlags::FUSE_HAS_SYNCFS,
];

/// Refuses a kernel on which the mount cannot be correct, and logs what another kernel lacks.
pub(super) fn admit(config: &KernelConfig) -> io::Result<()> {
    let kernel = Kernel::offering(config);
    let lacking = kernel.assess().map_err(io::Error::other)?;
    tracing::info!("mounting on {kernel}");
    for Feature { name, since, otherwise } in lacking {
        tracing::info!("this kernel lacks {name} (Linux {since}): {otherwise}");
    }
    Ok(())
}

impl Adapter {
    pub(super) fn negotiate(&self, config: &mut KernelConfig) {
        // With ACLs the kernel checks permissions, which is wrong if all users are squashed.
        let unwanted =
            |capability| capability == InitFlags::FUSE_POSIX_ACL && matches!(self.fs.options.squash, Squash::All(_));
        // This would change the layout of requests, which a worker of the previous release could not read after a hand-over.
        config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
        let mut accepted = InitFlags::empty();
        for capability in CAPABILITIES.into_iter().filter(|capability| !unwanted(*capability)) {
            match config.add_capabilities(capability) {
                Ok(()) => accepted |= capability,
                Err(_) => tracing::debug!(?capability, "kernel lacks a capability"),
            }
        }
        self.terms.get_or_init(|| Terms::new(config, accepted));
        self.fs.can_map_direct.get_or_init(|| accepted.contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP));
        // These refuse only values out of their range.
        let _ = config.set_max_write(REQUEST_MAX);
        let _ = config.set_max_background(BACKGROUND_MAX);
        let _ = config.set_congestion_threshold(CONGESTED);
    }
}
