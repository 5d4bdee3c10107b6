//! Each group's leader enforces restricted keys. The tests name inodes by number, so no path in group 0 protects them.

use anyhow::{Result, ensure};
use dfs_client::admin::{KeyInfo, Scope, Trash, Users};
use dfs_client::{Dfs, ErrorKind, InodeId, NodeId, Options, RenameMode};
use dfs_proto::Role;
use dfs_proto::msg::keys::RESTRICTED_IDS;
use dfs_proto::msg::requests::MetaRequest;
use dfs_trees::moving::Move;

use super::{INSIDE, ROOT, add, chmod, kind, name, run};
use crate::bed::Bed;

const FIRST_KEY: NodeId = NodeId(RESTRICTED_IDS.start);
const ONE_USER: Scope = Scope { read_only: false, subtree: None, users: Users::Only { uid: 5, gid: 5 } };

fn subtree(directory: InodeId) -> Scope {
    Scope { subtree: Some(directory), ..Scope::default() }
}

async fn clients(bed: &Bed, scopes: &[Scope]) -> Result<Vec<Dfs>> {
    let mut all = Vec::new();
    for (id, &scope) in RESTRICTED_IDS.zip(scopes) {
        let (name, subtree_path) = (id.to_string(), String::new());
        let key =
            KeyInfo { id: NodeId(id), name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
        bed.observer.admin().register_key(key).await?;
        all.push(bed.client_with(5, id, Options::default()).await?);
    }
    Ok(all)
}

/// The positions of the clients that can name the inode.
async fn reaching(clients: &[Dfs], inode: InodeId) -> Result<Vec<usize>> {
    let mut found = Vec::new();
    for (position, dfs) in clients.iter().enumerate() {
        match dfs.getattr(&ROOT, inode).await {
            Ok(_) => found.push(position),
            Err(error) => ensure!(error.kind == ErrorKind::AccessDenied, "{error}"),
        }
    }
    Ok(found)
}

async fn move_junction(dfs: &Dfs, from: InodeId, to: InodeId) -> dfs_client::Result<()> {
    dfs.rename(&ROOT, from, &name("j"), to, &name("j"), RenameMode::NoReplace).await.map(drop)
}

#[test]
fn keys_follow_the_permissions_and_the_place_of_a_junction() {
    run(async |bed, admin, top, junction| {
        let (inner, file) = (admin.resolve(&ROOT, "/top/j/d").await?.inode, admin.resolve(&ROOT, INSIDE).await?.inode);
        let other = admin.mkdir_all(&ROOT, "/other", 0o777).await?.inode;
        let squash = Scope { users: Users::RootSquash, ..Scope::default() };
        let keys =
            clients(bed, &[subtree(top), subtree(junction), subtree(inner), subtree(other), ONE_USER, squash]).await?;
        ensure!(reaching(&keys, file).await? == [0, 1, 2, 4, 5]);
        ensure!(reaching(&keys, junction).await? == [0, 1, 4, 5]);
        ensure!(reaching(&keys, top).await? == [0, 4, 5]);
        ensure!(keys[3].group_handles().await?.len() == 1);
        ensure!(reaching(&keys, add(admin, other, "k").await?).await? == [3, 4, 5]);
        ensure!(keys[1].read_dir(&ROOT, junction, 0, 1, false).await?.parent == junction);
        for dfs in &keys {
            let listed = dfs.group_handle_at(file).await?.read_dir(&ROOT, InodeId::ROOT, 0, 9, true).await;
            ensure!(kind(listed) == Some(ErrorKind::AccessDenied));
        }
        let first = keys[4].group_handle_at(top).await?;
        ensure!(kind(move_junction(&first, top, other).await) == Some(ErrorKind::NotPermitted));

        admin.snapshot_directory(&ROOT, junction, &name("own")).await?;
        let second = keys[4].group_handle_at(file).await?;
        ensure!(second.list_snapshots(&ROOT, None).await?.len() == 1);
        chmod(admin, top, 0o700).await?;
        ensure!(reaching(&keys, file).await? == [0, 1, 2]);
        ensure!(second.list_snapshots(&ROOT, None).await?.is_empty());

        admin.admin().set_trash(Trash { keep_s: 3600, min_age_s: 0 }).await?;
        admin.write_file(&ROOT, "/top/j/gone", "gone".into()).await?;
        admin.unlink(&ROOT, junction, &name("gone")).await?;
        move_junction(admin, top, other).await?;
        ensure!(reaching(&keys, file).await? == [1, 2, 3, 4, 5]);
        for (dfs, expected) in keys.iter().zip([0, 1, 0, 1, 0, 0]) {
            ensure!(dfs.group_handle_at(file).await?.subtree_trash(&ROOT).await?.len() == expected);
        }

        // A silent group prevents no change above its junction, and does not use its old copy after a restart.
        bed.groups[0].stop().await?;
        chmod(admin, other, 0o700).await?;
        bed.groups[0].start();
        ensure!(reaching(&keys, file).await? == [1, 2, 3]);
        Ok(())
    });
}

#[test]
fn a_change_above_a_junction_binds_a_group_that_is_cut_off_from_group_0() {
    run(async |bed, admin, top, junction| {
        let file = admin.resolve(&ROOT, INSIDE).await?.inode;
        let other = admin.mkdir_all(&ROOT, "/other", 0o700).await?.inode;
        let keys = clients(bed, &[ONE_USER, subtree(top), subtree(junction)]).await?;
        // A chmod closes the junction to the first key, and a rename to the second.
        for (position, closed) in keys[..2].iter().enumerate() {
            closed.getattr(&ROOT, file).await?;
            for first in &bed.config.namenodes {
                bed.fabric.cut(first.addr.ip(), bed.groups[0].config.namenodes[0].addr.ip());
            }
            match position {
                0 => chmod(admin, top, 0o700).await?,
                _ => move_junction(admin, top, other).await?,
            }
            ensure!(kind(closed.getattr(&ROOT, file).await).is_some_and(|kind| kind.retryable()));
            for unaffected in [admin, &keys[2]] {
                unaffected.getattr(&ROOT, file).await?;
            }
            bed.fabric.mend_all();
            ensure!(reaching(&keys, file).await? == Vec::from_iter(position + 1..3));
        }
        Ok(())
    });
}

#[test]
fn a_key_reads_a_part_of_a_snapshot_only_through_the_directory_of_that_snapshot() {
    run(async |bed, admin, top, junction| {
        let file = admin.resolve(&ROOT, INSIDE).await?.inode;
        let other = admin.mkdir_all(&ROOT, "/other", 0o777).await?.inode;
        let take = async |directory: InodeId, text: &str| {
            anyhow::Ok(file.in_snapshot(admin.snapshot_directory(&ROOT, directory, &name(text)).await?.id))
        };
        let earlier = take(top, "earlier").await?;
        let keys = clients(bed, &[subtree(top), subtree(junction), subtree(other), ONE_USER]).await?;
        ensure!(reaching(&keys, earlier).await? == [3]);
        admin.ask_leader(MetaRequest::OpenHistory { key: FIRST_KEY }).await?;
        ensure!(reaching(&keys, earlier).await? == [0, 3]);
        ensure!(reaching(&keys, take(InodeId::ROOT, "whole").await?).await?.is_empty());

        let (open, own) = (take(top, "open").await?, take(junction, "own").await?);
        chmod(admin, top, 0o700).await?;
        let closed = take(top, "closed").await?;
        ensure!(reaching(&keys, open).await? == [0]);
        chmod(admin, top, 0o777).await?;
        move_junction(admin, top, other).await?;
        ensure!(reaching(&keys, closed).await? == [0]);
        ensure!(reaching(&keys, open).await? == [0, 3]);
        ensure!(reaching(&keys, own).await? == [1, 2, 3]);
        Ok(())
    });
}

#[test]
fn a_client_cannot_move_the_subtree_of_a_key_to_another_group() {
    run(async |bed, admin, _, junction| {
        let old = admin.mkdir_all(&ROOT, "/old", 0o777).await?.inode;
        let keys = clients(bed, &[subtree(old), Scope { read_only: true, ..Scope::default() }]).await?;
        let (dfs, entry) = (&bed.client(6, false, false).await?, &name("old"));
        let moving = Move { dfs, caller: &ROOT, from: (InodeId::ROOT, entry), to: (junction, entry), replaces: false };
        ensure!(moving.run(std::future::pending()).await.is_err_and(|error| error.message.contains("key")));
        ensure!(reaching(&keys, old).await? == [0, 1] && reaching(&keys, junction).await? == [1]);
        Ok(())
    });
}
