//! Recognises a directory whose disk is not mounted, so that no volume fills the file system below the mount point.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dfs_rpc::small_file;

/// A file in the data directory that maps the path of each volume to its mount point. It is not part of `VOLUMES`, because
/// the previous release refuses unknown fields there.
const NAME: &str = "MOUNT_POINTS";

/// Whether a directory is on the file system of `/`, or would be if it were created.
pub fn is_on_system_disk(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    // Each Btrfs subvolume has its own device number, except in the mount table.
    let mounts = Mounts::read();
    let mounted_device = |path: &Path| mounts.holding(&resolve(path)).map(|mount| mount.device.clone());
    path.ancestors().find_map(device) == device(Path::new("/"))
        || mounted_device(path).is_some_and(|found| Some(found) == mounted_device(Path::new("/")))
}

/// The mount point from `/etc/fstab` that should hold the directory, if nothing is mounted there.
pub fn missing_mount(path: &Path) -> Option<PathBuf> {
    Mounts::read().missing(&resolve(path), mount_points_in(&fs::read("/etc/fstab").ok()?))
}

/// The mount point that held the volume when the datanode last used it, if nothing is mounted there now.
pub(super) fn lost_mount(data_dir: &Path, volume: &Path) -> Option<PathBuf> {
    Mounts::read().missing(&resolve(volume), load(data_dir).remove(volume))
}

/// Records the mount point of a volume that is present. The caller holds the register's lock.
pub(super) fn record(data_dir: &Path, volume: &Path) -> io::Result<()> {
    let mounts = Mounts::read();
    let Some(Mount { point, .. }) = mounts.holding(&resolve(volume)) else { return Ok(()) };
    let mut recorded = load(data_dir);
    let before = recorded.insert(volume.to_owned(), point.clone());
    if before.as_deref().unwrap_or(Path::new("/")) == point.as_path() {
        return Ok(());
    }
    small_file::replace(&data_dir.join(NAME), toml::to_string(&recorded).map_err(io::Error::other)?, 0o666)
}

/// A missing or unreadable file counts as empty.
fn load(data_dir: &Path) -> BTreeMap<PathBuf, PathBuf> {
    fs::read_to_string(data_dir.join(NAME)).ok().and_then(|text| toml::from_str(&text).ok()).unwrap_or_default()
}

/// The path without symbolic links, as far as it exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = |existing: &Path| Some(fs::canonicalize(existing).ok()?.join(path.strip_prefix(existing).ok()?));
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

/// The mount table of this process.
struct Mounts(Vec<Mount>);

struct Mount {
    device: Vec<u8>,
    point: PathBuf,
}

impl Mounts {
    /// The table is empty if `/proc` is not mounted.
    fn read() -> Mounts {
        Mounts::parse(&fs::read("/proc/self/mountinfo").unwrap_or_default())
    }

    fn parse(mountinfo: &[u8]) -> Mounts {
        let mount =
            |fields: Vec<&[u8]>| Some(Mount { device: fields.get(2)?.to_vec(), point: unescape(fields.get(4)?) });
        Mounts(rows(mountinfo).into_iter().filter_map(mount).collect())
    }

    /// The deepest mount above a resolved path. Of several at one mount point, the last is on top.
    fn holding(&self, path: &Path) -> Option<&Mount> {
        self.0.iter().filter(|mount| path.starts_with(&mount.point)).max_by_key(|mount| mount.point.as_os_str().len())
    }

    /// The first of the `expected` mount points that lies between a resolved path and the mount that holds it.
    fn missing(&self, path: &Path, expected: impl IntoIterator<Item = PathBuf>) -> Option<PathBuf> {
        let actual = &self.holding(path)?.point;
        expected.into_iter().find(|point| path.starts_with(point) && !actual.starts_with(point))
    }
}

fn mount_points_in(fstab: &[u8]) -> Vec<PathBuf> {
    let entries = rows(fstab).into_iter().filter(|fields| fields.len() > 2 && !fields[0].starts_with(b"#"));
    entries.map(|fields| unescape(fields[1])).filter(|point| point.is_absolute()).collect()
}

/// The fields of each line.
fn rows(text: &[u8]) -> Vec<Vec<&[u8]>> {
    let lines = text.split(|byte| *byte == b'\n');
    lines.map(|line| line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).collect()).collect()
}

/// Both tables write a space or a backslash in a path as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((&first, rest)) = field.split_first() {
        let digits = rest.get(..3).filter(|_| first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(escaped.unwrap_or(first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_is_missing_if_the_directory_is_on_a_file_system_above_it() {
        let mounts = Mounts::parse(
            b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
              2 1 8:2 / /srv rw - ext4 /dev/sda2 rw\n\
              3 2 8:16 / /srv/disk1 rw - xfs /dev/sdb rw\n",
        );
        let fstab = b"/dev/sda2 /srv ext4 defaults\n\n\
                      /dev/sdb\t/srv/disk1/  xfs defaults\n\
                      /dev/sdc /srv/disk\\0402 xfs nofail\n\
                      #/dev/sdd /srv/disk3 xfs defaults\n\
                      /swapfile none swap sw\n";
        let missing = |path: &str| mounts.missing(Path::new(path), mount_points_in(fstab));
        assert_eq!(missing("/srv/disk 2/dfs"), Some(PathBuf::from("/srv/disk 2")));
        for path in ["/srv/disk1/dfs", "/srv/disk3/dfs", "/srv/disk 22", "/srv", "/var/lib/dfs"] {
            assert_eq!(missing(path), None, "{path}");
        }
    }
}
