//! Tests of routing and batching that need no cluster.

mod grants;

use std::sync::atomic::{AtomicU64, Ordering};

use dfs_proto::codec;
use dfs_proto::limits::{CONTROL_FRAME_MAX, GROUPS_MAX, NAME_MAX, PATH_MAX, XATTR_VALUE_MAX};
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{RequestId, SetAttr, SetTime, Timestamp, XattrMode, XattrName, XattrValue};

use super::*;
use crate::inode::test_attr;

const TOP: InodeId = InodeId(2);

/// The files that are open. All written data counts as stored.
struct Open(Vec<InodeId>);

const CLOSED: Open = Open(Vec::new());

impl Opens for Open {
    fn is_open(&self, inode: InodeId) -> bool {
        self.0.contains(&inode)
    }

    fn is_unstored(&self, _: InodeId) -> bool {
        false
    }

    fn take_unproven(&self, _: InodeId) -> Vec<(Caller, bool, bool)> {
        Vec::new()
    }
}

fn adopt(state: &mut State, inode: InodeId, xattrs: XattrKinds) {
    let grant = SessionGrant { session: SessionId(5), lease_ms: 15_000, min_copies: 2, default_replication: 3 };
    let attr = Attr { kind: FileKind::Directory, mode: 0o755, nlink: 2, xattrs, ..test_attr(inode) };
    state.adopt(&grant, InodeId::ROOT, &name(&inode.to_string()), &attr, Moment::now());
}

/// A state with one delegated directory.
fn with_top() -> State {
    let mut state = State::default();
    adopt(&mut state, TOP, XattrKinds::NONE);
    state
}

/// Reserves inode numbers as the namenode does, never giving one out twice.
fn reserve(state: &mut State, reserving: Reserving) {
    static NEXT: AtomicU64 = AtomicU64::new(1000);
    state.give_numbers(reserving, InodeId(NEXT.fetch_add(reserving.count.into(), Ordering::Relaxed)));
}

