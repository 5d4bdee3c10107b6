use dfs_proto::msg::delegation::{DelegationRequest, EarlierFiles};
use dfs_proto::msg::gateway::{Condition, LeaseChange, NewFile};
use dfs_proto::msg::meta::{NewNode, OpReply, Step};
use dfs_proto::msg::protection::{FileChange, LEGAL_HOLD};
use dfs_proto::{XattrMode, XattrValue};

use super::*;
use crate::machine::reserved::{S3_HISTORY, S3_VERSION, S3_VERSIONING};
use crate::testing::xattr_name;

const LOCK: FileChange = FileChange::Lock(Compliance, AfterSeconds(100));
const GATEWAY: NodeId = NodeId(HOLDER.0 + 1);

fn on_file(rig: &mut Rig, key: NodeId, file: InodeId, change: FileChange) -> Option<ErrorKind> {
    protect(rig, key, ProtectionChange::File { file, change })
}

fn rename((from_parent, from): (InodeId, &str), (to_parent, to): (InodeId, &str), mode: RenameMode) -> Op {
    Op::Rename { from_parent, from_name: name(from), to_parent, to_name: name(to), mode, hold: None }
}

/// A locked file, and the operations that change it. The session has a grant to write it.
fn changes() -> (Rig, Vec<Op>) {
    let (mut rig, parent, _) = tenants();
    set(&mut rig, Setting::DirectoryDelegations, 1);
    let [inode, other] = ["file", "other"].map(|text| rig.write_new(parent, text, 100));
    let (new, condition, own) = (NewFile::default(), Condition::Any, || name("file"));
    let Ok(OpReply::Made { attr: nameless, .. }) = rig.op(Op::MakeNameless { directory: parent, new }) else {
        panic!("cannot create a nameless file")
    };
    rig.set_xattr(inode, "user.a", b"b").unwrap();
    assert_eq!(on_file(&mut rig, HOLDER, inode, LOCK), None);

    let files = || vec![rig.file_commit(inode, Vec::new())];
    let commit = || Op::Commit { chunks: Vec::new(), files: files(), hashes: Some(vec![None]) };
    let set_attr = |set| Op::SetAttr { inode, set, grant: None };
    let truncate = || set_attr(SetAttr { size_bytes: Some(0), ..SetAttr::default() });
    let step = |op| Op::Batch { steps: vec![Step { at: rig.now(), caller: Caller::ROOT, inode: None, op }] };
    let earlier = Box::new(EarlierFiles { files: files(), hashes: vec![None], ..EarlierFiles::default() });
    let (grant, source_grant, open) = (|| rig.grant(inode), rig.grant(other), Some((false, true)));
    let ops = vec![
        commit(),
        step(commit()),
        truncate(),
        step(truncate()),
        Op::Commit { chunks: Vec::new(), files: files(), hashes: None },
        Op::MakeDelegated { parent, name: name("new"), new, read: false, earlier },
        Op::BeginJournal { inode, grant: grant(), chunk: None },
        Op::Fallocate { inode, grant: grant(), offset: 0, len: 9, zero: true, keep_size: true },
        Op::CloneRange { source: other, source_grant, source_offset: 0, inode, grant: grant(), offset: 0, len: 9 },
        Op::Open { inode, read: false, write: true },
        Op::Make { parent, name: own(), node: NewNode::File, mode: 0, exclusive: false, open, replication: None },
        Op::MakeLeased { parent, name: own(), new, replace: true, holder: "a".into() },
        Op::Lease { inode, change: LeaseChange::Acquire { holder: "a".into() } },
        Op::Link { inode, parent, name: name("new") },
        Op::Unlink { parent, name: own(), hold: None },
        Op::UnlinkIf { parent, name: own(), condition, skip_trash: true },
        Op::Publish { inode: nameless.inode, parent, name: own(), condition, xattrs: Vec::new(), expected: None },
        Op::Concat { inode, sources: vec![(parent, name("other"))] },
        Op::Concat { inode: other, sources: vec![(parent, own())] },
        Op::RemoveTree { parent: ROOT, name: name("ours"), inode: parent, skip_trash: false },
        rename((parent, "file"), (parent, "new"), RenameMode::NoReplace),
        rename((parent, "other"), (parent, "file"), RenameMode::Replace),
        rename((ROOT, "theirs"), (ROOT, "ours"), RenameMode::Exchange),
        set_attr(SetAttr { mode: Some(0), ..SetAttr::default() }),
        set_attr(SetAttr { replication: Some(1), ..SetAttr::default() }),
        Op::SetXattr { inode, name: xattr_name("user.a"), value: XattrValue::new("c").unwrap(), mode: XattrMode::Set },
        Op::RemoveXattr { inode, name: xattr_name("user.a") },
    ];
    (rig, ops)
}

