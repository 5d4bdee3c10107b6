use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::Op;
use dfs_proto::{SetAttr, WireError};

use super::*;
use crate::machine::command::Command;
use crate::testing::{Rig, kind_of, name, xattr_name};

const ROOT: InodeId = InodeId::ROOT;

fn nameless(rig: &mut Rig, directory: InodeId) -> InodeId {
    let reply = rig.op(Op::MakeNameless { directory, new: NewFile::default() });
    let Ok(OpReply::Made { attr, .. }) = reply else { panic!("{reply:?}") };
    let chunk = rig.allocate(1)[0];
    rig.commit_at(attr.inode, chunk, 0, 10, true).unwrap();
    attr.inode
}

fn publish(rig: &mut Rig, inode: InodeId, text: &str, condition: Condition) -> Result<OpReply, WireError> {
    let xattrs = vec![(xattr_name("user.etag"), XattrValue::new(&b"tag"[..]).unwrap())];
    rig.op(Op::Publish { inode, parent: ROOT, name: name(text), condition, xattrs, expected: None })
}

#[test]
fn a_published_file_keeps_its_version_and_outlives_its_session() {
    let mut rig = Rig::new();
    let inode = nameless(&mut rig, ROOT);
    let (version, before) = (rig.attr(inode).version, rig.snapshot_root("before"));
    publish(&mut rig, inode, "f", Condition::Absent).unwrap();
    let after = rig.snapshot_root("after");
    assert_eq!(kind_of(publish(&mut rig, inode, "g", Condition::Any)), Some(ErrorKind::InvalidArgument));
    rig.op(Op::CloseSession).unwrap();
    rig.open_session();
    let attr = rig.lookup(ROOT, "f").unwrap();
    assert_eq!((attr.inode, attr.version, attr.nlink, attr.size_bytes), (inode, version, 1, 10));
    rig.unlink(ROOT, "f", None).unwrap();
    assert_eq!(kind_of(rig.lookup(before, "f")), Some(ErrorKind::NotFound));
    assert_eq!(rig.xattr(rig.lookup(after, "f").unwrap().inode, "user.etag").unwrap(), b"tag");
}

#[test]
fn an_unpublished_file_goes_with_its_session() {
    let mut rig = Rig::new();
    let inode = nameless(&mut rig, ROOT);
    let owner = rig.session;
    rig.open_session();
    assert_eq!(kind_of(publish(&mut rig, inode, "f", Condition::Any)), Some(ErrorKind::InvalidArgument));
    rig.apply(Command::ExpireSessions { sessions: vec![owner] }).unwrap();
    rig.apply(Command::Reclaim { inodes: vec![inode], extents_max: 10 }).unwrap();
    assert_eq!((rig.totals().counts.files, rig.totals().counts.chunks), (0, 0));
}

#[test]
fn a_failed_condition_changes_nothing_and_a_met_one_replaces_the_file() {
    let mut rig = Rig::new();
    let (old, new) = (rig.write_new(ROOT, "f", 5), nameless(&mut rig, ROOT));
    let version = rig.attr(old).version;
    rig.mkdir(ROOT, "d");
    for (text, condition, kind) in [
        ("f", Condition::Absent, ErrorKind::Exists),
        ("f", Condition::Is { inode: old, version: version - 1 }, ErrorKind::Exists),
        ("f", Condition::Is { inode: new, version }, ErrorKind::Exists),
        ("g", Condition::Is { inode: old, version }, ErrorKind::NotFound),
        ("d", Condition::Any, ErrorKind::IsADirectory),
    ] {
        assert_eq!(kind_of(publish(&mut rig, new, text, condition)), Some(kind), "{condition:?}");
    }
    assert_eq!(rig.attr(new).nlink, 0);
    publish(&mut rig, new, "f", Condition::Is { inode: old, version }).unwrap();
    assert_eq!((rig.lookup(ROOT, "f").unwrap().inode, rig.totals().counts.files), (new, 1));
}

#[test]
fn a_nameless_file_inherits_from_its_directory_and_needs_permission_twice() {
    let mut rig = Rig::new();
    let shared = rig.mkdir(ROOT, "shared").inode;
    rig.set_attr(shared, SetAttr { mode: Some(0o2777), gid: Some(50), ..SetAttr::default() }).unwrap();
    rig.become_user(7, 7);
    let refused = rig.op(Op::MakeNameless { directory: ROOT, new: NewFile::default() });
    assert_eq!(kind_of(refused), Some(ErrorKind::AccessDenied));
    let inode = nameless(&mut rig, shared);
    assert_eq!((rig.attr(inode).uid, rig.attr(inode).gid), (7, 50));
    assert_eq!(kind_of(publish(&mut rig, inode, "f", Condition::Any)), Some(ErrorKind::AccessDenied));
}

#[test]
fn a_conditional_unlink_compares_the_version_and_can_skip_the_trash() {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    for skip_trash in [false, true] {
        let inode = rig.write_new(ROOT, "f", 5);
        let version = rig.attr(inode).version;
        let unlink = |version| Op::UnlinkIf {
            parent: ROOT,
            name: name("f"),
            condition: Condition::Is { inode, version },
            skip_trash,
        };
        assert_eq!(kind_of(rig.op(unlink(version + 1))), Some(ErrorKind::Exists));
        rig.op(unlink(version)).unwrap();
        assert_eq!(rig.try_attr(inode).is_err(), skip_trash);
    }
}

#[test]
fn a_file_whose_permissions_have_changed_is_not_replaced() {
    let mut rig = Rig::new();
    let (old, inode) = (rig.create(ROOT, "f").inode, nameless(&mut rig, ROOT));
    let share = |rig: &mut Rig, uid: u32| {
        let acl = crate::testing::acl(&format!("u::rw,u:{uid}:r,g::,m::r,o::"));
        let attr = rig.set_xattr(old, "system.posix_acl_access", &acl).unwrap();
        FilePermissions::new(&attr, Some(XattrValue::new(acl).unwrap()))
    };
    let replace = |rig: &mut Rig, expected| {
        let (condition, expected) = (Condition::Any, Box::new(expected));
        kind_of(rig.op(Op::Publish {
            inode,
            parent: ROOT,
            name: name("f"),
            condition,
            xattrs: Vec::new(),
            expected: Some(expected),
        }))
    };
    let plain = FilePermissions::new(&rig.attr(old), None);
    rig.chmod(old, 0o400).unwrap();
    assert_eq!(replace(&mut rig, plain), Some(ErrorKind::Exists));
    let (earlier, current) = (share(&mut rig, 5), share(&mut rig, 6));
    assert_eq!(replace(&mut rig, earlier), Some(ErrorKind::Exists));
    assert_eq!(replace(&mut rig, current), None);
}
