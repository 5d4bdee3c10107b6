//! `VOLUME/BACKUP_NUMBER`: the number of a group's newest backup, which includes its restore counter. The volumes keep it
//! because a machine can lose its data directory with its system disk. `namenode/CONSISTENCY.md`, section 13.5.

use std::fs;

use dfs_proto::msg::groups::GroupId;
use tracing::warn;

use super::Store;
use super::volume::Volume;

impl Store {
    /// The highest number on the usable volumes, or 0.
    pub fn backup_number(&self, group: GroupId) -> u64 {
        self.working_volumes().map(|volume| read(&volume, group)).max().unwrap_or(0)
    }

    pub fn record_backup_number(&self, group: GroupId, number: u64) {
        for volume in self.responsive_volumes().filter(|volume| read(volume, group) != number) {
            if let Err(error) = volume.replace_file(&name(group), &format!("{number}\n")) {
                warn!(volume = %volume.path().display(), %error, "cannot save the number of the newest backup");
            }
        }
    }
}

fn name(group: GroupId) -> String {
    if group.is_first() { "BACKUP_NUMBER".to_owned() } else { format!("BACKUP_NUMBER.{}", group.index()) }
}

/// A missing or unreadable file counts as 0.
fn read(volume: &Volume, group: GroupId) -> u64 {
    fs::read_to_string(volume.path().join(name(group))).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
