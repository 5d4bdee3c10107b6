//! How many Raft commits everyday work needs. Virtual time does not pass while the host is busy, so no timer adds commits
//! on a slow machine.

pub mod leased;
pub mod teams;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs, ErrorKind, File, InodeId, MakeOptions, Name, NewNode, OpenMode, RenameMode};
use dfs_proto::msg::admin::ProblemKind;
use dfs_proto::{FileKind, SetAttr, XattrMode, XattrName, XattrValue};
use tokio::time::sleep;

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;

/// With this seed, the first and the third client write behind, as mounts do.
pub const TWO_MOUNTS: u64 = 2;

const OPERATIONS: usize = 1500;

/// After this time, a mount has returned its idle delegations.
const IDLE: Duration = Duration::from_secs(8);

pub async fn of_one_mount() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let (mount, other) = (&bed.clients[0].dfs, &bed.clients[2].dfs);
    let dir = mkdir(other, InodeId::ROOT, "existing").await?;
    let expect_batched = async |what: &str, changes: usize, work: &dyn Fn(usize) -> Change| {
        sleep(IDLE).await;
        mount.getattr(&ROOT, dir).await?;
        let before = log_index(&bed).await?;
        for number in 0..changes {
            work(number).apply(mount, dir).await.with_context(|| format!("{what} {number}"))?;
        }
        mount.store_all().await?;
        // A save is a creation and a rename.
        let per_change = if matches!(work(0), Change::Save(_)) { 2 } else { 1 };
        require_batched(what, log_index(&bed).await? - before, per_change * changes)
    };
    expect_batched("create", OPERATIONS, &|n| Change::Create(format!("f{n}"))).await?;
    expect_batched("chmod", OPERATIONS, &|n| Change::Chmod(format!("f{n}"))).await?;
    expect_batched("rename", OPERATIONS, &|n| Change::Rename(format!("f{n}"), format!("r{n}"))).await?;
    expect_batched("save by rename", OPERATIONS, &|n| Change::Save(format!("r{n}"))).await?;
    ensure!(read(other, dir, "r7").await? == "tmp", "the saved file has other content");
    expect_batched("unlink", OPERATIONS, &|n| Change::Unlink(format!("r{n}"))).await?;
    expect_batched("mkdir", OPERATIONS, &|n| Change::Mkdir(format!("d{n}"))).await?;

    let (top, directories, files) = (mkdir(other, InodeId::ROOT, "tree").await?, 30, 49);
    for number in 0..directories {
        let sub = mkdir(other, top, &number.to_string()).await?;
        for number in 0..files {
            create(other, sub, &number.to_string()).await?;
        }
    }
    // This recalls the tree.
    mount.getattr(&ROOT, top).await?;
    sleep(IDLE).await;
    let before = log_index(&bed).await?;
    empty(mount, top).await?;
    mount.rmdir(&ROOT, InodeId::ROOT, &name("tree")).await?;
    require_batched("rm -r", log_index(&bed).await? - before, directories * (files + 1))?;
    bed.stop().await
}

/// The S3 gateway marks the directories that it creates with this attribute.
pub async fn in_a_directory_made_by_s3() -> Result<()> {
    let bed = Bed::start(TWO_MOUNTS).await?;
    let mount = &bed.clients[0].dfs;
    let dir = mkdir(&bed.observer, InodeId::ROOT, "prefix").await?;
    let (attribute, value) = (XattrName::new("user.dfs.s3")?, XattrValue::new("implicit")?);
    bed.observer.set_xattr(&ROOT, dir, &attribute, value.clone(), XattrMode::Set).await?;
    sleep(IDLE).await;
    let before = log_index(&bed).await?;
    for number in 0..OPERATIONS {
        create(mount, dir, &number.to_string()).await?;
    }
    ensure!(mount.get_xattr(&ROOT, dir, &attribute).await? == value, "the mount has another attribute");
    mount.store_all().await?;
    require_batched("create", log_index(&bed).await? - before, OPERATIONS)?;
    bed.stop().await
}

pub async fn of_two_mounts_in_one_directory() -> Result<()> {
    const FILES: usize = 200;
    let mut bed = Bed::start(TWO_MOUNTS).await?;
    let mounts = [bed.clients[0].dfs.clone(), bed.clients[2].dfs.clone()];
    let dir = mkdir(&bed.observer, InodeId::ROOT, "shared").await?;
    // They take turns, so that no two requests share a log entry.
    let mut created = 0;
    let mut create_in_turn = async |count: usize| -> Result<usize> {
        for _ in 0..count {
            create(&mounts[created % 2], dir, &created.to_string()).await?;
            created += 1;
        }
        Ok(created - 1)
    };
    create_in_turn(20).await?;
    let before = log_index(&bed).await?;
    let last = create_in_turn(FILES).await?.to_string();
    let commits = log_index(&bed).await? - before;
    println!("two mounts: {commits} commits for {FILES} files");
    // The leader appends one entry of its own every ten seconds.
    ensure!(commits <= 2 * FILES as u64 + 1, "{commits} commits for {FILES} files");
    ensure!(read(&mounts[0], dir, &last).await? == last, "the other mount does not see a closed file's data");

    sleep(IDLE).await;
    create_in_turn(20).await?;
    for number in 0..10 {
        let lock = format!("lock{number}");
        let (first, second) = tokio::join!(create(&mounts[0], dir, &lock), create(&mounts[1], dir, &lock));
        let errors: Vec<_> = [first, second].into_iter().filter_map(|made| Some(made.err()?.kind)).collect();
        ensure!(errors == [ErrorKind::Exists], "two exclusive creates of one name failed with {errors:?}");
    }

    // Both mounts die.
    sleep(IDLE).await;
    let last = create_in_turn(20).await?;
    for (mount, node) in [0, 2].into_iter().flat_map(|mount| bed.nodes.iter().map(move |node| (mount, node))) {
        bed.fabric.cut(bed.clients[mount].ip, node.ip);
    }
    for number in last - 19..=last {
        let text = number.to_string();
        let found = read(&bed.observer, dir, &text).await?;
        ensure!(found == text, "file {number} has {found:?}");
    }
    let report = bed.observer.admin().fsck(InodeId::ROOT).await?;
    ensure!(report.problems.iter().all(|problem| problem.kind != ProblemKind::Inconsistent), "{report:?}");
    bed.clients.clear();
    bed.stop().await
}

