//! Locks under a wrong date, interrupted uploads of locked versions, and the selective undo of random changes.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Setting;
use dfs_client::api::history::blame::{Blame, Selector};
use dfs_client::api::history::protection::{FileChange, ProtectionChange, RetentionEnd, RetentionMode};
use dfs_client::history::{ChangeAction, Snapshot};
use dfs_client::{Caller, Dfs, ErrorKind, FileKind, InodeId, Name};
use dfs_cluster::Dice;
use dfs_proto::msg::listing::KeyRange;
use dfs_rpc::virtual_time::set_virtual_clock_offset;
use dfs_s3::direct::Bucket;
use dfs_trees::restore;
use dfs_trees::restore::selective::Selection;
use tokio::time::{Instant, sleep};

use crate::bed::Bed;
use crate::history::replica::{list, read, require_equal};
use crate::history::{TREE, change_something, first_names};
use crate::versions::reference::Request;
use crate::versions::{IN_FLIGHT, advance, content, start};

const ROOT: Caller = Caller::ROOT;

pub const DEFAULT_RETENTION: &str = "<ObjectLockConfiguration><Rule><DefaultRetention><Mode>GOVERNANCE</Mode>\
    <Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// A gateway stops at each step of an upload, and then of the deletion that makes the previous version current again.
pub async fn interrupted_locks() -> Result<()> {
    let bed = Bed::start(1).await?;
    bed.observer.mkdir_all(&ROOT, "/bucket", 0o755).await?;
    let bucket = Bucket::new(bed.client(7, false, false).await?, Vec::new(), "bucket", ROOT);
    bucket.set_versioning(true).await?;
    bucket.set_object_lock(DEFAULT_RETENTION).await?;
    for deletes in [false, true] {
        for steps in 1.. {
            let (key, mut request) = (format!("{deletes}-{steps}."), Request::Put(6000));
            bucket.put(&key, content(5000)).await?;
            if deletes {
                request = Request::DeleteVersion(bucket.delete(&key, None).await?);
            }
            let answer = advance(&mut start(&bucket, &key, request), steps).await.transpose()?;
            sleep(IN_FLIGHT).await;
            let listed = bucket.versions(KeyRange { prefix: key.clone(), ..KeyRange::default() }, 9).await?;
            let sizes: Vec<_> = listed.iter().map(|version| version.size).collect();
            let (before, after) = if deletes { (vec![0, 5000], vec![5000]) } else { (vec![5000], vec![6000, 5000]) };
            ensure!((sizes == after || (sizes == before && answer.is_none())) && listed[0].is_latest, "{listed:?}");
            for version in listed.iter().filter(|version| !version.is_marker) {
                let id = version.id.as_deref();
                ensure!(
                    bucket.delete(&key, id).await.is_err_and(|it| it.code == "AccessDenied"),
                    "{version:?} is unlocked"
                );
                ensure!(bucket.get(&key, id).await? == content(version.size), "{version:?} has changed");
            }
            if answer.is_some() {
                break;
            }
        }
    }
    bed.stop().await
}

/// In virtual time, so the durations are exact.
pub async fn lock_under_wrong_date() -> Result<()> {
    const PERIOD_S: u64 = 60;
    let bed = Bed::start(1).await?;
    let dfs = &bed.observer.clone();
    let snapshot = dfs.snapshot_directory(&ROOT, InodeId::ROOT, &Name::new("locked")?).await?;
    let (end, mode, begun) = (RetentionEnd::AfterSeconds(PERIOD_S), Some(RetentionMode::Compliance), Instant::now());
    dfs.change_protection(&ROOT, ProtectionChange::Lock { snapshot: (InodeId::ROOT, snapshot.id), end, mode }).await?;
    dfs.write_file(&ROOT, "/file", content(1)).await?;
    let (file, change) = (dfs.resolve(&ROOT, "/file").await?.inode, FileChange::Lock(RetentionMode::Compliance, end));
    dfs.change_protection(&ROOT, ProtectionChange::File { file, change }).await?;
    set_virtual_clock_offset(9 * 86_400);
    for _ in 0..2 {
        sleep(Duration::from_secs(12)).await;
        bed.hand_over((bed.leader().await + 1) % 3).await?;
    }
    let (name, mut left) = (Name::new("file")?, [true; 2]);
    while left.contains(&true) {
        let outcomes =
            [dfs.delete_snapshot(&ROOT, &snapshot).await.err(), dfs.unlink(&ROOT, InodeId::ROOT, &name).await.err()];
        left = outcomes.map(|error| error.is_some_and(|error| error.kind == ErrorKind::NotPermitted));
        ensure!(left == [true; 2] || begun.elapsed().as_secs() >= PERIOD_S, "a lock ended after {:?}", begun.elapsed());
        ensure!(begun.elapsed().as_secs() < 3 * PERIOD_S, "the locks do not end: {left:?}");
        sleep(Duration::from_secs(2)).await;
    }
    ensure!(dfs.list_snapshots(&ROOT, None).await?.is_empty() && dfs.resolve(&ROOT, "/file").await.is_err());
    bed.stop().await
}

