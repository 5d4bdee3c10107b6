//! Snapshots, diffs, restores and the change feed at a junction.

use anyhow::{Result, ensure};
use dfs_client::admin::{Policy, Setting};
use dfs_client::api::history::feed::tree::TreeChanges;
use dfs_client::api::history::protection::ProtectionChange;
use dfs_client::history::Retention;
use dfs_client::{Dfs, ErrorKind, InodeId, RenameMode};
use dfs_trees::mirror::{Mirror, Mode, Site};
use dfs_trees::{diff, restore, versions};

use super::{INSIDE, ROOT, TREE, USER, add, chmod, kind, name, paths, run};

async fn diff(dfs: &Dfs, before: InodeId, after: InodeId) -> Result<Vec<String>> {
    let all = diff::diff(dfs, &ROOT, before, after).await?;
    Ok(all.iter().map(|it| format!("{:?} {}", it.kind, String::from_utf8_lossy(&it.entry().path))).collect())
}

/// Whether the feed has an unread event for this path.
async fn reports(feed: &mut TreeChanges, path: &str) -> Result<bool> {
    while let Some(change) = feed.try_next().await? {
        if change.path == path.as_bytes() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn names_junction<T>(result: dfs_client::Result<T>) -> bool {
    result.is_err_and(|error| error.kind == ErrorKind::InvalidArgument && error.message.contains("junction"))
}

#[test]
fn a_diff_and_a_restore_cover_both_groups() {
    run(async |bed, dfs, top, junction| {
        let then = dfs.snapshot_directory(&ROOT, top, &name("s")).await?.root();
        ensure!(diff(dfs, then, top).await?.is_empty());
        let mount = bed.client(5, true, true).await?;
        mount.declare_mount(true);
        let unflushed = mount.open_file(&ROOT, INSIDE, dfs_client::OpenMode::WRITE).await?;
        unflushed.write(0, "changed".into()).await?;
        ensure!(diff(dfs, then, top).await? == ["Changed j/d/in"]);
        ensure!(dfs.read_file(&ROOT, "/top/.snapshots/s/j/../j/d/in").await? == INSIDE);
        ensure!(versions::versions(dfs, &ROOT, INSIDE.as_bytes()).await?.len() == 2);

        dfs.remove_tree(&ROOT, junction, &name("d")).await?;
        dfs.rename(&ROOT, top, &name("j"), top, &name("k"), RenameMode::NoReplace).await?;
        dfs.write_file(&ROOT, "/top/k/new", "new".into()).await?;
        let found = diff(dfs, then, top).await?;
        ensure!(found == ["Changed ", "Removed j/d", "Removed j/d/in", "Renamed k", "Created k/new"], "{found:?}");
        restore::prepare_restore(dfs, &ROOT, then, b"/top").await?.run().await?;
        ensure!(paths(dfs, top).await? == TREE);
        ensure!(dfs.read_file(&ROOT, INSIDE).await? == INSIDE && dfs.resolve(&ROOT, "/top/j").await?.inode == junction);
        Ok(())
    });
}

#[test]
fn a_restore_removes_no_junction_and_adds_one_only_for_an_administrator() {
    run(async |bed, dfs, top, _| {
        let then = dfs.snapshot_directory(&ROOT, top, &name("s")).await?.root();
        add(dfs, top, "later").await?;
        ensure!(names_junction(restore::prepare_restore(dfs, &ROOT, then, b"/top").await));
        dfs.rmdir(&ROOT, top, &name("later")).await?;
        dfs.remove_tree(&ROOT, top, &name("j")).await?;
        let (client, old) = (bed.client(5, false, false).await?, dfs.lookup(&ROOT, then, &name("j")).await?.inode);
        let refusal = restore::prepare_restore(&client, &ROOT, then, b"/top").await.err();
        ensure!(refusal.as_ref().is_some_and(|error| error.message.ends_with(": j (group 1)")), "{refusal:?}");
        ensure!(paths(dfs, top).await? == ["", "out"] && dfs.list_snapshots(&ROOT, None).await?.len() == 1);

        for (source, path) in [(then, "/top"), (old, "/top/j")] {
            restore::prepare_restore(dfs, &ROOT, source, path.as_bytes()).await?.run().await?;
            ensure!(dfs.read_file(&ROOT, INSIDE).await? == INSIDE);
            ensure!(dfs.is_junction(dfs.resolve(&ROOT, "/top/j").await?.inode));
            ensure!(names_junction(restore::prepare_restore(dfs, &ROOT, then, b"/top/j/nested").await));
            dfs.remove_tree(&ROOT, top, &name("j")).await?;
        }

        for is_junction in [true, false] {
            let new = if is_junction {
                add(dfs, top, "j").await?
            } else {
                dfs.mkdir_all(&ROOT, "/top/j", 0o777).await?.inode
            };
            restore::prepare_restore(dfs, &ROOT, then, b"/top").await?.run().await?;
            ensure!(dfs.read_file(&ROOT, INSIDE).await? == INSIDE && dfs.resolve(&ROOT, "/top/j").await?.inode == new);
            dfs.remove_tree(&ROOT, top, &name("j")).await?;
        }
        Ok(())
    });
}

#[test]
fn a_closed_directory_above_a_junction_hides_its_snapshots() {
    run(async |_, dfs, top, junction| {
        let taken = dfs.snapshot_directory(&ROOT, junction, &name("s")).await?;
        ensure!(taken.path == b"/top/j");
        ensure!(paths(dfs, dfs.resolve(&ROOT, "/top/j/.snapshots").await?.inode).await? == ["", "s", "s/d", "s/d/in"]);
        dfs.change_protection(&ROOT, ProtectionChange::Hold { snapshot: (junction, taken.id), name: "h".into() })
            .await?;
        dfs.set_schedule(&ROOT, junction, Retention { weekly: 1, ..Retention::default() }).await?;
        // The user still reaches the group.
        add(dfs, InodeId::ROOT, "open").await?;
        for (mode, is_visible) in [(0o755, true), (0o700, false)] {
            chmod(dfs, top, mode).await?;
            let seen = [
                dfs.list_snapshots(&USER, None).await?.iter().any(|it| it.id == taken.id),
                !dfs.list_snapshots(&USER, Some(junction)).await?.is_empty(),
                versions::snapshots_covering(dfs, &USER, INSIDE.as_bytes()).await?.contains(&taken),
                !dfs.schedules(&USER).await?.is_empty(),
                dfs.read_file(&USER, "/top/j/.snapshots/s/d/in").await.is_ok(),
            ];
            ensure!(seen == [is_visible; 5], "{seen:?}");
        }
        ensure!(kind(dfs.delete_snapshot(&ROOT, &taken).await) == Some(ErrorKind::NotPermitted));
        Ok(())
    });
}

#[test]
fn a_mirror_and_the_feed_work_in_a_junction() {
    run(async |_, dfs, _, junction| {
        dfs.admin().set_setting(Setting::ChangeFeedHours, 1).await?;
        let mut feed = TreeChanges::open(dfs, &ROOT, junction, None).await?;
        dfs.mkdir_all(&ROOT, "/top/j/new", 0o755).await?;
        ensure!(feed.try_next().await?.is_some_and(|change| change.path == b"new"));

        let copy = dfs.mkdir_all(&ROOT, "/copy", 0o755).await?.inode;
        let mirror = async |from: &str| {
            let (source, target) = (&Site::open(dfs, from.as_bytes()).await?, &Site::open(dfs, b"/copy").await?);
            let sent_bytes = &Default::default();
            Mirror { source, target, keep: None, on_removed: &|_, _| {}, allow_late: false, sent_bytes }
                .run(Mode::Run)
                .await
        };
        for content in ["first", "second"] {
            dfs.write_file(&ROOT, INSIDE, content.into()).await?;
            mirror("/top/j").await?;
            ensure!(dfs.read_file(&ROOT, "/copy/d/in").await? == content);
        }

        Site::open(dfs, b"/copy").await?.promote().await?;
        let mut feed = TreeChanges::open(dfs, &ROOT, copy, None).await?;
        add(dfs, copy, "added").await?;
        ensure!(reports(&mut feed, "added").await?);
        dfs.rmdir(&ROOT, copy, &name("added")).await?;
        let mut feed = TreeChanges::open(dfs, &ROOT, copy, None).await?;
        dfs.rename(&ROOT, InodeId::ROOT, &name("top"), copy, &name("moved"), RenameMode::NoReplace).await?;
        ensure!(reports(&mut feed, "moved/j").await?);
        Ok(())
    });
}

#[test]
fn a_mirror_compares_the_parents_on_both_sides_of_a_junction() {
    run(async |_, dfs, top, junction| {
        dfs.mkdir_all(&ROOT, "/copy", 0o755).await?;
        let (source, target) = (&Site::open(dfs, b"/top/j/d").await?, &Site::open(dfs, b"/copy").await?);
        let sent_bytes = &Default::default();
        let mirror = Mirror { source, target, keep: None, on_removed: &|_, _| {}, allow_late: false, sent_bytes };
        for closed in [top, junction] {
            ensure!(!mirror.widens_access().await?);
            chmod(dfs, closed, 0o700).await?;
            ensure!(mirror.widens_access().await?);
            chmod(dfs, closed, 0o755).await?;
        }
        Ok(())
    });
}

#[test]
fn root_restores_a_removed_junction_from_its_own_snapshot() {
    run(async |_, dfs, top, junction| {
        let policy = |replicas| Policy { replication: Some(replicas), ..Policy::default() };
        dfs.admin().set_policy(junction, policy(3)).await?;
        let then = dfs.snapshot_directory(&ROOT, junction, &name("s")).await?.root();
        dfs.remove_tree(&ROOT, top, &name("j")).await?;
        let listed = dfs.list_snapshots(&ROOT, None).await?;
        ensure!(listed.len() == 1 && listed[0].path == b"/top/j" && listed[0].directory_removed);
        ensure!(versions::versions(dfs, &ROOT, INSIDE.as_bytes()).await?.len() == 1);

        let new = add(dfs, top, "j").await?;
        ensure!(versions::snapshots_covering(dfs, &USER, b"/top/j").await?.is_empty());
        restore::prepare_restore(dfs, &ROOT, then, b"/top/j").await?.run().await?;
        ensure!(dfs.read_file(&ROOT, INSIDE).await? == INSIDE);
        dfs.admin().set_policy(top, policy(1)).await?;
        ensure!(dfs.effective_policy(new).await?.policy == policy(3));
        Ok(())
    });
}

#[test]
fn a_snapshot_stays_private_if_its_junction_was_closed_for_only_a_moment() {
    run(async |bed, dfs, top, junction| {
        let closed = dfs.mkdir_all(&ROOT, "/closed", 0o700).await?.inode;
        let (mount, j) = (bed.client(5, true, true).await?, &name("j"));
        mount.resolve(&ROOT, INSIDE).await?;
        let mut refusals = Vec::new();
        for case in ["open", "chmod", "delegated", "moved", "open again"] {
            tokio::time::sleep(std::time::Duration::from_secs(3)).await;
            for number in 0..if case == "delegated" { 100 } else { 0 } {
                mount.mkdir_all(&ROOT, format!("/top/{number}"), 0o755).await?;
            }
            let change = async |mode, from, to| match case {
                "chmod" => chmod(dfs, top, mode).await,
                "delegated" => chmod(&mount, top, mode).await,
                "moved" => Ok(dfs.rename(&ROOT, from, j, to, j, RenameMode::Replace).await.map(drop)?),
                _ => Ok(()),
            };
            change(0o700, top, closed).await?;
            let then = dfs.snapshot_directory(&ROOT, junction, &name(case)).await?.root();
            change(0o755, closed, top).await?;
            refusals.push(kind(mount.lookup(&USER, then, &name("d")).await));
        }
        let denied = Some(ErrorKind::AccessDenied);
        ensure!(refusals == [None, denied, denied, denied, None], "{refusals:?}");
        Ok(())
    });
}
