//! The leader's count of a directory that is too large for `apply`.

use super::*;
use crate::inspect::moves::MoveCount;

/// A directory with 40 files of one byte in four subdirectories, and one further hard link: 45 inodes.
fn tree(rig: &mut Rig, parent: InodeId, text: &str) -> InodeId {
    let top = rig.mkdir(parent, text).inode;
    for directory in ["a", "b", "c", "d"] {
        let directory = rig.mkdir(top, directory).inode;
        (0..10).for_each(|number| _ = rig.write_new(directory, &number.to_string(), 1));
    }
    let inode = rig.lookup(rig.lookup(top, "a").unwrap().inode, "0").unwrap().inode;
    rig.op(Op::Link { inode, parent: top, name: name("link") }).unwrap();
    top
}

/// The verdict, and the number of steps.
fn count(
    rig: &Rig,
    from: (InodeId, &str),
    to: (InodeId, &str),
    mode: RenameMode,
) -> Option<(Option<ErrorKind>, usize)> {
    let op = Op::Rename {
        from_parent: from.0,
        from_name: name(from.1),
        to_parent: to.0,
        to_name: name(to.1),
        mode,
        hold: None,
    };
    let mut count = MoveCount::begin(&rig.state, &op).unwrap()?;
    let steps = (1..99).find(|_| count.step(&rig.state).unwrap()).unwrap();
    Some((kind_of(count.check(&rig.state).unwrap()), steps))
}

#[test]
fn a_large_directory_is_counted_exactly_and_only_until_it_exceeds_the_quota() {
    let mut rig = Rig::new();
    let (large, team) = (tree(&mut rig, ROOT, "large"), rig.mkdir(ROOT, "team").inode);
    let verdict = |rig: &mut Rig, bytes, files| {
        limit(rig, team, Some(bytes), Some(files));
        count(rig, (ROOT, "large"), (team, "large"), RenameMode::Replace).unwrap()
    };
    let verdicts = [(40, 46), (39, 46), (40, 45), (40, 9)].map(|(bytes, files)| verdict(&mut rig, bytes, files));
    assert_eq!(verdicts, [(None, 2), (EXCEEDED, 2), (EXCEEDED, 2), (EXCEEDED, 1)]);
    limit(&mut rig, large, Some(1000), None);
    finish_walks(&mut rig);
    assert_eq!(verdict(&mut rig, 40, 46), (None, 1), "a counted domain needs no listing");
}

#[test]
fn an_exchange_counts_what_leaves_and_a_move_within_the_quota_is_not_counted() {
    let mut rig = Rig::new();
    let team = rig.mkdir(ROOT, "team").inode;
    tree(&mut rig, ROOT, "outside");
    tree(&mut rig, team, "inside");
    let empty = rig.mkdir(team, "empty").inode;
    limit(&mut rig, team, Some(40), None);
    finish_walks(&mut rig);
    let exchange = |from, to| count(&rig, from, to, RenameMode::Exchange).unwrap().0;
    assert_eq!(exchange((ROOT, "outside"), (team, "inside")), None);
    assert_eq!(exchange((team, "empty"), (ROOT, "outside")), EXCEEDED);
    assert_eq!(count(&rig, (team, "inside"), (empty, "inside"), RenameMode::Replace), None);
}