/// A time that is never later than the queue's last progress, so the queue does not stall however slowly a test runs.
fn frozen() -> Moment {
    Moment::from_boot(Duration::ZERO)
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// The new inode, if the client created it locally.
fn made(state: &mut State, parent: InodeId, text: &str, node: NewNode) -> Option<InodeId> {
    if let Some(reserving) = state.numbers_wanted() {
        reserve(state, reserving);
    }
    match state.decide(&Caller::ROOT, &mut make(parent, name(text), node), &CLOSED, frozen()) {
        Decided::Done(OpReply::Made { attr, .. }) => Some(attr.inode),
        _ => None,
    }
}

fn longest_name() -> Name {
    Name::new(vec![b'n'; NAME_MAX]).unwrap()
}

fn make(parent: InodeId, name: Name, node: NewNode) -> Op {
    let (mode, umask, replication, delegated) = (0o777, 0o022, Some(3), false);
    Op::MakeMasked {
        parent,
        name,
        node,
        mode,
        umask,
        exclusive: true,
        open: Some((true, true)),
        replication,
        delegated,
    }
}

#[test]
fn what_is_sent_at_once_fits_into_a_frame_whoever_did_it_and_whatever_it_was() {
    let (inode, parent, name) = (InodeId(1), InodeId(2), longest_name());
    let at = Some(SetTime::At(Timestamp::default()));
    let all = SetAttr { mode: Some(0), uid: Some(0), gid: Some(0), atime: at, mtime: at, ..SetAttr::default() };
    let attribute = XattrName::new([&b"user."[..], &[b'x'; 200]].concat()).unwrap();
    let value = XattrValue::new(vec![0; XATTR_VALUE_MAX]).unwrap();
    let (to_name, hold) = (name.clone(), Some(Hold::Inode(inode)));
    let ops = [
        make(parent, name.clone(), NewNode::File),
        make(parent, name.clone(), NewNode::Symlink(vec![b'/'; PATH_MAX])),
        Op::Open { inode, read: true, write: true },
        Op::Link { inode, parent, name: name.clone() },
        Op::Unlink { parent, name: name.clone(), hold },
        Op::Rmdir { parent, name: name.clone() },
        Op::Rename {
            from_parent: parent,
            from_name: name,
            to_parent: parent,
            to_name,
            mode: RenameMode::Replace,
            hold,
        },
        Op::SetAttr { inode, set: all, grant: None },
        Op::SetXattr { inode, name: attribute.clone(), value, mode: XattrMode::Set },
        Op::RemoveXattr { inode, name: attribute },
        Op::Release { inodes: vec![inode; BATCH_STEPS_MAX] },
    ];
    let caller = Caller::new(1000, 1000, vec![7; GROUPS_MAX]);
    for op in ops {
        let step = Step { at: Timestamp::default(), caller: caller.clone(), inode: Some(inode), op };
        let mut state = State::default();
        for _ in 0..BATCH_STEPS_MAX {
            state.queue.push(step.clone());
        }
        let (steps, _) = state.next(u64::MAX);
        assert!(!steps.is_empty());
        let (id, op) = (RequestId { session: SessionId(1), number: 1 }, Op::Batch { steps });
        let request =
            MetaRequest::Mutate { id, acked_below: 1, caller: Caller::ROOT, op, cache_stream: None, hadoop: None };
        let bytes = codec::encode(&request).unwrap().len();
        assert!(bytes <= CONTROL_FRAME_MAX / 2, "{bytes} bytes");
    }
}

#[test]
fn what_was_in_a_directory_is_known_until_it_is_shared() {
    let mut state = with_top();
    let file = made(&mut state, TOP, "file", NewNode::File).unwrap();
    let below = made(&mut state, TOP, "below", NewNode::Directory).unwrap();
    let mut out = Op::Rename {
        from_parent: TOP,
        from_name: name("file"),
        to_parent: InodeId::ROOT,
        to_name: name("file"),
        mode: RenameMode::Replace,
        hold: None,
    };
    assert!(matches!(state.decide(&Caller::ROOT, &mut out, &CLOSED, frozen()), Decided::Ask { .. }));
    let recalled = state.recall(&[TOP], &CLOSED).unwrap();
    assert_eq!((recalled.directories, recalled.files), (vec![TOP], Some(vec![file])));
    let recalled = state.recall(&[below], &CLOSED).unwrap();
    assert_eq!((recalled.directories, recalled.files), (vec![below], Some(Vec::new())));

    // This directory has an ACL, which the copy would lack.
    let other = InodeId(3);
    adopt(&mut state, other, XattrKinds::DEFAULT_ACL);
    assert!(!state.holds(other));
    assert_eq!(state.recall(&[other], &CLOSED).unwrap().files, Some(Vec::new()));
    // The creation of this directory has no reply yet.
    assert_eq!(state.recall(&[InodeId(4)], &CLOSED).unwrap().files, None);
}

#[test]
fn what_was_given_up_before_makes_nobody_wait_when_it_is_shared() {
    let mut state = with_top();
    let other = InodeId(3);
    adopt(&mut state, other, XattrKinds::NONE);
    state.recall(&[other], &CLOSED).unwrap();
    made(&mut state, TOP, "new", NewNode::File).unwrap();
    let lookup = Query::Lookup { parent: InodeId::ROOT, name: name(&TOP.to_string()) };
    assert!(matches!(state.answer(&Caller::ROOT, &lookup), Answered::Ask { after: 0 }));
    state.recall(&[other], &CLOSED).unwrap();
    assert!(matches!(state.answer(&Caller::ROOT, &lookup), Answered::Ask { after: 0 }));
}

#[test]
fn nothing_is_asked_about_names_that_were_given_up_before_the_namenode_knows_what_they_lead_to() {
    let mut state = with_top();
    let file = made(&mut state, TOP, "file", NewNode::File).unwrap();
    let open = Open(vec![file]);
    state.recall(&[TOP], &open).unwrap();
    let asked = |state: &mut State, mut op: Op| match state.decide(&Caller::ROOT, &mut op, &open, frozen()) {
        Decided::Ask { after, left, open, .. } => (after, left, open),
        decided => panic!("{decided:?}"),
    };
    let concerned = vec![TOP, file];
    // The directory's own name is in a directory that other clients can see.
    let remove = Op::Rmdir { parent: InodeId::ROOT, name: name(&TOP.to_string()) };
    assert_eq!(asked(&mut state, remove.clone()), (1, Vec::new(), Vec::new()));
    let lookup = Query::Lookup { parent: InodeId::ROOT, name: name(&TOP.to_string()) };
    assert!(matches!(state.answer(&Caller::ROOT, &lookup), Answered::Ask { after: 1 }));
    // The leader would delete the file with its last name, or show it under another name without its data.
    let unlink = Op::Unlink { parent: TOP, name: name("file"), hold: None };
    let link = Op::Link { inode: file, parent: InodeId::ROOT, name: name("link") };
    assert_eq!(asked(&mut state, unlink.clone()), (1, Vec::new(), concerned.clone()));
    assert_eq!(asked(&mut state, link.clone()), (1, concerned, Vec::new()));
    // A creation in that directory waits for no data.
    assert_eq!(asked(&mut state, make(TOP, name("new"), NewNode::File)), (1, Vec::new(), Vec::new()));
    state.settled(&[TOP]);
    let (_, sending) = state.next(u64::MAX);
    state.done(sending);
    for op in [remove, unlink, link] {
        assert_eq!(asked(&mut state, op), (0, Vec::new(), Vec::new()));
    }
}

#[test]
fn many_files_that_were_replaced_leave_nothing_in_the_copy() {
    let mut state = with_top();
    let rows = |state: &State| state.tree.as_ref().unwrap().len();
    made(&mut state, TOP, "kept", NewNode::File).unwrap();
    let before = rows(&state);
    for number in 0..3 * TAKEN_APART_MAX {
        made(&mut state, TOP, "new", NewNode::File).unwrap_or_else(|| panic!("{number}"));
        let (from_name, to_name, mode) = (name("new"), name("kept"), RenameMode::Replace);
        let mut op = Op::Rename { from_parent: TOP, from_name, to_parent: TOP, to_name, mode, hold: None };
        assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Done(_)));
    }
    state.replaced.values_mut().for_each(|since| *since -= REPLACED_KEPT);
    loop {
        let inodes = state.take_replaced();
        if inodes.is_empty() {
            break;
        }
        let released = state.decide(&Caller::ROOT, &mut Op::Release { inodes }, &CLOSED, frozen());
        assert!(matches!(released, Decided::Done(_)));
    }
    assert_eq!(rows(&state), before);
}

