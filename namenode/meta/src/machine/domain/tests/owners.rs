//! Quotas of users and groups.

use dfs_proto::msg::owners::Owner::{self, Group, User};
use dfs_proto::msg::owners::{Subject, UNLIMITED};

use super::*;
use crate::inspect::moves::MoveCount;
use crate::inspect::query::owners::{Selection, report};
use crate::machine::domain::owners::usage_of;
use crate::machine::domain::settings::RestoreSettings;
use crate::state::rows::owners::{UsageRow, all_limits};
use crate::testing::HOLDER;

pub fn configure(rig: &mut Rig, directory: InodeId, change: OwnerChange) -> Option<ErrorKind> {
    kind_of(rig.apply(Command::OwnerQuota { directory, change }))
}

pub fn chown(rig: &mut Rig, inode: InodeId, uid: u32, gid: u32) -> Option<ErrorKind> {
    kind_of(rig.set_attr(inode, SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() }))
}

fn bytes(subject: Subject, limit: u64) -> OwnerChange {
    OwnerChange::Set(subject, Quota { bytes: Some(limit), files: None })
}

/// A directory in which each user has this limit.
pub fn shared(rig: &mut Rig, limit: u64) -> InodeId {
    let directory = rig.mkdir(ROOT, "shared").inode;
    assert_eq!(configure(rig, directory, bytes(Subject::EachUser, limit)), None);
    directory
}

/// A file of user 1 and group 7.
fn owned(rig: &mut Rig, parent: InodeId, text: &str, len: u32) -> InodeId {
    let file = rig.write_new(parent, text, len);
    assert_eq!(chown(rig, file, 1, 7), None);
    file
}

/// Each owner with its bytes and files.
fn listed(rig: &Rig, directory: InodeId) -> Vec<(Owner, u64, u64)> {
    let (mut all, mut next) = (Vec::new(), Some(Owner::FIRST));
    while let Some(from) = next {
        let page = report(&rig.state, (HOLDER, &Caller::ROOT), directory, Selection::AllFrom(from));
        let page = page.unwrap().unwrap().unwrap();
        all.extend(page.owners.iter().map(|usage| (usage.owner, usage.bytes, usage.files)));
        next = page.next;
    }
    all
}

#[test]
fn counting_reaches_nested_quotas_and_stopping_leaves_no_rows() {
    let mut rig = Rig::new();
    let top = rig.mkdir(ROOT, "top").inode;
    let inner = limited(&mut rig, top, "inner", 1000);
    (0..6).for_each(|number| _ = owned(&mut rig, inner, &number.to_string(), 10));
    let before = domain_rows(&rig);
    configure(&mut rig, top, bytes(Subject::One(User(2)), 5));
    finish_walks(&mut rig);
    assert_eq!(
        listed(&rig, inner),
        [(User(0), 0, 2), (User(1), 60, 6), (User(2), 0, 0), (Group(0), 0, 2), (Group(7), 60, 6)]
    );
    configure(&mut rig, top, OwnerChange::StopCounting);
    finish_walks(&mut rig);
    assert_eq!(domain_rows(&rig), before);
}

#[test]
fn chown_moves_the_usage_if_the_new_user_and_group_have_space() {
    let mut rig = Rig::new();
    let top = shared(&mut rig, 10);
    let file = rig.write_new(top, "f", 11);
    assert_eq!(chown(&mut rig, file, 1, 7), EXCEEDED);
    configure(&mut rig, top, bytes(Subject::One(User(1)), UNLIMITED));
    configure(&mut rig, top, bytes(Subject::One(Group(7)), 10));
    assert_eq!([chown(&mut rig, file, 1, 7), chown(&mut rig, file, 1, 8)], [EXCEEDED, None]);
    configure(&mut rig, top, OwnerChange::Clear(Subject::One(User(1))));
    // The user is over the default now, but this adds nothing to its usage.
    assert_eq!(chown(&mut rig, file, 1, 9), None);
    let used =
        |rig: &Rig| [User(0), User(1), Group(8), Group(9)].map(|it| usage_of(&rig.state, top, it).unwrap().bytes);
    assert_eq!(used(&rig), [0, 11, 0, 11]);
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    rig.unlink(top, "f", None).unwrap();
    assert_eq!(used(&rig), [0; 4]);
}

