//! Tests the client against an in-memory cluster that follows the real rules and can inject failures.
//!
//! The tests pause the clock, so that a busy machine cannot make a deadline or a lease expire.

#[path = "cluster/crash.rs"]
mod crash;
#[path = "cluster/delegated.rs"]
mod delegated;
#[path = "cluster/doubt.rs"]
mod doubt;
#[path = "cluster/fake.rs"]
mod fake;
#[path = "cluster/file_delegations.rs"]
mod file_delegations;
#[path = "cluster/hashes.rs"]
mod hashes;
#[path = "cluster/journal.rs"]
mod journal;
#[path = "cluster/logs.rs"]
mod logs;
#[path = "cluster/ranges.rs"]
mod ranges;
#[path = "cluster/read_counts.rs"]
mod read_counts;
#[path = "cluster/replay.rs"]
mod replay;
#[path = "cluster/small_files.rs"]
mod small_files;
#[path = "cluster/streams.rs"]
mod streams;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{Dfs, File, MakeOptions, OpenMode, Options};
use dfs_proto::msg::meta::{NewNode, RenameMode};
use dfs_proto::{
    Attr, Caller, Epoch, ErrorKind, InodeId, Name, SetAttr, SetTime, Timestamp, XattrMode, XattrName, XattrValue,
};
use tokio::time::Instant;

use fake::{Cluster, Faults};

const ROOT: Caller = Caller::ROOT;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Test data whose bytes vary with their position.
fn pattern(seed: u64, len: usize) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(len);
    Bytes::from(bytes)
}

async fn create(dfs: &Dfs, text: &str) -> File {
    create_as(dfs, text, OpenMode::READ_WRITE).await
}

async fn create_as(dfs: &Dfs, text: &str, mode: OpenMode) -> File {
    let options = MakeOptions { open: Some(mode), ..MakeOptions::default() };
    dfs.make(&ROOT, InodeId::ROOT, &name(text), NewNode::File, 0o644, options).await.unwrap().file.unwrap()
}

/// What another client reads.
async fn read_elsewhere(cluster: &Cluster, path: &str) -> Bytes {
    let other = cluster.client().await;
    let bytes = other.read_file(&ROOT, path).await.unwrap();
    other.shutdown().await.unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn a_flushed_write_is_seen_by_another_client() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "small").await;
    let bytes = pattern(1, 5000);
    file.write(0, bytes.clone()).await.unwrap();
    assert_eq!(file.read(0, 9999).await.unwrap(), bytes, "own writes are seen before they are stored");
    assert_eq!(dfs.lookup(&ROOT, InodeId::ROOT, &name("small")).await.unwrap().size_bytes, 5000);
    file.flush().await.unwrap();
    assert!(read_elsewhere(&cluster, "/small").await == bytes);
    file.close().await.unwrap();
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_is_not_stored_yet_in_a_delegated_directory_is_read_and_leased_without_a_question() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let (noted, mut invalidated) = tokio::sync::mpsc::unbounded_channel();
    dfs.set_invalidator(Box::new(move |inode| noted.send(inode).is_ok()));
    let options = MakeOptions::default();
    let made = dfs.make(&ROOT, InodeId::ROOT, &name("own"), NewNode::Directory, 0o755, options).await.unwrap();
    let directory = made.attr.inode;
    let stored = cluster.namenode.commits.write().await;
    let options = MakeOptions { open: Some(OpenMode::WRITE), ..MakeOptions::default() };
    let made = dfs.make(&ROOT, directory, &name("file"), NewNode::File, 0o644, options).await.unwrap();
    let (inode, bytes) = (made.attr.inode, pattern(3, 5000));
    made.file.unwrap().write(0, bytes.clone()).await.unwrap();

    let asked = cluster.namenode.asked.load(Ordering::SeqCst);
    let file = dfs.open(&ROOT, inode, OpenMode::READ_WRITE).await.unwrap();
    assert!(file.read(0, 9999).await.unwrap() == bytes && file.read(4000, 500).await.unwrap() == bytes[4000..4500]);
    let attr = dfs.lookup(&ROOT, directory, &name("file")).await.unwrap();
    assert_eq!(attr.size_bytes, 5000);
    assert!(dfs.lease_attr(&attr, Duration::from_millis(100)) > Duration::ZERO);
    let older = Attr { size_bytes: 4000, ..attr.clone() };
    assert_eq!(dfs.lease_attr(&older, Duration::from_millis(100)), Duration::ZERO, "an answer that was overtaken");
    assert_eq!(cluster.namenode.asked.load(Ordering::SeqCst), asked);

    // The commit changes the ctime, and the kernel has cached the old one.
    drop(stored);
    file.sync().await.unwrap();
    let told = tokio::time::timeout(Duration::from_secs(20), invalidated.recv()).await;
    assert_eq!(told.expect("the kernel is not made to forget"), Some(inode));
    drop(file);
    dfs.shutdown().await.unwrap();
}

/// The options of a mount with write-behind.
fn behind() -> Options {
    Options { cache_metadata: true, write_behind: true, ..Options::default() }
}

