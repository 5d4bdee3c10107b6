//! Finds out what encrypts a node's directory, for `dfs doctor`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dfs_proto::msg::diagnose::Protection;
use rustix::fs::{major, minor};

use super::{CONTENTS, fscrypt};

/// Stacks of devices, such as LVM on RAID on dm-crypt, are shallower than this.
const DEPTH_MAX: u32 = 8;

/// `dir` is a volume or a data directory, or the encrypted part of one.
pub fn protection(dir: &Path) -> Protection {
    if let Ok(id) = fscrypt::key_of(&dir.join(CONTENTS)).or_else(|_| fscrypt::key_of(dir)) {
        return if matches!(fscrypt::has_key(dir, &id), Ok(false)) { Protection::Locked } else { Protection::Fscrypt };
    }
    let device = fs::metadata(dir).map(|found| format!("/sys/dev/block/{}:{}", major(found.dev()), minor(found.dev())));
    if device.is_ok_and(|device| is_dm_crypt(Path::new(&device), DEPTH_MAX)) {
        Protection::DmCrypt
    } else {
        Protection::None
    }
}

/// Whether a block device in sysfs encrypts, or all the devices below it do.
fn is_dm_crypt(device: &Path, depth: u32) -> bool {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    let below: Vec<_> = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| uuid.starts_with(kind))
        || (depth > 0 && !below.is_empty() && below.iter().all(|device| is_dm_crypt(&device.path(), depth - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logical_volume_is_encrypted_only_if_all_its_devices_are() {
        let top = tempfile::tempdir().unwrap();
        for (device, uuid, expected) in
            [("", "LVM-1", false), ("slaves/dm-1", "CRYPT-LUKS2-1", true), ("slaves/dm-2", "CRYPT-INTEGRITY-2", false)]
        {
            let dm = top.path().join(device).join("dm");
            fs::create_dir_all(&dm).unwrap();
            fs::write(dm.join("uuid"), uuid).unwrap();
            assert_eq!(is_dm_crypt(top.path(), DEPTH_MAX), expected, "{uuid}");
        }
    }
}
