//! Prefetched small files with changes by another client, and with a restricted key. The client's own tests count the
//! requests of other passes.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::{Caller, Dfs, InodeId, OpenMode, RenameMode};
use dfs_cluster::Dice;
use tokio::time::sleep;

use crate::bed::Bed;
use crate::commits::teams::subtree_mount;
use crate::commits::{mkdir, name};
use crate::data_path::{noise, simulate};

const ROOT: Caller = Caller::ROOT;
const FILES: usize = 100;

/// Files of this size are prefetched only if they were opened ahead.
const LEN: usize = 70_000;

/// Returns the directory `/set`, and the names and contents of its files in shuffled order.
async fn write_set(bed: &Bed) -> Result<(InodeId, Vec<(String, Bytes)>)> {
    let (dir, noise) = (mkdir(&bed.observer, InodeId::ROOT, "set").await?, noise((FILES + LEN) as u64));
    let mut files: Vec<_> = (0..FILES).map(|number| (number.to_string(), noise.slice(number..number + LEN))).collect();
    for (text, content) in &files {
        bed.observer.write_file(&ROOT, format!("/set/{text}"), content.clone()).await?;
    }
    // The chunk is sealed meanwhile.
    sleep(Duration::from_secs(20)).await;
    Dice::new(1).shuffle(&mut files);
    Ok((dir, files))
}

async fn expect(dfs: &Dfs, dir: InodeId, files: &[(String, Bytes)]) -> Result<()> {
    for (text, content) in files {
        let file = dfs.open(&ROOT, dfs.lookup(&ROOT, dir, &name(text)).await?.inode, OpenMode::READ).await?;
        ensure!(file.read(0, LEN).await? == *content, "{text} has other content");
    }
    Ok(())
}

async fn sent_bytes(bed: &Bed) -> Result<u64> {
    // Heartbeats carry the counters.
    sleep(Duration::from_secs(4)).await;
    let (_, activity) = bed.observer.admin().activity().await.swap_remove(0);
    Ok(activity?.datanodes.iter().map(|node| node.load().read_bytes).sum())
}

#[test]
fn a_file_that_another_client_changes_after_its_prefetch_has_the_new_content() {
    simulate(async {
        let bed = Bed::start(1).await?;
        let (mount, (dir, files)) = (&bed.clients[0].dfs, write_set(&bed).await?);
        let (before, (first, rest)) = (sent_bytes(&bed).await?, files.split_at(FILES / 2));
        expect(mount, dir, first).await?;
        for (text, content) in &rest[..5] {
            let changed = Bytes::from_iter(content.iter().map(|byte| !byte));
            let file = bed.observer.open_file(&ROOT, format!("/set/{text}"), OpenMode::WRITE).await?;
            file.write(0, changed.clone()).await?;
            file.close().await?;
            expect(mount, dir, &[(text.clone(), changed)]).await?;
        }
        // The mount has read little more than half of the files, so it had prefetched the others.
        let sent = (sent_bytes(&bed).await? - before) as usize;
        ensure!(sent >= FILES * LEN * 3 / 4, "the mount has fetched only {sent} bytes");
        bed.stop().await
    });
}

#[test]
fn a_restricted_key_prefetches_the_files_that_it_may_read() {
    simulate(async {
        let bed = Bed::start(1).await?;
        let (dir, mut files) = write_set(&bed).await?;
        // These files leave the key's subtree, but their bytes stay among the others.
        for (text, _) in files.drain(..FILES / 5) {
            let (text, mode) = (name(&text), RenameMode::Replace);
            bed.observer.rename(&ROOT, dir, &text, InodeId::ROOT, &text, mode).await?;
        }
        let mount = subtree_mount(&bed, 3, dir, "/set").await?;
        let before = sent_bytes(&bed).await?;
        expect(&mount, dir, &files[..files.len() / 2]).await?;
        let share = (sent_bytes(&bed).await? - before) as f64 / (files.len() * LEN) as f64;
        ensure!((0.75..=1.1).contains(&share), "half a pass has fetched {share} of the key's bytes");
        mount.shutdown().await?;
        bed.stop().await
    });
}