#[test]
fn moves_and_links_cannot_bring_in_more_than_the_owner_may_have() {
    let mut rig = Rig::new();
    let (top, tree) = (shared(&mut rig, 59), limited(&mut rig, ROOT, "tree", 1000));
    let inode = owned(&mut rig, ROOT, "big", 60);
    assert!(rename(&mut rig, (ROOT, "big"), (top, "big")).unwrap_err().message.ends_with("59 bytes for user 1"));
    assert_eq!(kind_of(rig.op(Op::Link { inode, parent: top, name: name("link") })), Some(ErrorKind::CrossQuota));
    (0..6).for_each(|number| _ = owned(&mut rig, tree, &number.to_string(), 10));
    let (from_name, to_name, mode) = (name("tree"), name("tree"), RenameMode::Replace);
    let op = Op::Rename { from_parent: ROOT, from_name, to_parent: top, to_name, mode, hold: None };
    let mut count = MoveCount::begin(&rig.state, &op).unwrap().unwrap();
    while !count.step(&rig.state).unwrap() {}
    assert_eq!(kind_of(count.check(&rig.state).unwrap()), EXCEEDED);
    configure(&mut rig, top, bytes(Subject::EachUser, 60));
    assert_eq!(kind_of(count.check(&rig.state).unwrap()), None);
}

#[test]
fn nesting_limits_for_root_too_many_limits_and_the_previous_rules_are_refused() {
    let mut rig = Rig::new();
    let top = shared(&mut rig, 10);
    let below = rig.mkdir(top, "below").inode;
    for (directory, uid) in [(ROOT, 1), (below, 1), (top, 0)] {
        assert_eq!(configure(&mut rig, directory, bytes(Subject::One(User(uid)), 1)), Some(ErrorKind::InvalidArgument));
    }
    let outcomes = [1, 2, 3, 4, 5, 4].map(|uid| configure(&mut rig, top, bytes(Subject::One(User(uid)), 1)));
    assert_eq!(outcomes, [None, None, None, None, Some(ErrorKind::TooBig), None]);
    let mut old = Rig::under_rules(6);
    assert_eq!(configure(&mut old, ROOT, OwnerChange::Count), Some(ErrorKind::NotSupported));
}

#[test]
fn limits_end_with_their_directory_and_return_with_an_administrators_restore() {
    let mut rig = Rig::new();
    let top = shared(&mut rig, 10);
    configure(&mut rig, top, bytes(Subject::One(Group(7)), 20));
    let limits = all_limits(&rig.state, top).unwrap();
    let source = top.in_snapshot(rig.snapshot_root("s").snapshot().unwrap().0);
    rig.rmdir(ROOT, "shared").unwrap();
    assert_eq!(domain_rows(&rig), 0);
    let target = rig.mkdir(ROOT, "shared").inode;
    for (is_admin, expected) in [(false, Vec::new()), (true, limits)] {
        let restore = RestoreSettings { key: HOLDER, is_admin, caller: Caller::ROOT, source, target, with_quota: true };
        rig.apply(Command::RestoreSettings(restore)).unwrap();
        assert_eq!(all_limits(&rig.state, target).unwrap(), expected);
    }
}

#[test]
fn fsck_finds_a_wrong_usage() {
    let mut rig = Rig::new();
    let top = shared(&mut rig, 10);
    owned(&mut rig, top, "f", 5);
    rig.state.write(vec![Change {
        table: Table::Domains,
        key: UsageRow::key(top, Group(7)).into_bytes(),
        value: None,
    }]);
    let report = crate::inspect::fsck::check(&rig.state, ROOT, crate::inspect::health::Known::ALL_WELL).unwrap();
    assert!(report.problems.iter().any(|found| found.kind == ProblemKind::Inconsistent && found.inode == Some(top)));
}

#[test]
fn concat_needs_space_only_for_the_data_that_changes_its_owner() {
    let mut rig = Rig::new();
    let top = shared(&mut rig, 10);
    limit(&mut rig, top, Some(11), None);
    let inode = owned(&mut rig, top, "target", 4);
    owned(&mut rig, top, "own", 6);
    rig.write_new(top, "foreign", 1);
    let outcomes =
        ["own", "foreign"].map(|text| kind_of(rig.op(Op::Concat { inode, sources: vec![(top, name(text))] })));
    assert_eq!(outcomes, [None, EXCEEDED]);
    assert_eq!(usage_of(&rig.state, top, User(1)).unwrap().bytes, 10);
}
