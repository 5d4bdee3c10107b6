//! The mount: a cluster as a directory of this machine, through FUSE.
//!
//! What applications may rely on is promised in `SEMANTICS.md`. From the outside in: `mount` checks the
//! mount point, starts the session and ends it; `adapter` is where the fuser library stops and only
//! translates; `fs` does the operations with [`dfs_client::Dfs`]. `restart` replaces the process that does all this.

mod adapter;
mod fs;
mod ledger;
mod losses;
mod mount;
mod options;
mod probe;
mod restart;

pub use adapter::attach::Obstacle;
pub use adapter::kernel::{Feature, Kernel};
pub use fs::caller::{Identity, Squash};
pub use losses::{CLEAN_ATTRIBUTE, EXIT_KEPT, EXIT_REPORT, LOSSES_ATTRIBUTE};
pub use mount::ending::is_system_stopping;
pub use mount::superblock::superblock_options;
pub use mount::trial::trial_mount;
pub use mount::{fusermount, mountinfo};
pub use options::MountOptions;
pub use options::{OPTIONS_ATTRIBUTE, READ_ONLY_KEY};
pub use restart::control::{hand_over, stop_mount};
pub use restart::supervisor::supervise;
pub use restart::worker::Worker;
