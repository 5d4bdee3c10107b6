//! The grants, versions and ETags of a bucket across restores, copies and the start of versioning.

mod keys;
mod uploads;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Setting;
use dfs_client::files::record;
use dfs_client::files::reserved::S3_RECORD;
use dfs_client::history::Snapshot;
use dfs_client::{
    AccessAcl, Caller, Dfs, Name, OpenMode, S3_GUEST_ID, SetAttr, SetTime, XattrMode, XattrName, XattrValue,
};
use dfs_proto::msg::listing::KeyRange;
use dfs_proto::xattr::ACCESS_ACL;
use dfs_s3::direct::Bucket;
use dfs_trees::mirror::Mode;
use dfs_trees::{restore, versions};
use tokio::time::sleep;

use crate::bed::Bed;
use crate::mirror::pair::{Command, Pair, poll_at_most, small_cluster};
use crate::versions::reference::Request;
use crate::versions::start;

const ROOT: Caller = Caller::ROOT;
const OWNER: Caller = user(5);
const GUEST: Caller = user(S3_GUEST_ID);

const fn user(uid: u32) -> Caller {
    Caller::new(uid, uid, Vec::new())
}

pub fn on_a_cluster(test: impl AsyncFnOnce(&Bed) -> Result<()>) {
    let work = async {
        let bed = small_cluster().await?;
        bed.observer.admin().set_setting(Setting::UserSnapshots, 1).await?;
        Box::pin(test(&bed)).await?;
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(work)).unwrap();
}

pub async fn snapshot(dfs: &Dfs, path: &str, name: &str) -> Result<Snapshot> {
    Ok(dfs.snapshot_directory(&ROOT, dfs.resolve(&ROOT, path).await?.inode, &Name::new(name)?).await?)
}

/// Returns the number of changes.
pub async fn restore(dfs: &Dfs, caller: &Caller, snapshot: &Snapshot, path: &str) -> Result<u64> {
    let source =
        versions::find_in(dfs, caller, Some(snapshot), path.as_bytes()).await?.context("not in the snapshot")?;
    let restore = Box::pin(restore::prepare_restore(dfs, caller, source.inode, path.as_bytes())).await?;
    Ok(Box::pin(restore.run()).await?.changes)
}

/// A new gateway has no cached settings.
fn gateway(dfs: &Dfs, path: &str, caller: Caller) -> Bucket {
    Bucket::new(dfs.clone(), Vec::new(), &path[1..], caller)
}

async fn create(dfs: &Dfs, path: &str) -> Result<Bucket> {
    dfs.mkdir_all(&ROOT, path, 0o755).await?;
    set(dfs, path, SetAttr { uid: Some(OWNER.uid), gid: Some(OWNER.gid), ..SetAttr::default() }).await?;
    let bucket = gateway(dfs, path, OWNER);
    bucket.put("key", "first".into()).await?;
    Ok(bucket)
}

async fn set(dfs: &Dfs, path: &str, set: SetAttr) -> Result<()> {
    Ok(dfs.setattr(&ROOT, dfs.resolve(&ROOT, path).await?.inode, set, None).await.map(drop)?)
}

async fn chmod(dfs: &Dfs, path: &str, mode: u16) -> Result<()> {
    set(dfs, path, SetAttr { mode: Some(mode), ..SetAttr::default() }).await
}

async fn is_public(dfs: &Dfs, path: &str, key: &str) -> bool {
    gateway(dfs, path, GUEST).etag(key).await.is_ok()
}

