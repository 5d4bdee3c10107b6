//! Gives each node its own file system in an image file, so that a power cut of one node can be tested.

use std::fs;
use std::process::Command;

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Layout, Member};

use super::mounts::{self, Unmount};
use super::settings::Filesystem;
use super::tools;

/// Fails unless the user is root, who alone can mount images.
pub fn check_allowed() -> Result {
    tools::require_root("--fs", "it mounts an image for each node")
}

/// Creates a node's image and its empty directory, and mounts the image there.
pub fn make(layout: &Layout, member: Member, fs: Filesystem) -> Result {
    let image = layout.image(member);
    let sized = fs::File::create_new(&image).and_then(|file| file.set_len(fs.size_bytes));
    sized.map_err(|error| Failure::local(&image, &error))?;
    let mkfs = format!("mkfs.{}", fs.kind);
    run(Command::new(&mkfs).arg("-q").arg(&image), &mkfs)?;
    let folder = layout.folder(member);
    fs::create_dir(&folder).map_err(|error| Failure::local(&folder, &error))?;
    mount(layout, member)?;
    // The image contains private keys.
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    fs::set_permissions(&folder, private).map_err(|error| Failure::local(&folder, &error))
}

/// Mounts a node's image unless it is mounted.
pub fn mount(layout: &Layout, member: Member) -> Result {
    if is_mounted(layout, member)? {
        return Ok(());
    }
    let (image, folder) = (layout.image(member), layout.folder(member));
    // `mount` asks the kernel to free the loop device when the image is unmounted.
    run(Command::new("mount").arg("-o").arg("loop,nosuid,nodev").arg(&image).arg(&folder), "mount")
}

pub fn unmount(layout: &Layout, member: Member) -> Result {
    if is_mounted(layout, member)? { mounts::unmount_top(&layout.folder(member), Unmount::Idle) } else { Ok(()) }
}

fn is_mounted(layout: &Layout, member: Member) -> Result<bool> {
    Ok(mounts::mounted_at(&layout.folder(member))?.is_some())
}

fn run(command: &mut Command, name: &str) -> Result {
    let packages = if name == "mkfs.xfs" { ["xfsprogs"; 2] } else { ["e2fsprogs mount", "e2fsprogs util-linux"] };
    let output = tools::output(command, packages)?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(said.lines().fold(Failure::failed(format!("{name} failed")), Failure::cause))
}
