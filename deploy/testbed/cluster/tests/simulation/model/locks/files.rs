//! A locked file, a held file and a locked S3 version, on which root tries every operation after the jump of the clocks.

use anyhow::{Context, Result, ensure};
use dfs_client::api::history::protection::{FileChange, ProtectionChange, RetentionEnd, RetentionMode};
use dfs_client::files::reserved::{S3_HISTORY, S3_RECORD, S3_VERSION};
use dfs_client::{
    Attr, Dfs, ErrorKind, File, InodeId, Name, OpenMode, SetAttr, SetTime, XattrMode, XattrName, XattrValue,
};
use dfs_proto::Grant;
use dfs_proto::msg::gateway::{Condition, FilePermissions, LeaseChange, NewFile};
use dfs_proto::msg::meta::{FileCommit, NewNode, Op, RenameMode, Step};
use dfs_s3::direct::Bucket;

use super::{HOLD, PERIOD_S, ROOT, content, name};
use crate::recovery::DEFAULT_RETENTION;

pub const TOP: &str = "locked-files";

/// Large enough to be cloned.
const LEN: usize = 5000;

const EXPIRE_ALL: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix/><Expiration><Days>1</Days>\
    </Expiration><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule>\
    </LifecycleConfiguration>";

pub struct Locked {
    gateway: Dfs,
    version: String,
    modified_s: i64,
    files: Vec<(InodeId, Name, Attr)>,
    /// It has had the version's file open since before the lock, and so has a grant to write.
    writer: File,
}

async fn change(dfs: &Dfs, file: &Attr, change: FileChange) -> Result<()> {
    Ok(dfs.change_protection(&ROOT, ProtectionChange::File { file: file.inode, change }).await?)
}

fn bucket(dfs: &Dfs) -> Bucket {
    Bucket::new(dfs.clone(), Vec::new(), TOP, ROOT)
}

pub async fn lock(gateway: Dfs, admin: &Dfs) -> Result<Locked> {
    admin.mkdir_all(&ROOT, format!("/{TOP}"), 0o755).await?;
    let (top, bucket) = (admin.resolve(&ROOT, format!("/{TOP}")).await?.inode, bucket(&gateway));
    for file in ["locked", "held", "free"] {
        admin.write_file(&ROOT, format!("/{TOP}/{file}"), content(0, LEN)).await?;
    }
    bucket.set_versioning(true).await?;
    bucket.set_object_lock(DEFAULT_RETENTION).await?;
    let version = bucket.put("object", content(0, LEN)).await?;
    bucket.unlock("object", &version).await?;
    let history = admin.lookup(&ROOT, top, &Name::new(S3_HISTORY)?).await?.inode;
    let copy = admin.read_dir(&ROOT, history, 0, 9, false).await?.entries.pop().context("the history is empty")?;
    let (writer, mut files) = (gateway.open(&ROOT, copy.inode, OpenMode::WRITE).await?, Vec::new());

    let lock = FileChange::Lock(RetentionMode::Governance, RetentionEnd::AfterSeconds(PERIOD_S));
    for (parent, name, wanted) in [
        (top, name("locked"), lock.clone()),
        (top, name("held"), FileChange::Hold(HOLD.into())),
        (history, copy.name, lock),
    ] {
        let attr = admin.lookup(&ROOT, parent, &name).await?;
        change(admin, &attr, wanted).await?;
        files.push((parent, name, attr));
    }
    let modified_s = bucket.modified_s("object", None).await?;
    Ok(Locked { gateway, version, modified_s, files, writer })
}

