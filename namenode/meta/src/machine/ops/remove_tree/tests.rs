use dfs_proto::WireError;
use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::{Answer, Op, Query, RenameMode, Step};
use dfs_proto::trash::Removed;

use super::*;
use crate::machine::command::Command;
use crate::machine::removal::Pass;
use crate::testing::{Rig, kind_of, mkdir, name};

const ROOT: InodeId = InodeId::ROOT;

/// `top` and `top/sub`, with five files each.
fn tree(rig: &mut Rig, parent: InodeId) -> (InodeId, InodeId) {
    let top = rig.mkdir(parent, "top").inode;
    let sub = rig.mkdir(top, "sub").inode;
    for (directory, number) in [top, sub].into_iter().flat_map(|directory| (0..5).map(move |n| (directory, n))) {
        rig.write_new(directory, &format!("f{number}"), 10);
    }
    (top, sub)
}

fn detach(rig: &mut Rig, parent: InodeId, inode: InodeId, skip_trash: bool) -> Result<OpReply, WireError> {
    rig.op(Op::RemoveTree { parent, name: name("top"), inode, skip_trash })
}

/// One pass of the leader's worker. Returns the number of commands.
fn pass(rig: &mut Rig, top: InodeId, open: &[InodeId]) -> usize {
    let (mut pass, mut commands) = (Pass::new(top), 0);
    while !pass.is_over() {
        let mut entries = pass.step(&rig.state).unwrap();
        entries.iter_mut().for_each(|entry| entry.open = open.contains(&entry.inode));
        rig.apply(Command::Prune { top, entries, last: pass.is_over() }).unwrap();
        commands += 1;
    }
    commands
}

