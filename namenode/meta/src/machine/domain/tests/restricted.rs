//! A restricted key whose client skips its own checks. The margin is 100 bytes here.

use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS, Scope, Users};
use dfs_proto::{NodeId, Role};

use super::*;
use crate::machine::command::Reply;

const KEY: NodeId = NodeId(RESTRICTED_IDS.start);

/// A session of a restricted key, and a directory with a quota of 10 bytes.
fn restricted(mut rig: Rig) -> (Rig, InodeId) {
    rig.chmod(ROOT, 0o777).unwrap();
    let scope = Scope { users: Users::Only { uid: 1000, gid: 1000 }, ..Scope::default() };
    let (name, subtree_path) = ("laptop".into(), String::new());
    let key = KeyInfo { id: KEY, name, role: Role::Client, scope, subtree_path, expires: None, temporary: false };
    rig.apply(Command::RegisterKey(key)).unwrap();
    rig.become_user(1000, 1000);
    reconnect(&mut rig);
    let team = limited(&mut rig, ROOT, "team", 10);
    (rig, team)
}

fn reconnect(rig: &mut Rig) {
    let opened = rig.apply(Command::OpenSession { description: String::new(), holder: KEY });
    let Ok(Reply::Session(grant)) = opened else { panic!("{opened:?}") };
    rig.session = grant.session;
}

fn step(rig: &mut Rig, op: Op) -> Option<ErrorKind> {
    let steps = vec![Step { at: rig.now(), caller: rig.caller.clone(), inode: None, op }];
    kind_of(rig.op(Op::Batch { steps }))
}

fn moved(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> Op {
    Op::Rename { from_parent: from.0, from_name: name(from.1), to_parent: to.0, to_name: name(to.1), mode, hold: None }
}

fn begin_journal(rig: &mut Rig, parent: InodeId, text: &str) -> Option<ErrorKind> {
    let inode = rig.create(parent, text).inode;
    let op = Op::BeginJournal { inode, grant: rig.grant(inode), chunk: Some(rig.allocate(1)[0]) };
    kind_of(rig.op(op))
}

#[test]
fn moves_and_links_between_delegated_directories_stop_at_the_margin_from_rules_6() {
    for (rules, refusal) in [(5, None), (6, EXCEEDED)] {
        let (mut rig, team) = restricted(Rig::under_rules(rules));
        let (inside, outside) = (rig.mkdir_delegated(team, "in"), rig.mkdir_delegated(ROOT, "out"));
        let [.., inode] = ["a", "b", "c", "d"].map(|text| rig.write_new(outside, text, 60));
        rig.create(inside, "empty");
        let ops = [
            moved((outside, "a"), (inside, "a"), RenameMode::Replace),
            moved((outside, "b"), (inside, "b"), RenameMode::Replace),
            moved((inside, "empty"), (outside, "c"), RenameMode::Exchange),
            Op::Link { inode, parent: inside, name: name("d") },
        ];
        assert_eq!(ops.map(|op| step(&mut rig, op)), [None, refusal, refusal, refusal]);
    }
}

#[test]
fn a_file_that_has_grown_under_a_name_outside_the_quota_cannot_return_by_a_rename() {
    let (mut rig, team) = restricted(Rig::new());
    let (inside, outside) = (rig.mkdir_delegated(team, "in"), rig.mkdir_delegated(ROOT, "out"));
    let (inode, chunk) = (rig.create(inside, "a").inode, rig.allocate(1)[0]);
    assert_eq!(step(&mut rig, Op::Link { inode, parent: outside, name: name("a") }), None);
    rig.commit_at(inode, chunk, 0, 500, true).unwrap();
    assert_eq!(step(&mut rig, moved((inside, "a"), (inside, "b"), RenameMode::Replace)), EXCEEDED);
}

#[test]
fn nothing_of_unknown_size_enters_a_quota_whose_margin_is_used_up() {
    let (mut rig, team) = restricted(Rig::new());
    let (inside, outside) = (rig.mkdir_delegated(team, "in"), rig.mkdir_delegated(ROOT, "out"));
    let full = rig.mkdir(outside, "full").inode;
    rig.write_new(full, "f", 500);
    rig.mkdir(outside, "next");
    assert_eq!(begin_journal(&mut rig, outside, "journaled"), None);
    let enter = |text| moved((outside, text), (inside, text), RenameMode::Replace);
    assert_eq!(step(&mut rig, enter("full")), None);
    finish_walks(&mut rig);
    for text in ["next", "journaled"] {
        assert_eq!([step(&mut rig, enter(text)), kind_of(rig.op(enter(text)))], [EXCEEDED; 2]);
    }
    assert_eq!(step(&mut rig, moved((inside, "full"), (outside, "full"), RenameMode::Replace)), None);
}

#[test]
fn a_rename_within_a_quota_that_is_still_being_counted_is_accepted() {
    let (mut rig, _) = restricted(Rig::new());
    let other = rig.mkdir(ROOT, "other").inode;
    let directory = rig.mkdir_delegated(other, "d");
    let [.., last] = ["a", "b", "c", "d", "e"].map(|text| rig.write_new(directory, text, 500));
    limit(&mut rig, other, Some(10), None);
    assert_eq!([directory, last].map(|inode| rows::member(&rig.state, inode).unwrap().domain), [Some(other), None]);
    assert_eq!(step(&mut rig, moved((directory, "e"), (directory, "f"), RenameMode::Replace)), None);
}

#[test]
fn a_key_has_few_journals_under_quotas_even_in_new_sessions_from_rules_6() {
    for (rules, refusal) in [(5, None), (6, EXCEEDED)] {
        let (mut rig, team) = restricted(Rig::under_rules(rules));
        assert_eq!(["a", "b", "c"].map(|text| begin_journal(&mut rig, team, text)), [None, None, refusal]);
        let first = rig.session;
        reconnect(&mut rig);
        assert_eq!(begin_journal(&mut rig, team, "d"), refusal);
        rig.apply(Command::ExpireSessions { sessions: vec![first] }).unwrap();
        assert_eq!([begin_journal(&mut rig, team, "e"), begin_journal(&mut rig, ROOT, "f")], [refusal, None]);
    }
}

#[test]
fn only_an_unrestricted_key_gets_a_journal_under_a_quota_that_is_used_up() {
    let (mut rig, team) = restricted(Rig::new());
    rig.write_new(team, "full", 10);
    assert_eq!(begin_journal(&mut rig, team, "a"), EXCEEDED);
    rig.open_session();
    assert_eq!(begin_journal(&mut rig, team, "b"), None);
}

#[test]
fn commits_and_moves_stop_at_the_margin_of_their_owner() {
    let (mut rig, _) = restricted(Rig::new());
    become_mount(&mut rig);
    let shared = super::owners::shared(&mut rig, 10);
    let (inside, outside) = (rig.mkdir_delegated(shared, "in"), rig.mkdir_delegated(ROOT, "out"));
    let (file, chunk) = (rig.write_new(inside, "a", 110), rig.allocate(1)[0]);
    assert_eq!(kind_of(rig.commit_at(file, chunk, 110, 1, true)), EXCEEDED);
    rig.write_new(outside, "b", 1);
    assert_eq!(step(&mut rig, moved((outside, "b"), (inside, "b"), RenameMode::Replace)), EXCEEDED);
    assert_eq!(begin_journal(&mut rig, shared, "synced"), EXCEEDED);
}
