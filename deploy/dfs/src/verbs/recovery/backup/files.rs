//! The names of backups and of their files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dfs_cli::error::{Failure, Result};
use dfs_proto::{ClusterId, ErrorKind, Timestamp};

pub const COMPLETE: &str = ".dfsbackup";
/// The suffix of a backup that is being written.
pub const PARTIAL: &str = ".partial";

/// A name that sorts after the `earlier` ones. The start of the cluster ID lets clusters share a directory.
pub fn new_name(cluster: ClusterId, now: Timestamp, earlier: &BTreeSet<String>) -> String {
    format!("{}-{}", dfs_backup::next_time(now, earlier), short(cluster))
}

fn short(cluster: ClusterId) -> String {
    cluster.to_string()[..8].to_owned()
}

/// The short cluster ID in a name that `new_name` made.
fn cluster_in(name: &str) -> Option<&str> {
    const TIME: &str = "0000-00-00T00.00.00.000Z-";
    let (time, cluster) = name.split_at_checked(TIME.len())?;
    let fits = |(byte, like): (u8, u8)| if like == b'0' { byte.is_ascii_digit() } else { byte == like };
    let is_id = cluster.len() == 8 && cluster.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_id && time.bytes().zip(TIME.bytes()).all(fits)).then_some(cluster)
}

pub fn belongs_to(name: &str, cluster: ClusterId) -> bool {
    cluster_in(name).is_some_and(|id| id == short(cluster))
}

pub fn path(dir: &Path, name: &str, suffix: &str) -> PathBuf {
    dir.join(format!("{name}{suffix}"))
}

/// The name in a typed name or path.
pub fn name_in(typed: &str) -> &str {
    typed.strip_suffix(COMPLETE).and_then(|path| path.rsplit('/').next()).unwrap_or(typed)
}

/// The names of the backups in `dir` whose files have this suffix, oldest first.
pub fn names(dir: &Path, suffix: &str) -> Result<BTreeSet<String>> {
    let failed = |error: std::io::Error| Failure::local(dir, &error);
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let file = entry.map_err(failed)?.file_name();
        let name = file.to_str().and_then(|file| file.strip_suffix(suffix));
        names.extend(name.filter(|name| cluster_in(name).is_some()).map(str::to_owned));
    }
    Ok(names)
}

/// The typed file, or the newest backup in the typed directory.
pub fn choose(typed: &Path) -> Result<PathBuf> {
    if !typed.is_dir() {
        return Ok(typed.to_owned());
    }
    let names = names(typed, COMPLETE)?;
    let missing = || Failure::of(ErrorKind::NotFound, format!("there is no backup in {}", typed.display()));
    let newest = names.last().ok_or_else(missing)?;
    if names.iter().any(|name| cluster_in(name) != cluster_in(newest)) {
        return Err(Failure::usage(format!("{} holds backups of several clusters", typed.display()))
            .hint("name the backup file instead of its directory"));
    }
    Ok(path(typed, newest, COMPLETE))
}

/// The backups of one cluster and directory from before a run.
#[derive(Default)]
pub struct Earlier {
    pub files: BTreeSet<String>,
    /// Those that can be restored. Their files may have been moved elsewhere.
    pub pinned: BTreeSet<String>,
}

impl Earlier {
    /// The backups to remove. A file without a pin cannot be restored, so it displaces no other backup.
    pub fn surplus(&self, new: &str, keep: usize) -> Vec<String> {
        let valid = &self.pinned & &self.files;
        let mut removed = surplus(&valid | &self.files, new, keep);
        removed.retain(|name| !valid.contains(name));
        removed.extend(surplus(valid, new, keep));
        removed
    }
}

/// The backups to remove so that `keep` remain. `new` always remains.
fn surplus(mut names: BTreeSet<String>, new: &str, keep: usize) -> Vec<String> {
    names.remove(new);
    let count = (names.len() + 1).saturating_sub(keep);
    names.into_iter().take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([0xab; 16]);

    fn name(cluster: ClusterId, second: i64) -> String {
        new_name(cluster, Timestamp { secs: 1_766_613_900 + second, nanos: 7_000_000 }, &BTreeSet::new())
    }

    #[test]
    fn only_generated_names_belong_to_a_cluster() {
        let own = name(CLUSTER, 13);
        assert_eq!(own, "2025-12-24T22.05.13.007Z-abababab");
        assert!(belongs_to(&own, CLUSTER) && !belongs_to(&own, ClusterId([1; 16])));
        for other in ["", "notes", "../../../../../../../../x-abababab", "2025-12-24T22.05.13.007Z-abababab/x"] {
            assert!(!belongs_to(other, CLUSTER), "{other}");
        }
        assert_eq!([name_in(&own), name_in(&format!("/backups/{own}.dfsbackup"))], [&own; 2]);
    }

    #[test]
    fn rotation_removes_the_oldest_and_never_the_new_backup() {
        let [a, b, c] = [1, 2, 3].map(|second| name(CLUSTER, second));
        let all = || BTreeSet::from([a.clone(), b.clone(), c.clone()]);
        assert_eq!(surplus(all(), &c, 2), [a.as_str()]);
        assert_eq!(surplus(all(), &a, 1), [b.as_str(), c.as_str()]);
        assert!(surplus(all(), &c, 3).is_empty() && surplus(all(), &c, 9).is_empty());
    }

    #[test]
    fn a_directory_stands_for_its_newest_complete_backup_if_all_belong_to_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        assert!(choose(dir.path()).is_err());
        for (second, suffix) in [(1, COMPLETE), (2, COMPLETE), (3, PARTIAL)] {
            fs::write(path(dir.path(), &name(CLUSTER, second), suffix), "").unwrap();
        }
        assert_eq!(choose(dir.path()).unwrap(), path(dir.path(), &name(CLUSTER, 2), COMPLETE));
        fs::write(path(dir.path(), &name(ClusterId([1; 16]), 4), COMPLETE), "").unwrap();
        assert!(choose(dir.path()).unwrap_err().message().contains("several clusters"));
    }
}
