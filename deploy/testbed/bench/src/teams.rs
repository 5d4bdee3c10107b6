//! Changes by A in directories as teams set them up. B makes the directories.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Result;
use dfs_cluster::{Cluster, acl};
use rustix::fs::{XattrFlags, setxattr};

use super::everyday::Mounts;
use super::rows::Unit::PerSecond;
use super::rows::{Rows, patterned};

const FILES_PER_SUBDIRECTORY: u64 = 20;
const POLL: Duration = Duration::from_millis(200);

impl Rows {
    pub(super) fn teams(&mut self, mounts: &Mounts, count: u64) -> Result<()> {
        let piece = patterned(4096);
        let write = |mut file: File| file.write_all(&piece).map(|()| file);
        let dir = mounts.existing("appended")?.a;
        self.each("create with O_APPEND", count, |n| {
            write(File::options().append(true).create(true).open(dir.join(n))?).map(drop)
        })?;
        let synced = mounts.existing("synced")?;
        self.each("create + fsync each", count, |n| write(File::create(synced.a.join(n))?)?.sync_all())?;
        // Ends A's use of the directory.
        fs::read_dir(&synced.b)?.for_each(drop);
        self.each("hard link", count, |n| fs::hard_link(synced.a.join(n), synced.a.join(format!("l{n}"))))?;

        let polled = mounts.existing("polled")?;
        std::thread::scope(|scope| {
            let ((_running, stopped), there) = (mpsc::channel::<()>(), &polled.b);
            scope.spawn(move || {
                while stopped.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                    fs::read_dir(there).into_iter().flatten().for_each(drop);
                }
            });
            self.each("create while B lists", count, |n| fs::write(polled.a.join(n), &piece))
        })?;
        self.changes(["top of mount: create", "top of mount: rename", "top of mount: unlink"], &mounts.a, count)?;

        // Last, because a peer may not support them.
        let with = |name, attribute, value: &[u8]| {
            let dir = mounts.existing(name)?;
            setxattr(&dir.b, attribute, value, XattrFlags::empty())?;
            anyhow::Ok(dir.a)
        };
        let dir = with("tagged", "user.project", b"vision")?;
        self.each("attribute: create", count, |n| fs::write(dir.join(n), &piece))?;
        let dir = with("acl", acl::DEFAULT, &acl::shared_with(1000))?;
        self.changes(["default ACL: create", "default ACL: rename", "default ACL: unlink"], &dir, count)?;
        let dir = with("acl-tree", acl::DEFAULT, &acl::shared_with(1000))?;
        self.rate("default ACL: new subdirs", count, PerSecond, || {
            for n in 0..count {
                let sub = dir.join((n / FILES_PER_SUBDIRECTORY).to_string());
                if n.is_multiple_of(FILES_PER_SUBDIRECTORY) {
                    fs::create_dir(&sub)?;
                }
                fs::write(sub.join(n.to_string()), &piece)?;
            }
            Ok(())
        })
    }

    /// For dfs only. A baseline without quotas gets no rows.
    pub(super) fn with_quota(&mut self, cluster: &Cluster, mounts: &Mounts, count: u64) -> Result<()> {
        if !cluster.output(["quota", "--help"])?.status.success() {
            return Ok(());
        }
        let dir = mounts.existing("quota")?;
        cluster.run(["quota", "set", "/quota", "--bytes", "1T"])?;
        super::user::as_user(&dir, || self.changes(["quota: create", "quota: rename", "quota: unlink"], &dir.a, count))
    }

    fn changes(&mut self, [create, rename, unlink]: [&'static str; 3], dir: &Path, count: u64) -> Result<()> {
        let piece = patterned(4096);
        self.each(create, count, |n| fs::write(dir.join(n), &piece))?;
        self.each(rename, count, |n| fs::rename(dir.join(n), dir.join(format!("r{n}"))))?;
        self.each(unlink, count, |n| fs::remove_file(dir.join(format!("r{n}"))))
    }

    /// Calls `work` with `count` different file names.
    fn each(&mut self, row: &'static str, count: u64, work: impl Fn(&str) -> io::Result<()>) -> Result<()> {
        self.rate(row, count, PerSecond, || Ok((0..count).try_for_each(|n| work(&n.to_string()))?))
    }
}
