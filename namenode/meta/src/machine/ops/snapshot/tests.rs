use dfs_proto::msg::meta::{Answer, OpReply, Query};
use dfs_proto::{Extent, SetAttr};

use super::*;
use crate::machine::command::Command;
use crate::testing::{Rig, kind_of, mkdir, name};

const ROOT: InodeId = InodeId::ROOT;

fn take(rig: &mut Rig, text: &str) -> InodeId {
    rig.apply(Command::TakeSnapshot { name: name(text), mark: 0, late: 0, anyway: false }).unwrap();
    let directory = rig.lookup(ROOT, SnapshotId::DIRECTORY).unwrap().inode;
    rig.lookup(directory, text).unwrap().inode
}

#[test]
fn names_of_snapshots_are_listed_and_nobody_else_changes_them() {
    let mut rig = Rig::new();
    assert_eq!(kind_of(rig.lookup(ROOT, SnapshotId::DIRECTORY)), Some(ErrorKind::NotFound));
    take(&mut rig, "monday");
    take(&mut rig, "tuesday");
    let again = |mark| Command::TakeSnapshot { name: name("monday"), mark, late: 0, anyway: false };
    assert_eq!(kind_of(rig.apply(again(1))), Some(ErrorKind::Exists));
    rig.apply(again(0)).unwrap();
    let directory = rig.lookup(ROOT, SnapshotId::DIRECTORY).unwrap().inode;
    let listed = |rig: &Rig, inode| match rig.query(Query::ReadDir { inode, after: 0, limit: 9, attrs: true }).unwrap()
    {
        Answer::Page(page) => page.entries.iter().map(|entry| entry.name.to_string()).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(listed(&rig, directory), ["monday", "tuesday"]);
    assert!(listed(&rig, ROOT).is_empty(), "who goes through the tree does not come to snapshots of it");
    for op in [
        mkdir(directory, "x"),
        mkdir(ROOT, SnapshotId::DIRECTORY),
        Op::Rmdir { parent: directory, name: name("monday") },
    ] {
        assert_eq!(kind_of(rig.op(op)), Some(ErrorKind::NotPermitted));
    }
    rig.apply(Command::RemoveSnapshot { name: name("monday") }).unwrap();
    assert_eq!(kind_of(rig.apply(Command::RemoveSnapshot { name: name("monday") })), Some(ErrorKind::NotFound));
    assert_eq!(listed(&rig, directory), ["tuesday"]);
}

#[test]
fn something_else_of_that_name_is_in_the_way() {
    let mut rig = Rig::new();
    rig.mkdir(ROOT, SnapshotId::DIRECTORY);
    assert_eq!(
        kind_of(rig.apply(Command::TakeSnapshot { name: name("s"), mark: 0, late: 0, anyway: false })),
        Some(ErrorKind::Exists)
    );
}

#[test]
fn what_is_in_a_snapshot_does_not_change() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 100);
    let root = take(&mut rig, "s");
    let then = rig.lookup(root, "f").unwrap().inode;
    assert_eq!(then.snapshot().unwrap().1, file);
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    for op in [
        mkdir(root, "x"),
        Op::Unlink { parent: root, name: name("f"), hold: None },
        Op::SetAttr { inode: then, set, grant: None },
        Op::Link { inode: then, parent: ROOT, name: name("g") },
    ] {
        assert_eq!(kind_of(rig.op(op)), Some(ErrorKind::ReadOnly));
    }
    let chunk = rig.allocate(1)[0];
    assert_eq!(kind_of(rig.commit_at(then, chunk, 0, 10, true)), Some(ErrorKind::ReadOnly));
}

