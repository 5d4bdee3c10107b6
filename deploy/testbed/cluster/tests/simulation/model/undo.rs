//! Selective undos after a job has worked beside and above the tree, across a junction, and through an S3 grant.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::api::history::blame::Selector;
use dfs_client::api::history::feed::tree::TreeChanges;
use dfs_client::history::{ChangeAction, Snapshot};
use dfs_client::{Caller, Dfs, InodeId, RemoveOptions, SetAttr};
use dfs_s3::direct::Bucket;
use dfs_trees::restore::selective::Selection;

use super::{ROOT, World, name};
use crate::history::replica::{list, text};

/// Also a part of the names of the files that can reach the trash.
const TOP: &str = "undone";
const TREE: &str = "/undone/teams/a";
const BUCKET: &str = "/undone/bucket";
const MACHINE: u64 = 79;
const GATEWAY_MACHINE: u64 = 76;

impl World {
    pub async fn undo_by_author(&mut self) -> Result<()> {
        let (dfs, job) = (&self.user.admin, self.bed.client(MACHINE, false, false).await?);
        Box::pin(around_the_tree(dfs, &job, !self.bed.groups.is_empty())).await?;
        let gateway = self.bed.client(GATEWAY_MACHINE, false, false).await?;
        Box::pin(through_a_grant(dfs, &gateway)).await?;
        job.shutdown().await?;
        gateway.shutdown().await?;
        self.user.delete_in(InodeId::ROOT, |name| name == TOP).await?;
        if let Ok(trash) = dfs.resolve(&ROOT, "/.trash").await {
            for bin in dfs.read_dir(&ROOT, trash.inode, 0, 256, false).await?.entries {
                self.user.delete_in(bin.inode, |name| name.contains(TOP)).await?;
            }
        }
        Ok(())
    }
}

async fn around_the_tree(dfs: &Dfs, job: &Dfs, has_junction: bool) -> Result<()> {
    let (top, by) = (dfs.mkdir_all(&ROOT, TREE, 0o755).await?.inode, Selector::Key((200 + MACHINE).to_string()));
    if has_junction {
        crate::junctions::add(dfs, top, "sub").await?;
    }
    dfs.mkdir_all(&ROOT, format!("{TREE}/sub"), 0o755).await?;
    for file in ["teams/a/sub/old", "linked", "moved"] {
        dfs.write_file(&ROOT, format!("/{TOP}/{file}"), Bytes::new()).await?;
    }
    // The cluster time must advance, which it does slowly after the clocks were set back.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let since = dfs.snapshot_directory(&ROOT, top, &name("good")).await?;
    let mut feed = TreeChanges::open(dfs, &ROOT, top, None).await?;

    remove(job, "teams/a/sub/old").await?;
    let event = feed.try_next().await?;
    ensure!(event.as_ref().is_some_and(|it| it.action == ChangeAction::Removed && it.path == b"sub/old"), "{event:?}");
    job.mkdir_all(&ROOT, format!("{TREE}/undone-junk"), 0o755).await?;
    job.link(&ROOT, job.resolve(&ROOT, "/undone/linked").await?.inode, top, &name("linked")).await?;
    remove(job, "linked").await?;
    // As `mv` does, the job copies only between groups.
    if has_junction {
        job.write_file(&ROOT, format!("{TREE}/sub/new"), Bytes::new()).await?;
    } else {
        let (sub, new) = job.parent_and_name(&ROOT, format!("{TREE}/sub/new")).await?;
        job.link(&ROOT, job.resolve(&ROOT, "/undone/moved").await?.inode, sub, &new).await?;
    }
    remove(job, "moved").await?;
    let (conflicts, names) = undo(dfs, &since, TREE, &by).await?;
    ensure!(conflicts == ["linked", "sub/new"], "work beside the tree left the conflicts {conflicts:?}");
    ensure!(names == ["", "linked", "sub", "sub/new", "sub/old"], "work beside the tree left {names:?}");
    dfs.delete_snapshot(&ROOT, &since).await?;

    let since = dfs.snapshot_directory(&ROOT, top, &name("better")).await?;
    let wanted: Vec<_> = list(dfs, top).await?.into_keys().collect();
    remove(job, "teams").await?;
    dfs.mkdir_all(&ROOT, "/undone/teams", 0o755).await?;
    let (conflicts, names) = undo(dfs, &since, TREE, &by).await?;
    ensure!(conflicts.is_empty() && names == wanted, "work above the tree left {names:?}, with {conflicts:?}");
    Ok(dfs.delete_snapshot(&ROOT, &since).await?)
}

async fn through_a_grant(dfs: &Dfs, gateway: &Dfs) -> Result<()> {
    let top = dfs.mkdir_all(&ROOT, BUCKET, 0o755).await?.inode;
    dfs.setattr(&ROOT, top, SetAttr { uid: Some(4101), ..SetAttr::default() }, None).await?;
    let [owner, guest] = [4101, 4102]
        .map(|uid| Bucket::new(gateway.clone(), vec![name(TOP)], "bucket", Caller::new(uid, uid, Vec::new())));
    let grant =
        r#"{"Effect":"Allow","Principal":{"AWS":"4102"},"Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/*"}"#;
    owner.set_policy(&[grant.into()]).await?;
    let since = dfs.snapshot_directory(&ROOT, top, &name("good")).await?;
    guest.put("undone-guest", Bytes::new()).await?;
    owner.put("undone-owner", Bytes::new()).await?;
    for (uid, wanted) in [(4101, &["", "undone-guest"][..]), (4102, &[""][..])] {
        let (conflicts, names) = undo(dfs, &since, BUCKET, &Selector::User(uid)).await?;
        ensure!(conflicts.is_empty() && names == wanted, "the undo of user {uid} left {names:?}, with {conflicts:?}");
    }
    Ok(dfs.delete_snapshot(&ROOT, &since).await?)
}

async fn remove(dfs: &Dfs, path: &str) -> Result<()> {
    let (parent, name) = dfs.parent_and_name(&ROOT, format!("/{TOP}/{path}")).await?;
    Ok(dfs.remove_tree_with(&ROOT, parent, &name, RemoveOptions { skip_trash: true, wait: true }).await?)
}

/// Returns the paths of the conflicts, and those of the resulting tree.
async fn undo(dfs: &Dfs, since: &Snapshot, path: &str, by: &Selector) -> Result<(Vec<String>, Vec<String>)> {
    let selection = Selection { since, path: path.as_bytes(), by: std::slice::from_ref(by) };
    let undo = Box::pin(selection.prepare(dfs, &ROOT)).await?;
    let backup = undo.restore.backup().cloned();
    Box::pin(undo.restore.run()).await?;
    if let Some(backup) = backup {
        dfs.delete_snapshot(&ROOT, &backup).await?;
    }
    let names = list(dfs, dfs.resolve(&ROOT, path).await?.inode).await?.into_keys().collect();
    Ok((undo.conflicts.keys().map(|path| text(path)).collect(), names))
}