fn allow(path: &str, keys: &str) -> String {
    let resource = format!("arn:aws:s3:::{}/{keys}", &path[1..]);
    format!(r#"{{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"{resource}"}}"#)
}

#[test]
fn a_restore_revives_no_policy_that_chmod_has_ended() {
    on_a_cluster(async |bed| {
        let dfs = &bed.observer;
        for (path, caller, had_policy) in
            [("/a", ROOT, false), ("/b", ROOT, true), ("/c", OWNER, false), ("/d", OWNER, true)]
        {
            let bucket = create(dfs, path).await?;
            if had_policy {
                bucket.set_policy(&[allow(path, "public/*")]).await?;
            }
            let old = snapshot(dfs, path, "old").await?;
            bucket.set_policy(&[allow(path, "*")]).await?;
            chmod(dfs, path, 0o700).await?;
            for changes in [1, 0] {
                ensure!(restore(dfs, &caller, &old, path).await? == changes, "{path}");
                ensure!(!is_public(dfs, path, "key").await, "{path} is public again");
            }
            ensure!(dfs.resolve(&ROOT, path).await?.mode == 0o755);
            bucket.set_policy(&[allow(path, "*")]).await?;
            ensure!(is_public(dfs, path, "key").await, "{path} cannot be shared again");
        }
        Ok(())
    });
}

/// Replaces the whole ACL, as `setfacl -b`, `setfacl --set` and `cp -a` do.
async fn set_acl(dfs: &Dfs, path: &str, acl: &AccessAcl) -> Result<()> {
    let (inode, name) = (dfs.resolve(&ROOT, path).await?.inode, XattrName::new(ACCESS_ACL)?);
    Ok(dfs.set_xattr(&OWNER, inode, &name, acl.encode()?, XattrMode::Set).await.map(drop)?)
}

#[test]
fn ended_grants_stay_ended_whatever_happens_to_the_acl() {
    on_a_cluster(async |bed| {
        let (dfs, mount, open) = (&bed.observer, bed.client(10, true, true).await?, AccessAcl::of_mode(0o755));
        let cases = [
            "strip close open",
            "close strip",
            "close open strip",
            "strip close restore",
            "set open",
            "close open copy",
        ];
        for (number, case) in cases.into_iter().enumerate() {
            let path = &format!("/b{number}");
            let bucket = create(dfs, path).await?;
            bucket.put("shared", "first".into()).await?;
            let old = snapshot(dfs, path, "old").await?;
            bucket.set_policy(&[allow(path, "key")]).await.and(bucket.share("shared").await)?;
            // These changes earn the mount a delegation.
            for number in 0..20 {
                mount.mkdir_all(&ROOT, format!("{path}/{number}"), 0o755).await?;
            }
            for step in case.split(' ') {
                match step {
                    "close" => chmod(&mount, path, 0o700).await?,
                    "open" => chmod(&mount, path, 0o755).await?,
                    "strip" => set_acl(&mount, path, &open).await?,
                    "set" => set_acl(&mount, path, &AccessAcl::of_mode(0o750)).await?,
                    "copy" => set_acl(&mount, path, &open.clone().with_user(S3_GUEST_ID, 5)).await?,
                    _ => _ = restore(dfs, &ROOT, &old, path).await?,
                }
            }
            let public = async || [is_public(dfs, path, "key").await, is_public(dfs, path, "shared").await];
            ensure!(public().await == [false, false], "`{case}` has revived a grant");
            bucket.set_policy(&[allow(path, "key")]).await?;
            ensure!(public().await == [true, false], "a new policy after `{case}`");
            set_acl(dfs, path, &open).await?;
            ensure!(public().await == [true, false], "a bucket that stays open has lost its grant");
        }
        Ok(mount.shutdown().await?)
    });
}

#[test]
fn a_mirror_neither_ends_nor_revives_the_grants_of_a_bucket_without_an_acl() {
    on_a_cluster(async |bed| {
        let (dfs, target) = (&bed.observer, small_cluster().await?);
        create(dfs, "/b").await?.set_policy(&[allow("/b", "*")]).await?;
        target.observer.mkdir_all(&ROOT, "/b", 0o755).await?;
        for (modes, is_shared) in [(&[][..], true), (&[0o775], true), (&[0o700, 0o775], false)] {
            for mode in modes {
                set_acl(dfs, "/b", &AccessAcl::of_mode(*mode)).await?;
            }
            Pair { source: bed, target: &target, path: "/b" }.run(Command::Mirror(Mode::Run)).await?;
            ensure!(is_public(&target.observer, "/b", "key").await == is_shared, "after {modes:?}");
        }
        target.stop().await
    });
}

#[test]
fn a_restore_keeps_a_later_denial() {
    on_a_cluster(async |bed| {
        let dfs = &bed.observer;
        // Linux ignores an ACL with the empty mask of mode 705.
        for (path, caller, mode) in [("/a", ROOT, 0o755), ("/b", OWNER, 0o755), ("/c", OWNER, 0o705)] {
            let (bucket, arn) = (create(dfs, path).await?, format!("arn:aws:s3:::{}", &path[1..]));
            chmod(dfs, path, mode).await?;
            let old = snapshot(dfs, path, "old").await?;
            let whom = r#""Effect":"Deny","Principal":{"AWS":"arn:aws:iam::6:root"},"Action":"s3:*""#;
            bucket.set_policy(&[allow(path, "*"), format!(r#"{{{whom},"Resource":["{arn}","{arn}/*"]}}"#)]).await?;
            bucket.put("key", "second".into()).await?;
            for is_shared in [true, false] {
                restore(dfs, &caller, &old, path).await?;
                ensure!(dfs.read_file(&user(6), format!("{path}/key")).await.is_err(), "{path} has lost its denial");
                ensure!(dfs.read_file(&user(7), format!("{path}/key")).await? == "first");
                ensure!(is_public(dfs, path, "key").await == is_shared, "{path}");
                ensure!(restore(dfs, &caller, &old, path).await? == 0, "{path} still differs");
                chmod(dfs, path, 0o700).await?;
            }
        }
        Ok(())
    });
}

#[test]
fn an_owners_restore_ends_the_object_acls_that_the_snapshot_lacks() {
    on_a_cluster(async |bed| {
        let (dfs, bucket) = (&bed.observer, create(&bed.observer, "/b").await?);
        for key in ["always", "closed", "below/key"] {
            bucket.put(key, "first".into()).await?;
        }
        bucket.share("always").await?;
        let old = snapshot(dfs, "/b", "old").await?;
        dfs.write_file(&OWNER, "/b/key", "second".into()).await?;
        chmod(dfs, "/b/always", 0o664).await?;
        for key in ["key", "closed", "below/key"] {
            bucket.share(key).await?;
        }
        chmod(dfs, "/b/closed", 0o600).await.and(chmod(dfs, "/b/below", 0o700).await)?;
        restore(dfs, &OWNER, &old, "/b").await?;
        for key in ["key", "closed", "below/key", "always"] {
            ensure!(bucket.get(key, None).await? == "first");
            ensure!(is_public(dfs, "/b", key).await == (key == "always"), "{key} has the wrong ACL");
        }
        Ok(())
    });
}

#[test]
fn a_restored_bucket_has_its_version_ids_after_a_restore_of_single_keys() {
    on_a_cluster(async |bed| {
        let (dfs, bucket) = (&bed.observer, create(&bed.observer, "/b").await?);
        sleep(Duration::from_secs(1)).await;
        bucket.set_versioning(true).await?;
        for key in ["replaced", "rewritten"] {
            bucket.put(key, "first".into()).await?;
        }
        let versions = async || bucket.versions(KeyRange::default(), 100).await;
        let first = (snapshot(dfs, "/b", "first").await?, versions().await?);
        // The leader protects no file whose record lacks the hash of its key.
        let (file, name) = (dfs.resolve(&ROOT, "/b/rewritten").await?.inode, XattrName::new(S3_RECORD)?);
        let record = String::from_utf8(dfs.get_xattr(&ROOT, file, &name).await?.as_bytes().to_vec())?;
        let record = XattrValue::new(record.replace("key_hash", "unknown"))?;
        dfs.set_xattr(&ROOT, file, &name, record, XattrMode::Set).await?;
        dfs.write_file(&ROOT, "/b/rewritten", "second".into()).await?;
        for key in ["key", "replaced"] {
            bucket.put(key, "second".into()).await?;
        }
        for path in ["/b/key", "/b/replaced", "/b/rewritten"] {
            restore(dfs, &ROOT, &first.0, path).await?;
        }
        let second = (snapshot(dfs, "/b", "second").await?, versions().await?);
        for (snapshot, expected) in [first, second] {
            restore(dfs, &ROOT, &snapshot, "/b").await?;
            let found = versions().await?;
            ensure!(found == expected, "{found:?} instead of {expected:?}");
            ensure!(restore(dfs, &ROOT, &snapshot, "/b").await? == 0, "the bucket still differs");
            bucket.put("replaced", "third".into()).await?;
        }
        Ok(())
    });
}

#[test]
fn a_snapshot_from_before_versioning_returns_the_version_null() {
    on_a_cluster(async |bed| {
        let (dfs, bucket) = (&bed.observer, create(&bed.observer, "/b").await?);
        let (old, expected) = (snapshot(dfs, "/b", "old").await?, bucket.versions(KeyRange::default(), 9).await?);
        sleep(Duration::from_secs(1)).await;
        bucket.set_versioning(true).await?;
        bucket.put("key", "second".into()).await?;
        restore(dfs, &ROOT, &old, "/b").await?;
        let found = bucket.versions(KeyRange::default(), 9).await?;
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        ensure!(restore(dfs, &ROOT, &old, "/b").await? == 0, "the bucket still differs");
        Ok(())
    });
}

#[test]
fn a_request_from_before_versioning_loses_no_version_at_any_step() {
    on_a_cluster(async |bed| {
        let other = bed.client(10, false, false).await?;
        for (case, request) in [Request::Put(9), Request::Delete].into_iter().enumerate() {
            for polls in 1.. {
                let path = format!("/b{case}-{polls}");
                let (bucket, slow) = (create(&bed.observer, &path).await?, gateway(&other, &path, OWNER));
                // With an attribute on the bucket, the gateway caches that it has no versioning.
                bucket.set_policy(&[allow(&path, "*")]).await?;
                slow.put("warm", "up".into()).await?;
                let mut running = Box::pin(start(&slow, "key", request.clone()));
                if poll_at_most(&mut running, polls).await.transpose()?.is_some() {
                    break;
                }
                sleep(Duration::from_millis(100)).await;
                bucket.set_versioning(true).await?;
                let id = bucket.put("key", "acknowledged".into()).await?;
                running.await?;
                bucket.get("key", Some(&id)).await.with_context(|| format!("{request:?} after {polls} steps"))?;
            }
        }
        Ok(other.shutdown().await?)
    });
}

#[test]
fn a_record_that_precedes_its_data_counts_only_for_that_data() {
    on_a_cluster(async |bed| {
        let (bucket, name) = (create(&bed.observer, "/b").await?, XattrName::new(S3_RECORD)?);
        let mount = bed.client(10, true, true).await?;
        let original = mount.resolve(&ROOT, "/b/key").await?;
        let value = record::get_xattr(&mount, &ROOT, original.inode, &name).await?;
        mount.mkdir_all(&ROOT, "/b/delegated", 0o755).await?;
        for key in ["delegated/copy", "copy"] {
            let path = format!("/b/{key}");
            let inode = mount.write_file(&ROOT, &path, "".into()).await?.inode;
            record::set_xattr(&mount, &ROOT, inode, &name, value.clone(), XattrMode::Set).await?;
            for content in ["first", "other"] {
                let file = mount.open(&ROOT, inode, OpenMode::WRITE).await?;
                file.write(0, content.into()).await?;
                set(&mount, &path, SetAttr { mtime: Some(SetTime::At(original.mtime)), ..SetAttr::default() }).await?;
                file.close().await?;
                let is_same = bucket.etag(key).await? == bucket.etag("key").await?;
                ensure!(is_same == (content == "first"), "{key} has the wrong ETag for `{content}`");
            }
        }
        Ok(mount.shutdown().await?)
    });
}
