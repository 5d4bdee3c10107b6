//! Random changes to a tree, with hard links, exchanges and moves across its boundary. Diffs, the feed, interrupted
//! restores and clones must agree with what a walk finds.

pub mod replica;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{Setting, Trash};
use dfs_client::history::Snapshot;
use dfs_client::{
    AccessAcl, Caller, Dfs, ErrorKind, FileKind, InodeId, MakeOptions, Name, NewNode, OpenMode, RenameMode, SetAttr,
    XattrMode, XattrName, XattrValue,
};
use dfs_cluster::Dice;
use dfs_trees::{ranges, restore};
use tokio::time::sleep;

use self::replica::{Follower, Image, check_diff, list, read, require_equal};
use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;
pub const TREE: &str = "/all/tree";

/// The leader has freed the data outside all snapshots after this time.
const TRIMMED: Duration = Duration::from_secs(35);

pub async fn random_trees() -> Result<()> {
    let bed = Bed::start(1).await?;
    let (dfs, mount) = (&bed.observer.clone(), bed.client(7, true, true).await?);
    dfs.admin().set_setting(Setting::ChangeFeedHours, 1).await?;
    dfs.admin().set_trash(Trash { keep_s: 20, min_age_s: 0 }).await?;
    let top = dfs.mkdir_all(&ROOT, TREE, 0o755).await?.inode;
    let (mut follower, mut dice) = (Follower::start(dfs).await?, Dice::new(1));
    let mut taken: Vec<(Snapshot, Image)> = Vec::new();
    for round in 0..std::env::var("DFS_HISTORY_ROUNDS").map_or(Ok(12), |text| text.parse())? {
        for _ in 0..30 {
            change_something(if round % 2 == 0 { dfs } else { &mount }, &mut dice).await?;
        }
        mount.store_all().await?;
        let new = (dfs.snapshot_directory(&ROOT, top, &Name::new(format!("s{round}"))?).await?, read(dfs, top).await?);
        if round % 6 == 5 {
            bed.hand_over((bed.leader().await + 1) % 3).await?;
            sleep(TRIMMED).await;
        }
        for (old, image) in &taken {
            check_diff(dfs, (old.root(), image), (new.0.root(), &new.1)).await?;
            check_diff(dfs, (top, &new.1), (old.root(), image)).await?;
        }
        if taken.len() == 3 {
            let (old, image) = taken.remove(dice.throw() as usize % 3);
            restore(dfs, &old, &image, &mut dice).await.with_context(|| format!("restore in round {round}"))?;
            dfs.delete_snapshot(&ROOT, &old).await?;
        }
        taken.push(new);
        follower.check(dfs).await?;
    }
    clone_and_conflict(dfs, top).await?;
    mount.shutdown().await?;
    bed.stop().await
}

/// Abandons a first run after a random number of polls.
async fn restore(dfs: &Dfs, snapshot: &Snapshot, image: &Image, dice: &mut Dice) -> Result<()> {
    for mut polls in [dice.between(0, 40), u64::MAX] {
        let restore = restore::prepare_restore(dfs, &ROOT, snapshot.root(), TREE.as_bytes()).await?;
        let (backup, mut running) = (restore.backup().cloned(), Box::pin(restore.run()));
        let limited = std::future::poll_fn(move |context| match polls.checked_sub(1) {
            Some(left) => {
                polls = left;
                running.as_mut().poll(context).map_ok(drop)
            }
            None => Ok(()).into(),
        });
        limited.await?;
        sleep(Duration::from_millis(100)).await;
        if let Some(backup) = backup {
            dfs.delete_snapshot(&ROOT, &backup).await?;
        }
    }
    require_equal(&read(dfs, snapshot.directory).await?, image)?;
    require_equal(&first_names(dfs, snapshot.directory).await?, &first_names(dfs, snapshot.root()).await?)?;
    let left = restore::preview_restore(dfs, &ROOT, snapshot.root(), TREE.as_bytes()).await?.differences;
    ensure!(left.is_empty(), "a further restore would change {left:?}");
    Ok(())
}

/// For each path, the first path of the same inode.
pub async fn first_names(dfs: &Dfs, top: InodeId) -> Result<BTreeMap<String, String>> {
    let mut firsts = BTreeMap::new();
    let all = list(dfs, top).await?.into_iter();
    Ok(all.map(|(path, attr)| (path.clone(), firsts.entry(attr.inode).or_insert(path).clone())).collect())
}