fn progress(rig: &Rig, top: InodeId) -> Result<Option<u64>, ErrorKind> {
    match rig.query(Query::Removing { top }).map_err(|error| error.kind)? {
        Answer::Removing(removed) => Ok(removed),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_tree_disappears_at_once_and_is_removed_in_bounded_commands() {
    let mut rig = Rig::new();
    let parent = rig.mkdir(ROOT, "parent").inode;
    let (top, sub) = tree(&mut rig, parent);
    rig.create(ROOT, "outside");
    assert_eq!(kind_of(detach(&mut rig, parent, sub, false)), Some(ErrorKind::Exists));
    detach(&mut rig, parent, top, false).unwrap();
    rig.rmdir(ROOT, "parent").unwrap();

    let (from_name, to_name, mode) = (name("outside"), name("in"), RenameMode::Replace);
    let move_in = Op::Rename { from_parent: ROOT, from_name, to_parent: sub, to_name, mode, hold: None };
    for refused in [kind_of(rig.lookup(sub, "f0")), kind_of(rig.op(mkdir(sub, "new"))), kind_of(rig.op(move_in))] {
        assert_eq!(refused, Some(ErrorKind::Stale));
    }
    assert_eq!(progress(&rig, top), Ok(Some(0)));
    assert_eq!((pass(&mut rig, top, &[]), progress(&rig, top)), (4, Ok(None)));
    let counts = rig.totals().counts;
    assert_eq!((counts.files, counts.directories, counts.chunks), (1, 1, 0));
    assert_eq!(rig.state.rows().filter(|(_, key, _)| key.starts_with(b"removal")).count(), 0);
}

#[test]
fn hard_links_open_files_and_snapshots_keep_their_data() {
    let mut rig = Rig::new();
    let (top, sub) = tree(&mut rig, ROOT);
    let [linked, open] = ["f0", "f1"].map(|text| rig.lookup(sub, text).unwrap().inode);
    rig.op(Op::Link { inode: linked, parent: ROOT, name: name("link") }).unwrap();
    let before = rig.snapshot_root("before");
    detach(&mut rig, ROOT, top, false).unwrap();
    let during = rig.snapshot_root("during");
    let seen = rig.lookup(rig.lookup(before, "top").unwrap().inode, "sub").unwrap().inode;
    pass(&mut rig, top, &[open]);
    assert_eq!([linked, open].map(|inode| (rig.attr(inode).nlink, rig.extents(inode).len())), [(1, 1), (0, 1)]);
    assert_eq!(rig.lookup(seen, "f4").unwrap().size_bytes, 10);
    assert_eq!(kind_of(rig.lookup(during, "top")), Some(ErrorKind::NotFound));
    assert_eq!((rig.totals().counts.files, rig.totals().counts.chunks), (2, 10));
}

#[test]
fn the_trash_gets_every_entry_with_its_original_place_unless_it_is_skipped() {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    let parent = rig.mkdir(ROOT, "parent").inode;
    let trees = [false, true].map(|skip_trash| {
        let (top, sub) = tree(&mut rig, parent);
        detach(&mut rig, parent, top, skip_trash).unwrap();
        pass(&mut rig, top, &[]);
        assert_eq!(progress(&rig, top), Ok(None));
        (top, sub)
    });
    let trash = rig.lookup(ROOT, ".trash").unwrap().inode;
    let bin = rig.lookup(trash, "0").unwrap().inode;
    let kept = rows::list_dir(&rig.state, bin, 0, 100).unwrap();
    let parents: Vec<_> = kept.iter().map(|(_, entry)| Removed::parse(&entry.name).unwrap().parent).collect();
    let (top, sub) = trees[0];
    assert_eq!(parents, [vec![sub; 5], vec![top; 6], vec![parent]].concat());

    let remove = |parent, text, inode| Op::RemoveTree { parent, name: name(text), inode, skip_trash: false };
    assert_eq!(kind_of(rig.op(remove(ROOT, ".trash", trash))), Some(ErrorKind::NotPermitted));
    assert_eq!(kind_of(rig.op(remove(trash, "0", bin))), Some(ErrorKind::NotSupported));
}

#[test]
fn an_entry_that_the_caller_may_not_remove_survives_and_gets_its_path_back() {
    for parent_is_gone in [false, true] {
        let mut rig = Rig::new();
        let parent = rig.mkdir(ROOT, "parent").inode;
        let (top, sub) = tree(&mut rig, parent);
        for directory in [ROOT, parent, top] {
            rig.chmod(directory, 0o777).unwrap();
        }
        rig.become_user(7, 7);
        detach(&mut rig, parent, top, false).unwrap();
        if parent_is_gone {
            rig.rmdir(ROOT, "parent").unwrap();
        }
        pass(&mut rig, top, &[]);
        assert_eq!(progress(&rig, top), Err(ErrorKind::AccessDenied));
        assert!(rig.lookup(sub, "f0").is_ok());
        let expected = if parent_is_gone { (ROOT, 0o700) } else { (parent, 0o777) };
        assert_eq!((rig.parent_of(top), rig.attr(top).mode), expected);
        assert_eq!(rig.lookup(parent, "top").is_ok(), !parent_is_gone);
    }
}

#[test]
fn a_delegated_directory_stays_until_it_is_returned_and_what_leaves_it_survives() {
    let mut rig = Rig::new();
    let top = rig.mkdir(ROOT, "top").inode;
    let (inside, outside) = (rig.mkdir_delegated(top, "inside"), rig.mkdir_delegated(ROOT, "outside"));
    let moved = rig.mkdir(inside, "moved").inode;
    let file = rig.create(moved, "f").inode;
    let mount = rig.session;
    rig.open_session();
    detach(&mut rig, ROOT, top, false).unwrap();
    let listed = Pruned { parent: top, name: name("inside"), inode: inside, open: false };
    assert_eq!(removal::delegations(&rig.state, top, &[listed]).unwrap(), [(inside, mount)]);

    rig.session = mount;
    let (from_name, to_name, mode) = (name("moved"), name("moved"), RenameMode::Replace);
    let op = Op::Rename { from_parent: inside, from_name, to_parent: outside, to_name, mode, hold: None };
    rig.op(Op::Batch { steps: vec![Step { at: rig.now(), caller: rig.caller.clone(), inode: None, op }] }).unwrap();
    let outdated = Pruned { parent: moved, name: name("f"), inode: file, open: false };
    rig.apply(Command::Prune { top, entries: vec![outdated], last: false }).unwrap();
    pass(&mut rig, top, &[]);
    assert_eq!(progress(&rig, top), Ok(Some(0)));
    rig.op(Op::Undelegate { inodes: vec![inside] }).unwrap();
    pass(&mut rig, top, &[]);
    assert_eq!((progress(&rig, top), rig.lookup(moved, "f").unwrap().inode), (Ok(None), file));
}

#[test]
fn entries_below_a_directory_that_the_caller_may_not_search_survive() {
    for top_is_closed in [false, true] {
        let mut rig = Rig::new();
        let top = rig.mkdir(ROOT, "top").inode;
        let middle = rig.mkdir(top, "middle").inode;
        let (inner, sub) = tree(&mut rig, middle);
        for directory in [ROOT, top, middle, inner, sub] {
            rig.chmod(directory, 0o777).unwrap();
        }
        rig.chmod(if top_is_closed { top } else { middle }, 0o700).unwrap();
        let files = rig.totals().counts.files;
        rig.become_user(7, 7);
        detach(&mut rig, ROOT, top, true).unwrap();
        pass(&mut rig, top, &[]);
        assert_eq!(progress(&rig, top), Err(ErrorKind::AccessDenied));
        assert_eq!(rig.totals().counts.files, files);
    }
}
