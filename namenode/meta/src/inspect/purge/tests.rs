use dfs_proto::SetAttr;
use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::Op;

use super::*;
use crate::machine::command::{Command, StampedCommand};
use crate::testing::{Rig, name};

const ROOT: InodeId = InodeId::ROOT;

fn rig(keep_s: u64) -> Rig {
    let mut rig = Rig::new();
    rig.apply(Command::SetTrash(Trash { keep_s, min_age_s: 0 })).unwrap();
    rig
}

/// The original names of the entries that are due `secs` from now.
fn due_in(rig: &Rig, secs: i64, reached: &mut Reached) -> Vec<String> {
    let now = Timestamp { secs: rig.now().secs + secs, nanos: 0 };
    let called =
        |name: Name| Removed::parse(&name).map_or_else(|| name.to_string(), |removed| removed.name.to_string());
    due(&rig.state, now, 100, reached).unwrap().into_iter().map(|(_, entry)| called(entry)).collect()
}

#[test]
fn of_each_owner_is_due_what_was_there_for_long_enough() {
    let mut rig = rig(100);
    for text in ["a", "b", "c"] {
        rig.create(ROOT, text);
    }
    let other = rig.lookup(ROOT, "b").unwrap().inode;
    rig.set_attr(other, SetAttr { uid: Some(7), ..SetAttr::default() }).unwrap();
    for text in ["a", "b", "c"] {
        rig.unlink(ROOT, text, None).unwrap();
    }
    let all = |secs| due_in(&rig, secs, &mut Reached::default());
    assert_eq!(all(97), [""; 0]);
    assert_eq!(
        (all(98), all(99), all(100)),
        (vec!["a".into()], vec!["a".into(), "b".into()], ["a", "c", "b"].map(String::from).to_vec())
    );
}

#[test]
fn a_pass_goes_on_where_the_last_command_ended() {
    let mut rig = rig(100);
    for number in 0..TRASH_EMPTIED_MAX + 2 {
        rig.create(ROOT, &format!("f{number}"));
        rig.unlink(ROOT, &format!("f{number}"), None).unwrap();
    }
    let mut reached = Reached::default();
    assert_eq!(due_in(&rig, 1000, &mut reached).len(), TRASH_EMPTIED_MAX);
    assert_eq!(due_in(&rig, 1000, &mut reached), ["f256", "f257"]);
    assert_eq!(due_in(&rig, 1000, &mut reached), [""; 0]);
}

#[test]
fn a_clock_that_was_ahead_is_in_nobodys_way() {
    let mut rig = rig(100);
    for text in ["later", "a"] {
        rig.create(ROOT, text);
    }
    let command = rig.client(Op::Unlink { parent: ROOT, name: name("later"), hold: None }, Vec::new());
    let stamped = StampedCommand { now: Timestamp { secs: 1 << 40, nanos: 0 }, command };
    let applied = crate::machine::apply(&rig.state, &[stamped]).unwrap();
    rig.state.write(applied.changes);
    rig.unlink(ROOT, "a", None).unwrap();
    assert_eq!(due_in(&rig, 1000, &mut Reached::default()), ["a"]);
    let all = due(&rig.state, rig.now(), 0, &mut Reached::default()).unwrap();
    assert_eq!(all.len(), 2);
}
