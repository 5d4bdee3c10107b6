//! The copy and the cluster end up with the same rows after any operations.

use dfs_proto::ErrorKind;
use dfs_proto::limits::RESERVE_MAX;
use dfs_proto::msg::meta::{NewNode, RenameMode, Step};
use dfs_proto::{SetAttr, SetTime, XattrMode, XattrName, XattrValue};

mod delegated;

use super::*;
use crate::machine::command::Command;
use crate::state::rows::InodeRow;
use crate::testing::{Rig, kind_of, name};

fn make_delegated_directory(parent: InodeId, text: &str) -> Op {
    make(parent, text, NewNode::Directory)
}

fn make(parent: InodeId, text: &str, node: NewNode) -> Op {
    let delegated = node == NewNode::Directory;
    let (mode, umask, replication) = (0o777, 0o022, None);
    Op::MakeMasked { parent, name: name(text), node, mode, umask, exclusive: true, open: None, replication, delegated }
}

/// A cluster, a session with a delegated directory in it, and the session's copy.
struct Pair {
    rig: Rig,
    tree: LocalTree,
    top: InodeId,
    steps: Vec<Queued>,
    clock: i64,
    /// The number of names that reached the cluster only as elided changes.
    passed: u32,
}

impl Pair {
    fn new() -> Pair {
        let mut rig = Rig::new();
        let Ok(OpReply::Made { attr, .. }) = rig.op(make_delegated_directory(InodeId::ROOT, "top")) else { panic!() };
        let mut tree = LocalTree::new(rig.session, 3).unwrap();
        assert!(tree.adopt(InodeId::ROOT, &name("top"), &attr).unwrap());
        let Ok(OpReply::Reserved { first }) = rig.op(Op::Reserve { count: 4096 }) else { panic!() };
        tree.give_numbers(first, 4096);
        Pair { rig, tree, top: attr.inode, steps: Vec::new(), clock: 5000, passed: 0 }
    }

    fn here(&mut self, caller: &Caller, op: Op) -> Result<OpReply, WireError> {
        assert_eq!(self.tree.route_op(&op).unwrap(), Routed::Here, "{op:?}");
        self.clock += 1;
        let at = Timestamp { secs: self.clock, nanos: 7 };
        let reply = self.tree.apply(caller, at, &op).unwrap()?;
        let inode = match &reply {
            OpReply::Made { attr, created: true, .. } => Some(attr.inode),
            _ => None,
        };
        let step = Step { at, caller: caller.clone(), inode, op };
        self.steps.push(Queued::new(step, self.clock as u64));
        Ok(reply)
    }

    fn made(&mut self, op: Op) -> InodeId {
        match self.here(&Caller::ROOT, op) {
            Ok(OpReply::Made { attr, .. }) => attr.inode,
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self) {
        let queue = shortened(std::mem::take(&mut self.steps));
        assert!(queue.is_sorted_by_key(|queued| queued.position));
        let steps: Vec<_> = queue.into_iter().map(|queued| queued.step).collect();
        let passed = steps.iter().map(|step| if let Op::Elided { entries, .. } = step.op { entries } else { 0 });
        self.passed += passed.sum::<u32>();
        let caller = std::mem::replace(&mut self.rig.caller, Caller::ROOT);
        let sent = self.rig.op(Op::Batch { steps });
        self.rig.caller = caller;
        assert!(matches!(sent, Ok(OpReply::Batch { .. })), "{sent:?}");
        // Both sides have used the same numbers, including those of elided inodes.
        let reserved = rows::session_inodes(&self.rig.state, self.rig.session).unwrap();
        let left: u64 = reserved.iter().map(|(_, row)| row.end.0 - row.next.0).sum();
        assert_eq!(left, self.tree.numbers_left());
    }

    /// Checks that each inode, entry and attribute row of the copy equals the cluster's, and that the copy has all rows
    /// below `top`.
    fn compare(&self) {
        let delegated = self.tree.below(self.top).unwrap();
        let mut compared = 0;
        for (table, key, value) in self.tree.view.rows() {
            if !matches!(table, Table::Inodes | Table::Dentries | Table::DirIndex | Table::Xattrs) {
                continue;
            }
            let theirs = self.rig.state.get(table, key).unwrap();
            if table == Table::Inodes && InodeRow::inode_of_key(key) == Some(self.top) {
                // The rows differ in the parent, which the copy does not know.
                let inode = self.top;
                assert_eq!(self.tree.attr(inode).unwrap(), Some(self.rig.attr(inode)));
                continue;
            }
            assert_eq!(theirs.as_deref(), Some(value), "{table:?} {key:?}");
            compared += 1;
        }
        for directory in delegated {
            let theirs = rows::list_dir(&self.rig.state, directory, 0, usize::MAX).unwrap();
            assert_eq!(rows::list_dir(&self.tree.view, directory, 0, usize::MAX).unwrap(), theirs);
            compared += 1;
        }
        assert!(compared > 0);
    }
}

/// A small deterministic random number generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, count: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) % count as u64) as usize
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }
}

