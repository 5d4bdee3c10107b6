//! Whether the mount has the option `sync`, which a remount can change.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::mount::superblock::superblock_options;

#[derive(Default)]
pub struct SyncFlag {
    /// The mount's device, and whether the flag is set whatever the mount table says.
    source: OnceLock<(String, bool)>,
    is_set: AtomicBool,
}

impl SyncFlag {
    pub fn follow(&self, device: &str, is_forced: bool) {
        self.source.get_or_init(|| (device.to_owned(), is_forced));
        self.refresh();
    }

    /// Reads the mount table.
    pub fn refresh(&self) {
        let Some((device, is_forced)) = self.source.get() else { return };
        match superblock_options(device) {
            Ok(options) => {
                self.is_set.store(*is_forced || options.split(',').any(|option| option == "sync"), Ordering::Relaxed);
            }
            Err(error) => tracing::warn!(%error, "cannot read the mount table"),
        }
    }

    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }
}
