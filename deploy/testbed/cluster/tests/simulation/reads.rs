//! How many requests repeated and shuffled reads need, and that cached opens hide no change.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::admin::Quota;
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, OpenMode, Options, RenameMode, XattrMode, XattrName, XattrValue};
use dfs_cluster::{Dice, acl};
use tokio::time::sleep;

use crate::bed::Bed;
use crate::commits::{TWO_MOUNTS, create, mkdir, name, read};

const ROOT: Caller = Caller::ROOT;

/// After this time, a client has stored its closed files, and has dropped their state if there are more than 1,024.
const CLOSED_FILES_DROPPED: Duration = Duration::from_secs(6);

pub async fn of_a_data_set() -> Result<()> {
    const FILES: usize = 1000;
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (writer, mut files) = (&bed.clients[0].dfs, Vec::new());
    for class in 0..4 {
        let dir = mkdir(writer, InodeId::ROOT, &class.to_string()).await?;
        for number in 0..FILES / 4 {
            let text = format!("{class}-{number}");
            create(writer, dir, &text).await?;
            files.push((dir, text));
        }
        bed.observer.getattr(&ROOT, dir).await?;
    }
    let mut dice = Dice::new(1);
    let mut pass = async |dfs: &Dfs| {
        dice.shuffle(&mut files);
        // Access times are sent meanwhile, and the cache lease expires.
        sleep(Duration::from_secs(3)).await;
        let before = requests(&bed).await;
        for (dir, text) in &files {
            ensure!(read(dfs, *dir, text).await? == *text, "{text} has other content");
        }
        Ok(requests(&bed).await - before)
    };
    let mount =
        async || bed.client_with(3, 203, Options { cache_metadata: true, atime: true, ..Options::default() }).await;
    let reader = bed.with_cache(mount().await?);
    let (first, second) = (pass(&reader).await?, pass(&reader).await?);
    println!("{first} and {second} requests to the leader for {FILES} files");
    ensure!(first <= FILES / 20 && second <= 1, "{first} and {second} requests to the leader for {FILES} files");
    reader.shutdown().await?;

    bed.datanodes().into_iter().for_each(|node| bed.fabric.cut(bed.clients[2].ip, bed.nodes[node].ip));
    let remounted = bed.with_cache(mount().await?);
    pass(&remounted).await?;

    // The other mount's cached opens must not keep these files from being delegated.
    let before = requests(&bed).await;
    for (dir, text) in &files {
        writer.unlink(&ROOT, *dir, &name(text)).await?;
    }
    let needed = requests(&bed).await - before;
    ensure!(needed <= FILES / 20, "{needed} requests to remove {FILES} files");
    remounted.shutdown().await?;
    bed.stop().await
}

/// The mount has created the files, and still holds their directory.
pub async fn of_a_delegated_data_set() -> Result<()> {
    const FILES: usize = 1100;
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, other) = (&bed.clients[0].dfs, &bed.observer);
    let dir = mkdir(mount, InodeId::ROOT, "own").await?;
    let mut files: Vec<_> = (0..FILES).map(|number| number.to_string()).collect();
    for text in &files {
        create(mount, dir, text).await?;
    }
    Dice::new(1).shuffle(&mut files);
    sleep(CLOSED_FILES_DROPPED).await;
    let before = requests(&bed).await;
    for text in &files {
        ensure!(read(mount, dir, text).await? == *text, "{text} has other content");
    }
    let needed = requests(&bed).await - before;
    ensure!(needed <= FILES / 20, "{needed} requests to the leader for {FILES} files");

    // The second change recalls the directory.
    for (changer, text) in [(mount, "1"), (other, "2")] {
        changer.write_file(&ROOT, format!("/own/{text}"), "changed".into()).await?;
        sleep(CLOSED_FILES_DROPPED).await;
        ensure!(read(mount, dir, text).await? == "changed", "{text} has old content");
    }
    let (open, closed) =
        (mount.open_file(&ROOT, "/own/3", OpenMode::READ).await?, other.resolve(&ROOT, "/own/4").await?);
    for text in ["3", "4"] {
        other.unlink(&ROOT, dir, &name(text)).await?;
    }
    sleep(Duration::from_secs(2)).await;
    ensure!(other.getattr(&ROOT, open.inode()).await?.nlink == 0, "an open file has kept its name");
    ensure!(other.getattr(&ROOT, closed.inode).await.is_err(), "a cached reply keeps a removed file");
    drop(open);
    bed.stop().await
}

/// The kernel looks the directory up before each create.
pub async fn of_the_name_of_a_delegated_directory() -> Result<()> {
    const FILES: usize = 100;
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, top) = (&bed.clients[0].dfs, InodeId::ROOT);
    let dir = mkdir(mount, top, "old").await?;
    let before = requests(&bed).await;
    for number in 0..FILES {
        mkdir(mount, dir, &number.to_string()).await?;
        mount.sync_names().await?;
        let found = mount.lookup(&ROOT, top, &name("old")).await?;
        ensure!(found.nlink as usize == number + 3, "old attributes after {number} changes: {found:?}");
    }
    let needed = requests(&bed).await - before;
    ensure!(needed <= FILES + FILES / 10, "{needed} requests to the leader for {FILES} synced changes");
    for (changer, from, to) in [(mount, "old", "new"), (&bed.observer, "new", "old")] {
        changer.rename(&ROOT, top, &name(from), top, &name(to), RenameMode::Replace).await?;
        for number in 0..20 {
            create(mount, dir, &format!("{to}{number}")).await?;
        }
        ensure!(mount.lookup(&ROOT, top, &name(from)).await.is_err(), "the mount still finds `{from}`");
        ensure!(mount.lookup(&ROOT, top, &name(to)).await?.inode == dir, "`{to}` is another directory");
    }
    bed.stop().await
}

