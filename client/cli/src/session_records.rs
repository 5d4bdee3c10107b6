//! The records with which a command ends the session of a killed copy.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

use dfs_client::ClusterConfig;

/// Where this user's copies record their sessions, so that the next copy can end the session of a killed one. It does
/// not depend on the environment, which differs between a login and a cron job.
pub fn session_folder() -> Option<PathBuf> {
    let uid = rustix::process::geteuid().as_raw();
    let usable = |folder: &PathBuf| {
        let _ = fs::DirBuilder::new().mode(0o700).create(folder);
        fs::symlink_metadata(folder).is_ok_and(|meta| meta.is_dir() && meta.uid() == uid && meta.mode() & 0o077 == 0)
    };
    let of_root = (uid == 0).then(|| PathBuf::from("/run/dfs"));
    of_root.into_iter().chain([PathBuf::from(format!("/dev/shm/dfs-{uid}"))]).find(usable)
}

/// The session folder, if it records a session of this cluster whose process is gone. Until that session ends, requests
/// for its delegated directories wait.
pub fn killed_sessions(config: &ClusterConfig) -> Option<PathBuf> {
    let (folder, cluster) = (session_folder()?, config.cluster.to_string());
    let is_killed = |entry: fs::DirEntry| {
        entry.file_name().as_encoded_bytes().starts_with(cluster.as_bytes())
            && fs::File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
    };
    let found = fs::read_dir(&folder).ok()?.flatten().any(is_killed);
    found.then_some(folder)
}
