//! A client stays connected while the cluster is restored from a backup, which rolls back the versions of files.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::{Caller, Dfs, ErrorKind, Name, OpenMode};
use tokio::time::sleep;

use crate::bed::{Bed, download_backup};

const ROOT: Caller = Caller::ROOT;
/// The datanodes have reported, and the client has tried to renew its session, after this time.
const RECONNECT: Duration = Duration::from_secs(15);

pub async fn under_a_mount() -> Result<()> {
    let mut bed = Bed::start(1).await?;
    let mount = bed.clients[0].dfs.clone();
    let paths = ["/closed", "/open", "/rewritten"];
    for path in paths {
        bed.observer.write_file(&ROOT, path, "old".into()).await?;
    }
    let backup = download_backup(&bed.observer, "backup").await?;
    for path in paths {
        overwrite(&bed.observer, path, "undone").await?;
        ensure!(mount.read_file(&ROOT, path).await? == "undone");
    }
    let open = mount.open_file(&ROOT, "/open", OpenMode::READ).await?;
    ensure!(open.read(0, 100).await? == "undone");
    let tag = mount.open_file(&ROOT, "/rewritten", OpenMode::READ).await?.content_tag();
    bed.observer.admin().take_snapshot(&Name::new("lost")?).await?;
    let lost = mount.open_file(&ROOT, "/.snapshots/lost/rewritten", OpenMode::READ).await?;

    bed.restore(&backup).await?;
    sleep(RECONNECT).await;
    bed.observer.admin().leave_safe_mode().await?;
    // This gives the file the version and the size that the mount has cached.
    overwrite(&bed.observer, "/rewritten", "second").await?;

    let size = mount.resolve(&ROOT, "/closed").await?.size_bytes;
    ensure!(size == 3, "the mount reports {size} bytes");
    ensure!(mount.read_file(&ROOT, "/closed").await? == "old");
    ensure!(open.read(0, 100).await? == "old");
    let rewritten = mount.open_file(&ROOT, "/rewritten", OpenMode::READ).await?;
    ensure!(rewritten.read(0, 100).await? == "second");
    ensure!(rewritten.content_tag() != tag, "the kernel would keep its pages");
    overwrite(&mount, "/closed", "O").await?;
    for dfs in [&mount, &bed.observer] {
        ensure!(dfs.read_file(&ROOT, "/closed").await? == "Old");
    }

    // The next snapshot has the inode numbers of the lost one, as it would after a million snapshots.
    bed.observer.admin().take_snapshot(&Name::new("later")?).await?;
    let later = "/.snapshots/later/rewritten";
    ensure!(bed.observer.resolve(&ROOT, later).await?.inode == lost.inode());
    let read = lost.read(0, 100).await.map_err(|error| error.kind);
    ensure!(read == Err(ErrorKind::Stale), "a file of the lost snapshot returns {read:?}");
    lost.close().await?;
    ensure!(mount.read_file(&ROOT, later).await? == "second");
    drop((open, rewritten));
    bed.stop().await
}

async fn overwrite(dfs: &Dfs, path: &str, text: &'static str) -> Result<()> {
    let file = dfs.open_file(&ROOT, path, OpenMode::WRITE).await?;
    file.write(0, text.into()).await?;
    Ok(file.close().await?)
}
