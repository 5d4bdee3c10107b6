use super::*;

fn flights(repair_state: &RepairState) -> Vec<(ChunkId, NodeId)> {
    repair_state.0.lock().flights.keys().copied().collect()
}

#[test]
fn balance_is_stuck_when_nothing_can_be_moved_for_a_while() {
    let (repair_state, start) = (RepairState::default(), Instant::now());
    repair_state.balance(Balance { on: true, points: 5 }, 1 << 20);
    let found = [Found { node: NodeId(1), chunks: vec![ChunkId(7)], next: Cursor::default(), ended: true }];
    let stuck = |after: Duration| repair_state.balance_status(start + after).stuck;
    let pass = |after: Duration, moves: bool| repair_state.searched(1, &found, moves, start + after);
    pass(Duration::ZERO, false);
    assert!(!stuck(STUCK - Duration::from_millis(1)), "a node may just be coming back");
    pass(STUCK / 2, false);
    assert!(stuck(STUCK));
    pass(STUCK, true);
    assert!(!stuck(2 * STUCK));
    pass(STUCK, false);
    pass(2 * STUCK, false);
    assert!(stuck(2 * STUCK));
    repair_state.searched(0, &[], false, start + 2 * STUCK);
    assert!(!stuck(3 * STUCK), "no node is too full");
}

#[test]
fn a_copy_order_that_got_lost_is_given_up_and_one_under_way_is_not() {
    let (repair_state, start) = (RepairState::default(), Instant::now());
    for chunk in [1, 2] {
        let copy = CopyInFlight {
            source: Some(NodeId(5)),
            len: 10,
            since: start,
            moves: false,
            rebuilds: false,
            is_cancelled: false,
        };
        repair_state.copy_ordered(ChunkId(chunk), NodeId(9), copy);
    }
    repair_state.copying(NodeId(9), &[ChunkId(2)], start + Duration::from_secs(1));
    assert_eq!(flights(&repair_state).len(), 2);
    repair_state.copying(NodeId(9), &[ChunkId(2), ChunkId(3)], start + COPY_UNCONFIRMED);
    assert_eq!(flights(&repair_state), [(ChunkId(2), NodeId(9)), (ChunkId(3), NodeId(9))]);
    repair_state.sweep(&|node| node == NodeId(9), start + COPY_UNCONFIRMED);
    assert!(flights(&repair_state).is_empty());
}

#[test]
fn a_completed_copy_stays_in_flight_until_its_commit_ends() {
    let (repair_state, start, (chunk, target)) = (RepairState::default(), Instant::now(), (ChunkId(1), NodeId(9)));
    repair_state.copy_ordered(
        chunk,
        target,
        CopyInFlight {
            source: Some(NodeId(5)),
            len: 10,
            since: start,
            moves: false,
            rebuilds: false,
            is_cancelled: false,
        },
    );
    assert!(repair_state.commit_begins(chunk, target));
    assert!(!repair_state.commit_begins(chunk, target), "a repeated report was proposed again");
    repair_state.copying(target, &[], start + COPY_UNCONFIRMED);
    repair_state.sweep(&|_| true, start + COPY_DEADLINE);
    assert_eq!(flights(&repair_state), [(chunk, target)]);
    assert!(repair_state.is_committing_for(target) && !repair_state.is_committing_for(NodeId(8)));
    repair_state.commit_ended(chunk, target, true);
    assert!(flights(&repair_state).is_empty() && !repair_state.is_committing_for(target));
}

#[test]
fn damage_that_is_reported_before_the_commit_of_a_copy_is_kept() {
    let (repair_state, chunk, target) = (RepairState::default(), ChunkId(1), NodeId(9));
    let is_bad_after = |is_damaged, counts| {
        repair_state.commit_begins(chunk, target);
        if is_damaged {
            repair_state.damaged_before_commit(chunk, target, Epoch(1), None);
        }
        repair_state.commit_ended(chunk, target, counts);
        repair_state.is_bad(chunk, target)
    };
    assert!(!is_bad_after(true, false), "a replica that does not count is marked");
    assert!(is_bad_after(true, true));
    assert!(is_bad_after(false, false), "a copy that was not committed has cleared the mark");
    assert!(!is_bad_after(false, true));
}

fn view() -> ChunkView {
    ChunkView {
        chunk: ChunkId(1),
        epoch: Epoch(1),
        len: 10,
        target: 2,
        replicas: Vec::new(),
        bad: Vec::new(),
        short: BTreeMap::new(),
        gone: Vec::new(),
        leaving: Vec::new(),
        unproven: Vec::new(),
        hopeless: false,
        in_flight: Vec::new(),
        failed: Vec::new(),
        busy: Vec::new(),
        stripe: None,
        placing: Default::default(),
    }
}

#[test]
fn a_copy_that_is_committed_during_a_step_is_not_ordered_again() {
    let repair_state = RepairState::default();
    let in_flight = |replicas: &[u64]| {
        let mut view = ChunkView { replicas: replicas.iter().copied().map(NodeId).collect(), ..view() };
        repair_state.annotate(&mut view);
        view.in_flight.len()
    };
    repair_state.copied(ChunkId(1), NodeId(4), 10);
    assert_eq!((in_flight(&[2]), in_flight(&[2, 4])), (1, 0));
    assert_eq!(repair_state.arriving(ChunkId(1)), [NodeId(4)], "no other member of its stripe may go there");
    repair_state.step_begins();
    assert_eq!((in_flight(&[2]), repair_state.arriving(ChunkId(1)).len()), (0, 0));
}

