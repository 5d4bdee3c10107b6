//! Clients see one tree over two metadata groups.

mod history;
mod mounts;
mod restricted;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{Policy, Quota, Trash};
use dfs_client::api::history::protection::{FileChange, ProtectionChange};
use dfs_client::files::replace::rename_over;
use dfs_client::{
    Caller, Condition, Dfs, ErrorKind, InodeId, Name, NewFile, OpenMode, Options, RenameMode, SetAttr, XattrName,
};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::listing::{KeyListing, KeyRange};
use dfs_trees::restore::{self, risks};
use dfs_trees::{clone, versions};

use crate::bed::{Bed, Hardware};
use crate::in_virtual_time;

const ROOT: Caller = Caller::ROOT;
const USER: Caller = Caller::new(5, 5, Vec::new());

/// The paths below `/top`. Each file contains its absolute path.
const TREE: [&str; 5] = ["", "j", "j/d", "j/d/in", "out"];
const INSIDE: &str = "/top/j/d/in";

/// The scenario gets an administrator's client, `/top`, and the junction `/top/j`.
fn run(scenario: impl AsyncFnOnce(&mut Bed, &Dfs, InodeId, InodeId) -> Result<()>) {
    let whole = async {
        let mut bed = Bed::start_on(Hardware { datanodes: 3, disks: |_| &[], raft_slowdown: 2 }, 1).await?;
        bed.add_group(1).await?;
        let dfs = bed.observer.clone();
        let top = dfs.mkdir_all(&ROOT, "/top", 0o777).await?.inode;
        let junction = add(&dfs, top, "j").await?;
        dfs.mkdir_all(&ROOT, "/top/j/d", 0o777).await?;
        for path in [INSIDE, "/top/out"] {
            dfs.write_file(&ROOT, path, path.into()).await?;
        }
        scenario(&mut bed, &dfs, top, junction).await?;
        bed.stop().await
    };
    in_virtual_time(Box::pin(whole)).unwrap_or_else(|error| panic!("{error:?}"));
}

/// Adds a junction to group 1.
pub async fn add(dfs: &Dfs, parent: InodeId, text: &str) -> Result<InodeId> {
    let group = GroupId::new(1).context("no group")?;
    Ok(dfs.admin().add_junction(&ROOT, parent, &name(text), group, 0o777, 0).await?.inode)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

fn kind<T>(result: dfs_client::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind)
}