#[test]
fn what_a_session_has_done_by_itself_the_cluster_comes_to_as_well() {
    let mut passed = 0;
    for seed in 1..=12 {
        let mut pair = Pair::new();
        // Half of the runs only create and remove, so that many inodes are elided.
        let kinds = if seed % 2 == 0 { 12 } else { 8 };
        let mut dice = Dice(seed);
        let names = &["a", "b", "c", "d", "e"][..if kinds == 8 { 2 } else { 5 }];
        let callers = [Caller::ROOT, Caller::new(7, 7, vec![8]), Caller::new(9, 8, Vec::new())];
        let mut inodes = vec![pair.top];
        let mut done = 0;
        for round in 0..600 {
            let caller = if kinds == 8 { Caller::ROOT } else { dice.pick(&callers).clone() };
            let directory = *dice.pick(&pair.tree.below(pair.top).unwrap());
            let text = *dice.pick(names);
            let inode = *dice.pick(&inodes);
            let op = match dice.below(kinds) {
                0 | 1 => make_delegated_directory(directory, text),
                2 | 3 => make(directory, text, NewNode::File),
                4 => make(directory, text, NewNode::Symlink(b"there".to_vec())),
                5 => Op::Unlink { parent: directory, name: name(text), hold: None },
                6 => Op::Rmdir { parent: directory, name: name(text) },
                7 | 8 => {
                    let to_parent = *dice.pick(&pair.tree.below(pair.top).unwrap());
                    let mode = *dice.pick(&[RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange]);
                    let to_name = name(names[dice.below(names.len())]);
                    Op::Rename { from_parent: directory, from_name: name(text), to_parent, to_name, mode, hold: None }
                }
                9 => Op::Link { inode, parent: directory, name: name(text) },
                10 => {
                    let mode = Some(*dice.pick(&[0o777, 0o1777, 0o2775, 0o644, 0o4755]));
                    let mtime = Some(SetTime::At(Timestamp { secs: 9, nanos: 9 }));
                    Op::SetAttr { inode, set: SetAttr { mode, mtime, ..SetAttr::default() }, grant: None }
                }
                _ => {
                    let (key, value) = (XattrName::new(b"user.x".to_vec()), XattrValue::new(vec![1; 9]));
                    Op::SetXattr { inode, name: key.unwrap(), value: value.unwrap(), mode: XattrMode::Set }
                }
            };
            if pair.tree.route_op(&op).unwrap() != Routed::Here {
                continue;
            }
            // An operation that the copy refuses is not sent.
            if let Ok(reply) = pair.here(&caller, op) {
                done += 1;
                if let OpReply::Made { attr, .. } = reply {
                    inodes.push(attr.inode);
                }
            }
            // Also shorten a queue that was shortened before.
            if round % 7 == 0 {
                pair.steps = shortened(std::mem::take(&mut pair.steps));
            }
            if round % 40 == 39 {
                pair.send();
                pair.compare();
            }
        }
        assert!(done > 60, "seed {seed}: only {done} operations were done");
        passed += pair.passed;
    }
    assert!(passed > 50, "only {passed} names came and went");
}