#[test]
fn only_replicas_that_still_count_are_shown_as_bad() {
    let repair_state = RepairState::default();
    repair_state.found_bad(ChunkId(1), NodeId(2), Epoch(1), None);
    repair_state.found_bad(ChunkId(1), NodeId(3), Epoch(1), None);
    let mut view = ChunkView { target: 3, replicas: vec![NodeId(2), NodeId(4)], ..view() };
    repair_state.annotate(&mut view);
    assert_eq!((&view.bad[..], &view.unproven[..]), (&[NodeId(2)][..], &[NodeId(4)][..]));
    repair_state.found_good(ChunkId(1), NodeId(4));
    repair_state.annotate(&mut view);
    assert!(view.unproven.is_empty(), "it was read since");
    repair_state.found_good(ChunkId(1), NodeId(2));
    repair_state.annotate(&mut view);
    assert!(view.bad.is_empty() && view.unproven.is_empty());
    let counts = repair_state.status(Instant::now());
    assert_eq!((counts.damaged_found, counts.healed, counts.damaged), (2, 1, 1));
}

#[test]
fn what_was_said_of_a_chunk_before_it_was_cut_is_not_said_of_what_is_left() {
    let repair_state = RepairState::default();
    let mut view = ChunkView { replicas: vec![NodeId(2), NodeId(4)], ..view() };
    repair_state.found_bad(ChunkId(1), NodeId(2), Epoch(1), Some(7));
    repair_state.found_bad(ChunkId(1), NodeId(4), Epoch(1), Some(9));
    repair_state.found_bad(ChunkId(1), NodeId(4), Epoch(1), None);
    repair_state.annotate(&mut view);
    assert_eq!((view.bad.len(), &view.short), (2, &BTreeMap::from([(NodeId(2), 7)])), "the latest word counts");
    view.epoch = Epoch(2);
    repair_state.annotate(&mut view);
    assert!(view.bad.is_empty() && view.short.is_empty() && !repair_state.is_bad(ChunkId(1), NodeId(2)));
    repair_state.found_bad(ChunkId(1), NodeId(2), Epoch(2), Some(5));
    repair_state.copy_hopeless(ChunkId(1), Instant::now());
    repair_state.cut(ChunkId(1));
    repair_state.annotate(&mut view);
    assert!(view.bad.is_empty() && !view.hopeless);
}

#[test]
fn a_target_is_avoided_briefly_after_one_failed_copy_and_longer_after_each_further_one() {
    let (repair_state, mut now) = (RepairState::default(), Instant::now());
    let is_avoided = |at: Instant| {
        let mut view = view();
        repair_state.sweep(&|_| false, at);
        repair_state.annotate(&mut view);
        view.failed == [NodeId(9)]
    };
    for secs in [10, 20, 40, 80, 160, 320, 600, 600] {
        repair_state.copy_failed(ChunkId(1), NodeId(9), now);
        assert!(is_avoided(now + Duration::from_secs(secs - 1)));
        now += Duration::from_secs(secs);
        assert!(!is_avoided(now));
    }
    assert!(!is_avoided(now + HOPELESS) && repair_state.0.lock().failed.is_empty());
}

#[test]
fn a_chunk_that_fails_on_every_target_pauses_after_each_further_failure() {
    let (repair_state, chunk, start) = (RepairState::default(), ChunkId(1), Instant::now());
    let pauses = [5, 6, 7].map(|target| {
        repair_state.copy_failed(chunk, NodeId(target), start);
        repair_state.is_paused(chunk, start)
    });
    assert_eq!(pauses, [false, false, true]);
    assert!(!repair_state.is_paused(chunk, start + FAILED_PAUSE) && !repair_state.is_paused(ChunkId(2), start));
}

#[test]
fn what_a_node_wants_to_be_rid_of_and_what_cannot_be_put_together_is_forgotten_in_time() {
    let (repair_state, start) = (RepairState::default(), Instant::now());
    let mut view = ChunkView { target: 2, replicas: vec![NodeId(2), NodeId(4)], ..view() };
    repair_state.unwanted(ChunkId(1), NodeId(2), start);
    repair_state.unwanted(ChunkId(1), NodeId(9), start);
    repair_state.copy_hopeless(ChunkId(1), start);
    repair_state.annotate(&mut view);
    assert_eq!((view.leaving.clone(), view.hopeless), (vec![NodeId(2)], true));
    assert!(repair_state.troubles().contains(&Trouble::Unwanted(ChunkId(1), NodeId(2))));
    repair_state.sweep(&|_| false, start + FAILED_PAUSE);
    repair_state.annotate(&mut view);
    assert!(!view.hopeless, "one failure must not delay the repair for long");
    (0..6).for_each(|_| repair_state.copy_hopeless(ChunkId(1), start));
    repair_state.sweep(&|_| false, start + UNWANTED_REPEATED);
    repair_state.annotate(&mut view);
    assert_eq!((view.leaving.clone(), view.hopeless), (vec![], true));
    repair_state.sweep(&|_| false, start + HOPELESS);
    repair_state.annotate(&mut view);
    assert!(!view.hopeless);
}
