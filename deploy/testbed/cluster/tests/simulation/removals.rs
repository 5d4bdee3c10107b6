//! What outlasts a removal: files that Hadoop overwrites, snapshottable directories, schedules and subtree keys.

use std::time::Duration;

use anyhow::ensure;
use dfs_client::admin::Trash;
use dfs_client::{Caller, ErrorKind, InodeId, Name, OpenMode, RemoveOptions, RenameMode};
use dfs_hdfs::DirectGateway;
use dfs_proto::msg::history::Retention;
use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope};
use dfs_proto::{NodeId, Role};
use tokio::time::sleep;

use crate::buckets::{on_a_cluster, restore, snapshot};

const ROOT: Caller = Caller::ROOT;

/// A short protobuf message with its length in front. The first field is a path.
fn message(path: &str, rest: &[u8]) -> Vec<u8> {
    [&[(2 + path.len() + rest.len()) as u8, 0x0a, path.len() as u8], path.as_bytes(), rest].concat()
}

#[test]
fn the_trash_keeps_what_hadoop_overwrites() {
    on_a_cluster(async |bed| {
        let (dfs, gateway) = (&bed.observer, DirectGateway::new(bed.client(10, false, false).await?));
        dfs.admin().set_trash(Trash { keep_s: 1000, min_age_s: 0 }).await?;
        dfs.write_file(&ROOT, "/new", "new".into()).await?;
        // The destination and `overwriteDest`.
        let rename = message("/new", b"\x12\x02/f\x18\x01");
        // The mode, the client, CREATE and OVERWRITE, `createParent`, the replication and the block size.
        let create = message("/f", b"\x12\x03\x08\xa4\x03\x1a\x01c\x20\x03\x28\x01\x30\x03\x38\x80\x80\x80\x40");
        for (call, (method, argument)) in (1..).zip([("rename2", rename), ("create", create)]) {
            let old = dfs.write_file(&ROOT, "/f", "old".into()).await?.inode;
            gateway.call(call, 0, method, argument).await?;
            sleep(Duration::from_secs(5)).await;
            ensure!(dfs.resolve(&ROOT, "/f").await?.inode != old);
            ensure!(dfs.getattr(&ROOT, old).await.is_ok_and(|attr| attr.nlink == 1), "{method} has deleted the file");
            ensure!(dfs.open(&ROOT, old, OpenMode::READ).await?.read(0, 9).await? == "old");
        }
        Ok(gateway.dfs().clone().shutdown().await?)
    });
}

#[test]
fn no_client_removes_a_snapshottable_directory_that_has_snapshots() {
    on_a_cluster(async |bed| {
        let (dfs, mount) = (&bed.observer, bed.client(10, true, true).await?);
        let (above, kept, other) = (Name::new("above")?, Name::new("kept")?, Name::new("other")?);
        for path in ["/above/kept", "/above/other"] {
            mount.mkdir_all(&ROOT, path, 0o755).await?;
        }
        let gateway = DirectGateway::new(bed.client(11, false, false).await?);
        gateway.call(1, 0, "allowSnapshot", message("/above/kept", b"")).await?;
        let (taken, parent) = (snapshot(dfs, "/above/kept", "s").await?, dfs.resolve(&ROOT, "/above").await?.inode);
        // After a pause, so many changes make the mount ask for the delegations again.
        sleep(Duration::from_secs(60)).await;
        for (directory, path) in [(parent, "/above/f"), (taken.directory, "/above/kept/f")].repeat(40) {
            mount.write_file(&ROOT, path, "".into()).await?;
            mount.unlink(&ROOT, directory, &Name::new("f")?).await?;
        }
        let outcomes = [
            mount.rmdir(&ROOT, parent, &kept).await,
            mount.rename(&ROOT, parent, &other, parent, &kept, RenameMode::Replace).await.map(drop),
            dfs.remove_tree(&ROOT, parent, &kept).await,
            dfs.remove_tree(&ROOT, InodeId::ROOT, &above).await,
        ];
        let kinds = outcomes.map(|outcome| outcome.map_err(|error| error.kind));
        ensure!(kinds == [Err(ErrorKind::NotEmpty); 4], "{kinds:?}");
        dfs.delete_snapshot(&ROOT, &taken).await?;
        dfs.remove_tree(&ROOT, InodeId::ROOT, &above).await?;
        Ok(mount.shutdown().await.and(gateway.dfs().clone().shutdown().await)?)
    });
}

#[test]
fn a_restored_directory_gets_its_schedule_and_from_an_administrator_its_keys() {
    on_a_cluster(async |bed| {
        let (dfs, client, path) = (&bed.observer, bed.client(10, false, false).await?, "/teams/one");
        dfs.admin().set_trash(Trash { keep_s: 1000, min_age_s: 0 }).await?;
        dfs.mkdir_all(&ROOT, path, 0o755).await?;
        dfs.write_file(&ROOT, "/teams/one/file", "data".into()).await?;
        let (first, retention) = (dfs.resolve(&ROOT, path).await?.inode, Retention { hourly: 0, daily: 0, weekly: 3 });
        dfs.set_schedule(&ROOT, first, retention).await?;
        let (id, scope) = (NodeId(RESTRICTED_IDS.start), Scope { subtree: Some(first), ..Scope::default() });
        let (name, subtree_path) = ("one".into(), path.into());
        let key = KeyInfo { id, name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
        dfs.admin().register_key(key).await?;
        let old = snapshot(dfs, "/teams", "old").await?;
        for (number, (skip_trash, is_admin)) in (20..).zip([(true, true), (false, true), (true, false), (true, true)]) {
            dfs.remove_tree_with(&ROOT, old.directory, &Name::new("one")?, RemoveOptions { skip_trash, wait: true })
                .await?;
            snapshot(dfs, "/teams", &number.to_string()).await?;
            // The leader ends the schedule of a deleted directory.
            sleep(Duration::from_secs(15)).await;
            restore(if is_admin { dfs } else { &client }, &ROOT, &old, path).await?;
            let (new, schedules) = (dfs.resolve(&ROOT, path).await?.inode, dfs.schedules(&ROOT).await?);
            let has_schedule = schedules.iter().any(|it| (it.directory, it.retention) == (new, retention));
            let holder = bed.client_with(number, id.0, Default::default()).await?;
            let has_key = holder.read_file(&ROOT, "/file").await.is_ok();
            ensure!(has_schedule && has_key == is_admin, "case {number}: schedule {has_schedule}, key {has_key}");
            holder.shutdown().await?;
        }
        Ok(client.shutdown().await?)
    });
}
