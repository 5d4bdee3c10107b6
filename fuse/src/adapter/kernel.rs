//! What a kernel lacks, and whether a mount can be correct on it. `SEMANTICS.md` has the table for users.

use std::fmt;

use fuser::{InitFlags, KernelConfig};

use super::attach::Obstacle;
use crate::mount::replace::can_mount_beneath;

/// What the kernel shows of itself.
#[derive(Clone, Debug)]
pub struct Kernel {
    /// Only for messages: distributions backport changes, so the release does not show what a kernel has.
    release: String,
    protocol: (u32, u32),
    offered: InitFlags,
    /// `None` if this process may not move mounts, and so cannot find out.
    mounts_beneath: Option<bool>,
    /// `None` unless the kernel was tested for it, which takes a mount of its own.
    pub(crate) short_reads_lower_size: Option<bool>,
}

/// Something that a mount uses if the kernel has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    pub name: &'static str,
    /// The first Linux release that has it.
    pub since: &'static str,
    /// What users notice without it.
    pub otherwise: &'static str,
}

/// The capabilities without which a mount would silently give wrong results, and those results.
const REQUIRED: [(InitFlags, &str); 7] = [
    (InitFlags::FUSE_POSIX_LOCKS, "fcntl locks would not exclude other machines"),
    (InitFlags::FUSE_FLOCK_LOCKS, "flock would not exclude other machines"),
    (InitFlags::FUSE_ATOMIC_O_TRUNC, "an open and its truncation would be separate operations"),
    (InitFlags::FUSE_DONT_MASK, "the umask would override default ACLs"),
    (InitFlags::FUSE_POSIX_ACL, "the kernel would grant access without regard to ACLs"),
    (InitFlags::FUSE_MAX_PAGES, "another machine's data could land inside an append of more than 128 KiB"),
    // It stands for a fix of Linux 5.8 that has no capability: an invalidation discards the attributes in transit.
    (InitFlags::FUSE_HANDLE_KILLPRIV_V2, "the kernel may be old enough to keep outdated file sizes"),
];

impl Kernel {
    /// Linux on this machine, which has sent `config` in `INIT`.
    pub(super) fn offering(config: &KernelConfig) -> Kernel {
        Kernel {
            release: rustix::system::uname().release().to_string_lossy().into_owned(),
            protocol: (config.kernel_abi().0, config.kernel_abi().1),
            offered: config.capabilities(),
            mounts_beneath: can_mount_beneath(),
            short_reads_lower_size: None,
        }
    }

    /// The features that this kernel lacks. Fails if a mount cannot be correct on it.
    pub fn assess(&self) -> Result<Vec<Feature>, Obstacle> {
        let missing = REQUIRED.iter().filter(|(flag, _)| !self.offered.contains(*flag));
        let names = |flag: &InitFlags| flag.iter_names().map(|(name, _)| name).collect::<String>();
        let reasons: Vec<_> = missing.map(|(flag, result)| format!("without {}, {result}", names(flag))).collect();
        if !reasons.is_empty() {
            return Err(Obstacle::Kernel(format!("a mount cannot be correct on {self}: {}", reasons.join("; "))));
        }
        // A feature without a capability is judged by the protocol version of its release.
        let features = [
            (
                self.short_reads_lower_size != Some(false),
                "short reads that lower the size",
                "5.16",
                "after another client has truncated an open file, a read near or beyond its new end can fail with ESTALE",
            ),
            (self.protocol >= (7, 37), "O_TMPFILE", "6.1", "`O_TMPFILE` fails with EOPNOTSUPP"),
            (
                self.mounts_beneath != Some(false),
                "MOVE_MOUNT_BENEATH",
                "6.5",
                "replacing a dead mount uncovers the local directory for a moment",
            ),
            (self.protocol >= (7, 39), "birth times", "6.6", "`statx` reports no birth time"),
            (
                self.offered.contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP),
                "mmap with O_APPEND",
                "6.6",
                "a shared `mmap` of an `O_APPEND` descriptor fails with ENODEV",
            ),
            (
                self.offered.contains(InitFlags::FUSE_HAS_RESEND),
                "hand-over",
                "6.9",
                "an upgrade needs an unmount, and calls in progress fail if the mount's worker crashes",
            ),
            (
                self.protocol >= (7, 44),
                "synchronous munmap",
                "6.16",
                "other mounts may see stores to a mapping late, unless the program calls `msync` before `munmap`",
            ),
        ];
        let lacking = features.into_iter().filter(|(has, ..)| !has);
        Ok(lacking.map(|(_, name, since, otherwise)| Feature { name, since, otherwise }).collect())
    }
}