/// Creates a delegated directory that root owns, and an unopened file in it.
async fn delegated_file(dfs: &Dfs, mode: u16) -> InodeId {
    let options = MakeOptions::default();
    let made = dfs.make(&ROOT, InodeId::ROOT, &name("own"), NewNode::Directory, 0o755, options).await.unwrap();
    let options = MakeOptions::default();
    dfs.make(&ROOT, made.attr.inode, &name("file"), NewNode::File, mode, options).await.unwrap().attr.inode
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_leased_for_longer_is_not_moved_out_before_that_is_over() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    dfs.set_invalidator(Box::new(|_| true));
    delegated_file(&dfs, 0o644).await;
    let directory = dfs.lookup(&ROOT, InodeId::ROOT, &name("own")).await.unwrap().inode;
    let attr = dfs.lookup(&ROOT, directory, &name("file")).await.unwrap();
    let lease = |_| (Instant::now(), dfs.lease_name(directory, &name("file"), &attr, Duration::from_millis(100)));
    let (leased, term) = (0..10_000).map(lease).max_by_key(|(_, term)| *term).unwrap();
    assert_eq!(term, Duration::from_millis(500));
    dfs.rename(&ROOT, directory, &name("file"), InodeId::ROOT, &name("out"), RenameMode::Replace).await.unwrap();
    assert!(leased.elapsed() >= term, "the kernel still believes it");
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_removed_or_renamed_while_the_kernel_believes_the_names_in_it() {
    const LONG: Duration = Duration::from_secs(3600);
    let cluster = Cluster::start_with_lease(3, LONG).await;
    let dfs = cluster.client_with(behind()).await;
    dfs.set_invalidator(Box::new(|_| true));
    delegated_file(&dfs, 0o644).await;
    let directory = dfs.lookup(&ROOT, InodeId::ROOT, &name("own")).await.unwrap().inode;
    let attr = dfs.lookup(&ROOT, directory, &name("file")).await.unwrap();
    assert!(dfs.lease_name(directory, &name("file"), &attr, LONG) > LONG / 2);
    let gone = async {
        let (top, mode) = (InodeId::ROOT, RenameMode::Replace);
        dfs.unlink(&ROOT, directory, &name("file")).await.unwrap();
        dfs.rename(&ROOT, top, &name("own"), top, &name("renamed"), mode).await.unwrap();
        dfs.rmdir(&ROOT, top, &name("renamed")).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(20), gone).await.expect("it waits until the names are over");
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_leader_is_asked_again_before_the_name_of_a_delegated_directory_is_forgotten() {
    const LONG: Duration = Duration::from_secs(3600);
    let cluster = Cluster::start_with_lease(3, LONG).await;
    let _told_of_changes = cluster.namenode.recalls();
    cluster.namenode.believed_ms.store(600_000, Ordering::SeqCst);
    let dfs = cluster.client_with(behind()).await;
    dfs.set_invalidator(Box::new(|_| true));
    delegated_file(&dfs, 0o644).await;
    let (top, own) = (InodeId::ROOT, name("own"));
    let asked = || cluster.namenode.asked.load(Ordering::SeqCst);
    let asked_again = async {
        // Repeat the look-up until the cache answers it.
        let mut before = asked();
        while dfs.lookup(&ROOT, top, &own).await.is_ok() && asked() != before {
            before = asked();
        }
        // Act like a kernel that wants a longer TTL than the client's cache lease allows.
        while asked() == before {
            let attr = dfs.lookup(&ROOT, top, &own).await.unwrap();
            dfs.lease_name(top, &own, &attr, LONG);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), asked_again).await.expect("only this client was asked");
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn files_that_a_user_may_not_open_are_not_in_the_way_of_those_opened_ahead() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(3600)).await;
    let _told_of_changes = cluster.namenode.recalls();
    cluster.namenode.believed_ms.store(600_000, Ordering::SeqCst);
    let dfs = cluster.client_with(Options { cache_metadata: true, ..Options::default() }).await;
    let user = Caller { uid: 1000, gid: 1000, ..ROOT };
    let mut files = Vec::new();
    for number in 0..200 {
        let (file, mode) = (name(&format!("{number}")), if number % 2 == 0 { 0o644 } else { 0o600 });
        dfs.make(&ROOT, InodeId::ROOT, &file, NewNode::File, mode, MakeOptions::default()).await.unwrap();
        files.push(dfs.lookup(&user, InodeId::ROOT, &file).await.unwrap().inode);
    }
    for inode in files.iter().step_by(2) {
        drop(dfs.open(&user, *inode, OpenMode::READ).await.unwrap());
    }
    dfs.shutdown().await.unwrap();
    let asked = cluster.namenode.opened_ahead.lock();
    let was_ahead = |n: usize| asked[..n].iter().any(|(_, others, _)| others.contains(&asked[n].0));
    assert!((0..asked.len()).any(was_ahead), "nobody asked before those opened ahead were used up: {asked:?}");
    assert!(asked.iter().all(|(_, _, refused)| !refused), "{asked:?}");
}

/// Waits until the directory is no longer delegated.
async fn shared(cluster: &Cluster, directory: InodeId) {
    let shared = async {
        while cluster.namenode.is_delegated(directory) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), shared).await.expect("the directory stays private");
}