impl Locked {
    pub async fn check_and_release(self, admin: &Dfs) -> Result<()> {
        let (bucket, top, id) = (bucket(&self.gateway), self.files[0].0, Some(self.version.as_str()));
        let free = admin.lookup(&ROOT, top, &name("free")).await?;
        for file in &self.files {
            Box::pin(try_operations(admin, top, free.inode, file)).await?;
        }
        Box::pin(try_writes(self.writer, self.gateway.open(&ROOT, free.inode, OpenMode::READ).await?)).await?;
        ensure!(bucket.delete("object", id).await.is_err_and(|refusal| refusal.code == "AccessDenied"));
        ensure!(is_refused(&admin.write_file(&ROOT, format!("/{TOP}/object"), content(1, 9)).await));
        // The leader protects no file whose record lacks the hash of its key.
        let object = admin.lookup(&ROOT, top, &name("object")).await?.inode;
        let record = XattrValue::new(format!(r#"{{"inode":{},"version":0}}"#, object.0))?;
        admin.set_xattr(&ROOT, object, &XattrName::new(S3_RECORD)?, record, XattrMode::Set).await?;
        admin.write_file(&ROOT, format!("/{TOP}/object"), content(1, 9)).await?;
        let backdate = SetAttr { mtime: Some(SetTime::At(Default::default())), ..SetAttr::default() };
        admin.setattr(&ROOT, object, backdate, None).await?;
        ensure!(bucket.modified_s("object", None).await? >= self.modified_s, "a later version has an earlier time");
        ensure!(bucket.modified_s("object", id).await? == self.modified_s, "the locked version has another time");
        for key in ["brief", "brief-directory/"] {
            let id = bucket.put(key, content(0, 0)).await?;
            ensure!(bucket.delete(key, Some(&id)).await.is_err_and(|refusal| refusal.code == "AccessDenied"));
            bucket.delete_bypassing(key, &id).await?;
            ensure!(bucket.get(key, Some(&id)).await.is_err_and(|refusal| refusal.code == "NoSuchVersion"));
        }
        bucket.expire(EXPIRE_ALL, i64::from(u32::MAX) * 8).await?;
        ensure!(bucket.get("object", None).await.is_err(), "the lifecycle rule did not run");
        ensure!(bucket.get("object", id).await? == content(0, LEN), "the locked version has changed");

        for (parent, name, before) in &self.files {
            let now = admin.lookup(&ROOT, *parent, name).await?;
            // Another protocol has replaced the key's file, so the gateway has made the old version private.
            let (mode, ctime) = if *parent == top { (before.mode, before.ctime) } else { (0o600, now.ctime) };
            ensure!(now == Attr { atime: now.atime, mode, ctime, ..before.clone() }, "{before:?} has become {now:?}");
            ensure!(admin.open(&ROOT, now.inode, OpenMode::READ).await?.read(0, LEN).await? == content(0, LEN));
            change(admin, before, FileChange::Unlock).await?;
            change(admin, before, FileChange::Release(HOLD.into())).await?;
        }
        Ok(self.gateway.shutdown().await?)
    }
}

fn is_refused<T>(result: &dfs_client::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind == ErrorKind::NotPermitted)
}

/// The operations that need a grant.
async fn try_writes(writer: File, source: File) -> Result<()> {
    ensure!(is_refused(&writer.set_size(1).await));
    ensure!(is_refused(&writer.fallocate(&ROOT, 0, 9, dfs_client::Fallocate { zero: true, keep_size: true }).await));
    ensure!(is_refused(&writer.copy_from(&ROOT, &source, 0, 0, LEN as u64).await));
    writer.write(0, content(1, 9)).await?;
    ensure!(is_refused(&writer.sync().await));
    Ok(())
}

/// Sends the other operations directly, so that no check of the client comes first.
async fn try_operations(dfs: &Dfs, top: InodeId, free: InodeId, file: &(InodeId, Name, Attr)) -> Result<()> {
    let (parent, own, inode, session) = (file.0, || file.1.clone(), file.2.inode, dfs.lock_session().await?);
    let (new, condition, open) = (NewFile::default(), Condition::Any, Some((false, true)));
    let (nameless, expected) =
        (dfs.create_nameless(&ROOT, top, new).await?, FilePermissions::new(&file.2, None).into());
    let grant = Grant { inode, session, read: false, write: true, key: 0, mac: [0; 32] };
    let files = vec![FileCommit { inode, grant, extents: Vec::new(), mtime: Some(Default::default()), append: false }];
    let set = |set| Op::SetAttr { inode, set, grant: None };
    let step = |op| Op::Batch { steps: vec![Step { at: file.2.ctime, caller: ROOT, inode: None, op }] };
    let rename = |(from_parent, from_name), (to_parent, to_name), mode| Op::Rename {
        from_parent,
        from_name,
        to_parent,
        to_name,
        mode,
        hold: None,
    };
    let mut ops = vec![
        Op::Open { inode, read: false, write: true },
        Op::Make { parent, name: own(), node: NewNode::File, mode: 0, exclusive: false, open, replication: None },
        Op::MakeMasked {
            parent,
            name: own(),
            node: NewNode::File,
            mode: 0,
            umask: 0,
            exclusive: false,
            open,
            replication: None,
            delegated: false,
        },
        Op::MakeLeased { parent, name: own(), new, replace: true, holder: "writer".into() },
        Op::Lease { inode, change: LeaseChange::Acquire { holder: "writer".into() } },
        Op::Link { inode, parent, name: name("new") },
        Op::Unlink { parent, name: own(), hold: None },
        Op::UnlinkIf { parent, name: own(), condition, skip_trash: true },
        Op::Publish { inode: nameless.inode(), parent, name: own(), condition, xattrs: Vec::new(), expected: None },
        Op::Publish {
            inode: nameless.inode(),
            parent,
            name: own(),
            condition,
            xattrs: Vec::new(),
            expected: Some(expected),
        },
        Op::Concat { inode, sources: vec![(top, name("free"))] },
        Op::Concat { inode: free, sources: vec![(parent, own())] },
        Op::RemoveTree { parent: InodeId::ROOT, name: name(TOP), inode: top, skip_trash: false },
        Op::SetXattr { inode, name: XattrName::new(S3_VERSION)?, value: XattrValue::new("{}")?, mode: XattrMode::Set },
        Op::RemoveXattr { inode, name: XattrName::new(S3_VERSION)? },
        rename((InodeId::ROOT, name(TOP)), (InodeId::ROOT, name("new")), RenameMode::NoReplace),
        rename((parent, own()), (parent, name("new")), RenameMode::NoReplace),
        rename((top, name("free")), (parent, own()), RenameMode::Replace),
        rename((top, name("free")), (parent, own()), RenameMode::Exchange),
        set(SetAttr { size_bytes: Some(1), ..SetAttr::default() }),
        set(SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() }),
        set(SetAttr { replication: Some(2), ..SetAttr::default() }),
        step(set(SetAttr { size_bytes: Some(0), ..SetAttr::default() })),
        step(Op::Commit { chunks: Vec::new(), files, hashes: None }),
    ];
    if parent == top {
        ops.extend(
            [SetAttr { mode: Some(0), ..SetAttr::default() }, SetAttr { uid: Some(7), ..SetAttr::default() }].map(set),
        );
    }
    for op in ops {
        let outcome = dfs.mutate_in_session(session, &ROOT, op.clone(), None).await;
        ensure!(is_refused(&outcome), "{op:?} gave {outcome:?}");
    }
    ensure!(is_refused(&dfs.open(&ROOT, inode, OpenMode::WRITE).await));
    Ok(())
}