impl fmt::Display for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Linux {} (FUSE {}.{})", self.release, self.protocol.0, self.protocol.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What RHEL 8.5 offers: the flags up to `FUSE_EXPLICIT_INVAL_DATA`, and one more.
    const COMMON: InitFlags = InitFlags::from_bits_retain((1 << 26) - 1).union(InitFlags::FUSE_HANDLE_KILLPRIV_V2);

    fn kernel(minor: u32, offered: InitFlags, mounts_beneath: Option<bool>) -> Kernel {
        Kernel { release: "4.18.0".into(), protocol: (7, minor), offered, mounts_beneath, short_reads_lower_size: None }
    }

    fn lacking(minor: u32, more: InitFlags, mounts_beneath: Option<bool>) -> Vec<&'static str> {
        let features = kernel(minor, COMMON | more, mounts_beneath).assess().unwrap();
        features.iter().map(|feature| feature.name).collect()
    }

    #[test]
    fn the_kernels_of_the_distributions_lack_what_the_guide_says() {
        let (none, mmap) = (InitFlags::empty(), InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        let all =
            ["O_TMPFILE", "MOVE_MOUNT_BENEATH", "birth times", "mmap with O_APPEND", "hand-over", "synchronous munmap"];
        // RHEL 8, Ubuntu 22.04 and RHEL 9.
        for minor in [33, 34, 36] {
            assert_eq!(lacking(minor, none, Some(false)), all);
        }
        // Debian 12, Ubuntu 24.04, Debian 13 and Linux 6.16.
        assert_eq!(lacking(37, none, Some(false)), all[1..]);
        assert_eq!(lacking(39, mmap, Some(true)), all[4..]);
        assert_eq!(lacking(41, mmap | InitFlags::FUSE_HAS_RESEND, Some(true)), all[5..]);
        assert_eq!(lacking(44, mmap | InitFlags::FUSE_HAS_RESEND, Some(true)), [""; 0]);
    }

    #[test]
    fn a_backported_capability_counts_and_an_unknown_feature_is_not_named() {
        let backported = InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP | InitFlags::FUSE_HAS_RESEND;
        assert_eq!(lacking(37, backported, None), ["birth times", "synchronous munmap"]);
    }

    #[test]
    fn the_fault_in_short_reads_is_named_if_the_test_has_found_it() {
        let count = |found| {
            Kernel { short_reads_lower_size: found, ..kernel(44, InitFlags::all(), None) }.assess().unwrap().len()
        };
        assert_eq!([Some(false), Some(true), None].map(count), [1, 0, 0]);
    }

    #[test]
    fn a_kernel_is_refused_for_each_required_capability_whatever_its_version() {
        for (flag, result) in REQUIRED {
            let refusal = kernel(44, InitFlags::all() - flag, None).assess().unwrap_err().to_string();
            assert!(refusal.ends_with(result) && refusal.matches("without FUSE_").count() == 1, "{refusal}");
        }
        assert_eq!(
            kernel(27, COMMON - InitFlags::FUSE_MAX_PAGES, None).assess().unwrap_err().to_string(),
            "a mount cannot be correct on Linux 4.18.0 (FUSE 7.27): without FUSE_MAX_PAGES, another machine's data could \
             land inside an append of more than 128 KiB"
        );
    }
}