pub async fn after_changes() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, other, user) = (&bed.clients[0].dfs, &bed.observer, Caller::new(5, 5, Vec::new()));
    let dir = mkdir(other, InodeId::ROOT, "dir").await?;
    other.admin().set_quota(dir, Quota { bytes: Some(100), files: None }).await?;
    mount.getattr(&ROOT, dir).await?;
    let access = XattrName::new(acl::ACCESS)?;
    for changer in [other, mount] {
        create(other, dir, "file").await?;
        let inode = other.lookup(&ROOT, dir, &name("file")).await?.inode;
        let share = async |uid| {
            anyhow::Ok(
                changer
                    .set_xattr(&ROOT, inode, &access, XattrValue::new(acl::shared_with(uid))?, XattrMode::Set)
                    .await?,
            )
        };
        let open = async || {
            mount.lookup(&user, dir, &name("file")).await?;
            mount.get_xattr(&user, inode, &access).await?;
            mount.open(&user, inode, OpenMode::READ).await
        };
        share(5).await?;
        open().await?;
        let before = requests(&bed).await;
        for _ in 0..10 {
            open().await?;
        }
        ensure!(requests(&bed).await - before <= 1, "repeated opens ask the leader");

        changer.write_file(&ROOT, "/dir/file", "changed".into()).await?;
        ensure!(open().await?.read(0, 99).await? == "changed", "a cached open has old content");
        share(6).await?;
        ensure!(open().await.is_err_and(|error| error.kind == ErrorKind::AccessDenied), "a cached open ignores an ACL");
        ensure!(mount.get_xattr(&user, inode, &access).await?.as_bytes() == acl::shared_with(6), "the ACL is old");

        share(5).await?;
        open().await?;
        sleep(Duration::from_secs(2)).await;
        changer.unlink(&ROOT, dir, &name("file")).await?;
        let used = other.effective_policy(dir).await?.own(dir).map(|own| own.usage.bytes);
        ensure!(used == Some(0), "a cached open keeps {used:?} bytes of a removed file");
    }
    create(other, dir, "kept").await?;
    read(mount, dir, "kept").await?;
    sleep(Duration::from_secs(2)).await;
    let kept = mount.open_file(&ROOT, "/dir/kept", OpenMode::READ).await?;
    other.unlink(&ROOT, dir, &name("kept")).await?;
    sleep(Duration::from_secs(2)).await;
    ensure!(
        mount.getattr(&ROOT, kept.inode()).await?.nlink == 0 && kept.read(0, 9).await? == "kept",
        "an open file is gone"
    );
    drop(kept);
    bed.stop().await
}

/// The queries and changes that the namenodes have served.
pub async fn requests(bed: &Bed) -> usize {
    let counters = bed.observer.admin().activity().await.into_iter();
    counters.map(|(_, activity)| activity.expect("every namenode answers").total.requests as usize).sum()
}

#[test]
fn readers_of_parts_of_one_file_fetch_it_once() {
    const BYTES: u64 = 128 << 20;
    /// What the kernel asks for at once.
    const PIECE: u64 = 128 << 10;
    let run = async {
        let bed = Bed::start(1).await?;
        let (mount, piece) = (&bed.clients[0].dfs, |offset: u64| offset.to_le_bytes().repeat(PIECE as usize / 8));
        let content: Vec<_> = (0..BYTES).step_by(PIECE as usize).map(piece).collect();
        bed.observer.write_file(&ROOT, "/large", content.concat().into()).await?;
        let sent = async || {
            sleep(Duration::from_secs(4)).await;
            let (_, activity) = bed.observer.admin().activity().await.swap_remove(0);
            anyhow::Ok(activity?.datanodes.iter().map(|node| node.load().read_bytes).sum::<u64>())
        };
        for (readers, shares_handle) in [(1, false), (8, false), (8, true), (64, false), (64, true)] {
            let (open, before) = (async || mount.open_file(&ROOT, "/large", OpenMode::READ).await, sent().await?);
            let (shared, part) = (open().await?, BYTES / readers);
            let read_part = async |reader: u64| {
                let file = if shares_handle { shared.clone() } else { open().await? };
                for offset in (reader * part..(reader + 1) * part).step_by(PIECE as usize) {
                    ensure!(file.read(offset, PIECE as usize).await? == piece(offset), "wrong bytes at {offset}");
                }
                Ok(())
            };
            futures::future::try_join_all((0..readers).map(read_part)).await?;
            let ratio = (sent().await? - before) as f64 / BYTES as f64;
            println!("{readers} readers, one handle: {shares_handle}; {ratio:.2} bytes sent per byte read");
            ensure!((1.0..=1.1).contains(&ratio), "{readers} readers: {ratio} bytes sent per byte read");
        }
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}