#[test]
fn each_change_of_a_file_is_refused_until_its_lock_ends() {
    for op in changes().1 {
        let mut rig = changes().0;
        for (ticks, refusal) in [(12, REFUSED), (1, None)] {
            tick(&mut rig, FAR_FUTURE_S, ticks);
            assert_eq!(kind_of(rig.op(op.clone())), refusal, "{op:?}");
        }
    }
}

#[test]
fn a_directory_keeps_its_path_until_its_last_file_is_released() {
    let (mut rig, ours, _) = tenants();
    let below = rig.mkdir(ours, "below").inode;
    let files = [(ours, "a"), (below, "b"), (below, "c")].map(|(parent, text)| rig.create(parent, text).inode);
    for file in files {
        assert_eq!(on_file(&mut rig, HOLDER, file, FileChange::Hold("audit".into())), None);
    }
    for (file, refusal) in files.into_iter().zip([REFUSED, REFUSED, None]) {
        assert_eq!(on_file(&mut rig, HOLDER, file, FileChange::Release("audit".into())), None);
        assert_eq!(kind_of(rig.op(rename((ROOT, "ours"), (ROOT, "new"), RenameMode::Replace))), refusal);
    }
}

#[test]
fn a_lock_waits_for_delegations_and_later_ones_leave_out_only_its_file() {
    let (mut rig, ours, _) = tenants();
    set(&mut rig, Setting::DirectoryDelegations, 1);
    let directory = rig.mkdir_delegated(ours, "held");
    let [file, other] = ["file", "other"].map(|text| rig.create(directory, text).inode);
    assert_eq!(on_file(&mut rig, HOLDER, file, LOCK), Some(ErrorKind::Delegated));
    rig.op(Op::Undelegate { inodes: vec![directory] }).unwrap();
    assert_eq!(on_file(&mut rig, HOLDER, file, LOCK), None);
    let (name, unopened) = (Some(name("file")), vec![file, other]);
    let request = DelegationRequest { directory, held: false, name, from: 0, subtrees: false, unopened };
    let reply = rig.op(Op::Delegate(Box::new(request)));
    let Ok(OpReply::DelegatedWithXattrs(granted, _, pinned)) = reply else { panic!("{reply:?}") };
    assert_eq!(
        (granted.directories[0].files().collect::<Vec<_>>(), pinned),
        (vec![other], vec![InodeId(0), directory])
    );
}

#[test]
fn a_gateway_protects_only_versions_and_changes_only_the_last_field_of_their_entries() {
    let (mut rig, parent, _) = tenants();
    let (name, node) = (Name::new(S3_HISTORY).unwrap(), NewNode::Directory);
    let made = rig.op(Op::Make { parent, name, node, mode: 0o700, exclusive: true, open: None, replication: None });
    let Ok(OpReply::Made { attr: history, .. }) = made else { panic!("{made:?}") };
    let [version, plain] = [history.inode, parent].map(|parent| rig.create(parent, "file").inode);
    for file in [version, plain] {
        rig.set_xattr(file, S3_VERSION, br#"{"key":"a","update":""}"#).unwrap();
    }
    assert_eq!(on_file(&mut rig, GATEWAY, version, LOCK), REFUSED);
    set(&mut rig, Setting::S3ObjectLock, 1);
    for (key, file, change, refusal) in [
        (GATEWAY, plain, LOCK, REFUSED),
        (KEY, version, LOCK, REFUSED),
        (GATEWAY, version, LOCK, None),
        (HOLDER, version, FileChange::Replace(Compliance, AfterSeconds(1)), REFUSED),
        (HOLDER, version, FileChange::Unlock, REFUSED),
        (HOLDER, version, FileChange::Hold(LEGAL_HOLD.into()), None),
        (GATEWAY, version, FileChange::Release(LEGAL_HOLD.into()), None),
        (GATEWAY, version, FileChange::Release("audit".into()), REFUSED),
    ] {
        assert_eq!(on_file(&mut rig, key, file, change.clone()), refusal, "{change:?}");
    }
    for (entry, refusal) in [
        (r#"{"key":"a","update":"e30="}"#, None),
        (r#"{"key":"b","update":""}"#, REFUSED),
        (r#"{"key":"a","update":"","key":"b"}"#, REFUSED),
        (r#"{"key":"a","update":"\"}"#, REFUSED),
    ] {
        assert_eq!(kind_of(rig.set_xattr(version, S3_VERSION, entry.as_bytes())), refusal, "{entry}");
    }
    assert_eq!(kind_of(rig.remove_xattr(version, S3_VERSION)), REFUSED);
    assert_eq!(kind_of(rig.set_xattr(parent, S3_VERSIONING, b"null")), REFUSED);
}
