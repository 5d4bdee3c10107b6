//! A virtual extended attribute that tells the `dfs` command which cluster and directory a mount shows. It is not
//! listed, and reading it does not contact the cluster.

use std::ffi::OsStr;
use std::sync::OnceLock;

/// The name of the attribute.
pub const NAME: &str = dfs_client::discovery::ORIGIN_XATTR;

static VALUE: OnceLock<Vec<u8>> = OnceLock::new();

/// Sets the value for every mount of this process. Only the first call has an effect.
pub fn publish(value: Vec<u8>) {
    VALUE.get_or_init(|| value);
}

pub(crate) fn value(name: &OsStr) -> Option<Vec<u8>> {
    VALUE.get().filter(|_| name == NAME).cloned()
}
