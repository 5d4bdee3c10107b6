//! A shuffled pass over more files than the metadata cache holds, in which each look-up also opens its file.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Caller, ErrorKind, InodeId, OpenMode, RenameMode};
use dfs_cluster::Dice;
use dfs_proto::SetAttr;
use tokio::time::sleep;

use crate::bed::Bed;
use crate::commits::{create, mkdir, name, read};
use crate::reads::requests;
use crate::sharing::NoKernel;

const ROOT: Caller = Caller::ROOT;
const FILES: usize = 400;

#[derive(Clone, Copy)]
enum Change {
    Overwrite,
    Rename,
    Chmod,
    Unlink,
}

#[test]
fn a_file_beyond_the_caches_costs_one_request_and_its_early_open_hides_no_change() {
    const NAME: &str = "scans::a_file_beyond_the_caches_costs_one_request_and_its_early_open_hides_no_change";
    const VARIABLE: &str = "DFS_TEST_CACHE_ENTRIES";
    const ENTRIES: &str = "150";
    if std::env::var(VARIABLE).is_ok_and(|entries| entries == ENTRIES) {
        return crate::in_virtual_time(Box::pin(scan_and_change())).unwrap_or_else(|error| panic!("{error:?}"));
    }
    // A process reads the variable once.
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", NAME]).env(VARIABLE, ENTRIES).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
}

async fn scan_and_change() -> Result<()> {
    let bed = Bed::start(1).await?;
    let (other, user) = (&bed.observer, Caller::new(5, 5, Vec::new()));
    let dir = mkdir(other, InodeId::ROOT, "set").await?;
    let mut files: Vec<_> = (0..FILES).map(|number| number.to_string()).collect();
    for text in &files {
        create(other, dir, text).await?;
    }
    Dice::new(1).shuffle(&mut files);
    let mount = bed.client(4, true, false).await?;
    mount.use_tokens(Arc::new(NoKernel));
    // The streams for invalidations and tokens open meanwhile.
    mount.getattr(&ROOT, dir).await?;
    sleep(Duration::from_secs(3)).await;

    let before = requests(&bed).await;
    for text in &files {
        ensure!(read(&mount, dir, text).await? == *text, "{text} has other content");
    }
    let needed = requests(&bed).await - before;
    ensure!((FILES / 2..=FILES + FILES / 8).contains(&needed), "{needed} requests to the leader for {FILES} files");

    let changes = [Change::Overwrite, Change::Rename, Change::Chmod, Change::Unlink].repeat(4);
    let (mut opened_early, mut removed) = (0, Vec::new());
    for (change, some) in changes.iter().zip(files.chunks(12)) {
        // The scan goes on.
        for text in &some[1..] {
            read(&mount, dir, text).await?;
        }
        let (text, file) = (&some[0], name(&some[0]));
        let inode = mount.lookup(&user, dir, &file).await?.inode;
        let before = requests(&bed).await;
        mount.open(&user, inode, OpenMode::READ).await?;
        opened_early += usize::from(requests(&bed).await == before);
        match change {
            Change::Overwrite => {
                other.write_file(&ROOT, format!("/set/{text}"), "changed".into()).await?;
                let content = mount.open(&user, inode, OpenMode::READ).await?.read(0, 99).await?;
                ensure!(content == "changed", "{text} has old content");
            }
            Change::Rename => {
                other.rename(&ROOT, dir, &file, dir, &name(&format!("{text}.new")), RenameMode::Replace).await?;
                let found = mount.lookup(&user, dir, &file).await;
                ensure!(found.is_err_and(|error| error.kind == ErrorKind::NotFound), "{text} has kept its name");
            }
            Change::Chmod => {
                other.setattr(&ROOT, inode, SetAttr { mode: Some(0o600), ..SetAttr::default() }, None).await?;
                // The second time, the leader has refused the open that came with a look-up.
                for _ in 0..2 {
                    let opened = mount.open(&user, inode, OpenMode::READ).await;
                    ensure!(opened.is_err_and(|error| error.kind == ErrorKind::AccessDenied), "{text} is readable");
                    ensure!(mount.lookup(&user, dir, &file).await?.mode & 0o777 == 0o600, "{text} has its old mode");
                }
            }
            Change::Unlink => {
                other.unlink(&ROOT, dir, &file).await?;
                removed.push(inode);
            }
        }
    }
    // An overflow of the cache or a report of closed files costs an open now and then.
    ensure!(opened_early >= changes.len() / 2, "only {opened_early} look-ups have opened their files");
    sleep(Duration::from_secs(2)).await;
    for inode in removed {
        ensure!(other.getattr(&ROOT, inode).await.is_err(), "a look-up keeps the removed inode {inode}");
    }
    mount.shutdown().await?;
    bed.stop().await
}