async fn chmod(dfs: &Dfs, inode: InodeId, mode: u16) -> Result<()> {
    Ok(dfs.setattr(&ROOT, inode, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await.map(drop)?)
}

async fn paths(dfs: &Dfs, top: InodeId) -> dfs_client::Result<Vec<String>> {
    let (mut walk, mut all) = (dfs.walk(&ROOT, &dfs.getattr(&ROOT, top).await?), Vec::new());
    while let Some(entry) = walk.next().await? {
        all.push(String::from_utf8_lossy(&entry.path).into_owned());
    }
    all.sort();
    Ok(all)
}

async fn keys(dfs: &Dfs, top: InodeId) -> dfs_client::Result<Vec<String>> {
    let (xattr, listed_mark, unlisted_mark) = (XattrName::new("user.x")?, b"a".to_vec(), b"b".to_vec());
    let listing =
        KeyListing { range: KeyRange::default(), cursor: Vec::new(), limit: 9, xattr, listed_mark, unlisted_mark };
    let page = dfs.list_object_keys(&ROOT, &(dfs.getattr(&ROOT, top).await?, None), &listing).await?;
    Ok(page.items.into_iter().map(|(key, _)| key).collect())
}

#[test]
fn lookups_listings_and_walks_cross_a_junction() {
    run(async |bed, admin, top, junction| {
        chmod(admin, junction, 0o750).await?;
        let (target, file) = (admin.getattr(&ROOT, junction).await?, admin.resolve(&ROOT, INSIDE).await?);
        ensure!(GroupId::of_inode(file.inode).index() == 1);
        for (id, is_mount) in [(5, false), (6, true)] {
            let dfs = bed.client(id, is_mount, is_mount).await?;
            dfs.cache_paths();
            let names = ["top", "j", "d", "in"].map(name);
            for _ in 0..3 {
                let resolved = dfs.resolve_from(&ROOT, InodeId::ROOT, &names, None).await?;
                ensure!(resolved.attrs[2] == target && resolved.target() == Some(&file) && resolved.found() == 4);
                ensure!(dfs.resolve_cached(&ROOT, &names).is_none());
            }
            ensure!(kind(dfs.resolve_from(&USER, InodeId::ROOT, &names, None).await) == Some(ErrorKind::AccessDenied));
            ensure!(dfs.list_by_name(&ROOT, top, b"", b"", 9, None).await?.entries[0].attr == target);
            ensure!(dfs.scan_dir(&ROOT, top, 0, true).await?.entries[0].attr.as_ref() == Some(&target));
            ensure!(dfs.read_dir(&ROOT, top, 0, 9, false).await?.entries[0].inode == junction);
            ensure!(dfs.read_file(&ROOT, "/top/j/d/../../out").await? == "/top/out");
            ensure!(paths(&dfs, top).await? == TREE);
            ensure!(keys(&dfs, top).await? == ["j/d/in", "out"]);
            let summary = dfs.summarize(&ROOT, top, 5).await?;
            ensure!((summary.directories, summary.files) == (3, 2));
        }
        ensure!(admin.admin().paths_of(&[top, file.inode]).await? == [Some("/top".into()), Some(INSIDE.into())]);
        ensure!(admin.statfs().await?.files > admin.space(top).await?.files);
        ensure!(admin.content_hash(&ROOT, file.inode).await? == admin.verify_content_hash(&ROOT, file.inode).await?);
        Ok(())
    });
}

#[test]
fn names_stay_in_their_group_and_copies_cross() {
    run(async |_, dfs, top, junction| {
        let (out, new, mode) = (&name("out"), &name("new"), RenameMode::Replace);
        let (inside, nameless) =
            (dfs.resolve(&ROOT, INSIDE).await?.inode, dfs.create_nameless(&ROOT, top, NewFile::default()).await?);
        let refusals = [
            kind(dfs.rename(&ROOT, top, out, junction, new, mode).await),
            kind(dfs.link(&ROOT, inside, top, new).await),
            kind(dfs.concat(&ROOT, inside, &[(top, out.clone())]).await),
            kind(dfs.publish(&ROOT, &nameless, junction, new, Condition::Any, Vec::new()).await),
        ];
        ensure!(refusals == [Some(ErrorKind::CrossQuota); 4]);

        let clone = clone::clone_tree(dfs, &ROOT, top, InodeId::ROOT, new).await?;
        ensure!(clone.changes == 5 && dfs.read_file(&ROOT, "/new/j/d/in").await? == INSIDE);
        nameless.write(1 << 20, vec![7; 200_000].into()).await?;
        let copy = dfs.create_file(&ROOT, "/top/j/copy").await?;
        copy.copy_all_from(&ROOT, &nameless, 0, 0, u64::MAX).await?;
        copy.flush().await?;
        ensure!(copy.attr().mapped_bytes == 200_000);
        ensure!(dfs.read_file(&ROOT, "/top/j/copy").await? == nameless.read(0, 2 << 20).await?, "the copy differs");

        let sibling = add(dfs, top, "k").await?;
        dfs.rename(&ROOT, junction, &name("d"), sibling, new, mode).await?;
        let elsewhere = dfs.resolve(&ROOT, "/new").await?.inode;
        chmod(dfs, sibling, 0o755).await?;
        ensure!(kind(dfs.rename(&USER, top, &name("k"), elsewhere, new, mode).await) == Some(ErrorKind::AccessDenied));
        ensure!(
            kind(rename_over(dfs, &USER, (top, &name("k")), (elsewhere, new), None).await)
                == Some(ErrorKind::AccessDenied)
        );
        dfs.rename(&ROOT, top, &name("k"), elsewhere, new, mode).await?;
        ensure!(dfs.read_file(&ROOT, "/new/new/../new/new/in").await? == INSIDE);
        Ok(())
    });
}

#[test]
fn a_tree_with_a_junction_is_removed_whole_or_left_whole() {
    run(async |_, dfs, top, junction| {
        dfs.admin().set_trash(Trash { keep_s: 1000, min_age_s: 100 }).await?;
        let refusal = async |caller: &Caller| {
            let refusal = kind(dfs.remove_tree(caller, InodeId::ROOT, &name("top")).await);
            ensure!(paths(dfs, top).await? == TREE);
            refusal.context("it was not refused")
        };
        ensure!(kind(dfs.rmdir(&ROOT, top, &name("j")).await) == Some(ErrorKind::NotEmpty));
        for closed in [InodeId::ROOT, top, junction] {
            chmod(dfs, closed, 0o755).await?;
            ensure!(refusal(&USER).await? == ErrorKind::AccessDenied);
            chmod(dfs, closed, 0o1777).await?;
            ensure!(refusal(&USER).await? == ErrorKind::NotPermitted);
            chmod(dfs, closed, 0o777).await?;
        }
        for path in [INSIDE, "/top/out"] {
            let file = dfs.resolve(&ROOT, path).await?.inode;
            let change = async |change| dfs.change_protection(&ROOT, ProtectionChange::File { file, change }).await;
            change(FileChange::Hold("case".into())).await?;
            ensure!(refusal(&ROOT).await? == ErrorKind::NotPermitted);
            let renamed =
                dfs.rename(&ROOT, InodeId::ROOT, &name("top"), InodeId::ROOT, &name("x"), RenameMode::Replace).await;
            ensure!(kind(renamed) == Some(ErrorKind::NotPermitted));
            if path == INSIDE {
                let swapped = dfs.rename(&ROOT, top, &name("out"), top, &name("j"), RenameMode::Exchange).await;
                ensure!(kind(swapped) == Some(ErrorKind::NotPermitted));
            }
            change(FileChange::Release("case".into())).await?;
        }
        dfs.snapshot_directory(&ROOT, junction, &name("kept")).await?;
        let mark = XattrName::new(dfs_client::files::reserved::HDFS_SNAPSHOTTABLE_MARK)?;
        dfs.set_xattr(&ROOT, junction, &mark, dfs_client::XattrValue::new("1")?, dfs_client::XattrMode::Set).await?;
        ensure!(refusal(&ROOT).await? == ErrorKind::NotEmpty);
        dfs.remove_xattr(&ROOT, junction, &mark).await?;
        dfs.remove_tree(&USER, InodeId::ROOT, &name("top")).await?;
        ensure!(kind(dfs.resolve(&ROOT, "/top").await) == Some(ErrorKind::NotFound));
        ensure!(dfs.list_junctions().await?.is_empty());
        Ok(())
    });
}

#[test]
fn the_trash_of_a_group_has_a_path_and_hides_what_another_user_removed() {
    run(async |_, dfs, top, junction| {
        dfs.admin().set_trash(Trash { keep_s: 1000, min_age_s: 0 }).await?;
        dfs.write_file(&USER, "/top/j/own", "secret".into()).await?;
        chmod(dfs, top, 0o700).await?;
        dfs.unlink(&ROOT, junction, &name("own")).await?;
        let trash = dfs.resolve(&ROOT, "/.trash/@1/../@1").await?;
        ensure!(
            dfs.resolve_from(&ROOT, InodeId::ROOT, &[".trash", "@1"].map(name), None).await?.target() == Some(&trash)
        );
        let entry =
            paths(dfs, trash.inode).await?.into_iter().find(|path| path.ends_with(".own")).context("no entry")?;
        ensure!(dfs.read_file(&ROOT, format!("/.trash/@1/{entry}")).await? == "secret");
        ensure!(kind(dfs.read_file(&USER, format!("/.trash/@1/{entry}")).await) == Some(ErrorKind::AccessDenied));
        for path in ["/.trash/@2", "/top/@1"] {
            ensure!(kind(dfs.resolve(&ROOT, path).await) == Some(ErrorKind::NotFound));
        }
        Ok(())
    });
}

#[test]
fn a_silent_group_fails_only_its_own_trees() {
    run(async |bed, _, top, junction| {
        let dfs =
            bed.client_with(5, 205, Options { op_deadline: Duration::from_secs(2), ..Options::default() }).await?;
        bed.groups[0].stop().await?;
        let listed = dfs.read_dir(&ROOT, top, 0, 9, true).await?.entries;
        ensure!(listed[0].inode == junction && listed[0].attr.is_none() && listed[1].attr.is_some());
        ensure!(dfs.list_by_name(&ROOT, top, b"", b"", 9, None).await?.entries[0].attr.mode == 0);
        let failures = [
            kind(dfs.resolve(&ROOT, "/top/j").await),
            kind(paths(&dfs, top).await),
            kind(keys(&dfs, top).await),
            kind(dfs.scan_dir(&ROOT, top, 0, true).await),
            kind(dfs.summarize(&ROOT, top, 9).await),
            kind(dfs.list_snapshots(&ROOT, None).await),
            kind(dfs.remove_tree(&ROOT, InodeId::ROOT, &name("top")).await),
        ];
        ensure!(failures.iter().all(|kind| kind.is_some_and(ErrorKind::retryable)), "{failures:?}");
        dfs.write_file(&ROOT, "/top/out", "new".into()).await?;
        ensure!(versions::versions(&dfs, &ROOT, b"/top/out").await?.len() == 1);
        let plain = dfs.mkdir_all(&ROOT, "/plain", 0o755).await?.inode;
        let then = dfs.snapshot_directory(&ROOT, plain, &name("s")).await?.root();
        dfs.mkdir_all(&ROOT, "/plain/new", 0o755).await?;
        let restore = restore::prepare_restore(&dfs, &ROOT, then, b"/plain").await?;
        ensure!(risks::restore_risks(&dfs, &ROOT, restore.differences()).await?.is_empty());
        restore.run().await?;
        dfs.renew_leases(&ROOT, "holder").await?;
        dfs.space(top).await?;
        dfs.store_all().await?;

        bed.groups[0].start();
        crate::groups::until("group 1 is back", async || Ok(paths(&dfs, top).await? == TREE)).await?;
        let dfs = bed.client(6, true, true).await?;
        let file = dfs.open_file(&ROOT, INSIDE, OpenMode::WRITE).await?;
        for index in 0..3 {
            bed.stop_node(index).await;
        }
        file.write(0, "without group 0".into()).await?;
        file.sync().await?;
        ensure!(dfs.resolve_from(&ROOT, junction, &["d", "in"].map(name), None).await?.last().size_bytes == 15);
        Ok(())
    });
}

#[test]
fn a_policy_reaches_a_junction_and_a_quota_above_it_is_refused() {
    run(async |_, dfs, top, junction| {
        let policy = |replication| Policy { replication, ..Policy::default() };
        for (directory, set, expected) in [
            (top, Some(2), Some(2)),
            (top, None, None),
            (junction, Some(3), Some(3)),
            (top, Some(3), Some(3)),
            (top, Some(1), Some(3)),
            (junction, None, Some(1)),
            (top, Some(2), Some(2)),
        ] {
            dfs.admin().set_policy(directory, policy(set)).await?;
            ensure!(dfs.effective_policy(junction).await?.policy == policy(expected));
        }
        let sources = dfs.effective_policy(junction).await?.directories.into_iter().map(|it| it.policy.replication);
        ensure!(sources.eq([None, Some(2)]));
        let quota = Quota { bytes: Some(1 << 20), files: None };
        ensure!(dfs.admin().set_quota(top, quota).await.is_err_and(|error| error.message.contains("junction")));
        dfs.admin().set_quota(junction, quota).await?;
        ensure!(dfs.space(junction).await?.total_bytes == 1 << 20);
        let quota_domains: Vec<_> = dfs.admin().quota_domains().await?.into_iter().map(|(path, _)| path).collect();
        ensure!(quota_domains == [&b"/top"[..], b"/top/j"]);
        Ok(())
    });
}

#[test]
fn a_junction_never_keeps_the_policy_of_its_old_place() {
    run(async |bed, dfs, top, junction| {
        let policy = |replication| Policy { replication, ..Policy::default() };
        let safe = dfs.mkdir_all(&ROOT, "/safe", 0o777).await?.inode;
        dfs.admin().set_policy(safe, policy(Some(3))).await?;
        // This client has not seen a junction.
        let other = bed.client(5, false, false).await?;
        let moved = async |from, text: &str| {
            other.rename(&ROOT, from, &name(text), safe, &name(text), RenameMode::Replace).await
        };
        dfs.admin().set_policy(top, policy(Some(1))).await?;
        let empty = add(dfs, top, "empty").await?;
        dfs.rmdir(&ROOT, top, &name("empty")).await?;
        dfs.admin().attach_junction(&ROOT, safe, &name("empty"), empty).await?;
        ensure!(dfs.effective_policy(empty).await?.policy == policy(Some(3)));

        tokio::try_join!(moved(top, "j"), dfs.admin().set_policy(safe, policy(Some(2))))?;
        let has_policy = async || Ok(dfs.resolve(&ROOT, "/safe/j/d/in").await?.replication == 2);
        crate::groups::until("the file has the new policy", has_policy).await?;
        ensure!(dfs.effective_policy(junction).await?.policy == policy(Some(2)));
        Ok(())
    });
}

#[test]
fn neither_a_new_client_nor_a_restore_renames_a_directory_above_a_locked_file() {
    run(async |bed, dfs, top, _| {
        let above = dfs.mkdir_all(&ROOT, "/top/above", 0o777).await?.inode;
        dfs.rename(&ROOT, top, &name("j"), above, &name("j"), RenameMode::Replace).await?;
        let then = dfs.snapshot_directory(&ROOT, top, &name("s")).await?.root();
        dfs.rename(&ROOT, top, &name("above"), top, &name("k"), RenameMode::Replace).await?;
        let (file, change) = (dfs.resolve(&ROOT, "/top/k/j/d/in").await?.inode, FileChange::Hold("case".into()));
        dfs.change_protection(&ROOT, ProtectionChange::File { file, change }).await?;
        let new = bed.client(5, false, false).await?;
        let refusals = [
            kind(restore::prepare_restore(dfs, &ROOT, then, b"/top").await),
            kind(new.rename(&ROOT, InodeId::ROOT, &name("top"), InodeId::ROOT, &name("x"), RenameMode::Replace).await),
        ];
        ensure!(refusals == [Some(ErrorKind::NotPermitted); 2], "{refusals:?}");
        Ok(())
    });
}
