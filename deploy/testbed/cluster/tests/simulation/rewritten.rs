//! The leader merges small chunks and defragments files, and clients read the same bytes afterwards.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::{Dfs, File, MakeOptions, OpenMode};
use dfs_proto::msg::admin::FileInfo;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Caller, InodeId, Name};
use tokio::time::{Instant, sleep};

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;
const MIB: usize = 1 << 20;

/// Longer than a client keeps an idle chunk open. All times are virtual.
const IDLE: Duration = Duration::from_millis(4500);
const SOON: Duration = Duration::from_secs(60);

pub async fn by_merging() -> Result<()> {
    let bed = Bed::start(5).await?;
    let (log, mut content) = (create(&bed.clients[1].dfs).await?, Vec::new());
    let mut most_chunks = 0;
    for number in 0..36 {
        let line = format!("line {number}\n");
        content.extend_from_slice(line.as_bytes());
        log.append(line.into()).await?;
        sleep(IDLE).await;
        most_chunks = most_chunks.max(bed.observer.admin().file_info(log.inode()).await?.chunks.len());
    }
    ensure!(most_chunks >= 31, "the log never had more than {most_chunks} chunks");
    wait_for(&bed, log.inode(), |info| info.chunks.len() <= 5 && info.extents.len() <= 5).await?;
    expect(&bed.clients[2].dfs, log.inode(), &content).await?;
    log.close().await?;
    finish(bed).await
}

pub async fn by_defragmenting() -> Result<()> {
    let bed = Bed::start(5).await?;
    let (file, reader) = (create(&bed.clients[1].dfs).await?, &bed.clients[2].dfs);
    let mut content: Vec<u8> = (0..6 * MIB as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    file.write(0, Bytes::copy_from_slice(&content)).await?;
    file.flush().await?;
    for number in 0..300 {
        let at = number * 7919 % (content.len() / 4096) * 4096;
        content[at..at + 4096].fill(number as u8);
        file.write(at as u64, Bytes::copy_from_slice(&content[at..at + 4096])).await?;
    }
    let inode = file.inode();
    file.sync().await?;
    let before = file.attr();
    file.close().await?;
    sleep(3 * IDLE).await;
    let extents = bed.observer.admin().file_info(inode).await?.extents.len();
    ensure!(extents > 300, "a file that no client has read has only {extents} extents");

    let stale = reader.open(&ROOT, inode, OpenMode::READ).await?;
    expect(reader, inode, &content).await?;
    wait_for(&bed, inode, |info| (info.chunks.len(), info.extents.len()) == (1, 1)).await?;
    sleep(IDLE).await;
    ensure!(stale.read(5000, 100_000).await? == content[5000..105_000], "an open file reads other bytes");
    stale.close().await?;
    expect(reader, inode, &content).await?;
    let after = bed.clients[0].dfs.open(&ROOT, inode, OpenMode::READ).await?;
    let [before, now] = [before, after.attr()].map(|attr| (attr.version, attr.mtime, attr.ctime, attr.mapped_bytes));
    ensure!(before == now, "the attributes changed from {before:?} to {now:?}");
    after.close().await?;
    finish(bed).await
}

async fn create(dfs: &Dfs) -> Result<File> {
    let options = MakeOptions { exclusive: true, open: Some(OpenMode::READ_WRITE), ..MakeOptions::default() };
    let made = dfs.make(&ROOT, InodeId::ROOT, &Name::new("file")?, NewNode::File, 0o644, options).await?;
    made.file.context("the new file was not opened")
}

/// Reads the file sequentially.
async fn expect(dfs: &Dfs, inode: InodeId, content: &[u8]) -> Result<()> {
    let file = dfs.open(&ROOT, inode, OpenMode::READ).await?;
    for (number, expected) in content.chunks(MIB / 4).enumerate() {
        let at = number * MIB / 4;
        ensure!(file.read(at as u64, expected.len()).await? == expected, "other bytes at {at} than were written");
    }
    Ok(file.close().await?)
}

async fn wait_for(bed: &Bed, inode: InodeId, is_done: impl Fn(&FileInfo) -> bool) -> Result<()> {
    let end = Instant::now() + SOON;
    loop {
        let info = bed.observer.admin().file_info(inode).await?;
        if is_done(&info) {
            return Ok(());
        }
        ensure!(Instant::now() < end, "{} extents remain in {} chunks", info.extents.len(), info.chunks.len());
        sleep(Duration::from_secs(1)).await;
    }
}

async fn finish(bed: Bed) -> Result<()> {
    let report = bed.observer.admin().fsck(InodeId::ROOT).await?;
    ensure!(report.problems.is_empty(), "fsck reports {:?}", report.problems);
    bed.stop().await
}
