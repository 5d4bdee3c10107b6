//! Temporary mount points.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A directory that hides a temporary mount point from other users.
pub struct Staging(PathBuf);

impl Staging {
    pub fn create() -> io::Result<Staging> {
        let name = format!("dfs-mount-{:016x}", rand::random::<u64>());
        let create = |dir: PathBuf| DirBuilder::new().mode(0o700).create(&dir).map(|()| Staging(dir));
        let staging = create(Path::new("/run").join(&name)).or_else(|_| create(std::env::temp_dir().join(&name)))?;
        DirBuilder::new().mode(0o700).create(staging.point())?;
        Ok(staging)
    }

    pub fn point(&self) -> PathBuf {
        self.0.join("point")
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Not recursive, because the cluster may still be mounted there.
        _ = fs::remove_dir(self.point());
        _ = fs::remove_dir(&self.0);
    }
}