enum Change {
    Create(String),
    Chmod(String),
    Rename(String, String),
    Save(String),
    Unlink(String),
    Mkdir(String),
    Link(String, String),
    Append(String),
}

impl Change {
    /// Makes the calls that the kernel makes.
    async fn apply(self, dfs: &Dfs, dir: InodeId) -> Result<()> {
        let look_up = async |text: &str| dfs.lookup(&ROOT, dir, &name(text)).await;
        let rename = async |from: &str, to: &str| {
            look_up(from).await?;
            look_up(to).await.ok();
            dfs.rename(&ROOT, dir, &name(from), dir, &name(to), RenameMode::Replace).await.map(drop)
        };
        match self {
            Change::Create(text) => create(dfs, dir, &text).await?,
            Change::Chmod(text) => {
                let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
                dfs.setattr(&ROOT, look_up(&text).await?.inode, set, None).await?;
            }
            Change::Rename(from, to) => rename(&from, &to).await?,
            Change::Save(text) => {
                create(dfs, dir, "tmp").await?;
                rename("tmp", &text).await?;
            }
            Change::Unlink(text) => {
                look_up(&text).await?;
                dfs.unlink(&ROOT, dir, &name(&text)).await?;
            }
            Change::Link(from, to) => {
                let inode = look_up(&from).await?.inode;
                look_up(&to).await.ok();
                dfs.link(&ROOT, inode, dir, &name(&to)).await?;
            }
            Change::Append(text) => {
                look_up(&text).await.ok();
                let file = open_or_create(dfs, dir, &text, OpenMode::APPEND).await?;
                for piece in text.as_bytes().chunks(2) {
                    file.append_buffered(piece.to_vec().into()).await?;
                }
                file.settle().await?;
            }
            Change::Mkdir(text) => {
                look_up(&text).await.ok();
                mkdir(dfs, dir, &text).await?;
            }
        }
        Ok(())
    }
}

fn require_batched(what: &str, commits: u64, operations: usize) -> Result<()> {
    println!("{what}: {commits} commits for {operations} operations");
    ensure!(commits <= operations as u64 / 50, "{what}: {commits} commits for {operations} operations");
    Ok(())
}

pub async fn log_index(bed: &Bed) -> Result<u64> {
    let status = bed.observer.admin().status_any().await?;
    status.namenodes.iter().map(|node| node.last_log_index).max().context("no namenode answers")
}

pub async fn mkdir(dfs: &Dfs, parent: InodeId, text: &str) -> Result<InodeId> {
    Ok(dfs.make(&ROOT, parent, &name(text), NewNode::Directory, 0o755, MakeOptions::default()).await?.attr.inode)
}

/// Creates a file that contains its name, and closes it as a mount does.
pub async fn create(dfs: &Dfs, dir: InodeId, text: &str) -> dfs_client::Result<()> {
    dfs.lookup(&ROOT, dir, &name(text)).await.ok();
    let options = MakeOptions { exclusive: true, open: Some(OpenMode::WRITE), ..MakeOptions::default() };
    let file = dfs.make(&ROOT, dir, &name(text), NewNode::File, 0o644, options).await?.file.expect("it was opened");
    file.write(0, Bytes::from(text.to_owned())).await?;
    file.settle().await?;
    file.store().await
}

pub async fn open_or_create(dfs: &Dfs, dir: InodeId, text: &str, mode: OpenMode) -> dfs_client::Result<File> {
    let options = MakeOptions { open: Some(mode), ..MakeOptions::default() };
    Ok(dfs.make(&ROOT, dir, &name(text), NewNode::File, 0o644, options).await?.file.expect("it was opened"))
}

pub async fn read(dfs: &Dfs, dir: InodeId, text: &str) -> Result<String> {
    let file = dfs.open(&ROOT, dfs.lookup(&ROOT, dir, &name(text)).await?.inode, OpenMode::READ).await?;
    Ok(String::from_utf8(file.read(0, 100).await?.to_vec())?)
}

/// Removes the content of a directory as `rm -r` does.
async fn empty(dfs: &Dfs, dir: InodeId) -> Result<()> {
    for entry in dfs.read_dir(&ROOT, dir, 0, 100, true).await?.entries {
        if entry.kind == FileKind::Directory {
            Box::pin(empty(dfs, entry.inode)).await?;
            dfs.rmdir(&ROOT, dir, &entry.name).await?;
        } else {
            dfs.unlink(&ROOT, dir, &entry.name).await?;
        }
    }
    Ok(())
}

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}