#[test]
fn nobody_else_sees_or_changes_a_delegated_directory_until_it_is_returned() {
    let mut pair = Pair::new();
    let (owner, top) = (pair.rig.session, pair.top);
    pair.rig.open_session();
    let other = pair.rig.session;
    let lookup = Query::Lookup { parent: InodeId::ROOT, name: name("top") };
    let ways = |rig: &Rig, query: &Query| {
        let answer = rig.query(query.clone());
        query::delegated_in_answer(&rig.state, other, query, &answer).unwrap()
    };
    let listing = Query::ReadDir { inode: InodeId::ROOT, after: 0, limit: 10, attrs: true };
    for query in [&lookup, &listing, &Query::GetAttr { inode: top }] {
        assert_eq!(ways(&pair.rig, query), [(top, owner)], "{query:?}");
    }
    let rmdir = Op::Rmdir { parent: InodeId::ROOT, name: name("top") };
    let mut command = pair.rig.client(rmdir, Vec::new());
    let outcome = pair.rig.apply(command.clone());
    assert_eq!(outcome.unwrap_err().kind, ErrorKind::Delegated);

    let undelegate = Command::Client {
        id: dfs_proto::RequestId { session: owner, number: 1 << 15 },
        acked_below: 1,
        caller: Caller::ROOT,
        op: Op::Undelegate { inodes: vec![top, InodeId(999)] },
        placement: Vec::new(),
    };
    pair.rig.apply(undelegate).unwrap();
    assert_eq!(ways(&pair.rig, &lookup), []);
    // The refusal was not stored, so the same request succeeds now.
    if let Command::Client { acked_below, .. } = &mut command {
        *acked_below = 1;
    }
    assert!(pair.rig.apply(command).is_ok());
}

#[test]
fn what_a_session_had_for_itself_is_everybodys_when_it_has_ended() {
    let mut pair = Pair::new();
    let owner = pair.rig.session;
    pair.rig.open_session();
    pair.rig.apply(Command::ExpireSessions { sessions: vec![owner] }).unwrap();
    pair.rig.rmdir(InodeId::ROOT, "top").unwrap();
}

#[test]
fn a_batch_is_done_wholly_or_not_at_all_and_only_where_it_may_be() {
    let mut pair = Pair::new();
    let top = pair.top;
    pair.made(make(top, "a", NewNode::File));
    let mut foreign = pair.steps[0].step.clone();
    foreign.op = make(InodeId::ROOT, "b", NewNode::File);
    let mut unreserved = pair.steps[0].step.clone();
    unreserved.inode = Some(InodeId(1 << 40));
    unreserved.op = make(top, "b", NewNode::File);
    let mut odd = pair.steps[0].step.clone();
    odd.op = Op::AllocateChunks { count: 1, replication: 3, avoid: Vec::new() };
    let mut elsewhere = pair.steps[0].step.clone();
    elsewhere.op = Op::Elided { directory: InodeId::ROOT, entries: 1, changes: 2 };
    for (bad, kind) in [
        (foreign, ErrorKind::Forbidden),
        (elsewhere, ErrorKind::Forbidden),
        (unreserved, ErrorKind::Malformed),
        (odd, ErrorKind::Malformed),
    ] {
        let steps = vec![pair.steps[0].step.clone(), bad];
        assert_eq!(kind_of(pair.rig.op(Op::Batch { steps })), Some(kind));
        assert_eq!(kind_of(pair.rig.lookup(top, "a")), Some(ErrorKind::NotFound));
    }
    pair.send();
    assert!(pair.rig.lookup(top, "a").is_ok());
    // A number is used once.
    let again = Op::Batch {
        steps: vec![Step {
            at: Timestamp::default(),
            caller: Caller::ROOT,
            inode: Some(pair.rig.lookup(top, "a").unwrap().inode),
            op: make(top, "c", NewNode::File),
        }],
    };
    assert_eq!(kind_of(pair.rig.op(again)), Some(ErrorKind::Malformed));
}

