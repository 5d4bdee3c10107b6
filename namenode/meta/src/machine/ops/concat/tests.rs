use dfs_proto::msg::gateway::LeaseChange;
use dfs_proto::msg::meta::Op;
use dfs_proto::{SetAttr, WireError};

use super::*;
use crate::testing::{Rig, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;

fn concat(rig: &mut Rig, inode: InodeId, sources: &[&str]) -> Result<OpReply, WireError> {
    rig.op(Op::Concat { inode, sources: sources.iter().map(|text| (ROOT, name(text))).collect() })
}

#[test]
fn the_sources_move_to_the_end_of_the_target_with_their_holes() {
    let mut rig = Rig::new();
    let (target, a) = (rig.write_new(ROOT, "t", 7), rig.write_scattered(ROOT, "a", 2));
    rig.set_attr(a, SetAttr { size_bytes: Some(25), ..SetAttr::default() }).unwrap();
    rig.create(ROOT, "empty");
    let b = rig.write_new(ROOT, "b", 3);
    let (chunk, snapshot) = (rig.extents(b)[0].chunk, rig.snapshot_root("s"));
    concat(&mut rig, target, &["a", "empty", "b"]).unwrap();
    let extents = rig.extents(target);
    assert_eq!(extents.iter().map(|extent| extent.file_offset).collect::<Vec<_>>(), [0, 7, 17, 32]);
    assert_eq!((extents[3].chunk, rig.attr(target).size_bytes), (chunk, 35));
    assert_eq!(kind_of(rig.lookup(ROOT, "a")), Some(ErrorKind::NotFound));
    assert_eq!(rig.lookup(snapshot, "t").unwrap().size_bytes, 7);
}

#[test]
fn one_bad_source_leaves_every_file_unchanged() {
    let mut rig = Rig::new();
    let target = rig.write_new(ROOT, "t", 7);
    rig.write_new(ROOT, "a", 3);
    rig.mkdir(ROOT, "d");
    let inode = rig.create(ROOT, "leased").inode;
    rig.op(Op::Lease { inode, change: LeaseChange::Acquire { holder: "writer".into() } }).unwrap();
    for (second, kind) in [
        ("a", ErrorKind::InvalidArgument),
        ("t", ErrorKind::InvalidArgument),
        ("d", ErrorKind::InvalidArgument),
        ("missing", ErrorKind::NotFound),
        ("leased", ErrorKind::WouldBlock),
    ] {
        assert_eq!(kind_of(concat(&mut rig, target, &["a", second])), Some(kind), "{second}");
    }
    rig.chmod(target, 0o666).unwrap();
    rig.become_user(7, 7);
    assert_eq!(kind_of(concat(&mut rig, target, &["a"])), Some(ErrorKind::AccessDenied));
    assert_eq!((rig.attr(target).size_bytes, rig.lookup(ROOT, "a").unwrap().size_bytes), (7, 3));
}