/// Sends everything, as the sending task does, and makes room.
fn send(state: &mut State) {
    loop {
        state.make_room(&CLOSED);
        let (steps, sending) = state.next(u64::MAX);
        if steps.is_empty() {
            return;
        }
        state.done(sending);
    }
}

/// The inode numbers that a namenode has reserved and counts as unused.
#[derive(Default)]
struct Reserved(Vec<std::ops::Range<u64>>);

impl Reserved {
    fn give(&mut self, state: &mut State, reserving: Reserving) {
        let left: u64 = self.0.iter().map(|range| range.end - range.start).sum();
        let all = left + u64::from(reserving.count);
        assert!(all <= u64::from(RESERVE_MAX), "with {all} numbers it would forget those in use");
        let first = self.0.last().map_or(1000, |range| range.end);
        self.0.push(first..first + u64::from(reserving.count));
        state.give_numbers(reserving, InodeId(first));
    }

    /// Consumes the numbers as `apply` does.
    fn hear(&mut self, steps: &[Step]) {
        for (step, inode) in steps.iter().filter_map(|step| Some((step, step.inode?.0))) {
            let passed = matches!(step.op, Op::Elided { .. });
            let mut used = false;
            for range in self.0.iter_mut().filter(|range| range.contains(&inode) || (passed && range.end <= inode)) {
                (range.start, used) = (range.end.min(inode + 1), true);
            }
            assert!(used || passed, "{inode} was not reserved, or used before");
        }
    }
}

#[test]
fn who_makes_and_removes_files_need_not_wait_for_numbers_nor_for_room_in_the_queue() {
    // Remove every second file, all files at once, and all files after a delay.
    for (removed, after) in [(2, 0), (1, 0), (1, 3000)] {
        let (mut state, mut reserved) = (with_top(), Reserved::default());
        for number in 0..4 * RESERVE_MAX {
            if let Some(reserving) = state.numbers_wanted() {
                reserved.give(&mut state, reserving);
            }
            if state.is_filling_up() {
                state.shorten();
            }
            if state.is_filling_up() {
                let (steps, sending) = state.next(u64::MAX);
                reserved.hear(&steps);
                state.done(sending);
            }
            let mut op = make(TOP, name(&number.to_string()), NewNode::File);
            assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Done(_)), "{number}");
            if let Some(old) = number.checked_sub(after).filter(|old| old % removed == 0) {
                let mut op = Op::Unlink { parent: TOP, name: name(&old.to_string()), hold: None };
                assert!(
                    matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Done(_)),
                    "{number}"
                );
            }
        }
    }
}

/// Makes a directory and removes it.
fn pass(state: &mut State, parent: InodeId) {
    made(state, parent, "passing", NewNode::Directory).unwrap();
    let mut op = Op::Rmdir { parent, name: name("passing") };
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Done(_)));
}

#[test]
fn nothing_counts_as_sent_while_something_older_waits() {
    let first = InodeId(3);
    let mut state = with_top();
    adopt(&mut state, first, XattrKinds::NONE);
    // Two changes, then one that stays, then two more.
    pass(&mut state, first);
    made(&mut state, TOP, "stays", NewNode::Directory).unwrap();
    pass(&mut state, TOP);
    assert_eq!(state.shorten(), 5);
    // The oldest change is now queued behind the one that stays, so the batch includes both.
    let (steps, sending) = state.next(2);
    let ops: Vec<_> = steps.iter().map(|step| &step.op).collect();
    let passed = Op::Elided { directory: first, entries: 1, changes: 2 };
    assert!(ops.contains(&&passed) && matches!(ops[0], Op::MakeMasked { .. }), "{ops:?}");
    // Only a part of the batch was applied.
    state.done(Sending { count: 1, ..sending });
    assert_eq!(state.sent(), 0);
    let (_, sending) = state.next(u64::MAX);
    state.done(sending);
    assert_eq!(state.sent(), 5);
}