/// In every third round, one client changes a tree that nothing enters or leaves, and the undo must give the snapshot. In
/// the others a second client works too, and must lose nothing through the undo.
pub async fn random_undos() -> Result<()> {
    let bed = Bed::start(1).await?;
    let (dfs, faulty, other) =
        (&bed.observer.clone(), bed.client(7, true, true).await?, bed.client(8, false, false).await?);
    dfs.admin().set_setting(Setting::ChangeFeedHours, 1).await?;
    dfs.mkdir_all(&ROOT, TREE, 0o755).await?;
    let (mut dice, mut conflicts, mut reverted) = (Dice::new(1), 0, 0);
    for round in 0..std::env::var("DFS_HISTORY_ROUNDS").map_or(Ok(18), |text| text.parse::<u32>())? {
        let (is_alone, path) = (round.is_multiple_of(3), if round % 3 == 2 { TREE } else { "/all" });
        for _ in 0..15 {
            change_something(dfs, &mut dice).await?;
        }
        let top = dfs.resolve(&ROOT, path).await?.inode;
        let since = &dfs.snapshot_directory(&ROOT, top, &Name::new("good")?).await?;
        for _ in 0..30 {
            change_something(if is_alone || !dice.one_in(3) { &faulty } else { &other }, &mut dice).await?;
        }
        faulty.store_all().await?;
        let (old_names, old_tree) = (list(dfs, top).await?, read(dfs, top).await?);
        let undo =
            Selection { since, path: path.as_bytes(), by: &[Selector::Key("207".into())] }.prepare(dfs, &ROOT).await?;
        let (backup, context) = (undo.restore.backup().cloned(), format!("round {round}, with {:?}", undo.conflicts));
        let changes = undo.restore.run().await.context(context.clone())?.changes;
        let (names, tree) = (list(dfs, top).await?, read(dfs, top).await?);
        if is_alone {
            ensure!(undo.conflicts.is_empty(), "{context}");
            require_equal(&tree, &read(dfs, since.root()).await?).context(context.clone())?;
            require_equal(&first_names(dfs, top).await?, &first_names(dfs, since.root()).await?)?;
        } else {
            (conflicts, reverted) = (conflicts + undo.conflicts.len(), reverted + changes);
        }
        let theirs = changed_by(dfs, Selector::Key("208".into()), since).await?;
        for (old, attr) in old_names.iter().filter(|(_, attr)| theirs.contains(&attr.inode)) {
            let is_intact = |new: &String| {
                new.rsplit('/').next() == old.rsplit('/').next()
                    && (attr.kind == FileKind::Directory || tree[new] == old_tree[old])
            };
            ensure!(
                names.iter().any(|(new, it)| it.inode == attr.inode && is_intact(new)),
                "`{old}` changed in {context}"
            );
        }
        if let Some(backup) = backup {
            restore::prepare_restore(dfs, &ROOT, backup.root(), path.as_bytes()).await?.run().await?;
        }
        require_equal(&read(dfs, top).await?, &old_tree).context("after undoing the undo")?;
        for snapshot in dfs.list_snapshots(&ROOT, None).await? {
            dfs.delete_snapshot(&ROOT, &snapshot).await?;
        }
    }
    ensure!(conflicts > 0 && reverted > 0, "the shared rounds had {conflicts} conflicts and {reverted} changes");
    faulty.shutdown().await?;
    other.shutdown().await?;
    bed.stop().await
}

async fn changed_by(dfs: &Dfs, author: Selector, since: &Snapshot) -> Result<HashSet<InodeId>> {
    let (mut feed, mut inodes) = (Blame::new(dfs), HashSet::new());
    while let Some((page, _)) = feed.next().await? {
        for change in page {
            if change.action == ChangeAction::Snapshot(since.name.clone()) {
                inodes.clear();
            } else if author.matches(&change) == Some(true) {
                inodes.extend(change.exchanged.into_iter().chain([change.inode]));
            }
        }
    }
    Ok(inodes)
}
