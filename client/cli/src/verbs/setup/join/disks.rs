//! Turns the disks on the command line into a datanode's volumes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dfs_datanode::internal::is_on_system_disk;
use dfs_proto::PeerIdentity;
use dfs_rpc::{Home, HomeError};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::role;

pub fn is_identified(dir: &Path) -> bool {
    dir.join("IDENTITY").exists()
}

pub fn is_empty(dir: &Path) -> Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(Failure::local(dir, &error)),
    }
}

/// `DISK/dfs` for each disk, or the path itself if it already is a volume.
pub fn volumes(disks: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut volumes: Vec<PathBuf> = Vec::new();
    for typed in disks {
        let disk = typed.canonicalize().map_err(|error| Failure::local(typed, &error))?;
        if !disk.is_dir() || disk.to_str().is_none() {
            return Err(Failure::usage(format!("{} is not a directory with a UTF-8 name", typed.display()))
                .hint("format and mount the disk, and give its mount point"));
        }
        let volume = if is_identified(&disk) { disk } else { disk.join("dfs") };
        if volumes.iter().any(|other| other.starts_with(&volume) || volume.starts_with(other)) {
            return Err(Failure::usage(format!("{} is given twice, or lies in another volume", typed.display())));
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

/// A volume must be empty, or belong to `returning`.
pub fn check(volume: &Path, returning: Option<PeerIdentity>, is_service: bool) -> Result {
    // An encrypted volume that is locked counts as damaged until the datanode unlocks it.
    let is_own = |node| matches!(Home::open(volume, node), Ok(_) | Err(HomeError::Damaged { .. }));
    if !is_empty(volume)? && !returning.is_some_and(is_own) {
        return Err(Failure::failed(format!("{} is not empty", volume.display()))
            .hint("keep its contents, and leave this disk out; `dfs volume add` can add it later"));
    }
    let is_closed =
        |dir: &&Path| fs::metadata(dir).is_ok_and(|it| (it.uid(), it.gid(), it.mode() & 0o001) == (0, 0, 0));
    match volume.ancestors().skip(1).find(is_closed).filter(|_| is_service) {
        Some(dir) => Err(Failure::failed(format!("the user dfs cannot enter {}", dir.display()))
            .hint(format!("run `chmod o+x {}`", crate::text::quote_path(dir)))),
        None => Ok(()),
    }
}

/// Without volumes, the data goes into the node's directory.
pub fn warn(context: &Context, volumes: &[PathBuf], node_dir: &Path) {
    if volumes.is_empty() && is_on_system_disk(node_dir) {
        context.out.warning(format!(
            "no disk was given, so the data goes to the system disk, in {}; `dfs volume add` and `drain` can move it",
            node_dir.display()
        ));
    }
    let device = |path: &PathBuf| path.ancestors().find_map(|dir| fs::metadata(dir).ok()).map(|found| found.dev());
    for (at, volume) in volumes.iter().enumerate() {
        if is_on_system_disk(volume) {
            context.out.warning(format!("{} is on the system disk; is its own disk mounted?", volume.display()));
        } else if let Some(other) = volumes[..at].iter().find(|other| device(other) == device(volume)) {
            context.out.warning(format!("{} and {} are on the same file system", other.display(), volume.display()));
        }
    }
}

pub fn configure(config: &str, volumes: &[PathBuf]) -> Result<String> {
    let mut file = config.parse::<toml_edit::DocumentMut>().map_err(|error| Failure::failed(error.to_string()))?;
    if !volumes.is_empty() {
        file["volumes"] = toml_edit::value(volumes.iter().filter_map(|it| it.to_str()).collect::<toml_edit::Array>());
    }
    Ok(file.to_string())
}

pub fn load(config: &Path) -> Result<dfs_datanode::Config> {
    Ok(dfs_datanode::internal::load_config(config).map_err(|error| role::bad_config(config, &error))?.0)
}

/// Creates the directories that `must_exist` demands. The data directory marks these disks as in use, so it comes
/// after those on other disks.
pub fn prepare(config: &Path) -> Result {
    let config = load(config)?;
    let (inner, outer): (Vec<_>, Vec<_>) =
        config.volume_dirs().into_iter().partition(|volume| volume.starts_with(&config.data_dir));
    for dir in outer.iter().chain([&config.data_dir]).chain(&inner).filter(|dir| !is_identified(dir)) {
        Home::create_or_open(dir, config.identity()).map_err(|error| Failure::failed(error.to_string()))?;
        crate::durable::sync_entry(dir)?;
    }
    Ok(())
}
