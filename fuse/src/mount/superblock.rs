//! The options that all mount points of one file system share.

use std::{fs, io};

/// The last field of the mount table's line for the device `major:minor`; empty if it is not mounted.
pub fn superblock_options(device: &str) -> io::Result<String> {
    let table = fs::read("/proc/self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    let line = table.lines().find(|line| line.split(' ').nth(2) == Some(device));
    Ok(line.and_then(|line| line.rsplit(' ').next()).unwrap_or_default().to_owned())
}