#[test]
fn the_bytes_of_a_removed_file_stay_as_long_as_a_snapshot_has_them_and_can_be_had_back() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 1000);
    let chunk = rig.extents(file)[0].chunk;
    let root = take(&mut rig, "s");
    rig.unlink(ROOT, "f", None).unwrap();
    assert_eq!((rig.totals().counts.chunks, rig.totals().counts.mapped_bytes), (1, 0));
    assert_eq!(rows::snapshots_row(&rig.state).unwrap().unwrap().kept_bytes, 1000);

    let source = rig.lookup(root, "f").unwrap().inode;
    let inode = rig.create(ROOT, "back").inode;
    let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
    let op = Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len: u64::MAX / 2 };
    let OpReply::Ranged { done_bytes, .. } = rig.op(op).unwrap() else { panic!("no range") };
    assert_eq!((done_bytes, rig.extents(inode)[0].chunk), (1000, chunk));

    rig.unlink(ROOT, "back", None).unwrap();
    rig.apply(Command::RemoveSnapshot { name: name("s") }).unwrap();
    assert_eq!(kind_of(rig.query(Query::GetAttr { inode: source })), Some(ErrorKind::Stale));
    let (keys, _) = pre_images::needless(&rig.state, 99, &mut pre_images::Swept::default()).unwrap();
    rig.apply(Command::ForgetPreImages { keys, swept: Some(1) }).unwrap();
    assert_eq!(rig.totals().counts.chunks, 0);
    assert_eq!(rows::snapshots_row(&rig.state).unwrap().unwrap().swept, 1);
}

#[test]
fn nothing_is_kept_of_what_was_removed_before() {
    let mut rig = Rig::new();
    // Enough extents that the file is reclaimed in the background.
    let file = rig.write_scattered(ROOT, "f", 100);
    rig.unlink(ROOT, "f", None).unwrap();
    take(&mut rig, "s");
    rig.apply(Command::Reclaim { inodes: vec![file], extents_max: 200 }).unwrap();
    assert_eq!(rig.totals().counts.chunks, 0);
}

#[test]
fn a_file_with_a_journal_is_in_the_way() {
    let mut rig = Rig::new();
    let inode = rig.create(ROOT, "f").inode;
    let chunk = rig.allocate(1)[0];
    let grant = rig.grant(inode);
    rig.op(Op::BeginJournal { inode, grant, chunk: Some(chunk) }).unwrap();
    assert_eq!(
        kind_of(rig.apply(Command::TakeSnapshot { name: name("s"), mark: 0, late: 0, anyway: false })),
        Some(ErrorKind::Delegated)
    );
    rig.apply(Command::TakeSnapshot { name: name("without"), mark: 0, late: 0, anyway: true }).unwrap();
    rig.op(Op::Undelegate { inodes: vec![inode] }).unwrap();
    take(&mut rig, "s");
}

/// All other commands wait while one is applied, and skipping the rows that a snapshot does not have can take long.
#[test]
fn to_clone_from_a_snapshot_no_more_than_some_rows_are_looked_at() {
    let mut rig = Rig::new();
    let file = rig.create(ROOT, "f").inode;
    rig.set_attr(file, SetAttr { size_bytes: Some(100_000), ..SetAttr::default() }).unwrap();
    let root = take(&mut rig, "s");
    let inode = rig.create(ROOT, "copy").inode;
    let source = rig.lookup(root, "f").unwrap().inode;
    let clone = |rig: &mut Rig| {
        let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
        let op = Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len: 100_000 };
        let OpReply::Ranged { done_bytes, .. } = rig.op(op).unwrap() else { panic!("no range") };
        done_bytes
    };
    assert_eq!(clone(&mut rig), 100_000);
    let chunk = rig.allocate(1)[0];
    let extent = |n: u32| Extent { file_offset: u64::from(n) * 20, chunk, chunk_offset: n * 10, len: 10 };
    rig.commit(file, (0..100).map(extent).collect(), chunk, 1000, true).unwrap();
    assert_eq!(clone(&mut rig), 0);
}

#[test]
fn copies_are_as_many_as_a_snapshot_wants_until_it_goes() {
    let mut rig = Rig::new();
    let (gone, file) = (rig.create(ROOT, "gone").inode, rig.create(ROOT, "f").inode);
    let chunk = rig.allocate(1)[0];
    rig.commit_at(gone, chunk, 0, 10, false).unwrap();
    rig.commit_at(file, chunk, 10, 10, true).unwrap();
    take(&mut rig, "s");
    rig.unlink(ROOT, "gone", None).unwrap();
    rig.set_attr(file, SetAttr { replication: Some(1), ..SetAttr::default() }).unwrap();
    let target = |rig: &Rig| rows::chunk(&rig.state, chunk).unwrap().unwrap().target;
    assert_eq!(target(&rig), 3);
    rig.apply(Command::RemoveSnapshot { name: name("s") }).unwrap();
    let (keys, _) = pre_images::needless(&rig.state, 99, &mut pre_images::Swept::default()).unwrap();
    rig.apply(Command::ForgetPreImages { keys, swept: None }).unwrap();
    assert_eq!(target(&rig), 1);
}
