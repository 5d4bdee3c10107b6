//! Turns the disks on the command line into a datanode's volumes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::role;
use dfs_cli::text::quote_path;
use dfs_datanode::{is_on_system_disk, missing_mount};
use dfs_proto::PeerIdentity;
use dfs_rpc::data_dir::identity_of;
use dfs_rpc::{DataDir, DataDirError};

use crate::local::mounts::mounted_at;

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
pub fn volumes(disks: &[PathBuf], allows_system_disk: bool) -> Result<Vec<PathBuf>> {
    let mut volumes: Vec<PathBuf> = Vec::new();
    for typed in disks {
        let disk = typed.canonicalize().map_err(|error| Failure::local(typed, &error))?;
        if !disk.is_dir() || disk.to_str().is_none() {
            return Err(Failure::usage(format!("{} is not a directory with a UTF-8 name", typed.display()))
                .hint("format and mount the disk, and give its mount point"));
        }
        let volume = if is_identified(&disk) { disk.clone() } else { disk.join("dfs") };
        if volumes.iter().any(|other| other.starts_with(&volume) || volume.starts_with(other)) {
            return Err(Failure::usage(format!("{} is given twice, or lies in another volume", typed.display())));
        }
        let lacks_disk =
            missing_mount(&volume).is_some() || (is_on_system_disk(&volume) && mounted_at(&disk)?.is_none());
        if !allows_system_disk && is_empty(&volume)? && lacks_disk {
            return Err(Failure::usage(format!("no disk is mounted at {}", typed.display()))
                .hint("mount it and repeat the command, or pass --system-disk to store the data on the system disk"));
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

/// What a new volume of a node must satisfy.
#[derive(Clone, Copy)]
pub struct Rules {
    pub node: PeerIdentity,
    /// The volume may have data of this node.
    pub may_return: bool,
    pub is_full_restore: bool,
    pub is_service: bool,
}

pub fn check(volume: &Path, Rules { node, may_return, is_full_restore, is_service }: Rules) -> Result {
    // An encrypted volume that is locked counts as damaged until the datanode unlocks it.
    let has_returned =
        || may_return && matches!(DataDir::open(volume, node), Ok(_) | Err(DataDirError::Damaged { .. }));
    if !is_empty(volume)? && !has_returned() {
        let (path, is_of_cluster) =
            (quote_path(volume), identity_of(volume).is_ok_and(|(owner, _)| owner.cluster == node.cluster));
        return Err(Failure::failed(format!("{} is not empty", volume.display())).hint(if is_full_restore {
            format!("a full restore needs empty volumes: rename {path}, and delete it when the restore has succeeded")
        } else if is_of_cluster {
            format!("it is a volume of this cluster: join without this disk, then run `dfs volume add NODE {path}`")
        } else {
            format!("rename {path} or move it away, and repeat the command")
        }));
    }
    let is_closed =
        |dir: &&Path| fs::metadata(dir).is_ok_and(|it| (it.uid(), it.gid(), it.mode() & 0o001) == (0, 0, 0));
    match volume.ancestors().skip(1).find(is_closed).filter(|_| is_service) {
        Some(dir) => Err(Failure::failed(format!("the user dfs cannot enter {}", dir.display()))
            .hint(format!("run `chmod o+x {}`", quote_path(dir)))),
        None => Ok(()),
    }
}

/// A volume that the datanode has used cannot be empty, unless another disk is mounted in its place.
pub fn require_contents(volume: &Path, node: &str) -> Result {
    if !is_empty(volume)? {
        return Ok(());
    }
    Err(Failure::failed(format!("{} is a volume of {node}, but its contents are gone", volume.display()))
        .hint("mount its disk; for a new disk, leave it out here, and run `dfs volume replace`"))
}

/// Refuses to start a datanode empty when the restored metadata expects its chunks.
pub fn require_data(directories: &[PathBuf], node: &str) -> Result {
    for dir in directories {
        if !is_empty(dir)? {
            return Ok(());
        }
    }
    Err(Failure::usage(format!("a metadata backup has no file data, and the command found no data of {node}"))
        .hint("mount the datanode's disks, and add them to the command; if they are lost, pass --without-data"))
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
            context.out.warning(format!("{} is on the system disk", volume.display()));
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
    dfs_datanode::Config::load(config).map_err(|error| role::bad_config(config, &error))
}

/// Creates the directories that `must_exist` demands. The data directory marks these disks as in use, so it comes
/// after those on other disks.
pub fn prepare(config: &Path) -> Result {
    let config = load(config)?;
    let (inner, outer): (Vec<_>, Vec<_>) =
        config.volume_dirs().into_iter().partition(|volume| volume.starts_with(&config.data_dir));
    for dir in outer.iter().chain([&config.data_dir]).chain(&inner).filter(|dir| !is_identified(dir)) {
        DataDir::create_or_open(dir, config.identity()).map_err(|error| Failure::failed(error.to_string()))?;
        crate::durable::sync_entry(dir)?;
    }
    Ok(())
}
