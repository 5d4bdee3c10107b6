use dfs_proto::InodeId;
use dfs_proto::msg::gateway::NewFile;

use super::*;
use crate::machine::command::Outcome;
use crate::state::view::Table;
use crate::testing::{Rig, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;

fn attempt(id: u8, number: u32) -> CallAttempt {
    CallAttempt { id: [id; 16], number }
}

fn send(rig: &mut Rig, op: Op, call: Option<CallAttempt>) -> Outcome {
    let command = for_hadoop(rig.client(op, Vec::new()), call);
    rig.apply(command)
}

fn create(text: &str) -> Op {
    Op::MakeLeased { parent: ROOT, name: name(text), new: NewFile::default(), replace: false, holder: "h".into() }
}

fn stored_calls(rig: &Rig) -> usize {
    rig.state.rows().filter(|(table, ..)| *table == Table::Calls).count() / 2
}

#[test]
fn every_retry_gets_the_first_reply_after_the_session_has_ended() {
    let mut rig = Rig::new();
    let first = send(&mut rig, create("f"), Some(attempt(1, 0))).unwrap();
    rig.op(Op::CloseSession).unwrap();
    for number in [1, 1, 2] {
        assert_eq!(rig.apply(Command::ResumeCall(attempt(1, number))).unwrap(), first);
    }
    assert_eq!(stored_calls(&rig), 1);
}

#[test]
fn an_attempt_that_arrives_after_its_retry_changes_nothing() {
    let mut rig = Rig::new();
    assert_eq!(rig.apply(Command::ResumeCall(attempt(1, 2))), Ok(Reply::Done));
    assert_eq!(kind_of(rig.apply(Command::ResumeCall(attempt(1, 1)))), Some(ErrorKind::StaleEpoch));
    assert_eq!(kind_of(send(&mut rig, create("f"), Some(attempt(1, 0)))), Some(ErrorKind::StaleEpoch));
    assert_eq!(kind_of(send(&mut rig, create("f"), Some(attempt(1, 2)))), None);
}

#[test]
fn refusals_and_repeatable_operations_are_not_recorded() {
    let mut rig = Rig::new();
    let (inode, call) = (rig.create(ROOT, "f").inode, Some(attempt(1, 0)));
    assert_eq!(kind_of(send(&mut rig, create("f"), call)), Some(ErrorKind::Exists));
    assert_eq!(kind_of(send(&mut rig, Op::CloseSession, call)), Some(ErrorKind::Malformed));
    send(&mut rig, Op::SetAttr { inode, set: Default::default(), grant: None }, call).unwrap();
    assert_eq!(rig.apply(Command::ResumeCall(attempt(1, 1))), Ok(Reply::Done));
}

#[test]
fn the_oldest_calls_are_deleted_when_the_table_is_full_or_they_expire() {
    let mut rig = Rig::new();
    for id in 0..10 {
        send(&mut rig, create(&id.to_string()), Some(attempt(id, 0))).unwrap();
    }
    assert_eq!(stored_calls(&rig), CALLS_MAX as usize);
    assert_ne!(rig.apply(Command::ResumeCall(attempt(2, 1))).unwrap(), Reply::Done);
    assert_eq!(rig.apply(Command::ResumeCall(attempt(1, 1))).unwrap(), Reply::Done);
    rig.apply_batch(vec![Command::CheckState; KEPT_S as usize]);
    rig.apply_batch([20, 21, 22].map(|id| Command::ResumeCall(attempt(id, 1))).into());
    assert_eq!(stored_calls(&rig), 3);
}

#[test]
fn only_the_hadoop_command_of_a_batch_inherits_the_group() {
    let mut rig = Rig::new();
    rig.chmod(ROOT, 0o777).unwrap();
    rig.become_user(7, 7);
    let batch =
        vec![for_hadoop(rig.client(create("hadoop"), Vec::new()), None), rig.client(create("posix"), Vec::new())];
    rig.apply_batch(batch);
    assert_eq!(["hadoop", "posix"].map(|file| rig.lookup(ROOT, file).unwrap().gid), [0, 7]);
}

#[test]
fn the_trash_keeps_an_overwritten_file_from_rules_7() {
    for rules in [6, 7] {
        let mut rig = Rig::under_rules(rules);
        rig.apply(Command::SetTrash(dfs_proto::msg::admin::Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
        let (old, new) = (rig.create(ROOT, "f").inode, NewFile::default());
        send(&mut rig, Op::MakeLeased { parent: ROOT, name: name("f"), new, replace: true, holder: "h".into() }, None)
            .unwrap();
        assert_eq!(rig.try_attr(old).is_ok_and(|attr| attr.nlink == 1), rules == 7);
    }
}
