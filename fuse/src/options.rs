//! The mount options that `MountOptions` lacks, and how a remount learns of the present ones.

use std::sync::OnceLock;

/// A virtual extended attribute with the options of the mount process, separated by NUL. It is not listed. Reading it makes
/// the process look up its flags in the mount table, because the kernel does not announce a remount.
pub const OPTIONS_ATTRIBUTE: &str = "system.dfs.options";

/// Follows the options in that attribute if the mount's key is read-only.
pub const READ_ONLY_KEY: &str = "x-dfs-read-only-key";

/// What the kernel is told when the directory is mounted.
#[derive(Clone, Copy, Default, Debug)]
pub struct KernelOptions {
    pub sync: bool,
    pub no_atime: bool,
    pub allow_root: bool,
    /// An inode with an access ACL shows a mode that grants no more than the ACL.
    pub private_acl: bool,
}

static OPTIONS: OnceLock<(Vec<String>, KernelOptions)> = OnceLock::new();

/// Applies to every mount of this process. Only the first call has an effect.
pub fn set_options(typed: Vec<String>, kernel: KernelOptions) {
    OPTIONS.get_or_init(|| (typed, kernel));
}

static LABELS: OnceLock<Vec<String>> = OnceLock::new();

/// SELinux's options for the mounts of this process, such as `context="LABEL"`. Only the first call has an effect.
pub fn set_labels(options: Vec<String>) {
    LABELS.get_or_init(|| options);
}

pub(crate) fn labels() -> &'static [String] {
    LABELS.get().map_or(&[], Vec::as_slice)
}

pub(crate) fn kernel_options() -> KernelOptions {
    OPTIONS.get().map(|(_, kernel)| *kernel).unwrap_or_default()
}

pub(crate) fn attribute_value(has_read_only_key: bool) -> Vec<u8> {
    let typed = OPTIONS.get().into_iter().flat_map(|(typed, _)| typed).map(String::as_str);
    typed.chain(has_read_only_key.then_some(READ_ONLY_KEY)).collect::<Vec<_>>().join("\0").into_bytes()
}
