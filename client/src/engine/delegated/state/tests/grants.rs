//! Tests of existing directories and of eviction.

use dfs_proto::msg::delegation::{DelegatedDirectory, DelegatedEntry, Delegation};

use super::*;

const SESSION: SessionGrant =
    SessionGrant { session: SessionId(5), lease_ms: 15_000, min_copies: 2, default_replication: 3 };
const PARENT: InodeId = InodeId(20);
const DIR: InodeId = InodeId(21);
const FILE: InodeId = InodeId(22);

/// Requests `DIR`, which contains `FILE`, and does `meanwhile` before the reply arrives.
fn granted(meanwhile: impl FnOnce(&mut State)) -> State {
    let mut state = State::default();
    let token = state.request_begins();
    meanwhile(&mut state);
    let attr = Some(Attr { nlink: 1, ..test_attr(FILE) });
    let entry = DirEntry { name: name("file"), inode: FILE, kind: FileKind::File, cookie: 3, attr };
    let page = DelegatedDirectory {
        attr: Attr { kind: FileKind::Directory, mode: 0o755, nlink: 2, ..test_attr(DIR) },
        parent: PARENT,
        next_cookie: 4,
        from: 0,
        to: u64::MAX,
        entries: vec![DelegatedEntry { entry, target: Vec::new() }],
    };
    let delegation = Delegation { at: Timestamp::default(), directories: vec![page] };
    state.install(&SESSION, (token, Moment::now()), false, &delegation, &Vec::new());
    state.request_ended();
    state
}

fn chmod(inode: InodeId) -> Op {
    Op::SetAttr { inode, set: SetAttr { mode: Some(0o600), ..SetAttr::default() }, grant: None }
}

#[test]
fn a_grant_is_returned_as_far_as_a_request_of_the_same_client_may_have_outdated_it() {
    let answered = |op: Op| {
        granted(|state| {
            let busy = state.leader_decides(&op, None, frozen());
            state.free(&busy);
        })
    };
    let mut state = answered(chmod(FILE));
    assert!(state.holds(DIR) && !state.holds(FILE));
    assert_eq!(state.recall(&[FILE], &CLOSED).unwrap().delegated, [FILE]);
    for parent in [DIR, PARENT] {
        let state = answered(Op::Rmdir { parent, name: name("any") });
        assert!(!state.holds(DIR) && !state.holds(FILE));
        assert!(state.unshared.contains_key(&DIR) && state.unshared.contains_key(&FILE));
    }
}

#[test]
fn a_recalled_file_is_returned_after_its_steps_and_leaves_its_directory_delegated() {
    let mut state = granted(|_| {});
    assert!(matches!(state.decide(&Caller::ROOT, &mut chmod(FILE), &CLOSED, frozen()), Decided::Done(_)));
    let recalled = state.recall(&[FILE], &CLOSED).unwrap();
    assert_eq!((recalled.delegated, recalled.last), (vec![FILE], 1));
    assert!(state.holds(DIR) && !state.holds(FILE));
    let lookup = Query::Lookup { parent: DIR, name: name("file") };
    assert!(matches!(state.answer(&Caller::ROOT, &lookup), Answered::Ask { after: 1 }));
}

#[test]
fn an_idle_directory_is_returned_with_its_files() {
    let mut state = granted(|_| {});
    assert!(state.give_up_idle(&CLOSED, frozen()).unwrap().is_empty());
    assert_eq!(state.give_up_idle(&CLOSED, Moment::now() + Duration::from_secs(6)).unwrap(), [DIR, FILE]);
    assert_eq!(state.recall(&[FILE], &CLOSED).unwrap().directories, [DIR]);
}

#[test]
fn the_leader_decides_what_the_copy_cannot() {
    // The trash must get an existing file even if it is open, and the name of a granted directory is unknown.
    let unlink = Op::Unlink { parent: DIR, name: name("file"), hold: None };
    for mut op in [unlink, Op::Rmdir { parent: PARENT, name: name("any") }] {
        let mut state = granted(|_| {});
        assert!(matches!(state.decide(&Caller::ROOT, &mut op, &Open(vec![FILE]), frozen()), Decided::Ask { .. }));
        assert!(!state.holds(DIR));
    }
}

#[test]
fn a_replaced_file_that_the_trash_may_keep_is_not_held() {
    let keep = Some(Hold::KeepInTrash);
    for (hold, is_open, is_local) in [(None, true, true), (keep, false, true), (keep, true, false)] {
        let mut state = with_top();
        let old = made(&mut state, TOP, "file", NewNode::File).unwrap();
        made(&mut state, TOP, "new", NewNode::File).unwrap();
        let (from_name, to_name, mode) = (name("new"), name("file"), RenameMode::Replace);
        let mut op = Op::Rename { from_parent: TOP, from_name, to_parent: TOP, to_name, mode, hold };
        let decided = state.decide(&Caller::ROOT, &mut op, &Open(Vec::from_iter(is_open.then_some(old))), frozen());
        assert_eq!(matches!(decided, Decided::Done(_)), is_local);
        assert_eq!(state.is_replaced(old), hold.is_none());
    }
}

#[test]
fn a_flat_directory_of_300_000_files_stays_delegated_in_bounded_memory() {
    let (mut state, mut lookups) = (with_top(), 0);
    for number in 0..300_000 {
        let text = number.to_string();
        if let Some(need) = state.need(&make(TOP, name(&text), NewNode::File), None, frozen()) {
            lookups += 1;
            state.found_absent(&need);
        }
        assert!(made(&mut state, TOP, &text, NewNode::File).is_some(), "the leader had to create file {number}");
        if number % BATCH_STEPS_MAX == 0 {
            send(&mut state);
            assert!(state.tree.as_ref().unwrap().len() < ROWS_MAX);
        }
    }
    assert!(lookups < 100, "{lookups} names had to be looked up at the leader");
    // An evicted name is not mistaken for a free one.
    assert!(made(&mut state, TOP, "0", NewNode::File).is_none());
}