#[tokio::test(start_paused = true)]
async fn directories_about_which_the_namenode_decides_are_everybodys_soon() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let (top, file) = (InodeId::ROOT, name("file"));
    delegated_file(&dfs, 0o644).await;
    let given_up = dfs.lookup(&ROOT, top, &name("own")).await.unwrap().inode;
    dfs.rename(&ROOT, given_up, &file, top, &file, RenameMode::Replace).await.unwrap();

    // An ACL that gives all users all permissions: its version, and then the tag, the permissions and the undefined ID
    // of each entry.
    let entries = [1u16, 4, 32].iter().flat_map(|tag| [&tag.to_le_bytes()[..], &[7, 0], &[255; 4]].concat());
    let value = XattrValue::new([2, 0, 0, 0].into_iter().chain(entries).collect::<Vec<u8>>()).unwrap();
    let attribute = XattrName::new("system.posix_acl_default").unwrap();
    dfs.set_xattr(&ROOT, top, &attribute, value, XattrMode::Set).await.unwrap();
    let options = MakeOptions::default();
    let made = dfs.make(&ROOT, top, &name("with an ACL"), NewNode::Directory, 0o755, options).await.unwrap();

    shared(&cluster, given_up).await;
    shared(&cluster, made.attr.inode).await;
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_is_not_shared_yet_can_be_asked_for_after_changes_of_leaders() {
    let cluster = Cluster::start(3).await;
    let mut recall = cluster.namenode.recalls();
    let (hard, op_deadline) = (true, Duration::from_millis(500));
    let dfs = cluster.client_with(Options { hard, op_deadline, ..behind() }).await;
    let (top, inode) = (InodeId::ROOT, delegated_file(&dfs, 0o644).await);
    let directory = dfs.lookup(&ROOT, top, &name("own")).await.unwrap().inode;
    dfs.make(&ROOT, directory, &name("other"), NewNode::File, 0o644, MakeOptions::default()).await.unwrap();
    // While the directory has unstored data, the client returns its delegation only after a recall.
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = true);
    dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().write(0, pattern(3, 5000)).await.unwrap();
    dfs.rename(&ROOT, directory, &name("other"), top, &name("other"), RenameMode::Replace).await.unwrap();
    for _ in 0..2 {
        // Dropping the old sender ends the stream.
        recall = cluster.namenode.recalls();
        let watched = async {
            while !cluster.namenode.has_cache_stream() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), watched).await.expect("the client does not ask to be told");
    }
    assert!(cluster.namenode.is_delegated(directory));
    recall.send(directory).unwrap();
    shared(&cluster, directory).await;
    cluster.datanodes.iter().for_each(|node| *node.faults.lock() = Faults::default());
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_open_in_a_directory_that_is_given_up_is_known_to_be_open() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let open = dfs.open(&ROOT, delegated_file(&dfs, 0o644).await, OpenMode::READ).await.unwrap();
    let (top, directory) = (InodeId::ROOT, dfs.lookup(&ROOT, InodeId::ROOT, &name("own")).await.unwrap().inode);
    dfs.make(&ROOT, directory, &name("other"), NewNode::File, 0o644, MakeOptions::default()).await.unwrap();
    dfs.rename(&ROOT, directory, &name("other"), top, &name("other"), RenameMode::Replace).await.unwrap();
    // If another client removes the name now, the file stays for this client.
    assert_eq!(*cluster.namenode.announced.lock(), [open.inode()]);
    drop(open);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_ever_for_a_mount_that_does() {
    let cluster = Cluster::start(3).await;
    let recall = cluster.namenode.recalls();
    let (hard, op_deadline) = (true, Duration::from_millis(500));
    let dfs = cluster.client_with(Options { hard, op_deadline, ..behind() }).await;
    let inode = delegated_file(&dfs, 0o644).await;
    let directory = dfs.lookup(&ROOT, InodeId::ROOT, &name("own")).await.unwrap().inode;
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = true);
    let bytes = pattern(3, 5000);
    dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().write(0, bytes.clone()).await.unwrap();
    recall.send(directory).unwrap();
    shared(&cluster, directory).await;

    // No data is lost.
    cluster.datanodes.iter().for_each(|node| *node.faults.lock() = Faults::default());
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/file").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_reader_in_a_delegated_directory_does_not_depend_on_one_who_came_before() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let inode = delegated_file(&dfs, 0o604).await;
    let stored = cluster.namenode.commits.write().await;
    let bytes = pattern(3, 5000);
    dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().write(0, bytes.clone()).await.unwrap();
    let [before, after] = [(1000, 1000), (1001, 50)].map(|(uid, gid)| Caller { uid, gid, ..ROOT });
    let file = dfs.open(&before, inode, OpenMode::READ).await.unwrap();
    assert!(file.read(0, 9999).await.unwrap() == bytes);
    drop(file);
    let set = SetAttr { mode: Some(0o640), gid: Some(50), ..SetAttr::default() };
    dfs.setattr(&ROOT, inode, set, None).await.unwrap();
    assert!(dfs.open(&before, inode, OpenMode::READ).await.is_err_and(|error| error.kind == ErrorKind::AccessDenied));

    let file = dfs.open(&after, inode, OpenMode::READ).await.unwrap();
    drop(stored);
    dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().sync().await.unwrap();
    assert!(file.read(0, 9999).await.unwrap() == bytes);
    drop(file);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_was_written_into_a_delegated_directory_is_stored_although_its_writer_may_write_no_longer() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let inode = delegated_file(&dfs, 0o602).await;
    let stored = cluster.namenode.commits.write().await;
    let (writer, bytes) = (Caller { uid: 1000, gid: 1000, ..ROOT }, pattern(3, 5000));
    dfs.open(&writer, inode, OpenMode::WRITE).await.unwrap().write(0, bytes.clone()).await.unwrap();
    dfs.setattr(&ROOT, inode, SetAttr { mode: Some(0o600), ..SetAttr::default() }, None).await.unwrap();
    drop(stored);
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/file").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn an_open_that_could_not_be_proven_does_not_count_for_the_next_one() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let inode = delegated_file(&dfs, 0o606).await;
    let (writer, bytes) = (Caller { uid: 1000, gid: 1000, ..ROOT }, pattern(3, 5000));
    let set_mode = async |mode| {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        dfs.setattr(&ROOT, inode, set, None).await.unwrap();
    };
    // The leader learns of this open only after the writer has closed the file and lost its write permission.
    drop(dfs.open(&writer, inode, OpenMode::WRITE).await.unwrap());
    set_mode(0o600).await;
    let file = dfs.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    set_mode(0o606).await;
    dfs.sync_names().await.unwrap();

    let stored = cluster.namenode.commits.write().await;
    dfs.open(&writer, inode, OpenMode::WRITE).await.unwrap().write(0, bytes.clone()).await.unwrap();
    set_mode(0o600).await;
    drop((stored, file));
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/file").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_replaced_is_there_for_whoever_had_just_looked_it_up() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let mut inode = delegated_file(&dfs, 0o644).await;
    let own = dfs.resolve(&ROOT, "/own").await.unwrap().inode;
    let bytes = pattern(3, 5000);
    loop {
        let begun = Instant::now();
        let writer = dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
        writer.write(0, bytes.clone()).await.unwrap();
        let options = MakeOptions::default();
        let new = dfs.make(&ROOT, own, &name("new"), NewNode::File, 0o644, options).await.unwrap().attr.inode;
        dfs.rename(&ROOT, own, &name("new"), own, &name("file"), RenameMode::Replace).await.unwrap();
        // The kernel releases a descriptor some time after `close`.
        drop(writer);
        dfs.sync_names().await.unwrap();
        let read = async { dfs.open(&ROOT, inode, OpenMode::READ).await?.read(0, 9999).await }.await;
        // The client keeps the file for a second, and a busy machine may take that long for these steps.
        if begun.elapsed() < Duration::from_secs(1) {
            assert!(read.unwrap() == bytes);
            break;
        }
        inode = new;
    }
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_delegated_directory_outlast_namenodes_that_do_not_answer() {
    let cluster = Cluster::start(3).await;
    let deadline = Duration::from_millis(200);
    let dfs = cluster.client_with(Options { op_deadline: deadline, ..behind() }).await;
    let inode = delegated_file(&dfs, 0o644).await;
    dfs.sync_names().await.unwrap();
    let file = dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
    // This file allocates the chunk, so that only the grant is missing.
    let other = create(&dfs, "other").await;
    other.write(0, pattern(1, 5000)).await.unwrap();
    other.sync().await.unwrap();

    let bytes = pattern(3, 5000);
    cluster.namenode.group.lock().leader = 99;
    file.write(0, bytes.clone()).await.unwrap();
    assert!(file.sync().await.is_err());
    tokio::time::sleep(4 * deadline).await;
    cluster.namenode.group.lock().leader = 1;
    let stored = async { while file.sync().await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(20), stored).await.expect("it is not tried again");
    drop((file, other));
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/file").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_what_is_not_stored_yet_is_told() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { atime: true, ..behind() }).await;
    let inode = delegated_file(&dfs, 0o644).await;
    let file = dfs.open(&ROOT, inode, OpenMode::READ_WRITE).await.unwrap();
    file.write(0, pattern(3, 5000)).await.unwrap();
    tokio::time::advance(Duration::from_millis(1)).await;
    file.read(0, 5000).await.unwrap();
    drop(file);
    dfs.shutdown().await.unwrap();
    let other = cluster.client().await;
    let attr = other.resolve(&ROOT, "/own/file").await.unwrap();
    assert!(attr.atime > attr.mtime, "{attr:?}");
    other.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cut_that_is_refused_drops_no_bytes_that_are_not_stored_yet() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    let stored = cluster.namenode.commits.write().await;
    let (stranger, bytes) = (Caller { uid: 1000, gid: 1000, ..ROOT }, pattern(3, 5000));
    file.write(0, bytes.clone()).await.unwrap();
    let set = SetAttr { size_bytes: Some(0), ..SetAttr::default() };
    let cut = dfs.setattr(&stranger, file.inode(), set, None).await;
    assert_eq!(cut.map_err(|error| error.kind), Err(ErrorKind::AccessDenied));
    drop(stored);
    file.close().await.unwrap();
    assert!(read_elsewhere(&cluster, "/file").await == bytes);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_large_file_survives_in_chunks_and_comes_back_whole() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "large").await;
    let bytes = pattern(2, (70 << 20) + 12345);
    for start in (0..bytes.len()).step_by(128 << 10) {
        file.write(start as u64, bytes.slice(start..bytes.len().min(start + (128 << 10)))).await.unwrap();
    }
    file.sync().await.unwrap();
    let mut back = Vec::new();
    while let Some(part) = Some(file.read(back.len() as u64, 300_000).await.unwrap()).filter(|part| !part.is_empty()) {
        back.extend_from_slice(&part);
    }
    assert!(back == bytes);
    assert!(read_elsewhere(&cluster, "/large").await == bytes);
    let chunks = cluster.datanodes[0].holds().len();
    assert!(chunks >= 2, "{chunks} chunks");
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn overwrites_holes_and_truncation_read_like_a_local_file() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "patched").await;
    let mut model = vec![0u8; 0];
    let mut state = 7u64;
    for round in 0..120u64 {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let offset = (state >> 33) % 300_000;
        let len = 1 + (state >> 20) as usize % 40_000;
        let bytes = pattern(round, len);
        let end = offset as usize + len;
        model.resize(model.len().max(end), 0);
        model[offset as usize..end].copy_from_slice(&bytes);
        file.write(offset, bytes).await.unwrap();
        match round % 20 {
            5 => file.flush().await.unwrap(),
            11 => {
                let size = model.len() * 2 / 3;
                model.truncate(size);
                assert_eq!(file.set_size(size as u64).await.unwrap().size_bytes, size as u64);
            }
            17 => {
                model.resize(model.len() + 5000, 0);
                file.set_size(model.len() as u64).await.unwrap();
            }
            _ => {}
        }
        let at = (state >> 40) as usize % model.len();
        let read = file.read(at as u64, 60_000).await.unwrap();
        assert!(read == model[at..model.len().min(at + 60_000)], "round {round}");
    }
    file.close().await.unwrap();
    assert!(read_elsewhere(&cluster, "/patched").await == model);
}