async fn clone_and_conflict(dfs: &Dfs, top: InodeId) -> Result<()> {
    let original = dfs.write_file(&ROOT, format!("{TREE}/file"), "old".into()).await?;
    let (client, name) = (dfs.clone(), Name::new("clone")?);
    // Servers call this from tasks, so its future must be `Send`.
    tokio::spawn(async move { dfs_trees::clone::clone_tree(&client, &ROOT, top, InodeId::ROOT, &name).await })
        .await??;
    let clone = dfs.resolve(&ROOT, "/clone").await?.inode;
    require_equal(&read(dfs, clone).await?, &read(dfs, top).await?)?;
    let copied = ranges::changed_ranges(dfs, &original, &dfs.resolve(&ROOT, "/clone/file").await?).await?;
    ensure!(copied.is_empty(), "the clone has its own data in {copied:?}");
    let source = dfs.snapshot_directory(&ROOT, clone, &Name::new("s")?).await?.root();
    for path in ["/clone/file", "/clone/new"] {
        dfs.write_file(&ROOT, path, "in the backup".into()).await?;
        let client = dfs.clone();
        let restore =
            tokio::spawn(async move { restore::prepare_restore(&client, &ROOT, source, b"/clone").await }).await??;
        dfs.write_file(&ROOT, path, "in no snapshot".into()).await?;
        ensure!(restore.run().await.is_err_and(|error| error.kind == ErrorKind::Exists));
        ensure!(dfs.read_file(&ROOT, path).await? == "in no snapshot");
    }
    Ok(())
}

/// There are few names, so that many operations collide. Those that the file system refuses change nothing.
pub async fn change_something(dfs: &Dfs, dice: &mut Dice) -> Result<()> {
    let (from, to) = (pick(dfs, dice).await?, pick(dfs, dice).await?);
    let make = async |node| dfs.make(&ROOT, from.0, &from.1, node, 0o755, MakeOptions::default()).await.map(drop);
    let rename = async |mode| dfs.rename(&ROOT, from.0, &from.1, to.0, &to.1, mode).await.map(drop);
    let set = async |inode, set| dfs.setattr(&ROOT, inode, set, None).await.map(drop);
    let found = dfs.lookup(&ROOT, from.0, &from.1).await.ok().map(|attr| (attr.inode, attr.kind));
    let number = dice.between(1, 60);
    let outcome = match (dice.between(0, 15), found) {
        (0, None) => make(NewNode::Symlink(number.to_string().into())).await,
        (1..=6, None) => make(NewNode::Directory).await,
        (_, None) => make(NewNode::File).await,
        (0..=2, _) => rename(RenameMode::Replace).await,
        (3 | 4, _) => rename(RenameMode::Exchange).await,
        (5, Some((_, FileKind::Directory))) => dfs.remove_tree(&ROOT, from.0, &from.1).await,
        (5, _) => dfs.unlink(&ROOT, from.0, &from.1).await.map(drop),
        (6 | 7, Some((inode, _))) => dfs.link(&ROOT, inode, to.0, &to.1).await.map(drop),
        (8, Some((inode, _))) => set(inode, SetAttr { uid: Some(number as u32), ..SetAttr::default() }).await,
        (9, Some((inode, FileKind::File))) => {
            set(inode, SetAttr { size_bytes: Some(number), mode: Some(0o4750), ..SetAttr::default() }).await
        }
        (11.., Some((inode, FileKind::File))) => {
            let file = dfs.open(&ROOT, inode, OpenMode::WRITE).await?;
            file.write(number, dice.throw().to_string().into()).await.and(file.close().await)
        }
        (_, Some((inode, _))) => {
            let name = XattrName::new(*dice.pick(&["user.a", "system.posix_acl_access", "system.posix_acl_default"]))?;
            let value: XattrValue = AccessAcl::new(0o750, None)?.with_user(number as u32, 5).encode()?;
            dfs.set_xattr(&ROOT, inode, &name, value, XattrMode::Set).await.map(drop)
        }
    };
    ensure!(!outcome.as_ref().is_err_and(|error| error.kind.retryable()), "{outcome:?}");
    Ok(())
}

async fn pick(dfs: &Dfs, dice: &mut Dice) -> Result<(InodeId, Name)> {
    let mut parent = dfs.resolve(&ROOT, if dice.one_in(5) { "/all" } else { TREE }).await?.inode;
    loop {
        let name = Name::new(*dice.pick(&["a", "a.b", "b", "c"]))?;
        match dfs.lookup(&ROOT, parent, &name).await {
            Ok(attr) if attr.kind == FileKind::Directory && !dice.one_in(3) => parent = attr.inode,
            _ => return Ok((parent, name)),
        }
    }
}
