//! `dfs mount --hand-over`.

use std::path::Path;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::role;
use dfs_cli::text::escape;

use super::session_folder;
use crate::local::mounts;

pub async fn run(context: &Context, dir: &Path) -> Result {
    let dir = mounts::resolve(dir)?;
    let (mounted, failed) = (mounts::dfs_mount_at(&dir)?, format!("cannot hand over the mount on {}", dir.display()));
    let folder = session_folder().ok_or_else(|| {
        Failure::failed(&failed)
            .cause("there is no runtime directory: /run for root, or XDG_RUNTIME_DIR")
            .hint("set XDG_RUNTIME_DIR as it was for `dfs mount`; if it was not set then, unmount and mount again")
    })?;
    let worker = dfs_fuse::hand_over(&folder, &mounted.device).await;
    let worker = worker.map_err(|error| role::failed(&failed, &error))?;
    context.out.note(format!("{} is now served by this program, process {worker}", escape(&dir.to_string_lossy())));
    Ok(())
}