#[test]
fn the_files_of_a_directory_are_told_unless_there_are_many() {
    let mut pair = Pair::new();
    let top = pair.top;
    let files = ["a", "b"].map(|text| pair.made(make(top, text, NewNode::File)));
    pair.made(make_delegated_directory(top, "folder"));
    assert_eq!(pair.tree.files_in(top, 3).unwrap(), files);
    assert!(pair.tree.files_in(top, 2).unwrap().is_empty());
}

#[test]
fn directories_are_out_of_use_where_the_newest_one_is_not_below_them() {
    let mut pair = Pair::new();
    assert_eq!(pair.tree.out_of_use().unwrap(), []);
    let old = pair.made(make_delegated_directory(pair.top, "old"));
    let below = pair.made(make_delegated_directory(old, "below"));
    let new = pair.made(make_delegated_directory(pair.top, "new"));
    assert_eq!(pair.tree.out_of_use().unwrap(), [old, below]);
    pair.made(make_delegated_directory(below, "newest"));
    assert_eq!(pair.tree.out_of_use().unwrap(), [new]);
}

#[test]
fn what_reaches_outside_is_not_decided_here() {
    let mut pair = Pair::new();
    let top = pair.top;
    let file = pair.made(make(top, "file", NewNode::File));
    let below = pair.made(make_delegated_directory(top, "below"));
    let outside = InodeId::ROOT;
    let out = |from: &str| Op::Rename {
        from_parent: top,
        from_name: name(from),
        to_parent: outside,
        to_name: name("x"),
        mode: RenameMode::Replace,
        hold: None,
    };
    let grow = SetAttr { size_bytes: Some(9), ..SetAttr::default() };
    let cases = [
        (out("file"), Routed::Both),
        (Op::Link { inode: file, parent: outside, name: name("x") }, Routed::Both),
        (Op::SetAttr { inode: file, set: grow, grant: None }, Routed::Both),
        (Op::Rmdir { parent: outside, name: name("top") }, Routed::There),
        (Op::Rmdir { parent: top, name: name("below") }, Routed::Here),
    ];
    for (op, routed) in cases {
        assert_eq!(pair.tree.route_op(&op).unwrap(), routed, "{op:?}");
    }
    assert_eq!(pair.tree.tops_named(outside, &name("top")), [top]);

    // Queries about a forgotten directory go to the leader, but its subdirectory stays in the copy.
    pair.send();
    pair.tree.forget(top).unwrap();
    assert_eq!(pair.tree.route_query(&Query::GetAttr { inode: file }).unwrap(), Routed::There);
    assert_eq!(pair.tree.tops_named(top, &name("below")), [below]);
    let moved = make_delegated_directory(below, "deeper");
    assert_eq!(pair.tree.route_op(&moved).unwrap(), Routed::Here);
    let deeper = pair.made(moved);
    let Ok(Answer::Page(page)) =
        pair.tree.answer(&Caller::ROOT, &Query::ReadDir { inode: below, after: 0, limit: 9, attrs: false }).unwrap()
    else {
        panic!()
    };
    assert_eq!((page.parent, page.entries[0].inode), (top, deeper));
    // A walk towards the root ends at the top of the copy.
    let rename = Op::Rename {
        from_parent: below,
        from_name: name("deeper"),
        to_parent: below,
        to_name: name("renamed"),
        mode: RenameMode::Replace,
        hold: None,
    };
    pair.here(&Caller::ROOT, rename).unwrap();
    pair.send();
    assert!(pair.rig.lookup(below, "renamed").is_ok());
}

#[test]
fn bytes_that_the_namenode_has_committed_are_seen_with_what_was_changed_here() {
    let mut pair = Pair::new();
    let file = pair.made(make(pair.top, "file", NewNode::File));
    pair.send();
    let chunk = pair.rig.allocate(1)[0];
    pair.rig.commit_at(file, chunk, 0, 500, false).unwrap();
    pair.here(&Caller::ROOT, Op::Link { inode: file, parent: pair.top, name: name("second") }).unwrap();
    pair.tree.observe(&pair.rig.attr(file)).unwrap();
    let attr = pair.tree.attr(file).unwrap().unwrap();
    assert_eq!((attr.size_bytes, attr.nlink), (500, 2));
    pair.send();
    assert_eq!(pair.rig.attr(file).size_bytes, 500);
    assert_eq!(pair.rig.attr(file).nlink, 2);
    let unlink = |text: &str| Op::Unlink { parent: pair.top, name: Name::new(text.as_bytes()).unwrap(), hold: None };
    let (first, second) = (unlink("file"), unlink("second"));
    pair.here(&Caller::ROOT, first).unwrap();
    pair.here(&Caller::ROOT, second).unwrap();
    pair.send();
    assert_eq!(pair.rig.totals().counts.mapped_bytes, 0);
}

