//! A locked snapshot and a held one, which span the round's jump of the clocks, and a selective undo from the first.

mod files;

use anyhow::{Context, Result, ensure};
use dfs_client::api::history::blame::Selector;
use dfs_client::api::history::protection::{ProtectionChange, RetentionEnd};
use dfs_client::history::Snapshot;
use dfs_client::{
    Dfs, ErrorKind, InodeId, OpenMode, RemoveOptions, RenameMode, SetAttr, XattrMode, XattrName, XattrValue,
};
use dfs_trees::restore::selective::Selection;

use super::plan::Feature;
use super::state::content;
use super::{ROOT, World, name};
use crate::history::replica::{Image, read, require_equal};

const PATH: &str = "/locks";
const HOLD: &str = "audit";
/// Shorter than every jump.
const PERIOD_S: u64 = 3600;

pub struct Protected {
    locked: Snapshot,
    held: Snapshot,
    image: Image,
    files: files::Locked,
}

impl World {
    /// Afterwards only the snapshots have the files.
    pub async fn lock_and_damage(&mut self) -> Result<Protected> {
        let dfs = &self.user.admin;
        dfs.mkdir_all(&ROOT, format!("{PATH}/sub"), 0o755).await?;
        for file in ["file", "sub/file"] {
            dfs.write_file(&ROOT, format!("{PATH}/{file}"), content(0, 100)).await?;
        }
        let top = dfs.resolve(&ROOT, PATH).await?.inode;
        let (image, locked) = (read(dfs, top).await?, dfs.snapshot_directory(&ROOT, top, &name("locked")).await?);
        let (end, held) =
            (RetentionEnd::AfterSeconds(PERIOD_S), dfs.snapshot_directory(&ROOT, top, &name("held")).await?);
        dfs.change_protection(&ROOT, ProtectionChange::Lock { snapshot: (top, locked.id), end, mode: None }).await?;
        dfs.change_protection(&ROOT, ProtectionChange::Hold { snapshot: (top, held.id), name: HOLD.into() }).await?;

        let faulty = self.bed.client(77, false, false).await?;
        faulty.write_file(&ROOT, format!("{PATH}/file"), content(1, 50)).await?;
        faulty.remove_tree_with(&ROOT, top, &name("sub"), RemoveOptions { skip_trash: true, wait: true }).await?;
        faulty.shutdown().await?;
        dfs.write_file(&ROOT, format!("{PATH}/other"), content(2, 70)).await?;
        let files = Box::pin(files::lock(self.bed.client(78, false, false).await?, dfs)).await?;
        Ok(Protected { locked, held, image, files })
    }

    pub async fn recover_locked(&mut self, Protected { locked, held, image, files }: Protected) -> Result<()> {
        let (dfs, top) = (&self.user.admin.clone(), locked.directory);
        for snapshot in [&locked, &held] {
            Box::pin(require_immutable(dfs, snapshot)).await?;
        }
        Box::pin(files.check_and_release(dfs)).await?;
        self.user.delete_in(InodeId::ROOT, |name| name == files::TOP).await?;
        let mut wanted = image.clone();
        wanted.extend(read(dfs, top).await?.remove_entry("other"));
        let selection = Selection { since: &locked, path: PATH.as_bytes(), by: &[Selector::Key("277".into())] };
        let undo = selection.prepare(dfs, &ROOT).await?;
        ensure!(undo.conflicts.is_empty(), "the undo has the conflicts {:?}", undo.conflicts);
        undo.restore.run().await?;
        let mut found = read(dfs, top).await?;
        for tree in [&mut found, &mut wanted] {
            tree.remove("");
        }
        require_equal(&found, &wanted).context("after the undo")?;

        self.user.delete_in(InodeId::ROOT, |name| name == &PATH[1..]).await?;
        ensure!(dfs.delete_snapshot(&ROOT, &locked).await.is_err(), "the lock ended with its directory");
        require_equal(&read(dfs, locked.root()).await?, &image)?;
        dfs.change_protection(&ROOT, ProtectionChange::Unlock { snapshot: (top, locked.id) }).await?;
        dfs.change_protection(&ROOT, ProtectionChange::Release { snapshot: (top, held.id), name: HOLD.into() }).await?;
        for snapshot in dfs.list_snapshots(&ROOT, Some(top)).await? {
            dfs.delete_snapshot(&ROOT, &snapshot).await?;
        }
        self.user.exercised.push(Feature::Locks);
        Ok(())
    }
}

/// Tries each kind of change as root, with an administrator's key.
async fn require_immutable(dfs: &Dfs, snapshot: &Snapshot) -> Result<()> {
    let (top, live, own, new) = (snapshot.root(), snapshot.directory, &name("file"), &name("new"));
    let file = dfs.lookup(&ROOT, top, own).await?.inode;
    let set = async |set| dfs.setattr(&ROOT, file, set, None).await.err();
    let (attribute, value) = (XattrName::new("user.a")?, XattrValue::new("b")?);
    let errors = [
        dfs.delete_snapshot(&ROOT, snapshot).await.err(),
        dfs.rename_snapshot(&ROOT, snapshot, new).await.err(),
        dfs.open(&ROOT, file, OpenMode::WRITE).await.err(),
        set(SetAttr { size_bytes: Some(0), ..SetAttr::default() }).await,
        set(SetAttr { mode: Some(0), ..SetAttr::default() }).await,
        set(SetAttr { replication: Some(2), ..SetAttr::default() }).await,
        dfs.set_xattr(&ROOT, file, &attribute, value, XattrMode::Set).await.err(),
        dfs.link(&ROOT, file, live, new).await.err(),
        dfs.unlink(&ROOT, top, own).await.err(),
        dfs.remove_tree(&ROOT, top, &name("sub")).await.err(),
        dfs.rename(&ROOT, top, own, live, new, RenameMode::Replace).await.err(),
        dfs.rename(&ROOT, live, own, top, own, RenameMode::Replace).await.err(),
    ];
    let kinds = errors.map(|error| error.map(|error| error.kind));
    let is_refused = kinds.iter().all(|kind| matches!(kind, Some(ErrorKind::NotPermitted | ErrorKind::ReadOnly)));
    ensure!(is_refused, "the changes to snapshot `{}` gave {kinds:?}", snapshot.name);
    Ok(())
}