#[tokio::test(start_paused = true)]
async fn a_datanode_that_fails_in_the_middle_of_a_stream_is_replaced_unseen() {
    let cluster = Cluster::start(4).await;
    let dfs = cluster.client().await;
    cluster.datanodes[0].faults.lock().fail_append_at = Some(3 << 20);
    let file = create(&dfs, "stream").await;
    let bytes = pattern(3, 20 << 20);
    file.write(0, bytes.clone()).await.unwrap();
    file.close().await.unwrap();
    assert!(read_elsewhere(&cluster, "/stream").await == bytes);
    assert!(!cluster.datanodes[3].holds().is_empty(), "the fourth node has stepped in");
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_chain_that_fails_before_its_sync_are_sent_again() {
    let cluster = Cluster::start(4).await;
    let dfs = cluster.client().await;
    let file = create_as(&dfs, "synced", OpenMode::WRITE).await;
    let bytes = pattern(5, 8 << 20);
    file.write(0, bytes.slice(..4 << 20)).await.unwrap();
    file.flush().await.unwrap();
    cluster.datanodes[0].faults.lock().fail_append_at = Some(5 << 20);
    file.write(4 << 20, bytes.slice(4 << 20..)).await.unwrap();
    file.sync().await.unwrap();
    assert!(cluster.namenode.extents(file.inode()).iter().all(|extent| cluster.is_synced(extent)));
    assert!(read_elsewhere(&cluster, "/synced").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn files_that_are_stored_together_lie_in_the_order_in_which_they_were_made() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let mut files = Vec::new();
    for i in 0..40 {
        files.push(create(&dfs, &format!("f{i}")).await);
    }
    for file in files.iter().rev() {
        file.write(0, pattern(1, 4096)).await.unwrap();
    }
    let inodes: Vec<_> = files.iter().map(File::inode).collect();
    drop(files);
    dfs.shutdown().await.unwrap();
    let places: Vec<_> = inodes.iter().flat_map(|inode| cluster.namenode.extents(*inode)).collect();
    assert_eq!(places.len(), 40);
    assert!(places.is_sorted_by_key(|extent| (extent.chunk, extent.chunk_offset)), "{places:?}");
}

#[tokio::test(start_paused = true)]
async fn small_files_outlive_a_failing_fan_out() {
    let cluster = Cluster::start(4).await;
    let dfs = cluster.client().await;
    let mut files = Vec::new();
    for i in 0..200u64 {
        if i == 50 {
            *cluster.datanodes[1].faults.lock() = Faults { refuse_appends: true, ..Faults::default() };
        }
        let text = format!("f{i}");
        let file = create(&dfs, &text).await;
        file.write(0, pattern(i, 100 + i as usize * 7)).await.unwrap();
        files.push((text, file));
    }
    // One commit is in flight while the other files are stored, some of them with only two replicas.
    let held = cluster.namenode.commits.write().await;
    let release = async {
        let all: usize = (0..200).map(|i| 100 + i * 7).sum();
        while cluster.stored_bytes() < 2 * all {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        drop(held);
    };
    let flushing = futures::future::join_all(files.iter().map(|(_, file)| file.flush()));
    for flushed in futures::future::join(flushing, release).await.0 {
        flushed.unwrap();
    }
    let other = cluster.client().await;
    for (i, (text, _)) in files.iter().enumerate() {
        let bytes = other.read_file(&ROOT, format!("/{text}")).await.unwrap();
        assert!(bytes == pattern(i as u64, 100 + i * 7), "{text}");
    }
    let commits = cluster.namenode.done.lock()["commit"];
    assert!(commits < 100, "{commits} commits for 200 files: they are not grouped");
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_fan_out_finishes_what_it_was_given_and_the_chunk_is_sealed_on_it() {
    let cluster = Cluster::start(4).await;
    let dfs = cluster.client().await;
    let first = create(&dfs, "first").await;
    first.write(0, pattern(1, 1000)).await.unwrap();
    first.flush().await.unwrap();
    let chunk = cluster.namenode.extents(first.inode())[0].chunk;
    let failing = cluster.datanodes.iter().find(|node| node.holds().contains(&chunk)).unwrap();
    failing.faults.lock().fail_append_at = Some(1001);
    let second = create(&dfs, "second").await;
    second.write(0, pattern(2, 100_000)).await.unwrap();
    second.sync().await.unwrap();
    let extents = cluster.namenode.extents(second.inode());
    assert!(extents.iter().all(|extent| extent.chunk == chunk), "something was sent again: {extents:?}");
    assert!(extents.iter().all(|extent| cluster.is_synced(extent)));
    let sealed = async {
        loop {
            let (epoch, replicas) = cluster.namenode.chunk(second.inode(), chunk);
            if epoch > Epoch::FIRST {
                return replicas;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let replicas = tokio::time::timeout(std::time::Duration::from_secs(20), sealed).await.expect("it is sealed");
    assert!(replicas.len() == 2 && !replicas.contains(&failing.id), "{replicas:?}");
    assert!(read_elsewhere(&cluster, "/second").await == pattern(2, 100_000));
}

#[tokio::test(start_paused = true)]
async fn with_two_of_three_datanodes_gone_a_flush_waits_and_then_fails() {
    let cluster = Cluster::start(3).await;
    let options = Options { op_deadline: std::time::Duration::from_millis(1500), ..Options::default() };
    let dfs = cluster.client_with(options).await;
    for node in &cluster.datanodes[1..] {
        node.faults.lock().refuse_appends = true;
    }
    let file = create(&dfs, "doomed").await;
    file.write(0, pattern(1, 1000)).await.unwrap();
    assert_eq!(file.flush().await.unwrap_err().kind, ErrorKind::Timeout);
    // The bytes are still there for a second try.
    for node in &cluster.datanodes {
        *node.faults.lock() = Faults::default();
    }
    file.flush().await.unwrap();
    assert!(read_elsewhere(&cluster, "/doomed").await == pattern(1, 1000));
}

/// Waits until the namenode has refused `enough` mutations. Returns the number and the `acked_below` value of each.
async fn put_off(cluster: &Cluster, enough: impl Fn(&[(u64, u64)]) -> bool) -> Vec<(u64, u64)> {
    let waiting = async {
        loop {
            let seen = cluster.namenode.put_off.lock().clone();
            if enough(&seen) {
                return seen;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("it is not asked for as it should be")
}

#[tokio::test(start_paused = true)]
async fn while_a_mount_waits_for_datanodes_its_other_requests_are_acknowledged() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { hard: true, ..Options::default() }).await;
    let file = create(&dfs, "file").await;
    *cluster.namenode.unavailable.lock() = Some("allocate");
    file.write(0, pattern(1, 1000)).await.unwrap();
    let flush = tokio::spawn({
        let file = file.clone();
        async move { file.flush().await }
    });
    let seen = put_off(&cluster, |seen| seen.last().is_some_and(|last| last.1 > seen[0].0)).await;
    assert!(seen.iter().all(|(number, acked_below)| acked_below <= number));
    *cluster.namenode.unavailable.lock() = None;
    flush.await.unwrap().unwrap();
    drop(file);
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/file").await == pattern(1, 1000));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_put_off_says_anew_which_others_have_been_answered() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { hard: true, ..Options::default() }).await;
    let file = create(&dfs, "file").await;
    let held = cluster.namenode.commits.write().await;
    file.write(0, pattern(1, 1000)).await.unwrap();
    let flush = tokio::spawn({
        let file = file.clone();
        async move { file.flush().await }
    });
    while cluster.namenode.commits_waiting.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    *cluster.namenode.unavailable.lock() = Some("make");
    let make = tokio::spawn({
        let dfs = dfs.clone();
        async move { create(&dfs, "other").await }
    });
    let before = put_off(&cluster, |seen| !seen.is_empty()).await[0];
    assert!(before.1 < before.0, "the commit is not answered yet");
    drop(held);
    flush.await.unwrap().unwrap();
    put_off(&cluster, |seen| seen.last() == Some(&(before.0, before.0))).await;
    *cluster.namenode.unavailable.lock() = None;
    drop((file, make.await.unwrap()));
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bytes_that_a_failed_cut_has_dropped_are_told_by_the_next_sync() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { op_deadline: Duration::from_millis(500), ..Options::default() }).await;
    let file = create(&dfs, "file").await;
    let held = cluster.namenode.commits.write().await;
    file.write(0, pattern(1, 5000)).await.unwrap();
    assert_eq!(file.set_size(1000).await.map_err(|error| error.kind), Err(ErrorKind::Timeout));
    drop(held);
    let synced = async {
        // Wait until the cluster answers within the deadline again.
        while cluster.namenode.attr(file.inode()).size_bytes == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        file.sync().await
    };
    let synced = tokio::time::timeout(Duration::from_secs(20), synced).await.expect("the rest is not stored");
    assert!(synced.is_err(), "nobody is told that {} bytes are left of 5000", file.attr().size_bytes);
    file.sync().await.unwrap();
    assert!(file.read(0, 9999).await.unwrap() == pattern(1, 5000)[..1000]);
    file.close().await.unwrap();
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_read_ends_where_the_file_does_that_another_client_has_cut() {
    let cluster = Cluster::start(3).await;
    let (writer, reader) = (cluster.client().await, cluster.client().await);
    let file = create(&writer, "file").await;
    file.write(0, pattern(1, 5000)).await.unwrap();
    file.flush().await.unwrap();
    let seen = reader.open(&ROOT, file.inode(), OpenMode::READ).await.unwrap();
    for (len, cut_to) in [(6000, 0), (7000, 10), (8000, 5000)] {
        file.write(0, pattern(len, len as usize)).await.unwrap();
        file.flush().await.unwrap();
        // From here on the reader knows the file's size, but not where its data is.
        assert_eq!(reader.getattr(&ROOT, file.inode()).await.unwrap().size_bytes, len);
        file.set_size(cut_to).await.unwrap();
        let read = seen.read(0, 9999).await.unwrap();
        assert!(read == pattern(len, len as usize)[..cut_to as usize], "{} bytes of {cut_to}", read.len());
    }
    drop((file, seen));
    writer.shutdown().await.unwrap();
    reader.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flush_may_take_longer_than_the_deadline_as_long_as_bytes_move() {
    let cluster = Cluster::start(3).await;
    let deadline = std::time::Duration::from_millis(1000);
    let dfs = cluster.client_with(Options { op_deadline: deadline, ..Options::default() }).await;
    // Each piece that is sent and acknowledged as a unit takes half of the deadline.
    let takes = deadline / 128;
    cluster.datanodes.iter().for_each(|node| node.faults.lock().append_takes = takes);
    let bytes = pattern(9, 96 * (64 << 10));
    for sync in [false, true] {
        let name = if sync { "synced" } else { "flushed" };
        let file = create(&dfs, name).await;
        file.write(0, bytes.clone()).await.unwrap();
        let begun = Instant::now();
        if sync {
            file.sync().await.unwrap()
        } else {
            file.flush().await.unwrap()
        }
        assert!(begun.elapsed() > 2 * deadline, "{:?}", begun.elapsed());
        assert!(read_elsewhere(&cluster, &format!("/{name}")).await == bytes);
    }
}

/// Otherwise each `fsync` would take an unnecessary round trip.
#[tokio::test(start_paused = true)]
async fn a_sync_is_asked_for_before_its_bytes_are_acknowledged() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    cluster.datanodes.iter().for_each(|node| node.faults.lock().acks_wait_for_sync = true);
    for (name, len) in [("small", 4096), ("large", 3 << 20)] {
        let file = create(&dfs, name).await;
        for round in 0..3 {
            file.write(round * len as u64, pattern(round, len)).await.unwrap();
            tokio::time::timeout(std::time::Duration::from_secs(20), file.sync()).await.expect("it waits").unwrap();
        }
        assert!(cluster.namenode.extents(file.inode()).iter().all(|extent| cluster.is_synced(extent)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_commits_all_that_it_waits_for_at_once() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    // So that the pieces are acknowledged one after the other, long enough apart for a commit of each.
    let takes = std::time::Duration::from_millis(5);
    cluster.datanodes.iter().for_each(|node| node.faults.lock().append_takes = takes);
    let commits = || cluster.namenode.done.lock().get("commit").copied().unwrap_or(0);
    let file = create(&dfs, "file").await;
    file.write(0, pattern(1, 8 << 20)).await.unwrap();
    file.flush().await.unwrap();
    assert_eq!(commits(), 1, "of eight pieces");
    assert!(read_elsewhere(&cluster, "/file").await == pattern(1, 8 << 20));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_is_passed_over_and_reported() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let bytes = pattern(4, 5000);
    dfs.write_file(&ROOT, "/file", bytes.clone()).await.unwrap();
    for node in &cluster.datanodes[..2] {
        node.faults.lock().corrupt_reads = true;
    }
    // Each client picks its first replica at random, so some of forty begin with a damaged one.
    for _ in 0..40 {
        let other = cluster.client().await;
        assert!(other.read_file(&ROOT, "/file").await.unwrap() == bytes);
        other.shutdown().await.unwrap();
    }
    let reports = cluster.namenode.reports.lock().clone();
    assert!(!reports.is_empty() && reports.iter().all(|(_, node)| *node != cluster.datanodes[2].id), "{reports:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_bytes_are_an_error_and_never_zeros() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    dfs.write_file(&ROOT, "/file", pattern(4, 5000)).await.unwrap();
    for node in &cluster.datanodes {
        node.faults.lock().corrupt_reads = true;
    }
    let options = Options { op_deadline: std::time::Duration::from_millis(500), ..Options::default() };
    let other = cluster.client_with(options).await;
    assert_eq!(other.read_file(&ROOT, "/file").await.unwrap_err().kind, ErrorKind::Corrupt);
}

/// The number of reads that all datanodes together have received.
fn reads(cluster: &Cluster) -> usize {
    cluster.datanodes.iter().map(|node| node.reads.lock().len()).sum()
}

#[tokio::test(start_paused = true)]
async fn bytes_that_every_replica_has_damaged_are_given_up_after_few_rounds() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    dfs.write_file(&ROOT, "/file", pattern(4, 5000)).await.unwrap();
    for node in &cluster.datanodes {
        node.faults.lock().corrupt_reads = true;
    }
    // The deadline of half a minute would allow about forty rounds.
    let other = cluster.client().await;
    assert_eq!(other.read_file(&ROOT, "/file").await.unwrap_err().kind, ErrorKind::Corrupt);
    assert!((6..=9).contains(&reads(&cluster)), "{} reads", reads(&cluster));
    assert!(!cluster.namenode.reports.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn small_reads_here_and_there_fetch_no_more_than_they_want_and_nothing_twice() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let bytes = pattern(4, 16 << 20);
    let inode = dfs.write_file(&ROOT, "/file", bytes.clone()).await.unwrap().inode;
    let file = cluster.client().await.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    let (small, mib) = (4096, 1 << 20);
    // Read sequentially, so that the second block is prefetched. Then read elsewhere, and return to that block.
    let sequence = [(0, mib / 4), (mib / 4, mib / 4)];
    let scattered = [(12 * mib, small), (12 * mib + small, small), (mib, small), (mib + small, small)];
    for (at, len) in sequence.into_iter().chain(scattered) {
        assert!(file.read(at as u64, len).await.unwrap() == bytes[at..at + len]);
    }
    // A hedged read asks another datanode for the same range.
    let asked: BTreeSet<_> = cluster.datanodes.iter().flat_map(|node| node.reads.lock().clone()).collect();
    let asked: Vec<_> = asked.into_iter().map(|(_, at, len)| (at as usize, len as usize)).collect();
    assert_eq!(asked, [sequence[0], (0, mib), (mib, mib), scattered[0], scattered[1]]);
}

#[tokio::test(start_paused = true)]
async fn small_files_in_order_are_prefetched_and_damage_to_one_fails_no_other() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let (files, len) = (120, 5000);
    for number in 0..files {
        dfs.write_file(&ROOT, &format!("/{number}"), pattern(number, len)).await.unwrap();
    }
    let unreadable = async || {
        let (other, mut unreadable) = (cluster.client().await, Vec::new());
        for number in 0..files {
            match other.read_file(&ROOT, &format!("/{number}")).await {
                Ok(bytes) => assert!(bytes == pattern(number, len), "{number}"),
                Err(error) => unreadable.push((number, error.kind)),
            }
        }
        unreadable
    };
    assert_eq!(unreadable().await, []);
    // A hedged read asks another datanode for the same range.
    let asked: BTreeSet<_> = cluster.datanodes.iter().flat_map(|node| node.reads.lock().clone()).collect();
    assert!(asked.len() < 40, "{asked:?}");

    cluster.datanodes.iter().for_each(|node| node.faults.lock().corrupt_at = vec![70 * len as u32]);
    assert_eq!(unreadable().await, [(70, ErrorKind::Corrupt)]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_prefetch_leaves_time_to_read_the_file_itself() {
    let cluster = Cluster::start(3).await;
    let (dfs, len) = (cluster.client().await, 5000);
    for number in 0..50 {
        dfs.write_file(&ROOT, &format!("/{number}"), pattern(number, len)).await.unwrap();
    }
    cluster.datanodes.iter().for_each(|node| node.faults.lock().read_byte_takes = Duration::from_micros(25));
    // The deadline is forty times what one file takes, and too short for all of them.
    let other = cluster.client_with(Options { op_deadline: Duration::from_secs(5), ..Options::default() }).await;
    for number in 0..4 {
        assert!(other.read_file(&ROOT, &format!("/{number}")).await.unwrap() == pattern(number, len));
    }
    let asked = cluster.datanodes.iter().flat_map(|node| node.reads.lock().clone());
    assert_eq!(asked.map(|(_, _, len)| len as usize).max(), Some(50 * len), "the other files were not requested");
}

#[tokio::test(start_paused = true)]
async fn what_lies_in_front_of_damage_and_behind_it_can_be_read() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let bytes = pattern(4, 400_000);
    let inode = dfs.write_file(&ROOT, "/file", bytes.clone()).await.unwrap().inode;
    let frame = 65_536;
    // Each replica is damaged in a different frame, so together they have all the data.
    for (number, node) in cluster.datanodes.iter().enumerate() {
        node.faults.lock().corrupt_at = vec![frame * number as u32, frame * (number as u32 + 1)];
    }
    let other = cluster.client().await;
    assert!(other.read_file(&ROOT, "/file").await.unwrap() == bytes);
    for node in &cluster.datanodes {
        node.faults.lock().corrupt_at = vec![2 * frame];
    }
    let file = other.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    assert_eq!(file.read(1000, 390_000).await.unwrap_err().kind, ErrorKind::Corrupt);
    assert!(file.read_front(1000, 390_000).await.unwrap() == bytes[1000..131_072]);
    assert_eq!(file.read_front(131_072, 10).await.unwrap_err().kind, ErrorKind::Corrupt);
    assert!(file.read(196_608, 200_000).await.unwrap() == bytes[196_608..396_608]);
    // Read sequentially, as a program that copies the file does, so that blocks are prefetched.
    let mut good = 0;
    for at in (0..400_000).step_by(10_000) {
        match file.read_front(at, 10_000).await {
            Ok(part) => {
                assert!(part == bytes[at as usize..at as usize + part.len()]);
                good += part.len();
            }
            Err(error) => assert_eq!(error.kind, ErrorKind::Corrupt),
        }
    }
    assert!(good > 400_000 - 90_000, "{good}");
}

#[tokio::test(start_paused = true)]
async fn behind_a_chunks_lost_end_is_an_error_without_asking_and_nobodys_replica_is_blamed() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let bytes = pattern(4, 200_000);
    let inode = dfs.write_file(&ROOT, "/file", bytes.clone()).await.unwrap().inode;
    dfs.shutdown().await.unwrap();
    let knows = cluster.client().await;
    assert!(knows.read_file(&ROOT, "/file").await.unwrap() == bytes);
    let extents = cluster.namenode.extents(inode);
    assert_eq!((extents.len(), extents[0].chunk_offset), (1, 0));
    cluster.lose_end(inode, extents[0].chunk, 65_536);

    let new = cluster.client().await;
    for client in [&knows, &new] {
        let file = client.open(&ROOT, inode, OpenMode::READ).await.unwrap();
        assert!(file.read_front(100, 199_000).await.unwrap() == bytes[100..65_536]);
        let asked = reads(&cluster);
        for (at, len) in [(65_536, 1), (100_000, 50_000), (199_999, 1)] {
            // Use a new handle, because a sequential one would prefetch from before the chunk's end.
            let file = client.open(&ROOT, inode, OpenMode::READ).await.unwrap();
            let error = file.read_front(at, len).await.unwrap_err();
            assert_eq!(error.kind, ErrorKind::Corrupt);
            assert!(error.message.contains(&format!("bytes {at} to {} of the file are lost", at + len as u64)));
        }
        assert_eq!(reads(&cluster), asked);
        assert_eq!(file.read(0, 100_000).await.unwrap_err().kind, ErrorKind::Corrupt);
        assert!(file.read(0, 65_536).await.unwrap() == bytes[..65_536]);
    }
    assert!(cluster.namenode.reports.lock().is_empty());
    // What is overwritten can be read again.
    let file = new.open(&ROOT, inode, OpenMode::READ_WRITE).await.unwrap();
    file.write(65_536, pattern(5, 134_464)).await.unwrap();
    file.close().await.unwrap();
    let whole = [&bytes[..65_536], &pattern(5, 134_464)[..]].concat();
    assert!(read_elsewhere(&cluster, "/file").await == whole);
}

#[tokio::test(start_paused = true)]
async fn a_silent_replica_is_hedged() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let bytes = pattern(4, 50_000);
    dfs.write_file(&ROOT, "/file", bytes.clone()).await.unwrap();
    for node in &cluster.datanodes[..2] {
        node.faults.lock().silent_reads = true;
    }
    let other = cluster.client().await;
    assert!(other.read_file(&ROOT, "/file").await.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_does_not_do_a_mutation_twice() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    dfs.ready().await.unwrap();
    for i in 0..5 {
        *cluster.namenode.swallow.lock() = 2;
        let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
        let made = dfs.make(&ROOT, InodeId::ROOT, &name(&format!("d{i}")), NewNode::Directory, 0o755, options).await;
        assert!(made.unwrap().created);
    }
    let file = create_as(&dfs, "log", OpenMode::APPEND).await;
    for i in 0..10u64 {
        *cluster.namenode.swallow.lock() = 1;
        assert_eq!(file.append(pattern(i, 100)).await.unwrap(), i * 100);
    }
    let all: Vec<u8> = (0..10).flat_map(|i| pattern(i, 100)).collect();
    assert!(read_elsewhere(&cluster, "/log").await == all);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_dies_without_a_word_is_left_before_the_attempt_at_it_ends() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    // A session is open, and the leader is known.
    create(&dfs, "before").await;
    {
        let mut group = cluster.namenode.group.lock();
        group.silent = Some(1);
        // The follower still names the dead leader when it is first asked.
        group.elect_when_asked = Some(2);
    }
    let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
    let made = dfs.make(&ROOT, InodeId::ROOT, &name("dir"), NewNode::Directory, 0o755, options).await;
    assert!(made.unwrap().created);
    assert!(*cluster.namenode.held_while_serving.lock() > 0, "the dead leader's silence was waited out");
}

#[tokio::test(start_paused = true)]
async fn appends_of_two_clients_never_overwrite_each_other() {
    let cluster = Cluster::start(3).await;
    let (a, b) = (cluster.client().await, cluster.client().await);
    let inode = create(&a, "log").await.inode();
    let append = |dfs: Dfs, byte: u8| async move {
        let file = dfs.open(&ROOT, inode, OpenMode::APPEND).await.unwrap();
        for _ in 0..25 {
            file.write(0, Bytes::from(vec![byte; 50])).await.unwrap();
        }
    };
    tokio::join!(append(a.clone(), 1), append(b.clone(), 2));
    let bytes = read_elsewhere(&cluster, "/log").await;
    assert_eq!(bytes.len(), 2500);
    for record in bytes.chunks(50) {
        assert!(record.iter().all(|byte| *byte == record[0]));
    }
    assert_eq!(bytes.iter().filter(|byte| **byte == 1).count(), 1250);
}

#[tokio::test(start_paused = true)]
async fn an_open_file_without_a_name_lives_until_it_is_closed() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "old").await;
    file.write(0, pattern(1, 3000)).await.unwrap();
    file.flush().await.unwrap();
    let new = create(&dfs, "new").await;
    dfs.rename(&ROOT, InodeId::ROOT, &name("new"), InodeId::ROOT, &name("old"), RenameMode::Replace).await.unwrap();
    assert!(file.read(0, 3000).await.unwrap() == pattern(1, 3000));
    file.write(3000, pattern(2, 3000)).await.unwrap();
    file.flush().await.unwrap();
    assert!(file.read(3000, 3000).await.unwrap() == pattern(2, 3000));
    let inode = file.inode();
    file.close().await.unwrap();
    drop(new);
    dfs.shutdown().await.unwrap();
    let other = cluster.client().await;
    assert!(other.getattr(&ROOT, inode).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_costs_unsaved_bytes_once_and_clean_files_nothing() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let clean = create(&dfs, "clean").await;
    clean.write(0, pattern(1, 1000)).await.unwrap();
    clean.flush().await.unwrap();
    let dirty = create(&dfs, "dirty").await;
    dirty.write(0, pattern(2, 1000)).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    assert_eq!(dirty.flush().await.unwrap_err().kind, ErrorKind::SessionExpired);
    // Calls fail until a sync has reported the error.
    assert_eq!(dirty.write(0, pattern(3, 1000)).await.unwrap_err().kind, ErrorKind::SessionExpired);
    assert_eq!(dirty.flush().await.unwrap_err().kind, ErrorKind::SessionExpired);
    assert_eq!(dirty.sync().await.unwrap_err().kind, ErrorKind::SessionExpired);
    dirty.write(0, pattern(3, 1000)).await.unwrap();
    dirty.flush().await.unwrap();
    assert!(clean.read(0, 1000).await.unwrap() == pattern(1, 1000));
    clean.write(1000, pattern(4, 10)).await.unwrap();
    clean.flush().await.unwrap();
    assert!(read_elsewhere(&cluster, "/dirty").await == pattern(3, 1000));
    assert_eq!(read_elsewhere(&cluster, "/clean").await.len(), 1010);
}

#[tokio::test(start_paused = true)]
async fn a_descriptor_keeps_its_access_over_the_end_of_a_session() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let inode = create(&dfs, "own").await.inode();
    let owner = Caller { uid: 1000, gid: 1000, ..ROOT };
    let set = SetAttr { uid: Some(1000), mode: Some(0o600), ..SetAttr::default() };
    dfs.setattr(&ROOT, inode, set, None).await.unwrap();
    let file = dfs.open(&owner, inode, OpenMode::READ_WRITE).await.unwrap();
    dfs.setattr(&owner, inode, SetAttr { mode: Some(0), ..SetAttr::default() }, None).await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    // This request lets the client learn of the expiry.
    dfs.lookup(&ROOT, InodeId::ROOT, &name("own")).await.unwrap();
    file.write(0, pattern(1, 1000)).await.unwrap();
    file.flush().await.unwrap();
    assert!(file.read(0, 1000).await.unwrap() == pattern(1, 1000));
    assert!(dfs.open(&owner, inode, OpenMode::READ).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_time_that_was_set_is_not_undone_by_bytes_written_before() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    file.write(0, pattern(1, 1000)).await.unwrap();
    let then = Timestamp { secs: 1000, nanos: 5 };
    let set = SetAttr { mtime: Some(SetTime::At(then)), ..SetAttr::default() };
    assert_eq!(dfs.setattr(&ROOT, file.inode(), set, Some(&file)).await.unwrap().mtime, then);
    file.close().await.unwrap();
    assert_eq!(dfs.resolve(&ROOT, "/file").await.unwrap().mtime, then);
}

#[tokio::test(start_paused = true)]
async fn a_read_sets_an_old_atime_at_once_here_and_soon_elsewhere() {
    let cluster = Cluster::start(3).await;
    let reader = cluster.client_with(Options { atime: true, ..Options::default() }).await;
    let other = cluster.client().await;
    other.write_file(&ROOT, "/file", pattern(1, 1000)).await.unwrap();
    let old = Timestamp { secs: 1000, nanos: 5 };
    let set = SetAttr { atime: Some(SetTime::At(old)), ..SetAttr::default() };
    let inode = other.resolve(&ROOT, "/file").await.unwrap().inode;
    other.setattr(&ROOT, inode, set.clone(), None).await.unwrap();

    let quiet = OpenMode { no_atime: true, ..OpenMode::READ };
    reader.open(&ROOT, inode, quiet).await.unwrap().read(0, 10).await.unwrap();
    assert_eq!(reader.getattr(&ROOT, inode).await.unwrap().atime, old);
    let file = reader.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    file.read(0, 10).await.unwrap();
    let seen = reader.getattr(&ROOT, inode).await.unwrap();
    assert!(seen.atime > seen.mtime);
    file.read(0, 10).await.unwrap();
    assert_eq!(reader.getattr(&ROOT, inode).await.unwrap().atime, seen.atime, "once a day is enough");
    let told = async {
        while other.getattr(&ROOT, inode).await.unwrap().atime != seen.atime {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), told).await.unwrap();

    // An atime that is set after the read stays, even if the read is reported later.
    file.read(0, 10).await.unwrap();
    reader.setattr(&ROOT, inode, set, None).await.unwrap();
    assert_eq!(reader.getattr(&ROOT, inode).await.unwrap().atime, old);
    reader.shutdown().await.unwrap();
    assert_eq!(other.getattr(&ROOT, inode).await.unwrap().atime, old);
}

#[tokio::test(start_paused = true)]
async fn uncommitted_bytes_count_as_used_space() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    file.write(1000, pattern(1, 500)).await.unwrap();
    assert_eq!(file.attr().mapped_bytes, 500);
    file.flush().await.unwrap();
    assert_eq!(file.attr().mapped_bytes, 500);
    file.write(0, pattern(2, 1500)).await.unwrap();
    assert_eq!(dfs.getattr(&ROOT, file.inode()).await.unwrap().mapped_bytes, 1500);
}

#[tokio::test(start_paused = true)]
async fn writers_wait_for_room_and_go_on() {
    let cluster = Cluster::start(3).await;
    let options = Options { dirty_max_bytes: 4 << 20, ..Options::default() };
    let dfs = cluster.client_with(options).await;
    let bytes = pattern(9, 24 << 20);
    dfs.write_file(&ROOT, "/big", bytes.clone()).await.unwrap();
    let scattered = create(&dfs, "scattered").await;
    for i in 0..400u64 {
        scattered.write(i * 100_000, pattern(i, 20_000)).await.unwrap();
    }
    scattered.close().await.unwrap();
    assert!(read_elsewhere(&cluster, "/big").await == bytes);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn paths_follow_symlinks_and_loops_end() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    dfs.mkdir_all(&ROOT, "/a/b/c", 0o755).await.unwrap();
    dfs.write_file(&ROOT, "/a/b/c/file", pattern(1, 10)).await.unwrap();
    let link = async |path: &str, target: &str| {
        let (parent, name) = dfs.parent_and_name(&ROOT, path).await.unwrap();
        let node = NewNode::Symlink(target.into());
        dfs.make(&ROOT, parent, &name, node, 0o777, MakeOptions::default()).await.unwrap();
    };
    link("/a/short", "b/c").await;
    link("/absolute", "/a/short/../c/file").await;
    link("/loop", "loop").await;
    assert_eq!(dfs.read_file(&ROOT, "/absolute").await.unwrap(), pattern(1, 10));
    assert_eq!(dfs.resolve(&ROOT, "/loop").await.unwrap_err().kind, ErrorKind::TooManySymlinks);
    assert!(dfs.resolve_nofollow(&ROOT, "/loop").await.is_ok());
    assert_eq!(dfs.resolve(&ROOT, "/absolute/").await.unwrap_err().kind, ErrorKind::NotADirectory);
    assert_eq!(dfs.resolve(&ROOT, "/a/none").await.unwrap_err().kind, ErrorKind::NotFound);
    let mut walk = dfs.walk(&ROOT, &dfs.resolve(&ROOT, "/a").await.unwrap());
    let mut seen = Vec::new();
    while let Some(entry) = walk.next().await.unwrap() {
        seen.push(String::from_utf8(entry.path).unwrap());
    }
    seen.sort();
    assert_eq!(seen, ["", "b", "b/c", "b/c/file", "short"]);
}

/// The mount runs every operation as a task of its own.
#[test]
fn operations_can_be_spawned() {
    fn spawnable<T: Send>(_: T) {}
    let _ = |dfs: Dfs, file: File| {
        spawnable(file.read(0, 0));
        spawnable(file.write(0, Bytes::new()));
        spawnable(file.sync());
        spawnable(file.append(Bytes::new()));
        spawnable(dfs.clone().shutdown());
    };
}