#[test]
fn no_step_touches_what_is_delegated_to_another_session() {
    let mut pair = Pair::new();
    let (owner, top) = (pair.rig.session, pair.top);
    pair.rig.open_session();
    let set = SetAttr { mode: Some(0o700), ..SetAttr::default() };
    let op = Op::SetAttr { inode: top, set, grant: None };
    let steps = vec![Step { at: Timestamp::default(), caller: Caller::ROOT, inode: None, op }];
    assert_eq!(kind_of(pair.rig.op(Op::Batch { steps: steps.clone() })), Some(ErrorKind::Forbidden));
    assert_eq!(pair.rig.attr(top).mode, 0o755);
    pair.rig.session = owner;
    assert_eq!(kind_of(pair.rig.op(Op::Batch { steps })), None);
    assert_eq!(pair.rig.attr(top).mode, 0o700);
}

#[test]
fn numbers_are_reserved_within_a_limit_and_go_with_their_session() {
    let mut pair = Pair::new();
    assert_eq!(kind_of(pair.rig.op(Op::Reserve { count: 0 })), Some(ErrorKind::InvalidArgument));
    assert_eq!(kind_of(pair.rig.op(Op::Reserve { count: RESERVE_MAX + 1 })), Some(ErrorKind::InvalidArgument));
    let next = pair.rig.totals().next_inode;
    let reserved = pair.rig.op(Op::Reserve { count: 4096 });
    assert!(matches!(reserved, Ok(OpReply::Reserved { first }) if first == next), "{reserved:?}");
    let session = pair.rig.session;
    let ranges = |pair: &Pair| rows::session_inodes(&pair.rig.state, session).unwrap().len();
    assert_eq!(ranges(&pair), 2);
    // Replies may get lost any number of times. New ranges replace the unused ones.
    for expected in [1, 2, 1] {
        pair.rig.op(Op::Reserve { count: RESERVE_MAX / 2 }).unwrap();
        assert_eq!(ranges(&pair), expected);
    }
    pair.rig.apply(Command::ExpireSessions { sessions: vec![session] }).unwrap();
    assert!(rows::session_inodes(&pair.rig.state, session).unwrap().is_empty());
    // Reserved numbers are never issued again, even if they were not used.
    pair.rig.open_session();
    assert_eq!(pair.rig.mkdir(InodeId::ROOT, "later").inode, InodeId(next.0 + 4 * 4096));
}

#[test]
fn a_batch_goes_from_one_range_of_numbers_to_the_next_and_uses_none_twice() {
    let mut pair = Pair::new();
    let mut reserve = || match pair.rig.op(Op::Reserve { count: 2 }) {
        Ok(OpReply::Reserved { first }) => [first, InodeId(first.0 + 1)],
        other => panic!("{other:?}"),
    };
    let numbers = [reserve(), reserve()].concat();
    let top = pair.top;
    let mut send = |text: &str, numbers: &[InodeId]| {
        let step = |number: &InodeId| {
            let op = make(top, &format!("{text} {number}"), NewNode::File);
            Step { at: Timestamp::default(), caller: Caller::ROOT, inode: Some(*number), op }
        };
        kind_of(pair.rig.op(Op::Batch { steps: numbers.iter().map(step).collect() }))
    };
    assert_eq!(send("new", &numbers[..3]), None);
    assert_eq!(send("used", &numbers[2..3]), Some(ErrorKind::Malformed));
    assert_eq!(send("one is used", &[numbers[3], numbers[0]]), Some(ErrorKind::Malformed));
    assert_eq!(send("the last", &numbers[3..]), None, "of what was refused nothing was done");
}
