//! A mount stores the pending changes of an expired session, or keeps them in its recovery folder.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{Dfs, File, LockOwners, MakeOptions, MountInfo, OpenMode, Options};
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, InodeId, SessionId, SetAttr, SetTime, Timestamp};
use tempfile::TempDir;

use crate::delegated::{delegated_directory, rename, write};
use crate::fake::Cluster;
use crate::journal::sync_until_journaled;
use crate::{ROOT, behind, create, name, pattern, read_elsewhere};

/// Short, so that a test can wait for its end.
const LEASE: Duration = Duration::from_secs(3);

struct Mount {
    dfs: Dfs,
    /// `/own`, which is delegated to the mount.
    directory: InodeId,
    recovery: TempDir,
    _owners: Arc<dyn LockOwners>,
}

struct Owners;

impl LockOwners for Owners {
    fn any(&self) -> bool {
        true
    }

    fn transfer(&self, _: SessionId, _: Option<SessionId>, lost: &[InodeId]) -> bool {
        !lost.is_empty()
    }

    fn data_lost(&self, _: &[InodeId]) {}
}

impl Mount {
    /// With these files stored, each with its name as its content.
    async fn start(cluster: &Cluster, files: &[&'static str], holds_locks: bool) -> Mount {
        Mount::start_with(cluster, behind(), files, holds_locks).await
    }

    /// As `start`, without `deferred_close`.
    async fn start_default(cluster: &Cluster, files: &[&'static str]) -> Mount {
        Mount::start_with(cluster, Options { sync_on_close: true, hard: true, ..behind() }, files, false).await
    }

    async fn start_with(cluster: &Cluster, options: Options, files: &[&'static str], holds_locks: bool) -> Mount {
        let (dfs, recovery) = (cluster.client_with(options).await, TempDir::new().unwrap());
        let owners: Arc<dyn LockOwners> = Arc::new(Owners);
        let info = MountInfo {
            root: InodeId::ROOT,
            mountpoint: "/mnt".into(),
            recovery: Some(recovery.path().to_owned()),
            lock_owners: holds_locks.then(|| Arc::downgrade(&owners)),
        };
        dfs.serve_mount(info);
        let mount = Mount { directory: delegated_directory(&dfs).await, dfs, recovery, _owners: owners };
        for file in files {
            mount.write(file, file).await;
        }
        mount.dfs.store_all().await.unwrap();
        mount
    }

    async fn write(&self, file: &str, text: &'static str) {
        write(&self.dfs, self.directory, file, &Bytes::from(text)).await.unwrap();
    }

    async fn rename(&self, from: &str, to: &str) {
        rename(&self.dfs, self.directory, from, to).await.unwrap();
    }

    async fn open(&self, file: &str) -> File {
        let options = MakeOptions { open: Some(OpenMode::WRITE), ..MakeOptions::default() };
        self.dfs.make(&ROOT, self.directory, &name(file), NewNode::File, 0o644, options).await.unwrap().file.unwrap()
    }

    /// The data in the recovery folder, by the path that its index gives.
    fn kept(&self) -> BTreeMap<String, String> {
        let folder = fs::read_dir(self.recovery.path()).unwrap().next().unwrap().unwrap().path();
        let index = fs::read_to_string(folder.join("index.txt")).unwrap();
        let lines = index.lines().map(|line| line.split('\t').collect::<Vec<_>>()).filter(|line| line[0] != "-");
        lines.map(|line| (line[2].to_owned(), fs::read_to_string(folder.join(line[0])).unwrap())).collect()
    }
}

async fn expect(cluster: &Cluster, files: &[(&str, &str)]) {
    for (file, text) in files {
        assert_eq!(read_elsewhere(cluster, &format!("/own/{file}")).await, text.as_bytes(), "{file}");
    }
}

/// Ignores the mount until its session has expired.
async fn disconnect(cluster: &Cluster) {
    *cluster.namenode.unheard.lock() = Some(cluster.namenode.first_writer());
    // The leader would not end the session earlier.
    tokio::time::sleep(LEASE).await;
    cluster.namenode.expire(cluster.namenode.first_writer());
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let mut looks = tokio::time::interval(Duration::from_millis(10));
    let reached = async {
        while !condition() {
            looks.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reached).await.expect(what);
}

async fn chmod(dfs: &Dfs, inode: InodeId, mode: u16) {
    dfs.setattr(&ROOT, inode, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_pending_change_is_stored() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &["first", "second", "saved", "removed", "patched"], false).await;
    let (dfs, directory) = (&mount.dfs, mount.directory);
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    for file in ["first", "second"] {
        mount.rename(file, "saved").await;
    }
    let made = dfs.make(&ROOT, directory, &name("sub"), NewNode::Directory, 0o755, MakeOptions::default()).await;
    let sub = made.unwrap().attr.inode;
    write(dfs, sub, "new", &Bytes::from("new")).await.unwrap();
    let new = dfs.lookup(&ROOT, sub, &name("new")).await.unwrap().inode;
    dfs.setattr(&ROOT, new, SetAttr { mode: Some(0o400), ..SetAttr::default() }, None).await.unwrap();
    dfs.link(&ROOT, new, directory, &name("link")).await.unwrap();
    dfs.unlink(&ROOT, directory, &name("removed")).await.unwrap();
    let patched = dfs.lookup(&ROOT, directory, &name("patched")).await.unwrap().inode;
    let open = dfs.open(&ROOT, patched, OpenMode::WRITE).await.unwrap();
    open.write(0, Bytes::from("m")).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop(held);

    open.sync().await.unwrap();
    dfs.store_all().await.unwrap();
    expect(&cluster, &[("saved", "second"), ("sub/new", "new"), ("link", "new"), ("patched", "matched")]).await;
    let entries = dfs.read_dir(&ROOT, directory, 0, 100, false).await.unwrap().entries;
    let mut names: Vec<_> = entries.iter().map(|entry| entry.name.to_string()).collect();
    names.sort();
    assert_eq!(names, ["link", "patched", "saved", "sub"]);
    let link = dfs.lookup(&ROOT, directory, &name("link")).await.unwrap();
    assert_eq!((link.mode, link.nlink, dfs.loss_summary()), (0o400, 2, None));
    open.write(0, Bytes::from("l")).await.unwrap();
    open.close().await.unwrap();
    expect(&cluster, &[("patched", "latched")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_reply_was_lost_is_not_applied_twice() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &["log", "log.1"], false).await;
    let held = cluster.namenode.batches.write().await;
    mount.write("new", "new").await;
    mount.rename("log.1", "log.2").await;
    mount.rename("log", "log.1").await;
    *cluster.namenode.swallow.lock() = 1000;
    drop(held);
    until("the batch is applied", || cluster.namenode.files().contains_key("/own/new")).await;
    cluster.namenode.expire(cluster.namenode.first_writer());
    *cluster.namenode.swallow.lock() = 0;

    mount.dfs.store_all().await.unwrap();
    expect(&cluster, &[("new", "new"), ("log.1", "log"), ("log.2", "log.1")]).await;
}

/// A database writes the same pages in each transaction.
#[tokio::test(start_paused = true)]
async fn the_mounts_own_journal_is_no_conflict_after_its_data_was_overwritten() {
    for other_writes in [false, true] {
        let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
        let mount = Mount::start(&cluster, &[], false).await;
        let file = create(&mount.dfs, "database").await;
        let session = sync_until_journaled(&cluster, &file).await;
        let held = cluster.namenode.commits.write().await;
        file.write(0, pattern(1, 100)).await.unwrap();
        file.sync().await.unwrap();
        file.write(0, pattern(2, 100)).await.unwrap();
        *cluster.namenode.unheard.lock() = Some(session);
        cluster.namenode.expire(session);
        cluster.roll_forward(file.inode());
        drop(held);
        if other_writes {
            let theirs = cluster.client().await.open(&ROOT, file.inode(), OpenMode::WRITE).await.unwrap();
            theirs.write(0, pattern(3, 100)).await.unwrap();
            theirs.close().await.unwrap();
        }
        *cluster.namenode.unheard.lock() = None;

        assert_eq!(file.flush().await.is_err(), other_writes);
        assert!(read_elsewhere(&cluster, "/database").await == pattern(if other_writes { 3 } else { 2 }, 100));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_reply_was_lost_is_no_conflict_after_its_data_was_overwritten() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &[], false).await;
    let file = create(&mount.dfs, "database").await;
    file.write(0, Bytes::from("old")).await.unwrap();
    let held = cluster.namenode.commits.write().await;
    until("the commit arrives", || cluster.namenode.commits_waiting.load(Ordering::SeqCst) > 0).await;
    *cluster.namenode.swallow.lock() = u32::MAX;
    drop(held);
    until("the commit is applied", || cluster.namenode.attr(file.inode()).size_bytes > 0).await;
    file.write(0, Bytes::from("new")).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    *cluster.namenode.swallow.lock() = 0;

    file.flush().await.unwrap();
    assert_eq!(read_elsewhere(&cluster, "/database").await, "new".as_bytes());
}

#[tokio::test(start_paused = true)]
async fn a_replay_stores_the_data_of_a_file_before_any_later_name() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &[], false).await;
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    mount.write("tmp", "result").await;
    mount.rename("tmp", "out").await;
    mount.write("DONE", "done").await;
    *cluster.namenode.crash_points.lock() = Some(Vec::new());
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop(held);

    mount.dfs.store_all().await.unwrap();
    let points = cluster.namenode.crash_points.lock().take().unwrap();
    let sizes: Vec<_> = points.iter().filter_map(|files| Some(files.get("/own/out")?.size_bytes)).collect();
    assert!(!sizes.is_empty() && sizes.iter().all(|size| *size == 6), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_replay_creates_no_name_until_the_datanodes_accept_data() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &[], false).await;
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    mount.write("out", "result").await;
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = true);
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop(held);

    assert!(tokio::time::timeout(Duration::from_secs(3), mount.dfs.sync_names()).await.is_err());
    assert!(!cluster.namenode.files().contains_key("/own/out"));
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = false);
    mount.dfs.store_all().await.unwrap();
    expect(&cluster, &[("out", "result")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_continues_after_its_own_session_has_expired() {
    for loses_reply in [false, true] {
        let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
        let (mount, namenode) = (Mount::start(&cluster, &[], false).await, &cluster.namenode);
        let (batches, commits) = (namenode.batches.write().await, namenode.commits.write().await);
        mount.write("tmp", "new text").await;
        mount.rename("tmp", "saved").await;
        mount.write("last", "last").await;
        namenode.expire(namenode.first_writer());
        drop(batches);
        until("the replay creates a file", || namenode.files().contains_key("/own/tmp")).await;
        if loses_reply {
            until("the commit arrives", || namenode.commits_waiting.load(Ordering::SeqCst) > 0).await;
            *namenode.swallow.lock() = u32::MAX;
            drop(commits);
            until("the commit is applied", || namenode.files()["/own/tmp"].size_bytes > 0).await;
            namenode.expire_all();
            *namenode.swallow.lock() = 0;
        } else {
            until("the commit arrives", || namenode.commits_waiting.load(Ordering::SeqCst) > 0).await;
            namenode.expire_all();
            drop(commits);
        }

        mount.dfs.store_all().await.unwrap();
        expect(&cluster, &[("saved", "new text"), ("last", "last")]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_stops_at_its_first_conflict_and_the_recovery_folder_has_the_rest() {
    let cluster = Cluster::start_with_lease(3, LEASE).await;
    let mount = Mount::start(&cluster, &["tmp", "saved", "removed"], false).await;
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    mount.write("earlier", "earlier").await;
    mount.rename("tmp", "saved").await;
    mount.write("later", "later").await;
    mount.write("DONE", "").await;
    mount.dfs.unlink(&ROOT, mount.directory, &name("removed")).await.unwrap();
    disconnect(&cluster).await;
    drop(held);
    write(&cluster.client().await, mount.directory, "saved", &Bytes::from("theirs")).await.unwrap();
    *cluster.namenode.unheard.lock() = None;

    assert_eq!(mount.dfs.sync_names().await.unwrap_err().kind, ErrorKind::SessionExpired);
    assert_eq!(mount.dfs.store_all().await.unwrap_err().kind, ErrorKind::SessionExpired);
    mount.dfs.store_all().await.unwrap();
    assert_eq!(
        Vec::from_iter(cluster.namenode.files().into_keys()),
        ["/own", "/own/earlier", "/own/removed", "/own/saved", "/own/tmp"]
    );
    expect(&cluster, &[("saved", "theirs"), ("tmp", "tmp"), ("earlier", "earlier")]).await;
    assert_eq!(mount.kept(), BTreeMap::from([("/mnt/own/later".to_owned(), "later".to_owned())]));
    assert!(mount.dfs.loss_summary().unwrap().starts_with("5 acknowledged changes"));
}

#[tokio::test(start_paused = true)]
async fn a_close_that_waits_during_an_outage_fails_only_after_a_conflict() {
    for (taken, text) in [("other", "ours"), ("new", "ours"), ("new", ""), ("earlier", "ours")] {
        let cluster = Cluster::start_with_lease(3, LEASE).await;
        let mount = Mount::start_default(&cluster, &["stored"]).await;
        let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
        mount.rename("stored", "earlier").await;
        let outage = async {
            disconnect(&cluster).await;
            drop(held);
            write(&cluster.client().await, mount.directory, taken, &Bytes::from("theirs")).await.unwrap();
            *cluster.namenode.unheard.lock() = None;
        };
        let bytes = Bytes::from(text);
        let (closed, ()) = tokio::join!(write(&mount.dfs, mount.directory, "new", &bytes), outage);
        assert_eq!([closed.is_ok(), mount.dfs.loss_summary().is_none()], [taken == "other"; 2], "{taken}");
        assert_eq!(mount.dfs.sync_names().await.is_ok(), taken == "other", "{taken}");
        expect(&cluster, &[(taken, "theirs")]).await;
        if closed.is_ok() {
            expect(&cluster, &[("earlier", "stored"), ("new", text)]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_close_and_the_next_sync_each_report_a_lost_name_once() {
    let cluster = Cluster::start_with_lease(3, LEASE).await;
    let mount = Mount::start_default(&cluster, &["tmp"]).await;
    let held = cluster.namenode.batches.write().await;
    mount.rename("tmp", "out").await;
    disconnect(&cluster).await;
    drop(held);
    write(&cluster.client().await, mount.directory, "out", &Bytes::from("theirs")).await.unwrap();
    *cluster.namenode.unheard.lock() = None;
    until("the replay has ended", || mount.dfs.loss_summary().is_some()).await;

    assert!(mount.open("DONE").await.settle().await.is_err());
    mount.write("next", "next").await;
    assert!(mount.dfs.sync_names().await.is_err());
    mount.dfs.sync_names().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_open_file_that_has_lost_its_name_is_a_conflict_and_affects_no_other() {
    let cluster = Cluster::start_with_lease(3, LEASE).await;
    let mount = Mount::start_default(&cluster, &["moved", "private"]).await;
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    let (moved, delegated) = (mount.open("moved").await, mount.open("private").await);
    for file in [&moved, &delegated] {
        file.write(0, Bytes::from("OURS")).await.unwrap();
    }
    disconnect(&cluster).await;
    drop(held);
    let other = cluster.client().await;
    rename(&other, mount.directory, "moved", "trash").await.unwrap();
    chmod(&other, delegated.inode(), 0o600).await;
    *cluster.namenode.unheard.lock() = None;

    assert_eq!([moved.settle().await.is_ok(), delegated.settle().await.is_ok()], [false, true]);
    assert!(mount.dfs.store_all().await.is_err());
    expect(&cluster, &[("trash", "moved"), ("private", "OURSate")]).await;
    assert_eq!(mount.kept()["/mnt/own/moved"], "OURS");
}

#[tokio::test(start_paused = true)]
async fn a_replay_stores_no_data_before_an_earlier_change_of_attributes() {
    for is_closed in [false, true] {
        let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
        let mount = Mount::start(&cluster, &["env"], false).await;
        let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
        mount.write("first", "first").await;
        let files = [mount.open("env").await, mount.open("copy").await];
        for file in &files {
            let set = SetAttr { mode: Some(0o600), mtime: Some(SetTime::At(CREATED)), ..SetAttr::default() };
            mount.dfs.setattr(&ROOT, file.inode(), set, None).await.unwrap();
            file.write(0, Bytes::from("password")).await.unwrap();
            if is_closed {
                file.settle().await.unwrap();
            }
        }
        mount.write("last", "last").await;
        *cluster.namenode.crash_points.lock() = Some(Vec::new());
        cluster.namenode.expire(cluster.namenode.first_writer());
        drop(held);

        mount.dfs.store_all().await.unwrap();
        let points = cluster.namenode.crash_points.lock().take().unwrap();
        for path in ["/own/env", "/own/copy"] {
            let written: Vec<_> =
                points.iter().filter_map(|files| files.get(path)).filter(|it| it.size_bytes == 8).collect();
            assert!(!written.is_empty() && written.iter().all(|file| file.mode == 0o600), "{path}");
            assert_ne!(cluster.namenode.files()[path].mtime, CREATED, "{path}");
        }
    }
}

/// The other client's changes come right after the mount's last renewal, as they seem to if the clocks disagree.
#[tokio::test(start_paused = true)]
async fn a_conflict_is_found_whatever_its_time() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(600)).await;
    let mount = Mount::start(&cluster, &["tmp", "saved", "removed", "closed"], false).await;
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    let closed = mount.dfs.lookup(&ROOT, mount.directory, &name("closed")).await.unwrap().inode;
    mount.dfs.unlink(&ROOT, mount.directory, &name("removed")).await.unwrap();
    mount.rename("tmp", "saved").await;
    chmod(&mount.dfs, closed, 0o666).await;
    *cluster.namenode.unheard.lock() = Some(cluster.namenode.first_writer());
    cluster.namenode.expire(cluster.namenode.first_writer());
    let other = cluster.client().await;
    chmod(&other, closed, 0o600).await;
    drop(held);
    for file in ["saved", "removed"] {
        write(&other, mount.directory, file, &Bytes::from("their text")).await.unwrap();
    }
    *cluster.namenode.unheard.lock() = None;

    assert!(mount.dfs.sync_names().await.is_err());
    expect(&cluster, &[("saved", "their text"), ("removed", "their text")]).await;
    assert_eq!(other.getattr(&ROOT, closed).await.unwrap().mode, 0o600);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_replayed_after_the_mount_has_lost_a_lock() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &["database"], true).await;
    let inode = mount.dfs.lookup(&ROOT, mount.directory, &name("database")).await.unwrap().inode;
    let owner = LockOwner { space: LockSpace::Whole, number: 1 };
    let claim = LockClaim { owner, range: LockRange::ALL, mode: LockMode::Exclusive, process: 1 };
    mount.dfs.lock(mount.dfs.lock_session().await.unwrap(), inode, claim).await.unwrap();
    let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    mount.write("closed", "closed").await;
    let open = mount.dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
    open.write(0, Bytes::from("late")).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop(held);

    assert_eq!(open.sync().await.unwrap_err().kind, ErrorKind::SessionExpired);
    assert!(mount.dfs.store_all().await.is_err());
    expect(&cluster, &[("database", "database")]).await;
    assert!(!cluster.namenode.files().contains_key("/own/closed"));
    assert_eq!(Vec::from_iter(mount.kept().into_values()), ["closed", "late"]);
}

#[tokio::test(start_paused = true)]
async fn a_writer_cannot_leave_zeros_in_the_place_of_its_lost_data() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let mount = Mount::start(&cluster, &["log"], true).await;
    let inode = mount.dfs.lookup(&ROOT, mount.directory, &name("log")).await.unwrap().inode;
    let owner = LockOwner { space: LockSpace::Whole, number: 1 };
    let claim = LockClaim { owner, range: LockRange::ALL, mode: LockMode::Exclusive, process: 1 };
    mount.dfs.lock(mount.dfs.lock_session().await.unwrap(), inode, claim).await.unwrap();
    let held = cluster.namenode.commits.write().await;
    let open = mount.dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
    open.write(3, Bytes::from("lost")).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop(held);

    assert!(open.sync().await.is_err());
    for _ in 0..3 {
        assert_eq!(open.write(7, Bytes::from("next")).await.unwrap_err().kind, ErrorKind::SessionExpired);
    }
    for (offset, text) in [(3, "same"), (7, "next")] {
        open.write(offset, Bytes::from(text)).await.unwrap();
    }
    open.close().await.unwrap();
    expect(&cluster, &[("log", "logsamenext")]).await;
}

#[tokio::test(start_paused = true)]
async fn data_is_not_stored_without_the_permissions_that_protect_it() {
    let check = async |on_directory: bool, mode: u16| {
        let cluster = Cluster::start_with_lease(3, LEASE).await;
        let mount = Mount::start(&cluster, &["public"], false).await;
        let held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
        let file = mount.dfs.lookup(&ROOT, mount.directory, &name("public")).await.unwrap().inode;
        let changed = if on_directory { mount.directory } else { file };
        chmod(&mount.dfs, changed, mode).await;
        let open = mount.dfs.open(&ROOT, file, OpenMode::WRITE).await.unwrap();
        open.write(0, Bytes::from("secret")).await.unwrap();
        disconnect(&cluster).await;
        drop(held);
        chmod(&cluster.client().await, changed, 0o775).await;
        *cluster.namenode.unheard.lock() = None;

        assert!(mount.dfs.sync_names().await.is_err(), "mode {mode:o}");
        assert!(mount.dfs.store_all().await.is_err(), "mode {mode:o}");
        expect(&cluster, &[("public", "public")]).await;
        assert_eq!(mount.kept()["/mnt/own/public"], "secret");
    };
    futures::future::join_all([check(false, 0o600), check(true, 0o700)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_is_not_replaced_after_its_backup_link_was_lost() {
    let cluster = Cluster::start_with_lease(3, LEASE).await;
    let mount = Mount::start(&cluster, &["old", "new"], false).await;
    let held = cluster.namenode.batches.write().await;
    let old = mount.dfs.lookup(&ROOT, mount.directory, &name("old")).await.unwrap().inode;
    mount.dfs.link(&ROOT, old, mount.directory, &name("backup")).await.unwrap();
    mount.rename("new", "old").await;
    disconnect(&cluster).await;
    drop(held);
    write(&cluster.client().await, mount.directory, "backup", &Bytes::from("theirs")).await.unwrap();
    *cluster.namenode.unheard.lock() = None;

    assert!(mount.dfs.sync_names().await.is_err());
    expect(&cluster, &[("old", "old"), ("new", "new"), ("backup", "theirs")]).await;
}

const CREATED: Timestamp = Timestamp { secs: 1, nanos: 0 };

/// A mount ends with two new files, and its session expires.
async fn end_with_pending_files(cluster: &Cluster) -> Mount {
    let mount = Mount::start(cluster, &["stored"], false).await;
    let _held = (cluster.namenode.batches.write().await, cluster.namenode.commits.write().await);
    mount.write("kept", "kept").await;
    mount.write("taken", "ours").await;
    assert!(
        mount.dfs.keep_pending_changes(Some(CREATED)).await.unwrap().starts_with("4 acknowledged changes are kept")
    );
    cluster.namenode.expire(cluster.namenode.first_writer());
    mount
}

async fn mount_again(cluster: &Cluster, earlier: &Mount, mountpoint: &str, created: Timestamp) -> Dfs {
    let (dfs, recovery) = (cluster.client_with(behind()).await, Some(earlier.recovery.path().to_owned()));
    dfs.serve_mount(MountInfo { root: InodeId::ROOT, mountpoint: mountpoint.into(), recovery, lock_owners: None });
    dfs.replay_kept_changes(created).await;
    dfs.ready().await.unwrap();
    dfs
}

#[tokio::test(start_paused = true)]
async fn the_next_mount_stores_kept_changes_and_reports_those_that_conflict() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let earlier = end_with_pending_files(&cluster).await;
    cluster.client().await.write_file(&ROOT, "/own/taken", Bytes::from("theirs")).await.unwrap();
    let dfs = mount_again(&cluster, &earlier, "/mnt", CREATED).await;
    expect(&cluster, &[("kept", "kept"), ("taken", "theirs")]).await;
    assert!(dfs.store_all().await.is_err());
    assert!(dfs.loss_summary().unwrap().starts_with("2 acknowledged changes could not be stored"));
    assert_eq!(fs::read_dir(earlier.recovery.path()).unwrap().count(), 1);
    assert_eq!(earlier.kept(), BTreeMap::from([("/mnt/own/taken".to_owned(), "ours".to_owned())]));
}

#[tokio::test(start_paused = true)]
async fn a_mount_leaves_kept_changes_that_are_foreign_or_damaged() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let earlier = end_with_pending_files(&cluster).await;
    let folder = fs::read_dir(earlier.recovery.path()).unwrap().next().unwrap().unwrap().path();
    let is_stored = async |mountpoint, created| {
        let dfs = mount_again(&cluster, &earlier, mountpoint, created).await;
        let is_stored = dfs.resolve(&ROOT, b"/own/kept").await.is_ok();
        assert_eq!(folder.exists(), !is_stored);
        is_stored
    };
    assert!(!is_stored("/other", CREATED).await);
    assert!(!is_stored("/mnt", Timestamp::default()).await);
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    assert!(!is_stored("/mnt", CREATED).await);
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)).unwrap();
    for file in [folder.join("1-kept"), folder.join("replay")] {
        let intact = fs::read(&file).unwrap();
        fs::write(&file, [&intact[..intact.len() - 1], &[!intact[intact.len() - 1]]].concat()).unwrap();
        assert!(!is_stored("/mnt", CREATED).await);
        fs::write(&file, intact).unwrap();
    }
    assert!(is_stored("/mnt", CREATED).await);
}