#[test]
fn what_comes_and_goes_at_once_is_not_sent() {
    let mut state = with_top();
    for _ in 0..1000 {
        pass(&mut state, TOP);
    }
    state.shorten();
    assert!(state.next(0).0.is_empty());
    let (steps, sending) = state.next(1);
    let all = Op::Elided { directory: TOP, entries: 1000, changes: 2000 };
    assert_eq!(steps.iter().map(|step| &step.op).collect::<Vec<_>>(), [&all]);
    state.done(sending);
    assert_eq!((state.sent(), state.last()), (2000, 2000));
}

#[test]
fn while_it_is_not_known_which_numbers_there_are_none_are_reserved_in_place_of_those_in_use() {
    let mut state = with_top();
    made(&mut state, TOP, "first", NewNode::File).unwrap();
    state.no_numbers();
    for number in 1..RESERVE_MAX {
        assert_eq!(state.numbers_wanted(), None);
        let mut op = make(TOP, name(&number.to_string()), NewNode::File);
        assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Done(_)), "{number}");
    }
    let mut op = make(TOP, name("last"), NewNode::File);
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Wait), "some are in the queue");
    send(&mut state);
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Numbers));
    assert_eq!(state.numbers_wanted().map(|reserving| reserving.count), Some(RESERVE_MAX));
}

#[test]
fn changes_wait_while_the_queue_is_stalled() {
    let mut state = with_top();
    made(&mut state, TOP, "first", NewNode::File).unwrap();
    let later = Moment::now() + Duration::from_secs(4);
    let mut op = make(TOP, name("second"), NewNode::File);
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, later), Decided::Wait));
    send(&mut state);
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, later), Decided::Done(_)));
}

#[test]
fn numbers_that_come_after_everything_was_lost_are_not_used() {
    let mut state = with_top();
    let reserving = state.numbers_wanted().unwrap();
    state.lose(&Error::new(ErrorKind::Internal, "lost"));
    adopt(&mut state, TOP, XattrKinds::NONE);
    reserve(&mut state, reserving);
    assert_eq!(state.numbers_wanted().map(|reserving| reserving.count), Some(RESERVE_MAX));
    let mut op = make(TOP, name("file"), NewNode::File);
    assert!(matches!(state.decide(&Caller::ROOT, &mut op, &CLOSED, frozen()), Decided::Numbers));
}

#[test]
fn what_becomes_of_older_directories_late_does_not_concern_new_ones() {
    let mut state = with_top();
    made(&mut state, TOP, "old", NewNode::File).unwrap();
    let (_, sending) = state.next(u64::MAX);
    let error = Error::new(ErrorKind::SessionExpired, "over");
    state.session_over(SessionId(5), &error);
    assert!(!state.holds(TOP));

    adopt(&mut state, TOP, XattrKinds::NONE);
    let file = made(&mut state, TOP, "new", NewNode::File).unwrap();
    state.session_over(SessionId(4), &error);
    state.refused(sending, &error);
    state.done(sending);
    assert!(state.holds(file) && state.has_unsent(file));
}

#[test]
fn new_directories_are_delegated_however_many_there_were_before() {
    const FILES: usize = 1000;
    let mut state = with_top();
    let mut directories = Vec::new();
    for number in 0..ROWS_MAX / FILES / 2 {
        let parent = made(&mut state, TOP, &number.to_string(), NewNode::Directory).expect("it is not private");
        directories.push(parent);
        for number in 0..FILES {
            assert!(made(&mut state, parent, &number.to_string(), NewNode::File).is_some());
        }
        send(&mut state);
    }
    assert!(!state.holds(directories[0]) && state.holds(TOP));
    assert_eq!(state.recall(&directories[..1], &CLOSED).unwrap().files.map(|files| files.len()), Some(FILES));
}

#[test]
fn no_more_directories_are_taken_in_than_there_is_room_for() {
    let mut state = State::default();
    for inode in 0..ROWS_MAX as u64 + 100 {
        adopt(&mut state, InodeId(10 + inode), XattrKinds::NONE);
    }
    assert!(state.tree.as_ref().unwrap().len() <= ROWS_MAX);
    assert!(state.holds(InodeId(10)) && !state.holds(InodeId(10 + ROWS_MAX as u64)));
}
