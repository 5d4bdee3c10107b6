use super::*;
use proptest::prelude::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

fn fan() -> AppendState {
    AppendState::new(vec![vec![A], vec![B], vec![C]], 2)
}

fn chain() -> AppendState {
    AppendState::new(vec![vec![A, B, C]], 2)
}

#[test]
fn a_piece_counts_when_every_lane_has_it() {
    let mut state = fan();
    let (piece, at) = state.place([100]).unwrap();
    assert_eq!(at, 0);
    assert!(state.handle_ack(0, 100, 0).acked.is_empty());
    assert!(state.handle_ack(1, 100, 0).acked.is_empty());
    assert_eq!(state.handle_ack(2, 100, 0).acked, [piece]);
    assert_eq!(state.acked(), 100);
}

#[test]
fn the_others_finish_what_they_were_given_when_a_node_fails() {
    let mut state = fan();
    let (first, _) = state.place([100]).unwrap();
    let (second, _) = state.place([100]).unwrap();
    let (third, _) = state.place([100]).unwrap();
    state.handle_ack(0, 200, 200);
    state.handle_ack(1, 200, 0);
    assert_eq!(state.handle_ack(2, 100, 100).acked, [first]);
    let settled = state.handle_failure(2, C);
    assert_eq!(settled, Settled { acked: vec![second], closed: true, ..Settled::default() });
    assert_eq!(state.committable(), (200, &[A, B][..]));
    assert!(state.place([1]).is_none() && !state.close());
    assert_eq!(state.handle_failure(2, C), Settled::default(), "a lane fails once");
    assert!(!state.is_synced(100), "what the failed one has synced does not count");
    assert_eq!(state.handle_ack(0, 300, 300), Settled::default());
    assert_eq!(state.handle_ack(1, 300, 0).acked, [third]);
    assert!(state.handle_ack(1, 300, 300).ended && state.is_synced(300));
    assert_eq!((state.end(), state.committable().1), (Some(&End { lost: false }), &[A, B][..]));
}

#[test]
fn a_failure_when_all_is_done_ends_the_chunk() {
    let mut state = fan();
    state.place([100]).unwrap();
    (0..2).for_each(|lane| drop(state.handle_ack(lane, 100, 100)));
    let settled = state.handle_failure(2, C);
    assert_eq!((settled.acked.len(), settled.closed, settled.ended), (1, true, true));
}

#[test]
fn too_few_survivors_leave_nothing_but_what_was_acknowledged() {
    let mut state = fan();
    let (first, _) = state.place([100]).unwrap();
    state.handle_failure(2, C);
    state.handle_ack(0, 100, 0);
    assert_eq!(state.handle_ack(1, 100, 0).acked, [first]);
    let settled = state.handle_failure(1, B);
    assert_eq!(settled, Settled { ended: true, ..Settled::default() });
    assert!(state.end().unwrap().lost);
    assert_eq!(state.committable(), (100, &[A, B][..]));

    let mut state = AppendState::new(vec![vec![A], vec![B]], 2);
    let (piece, _) = state.place([100]).unwrap();
    state.handle_ack(0, 100, 0);
    assert_eq!(state.handle_failure(1, B).failed, [piece]);
    assert_eq!(state.committable(), (0, &[A, B][..]));
}

#[test]
fn where_one_copy_is_enough_the_one_that_synced_stays_a_replica() {
    let mut state = AppendState::new(vec![vec![A, B]], 1);
    state.place([100]).unwrap();
    state.handle_ack(0, 100, 100);
    assert!(state.is_synced(100) && state.prompt(0) == 1);
    state.handle_failure(0, A);
    assert_eq!((state.end(), state.committable().1), (Some(&End { lost: true }), &[A, B][..]));
}

#[test]
fn in_a_chain_all_but_the_failed_node_keep_what_was_acknowledged() {
    let mut state = chain();
    let (first, _) = state.place([100]).unwrap();
    let (second, _) = state.place([100]).unwrap();
    assert_eq!(state.handle_ack(0, 100, 0).acked, [first]);
    assert_eq!(state.handle_failure(0, B).failed, [second]);
    assert_eq!((state.end(), state.committable().1), (Some(&End { lost: false }), &[A, C][..]));
}

#[test]
fn of_a_chain_no_more_nodes_sync_than_are_required() {
    let mut state = chain();
    assert_eq!(state.prompt(0), 2);
    state.place([100]).unwrap();
    state.handle_ack(0, 100, 99);
    assert!(!state.is_synced(100));
    state.handle_ack(0, 100, 100);
    assert!(state.is_synced(100));
    let state = AppendState::new(vec![vec![A]], 2);
    assert_eq!(state.prompt(0), 1);
}

#[test]
fn no_more_lanes_are_asked_to_sync_than_have_to_until_they_are_slow() {
    let mut state = fan();
    state.place([100]).unwrap();
    assert_eq!(state.want_sync(100), [0, 1]);
    assert!(state.want_sync(100).is_empty(), "they have been asked");
    (0..3).for_each(|lane| drop(state.handle_ack(lane, 100, if lane == 1 { 100 } else { 0 })));
    assert_eq!((state.owes(0).1, state.owes(1).1, state.owes(2).1), (true, false, false));

    assert_eq!(state.want_sync_of_all(100), [2]);
    assert!(state.want_sync_of_all(100).is_empty());
    state.handle_ack(2, 100, 100);
    assert!(state.is_synced(100));
    state.place([100]).unwrap();
    assert_eq!(state.want_sync(200), [1, 2], "the slow one is not the first to be asked any more");

    state.handle_failure(2, C);
    assert!(state.owes(0).1, "when the chunk ends all of them sync");
    let mut state = chain();
    state.place([100]).unwrap();
    assert_eq!(state.want_sync(100), [0]);
}

#[test]
fn a_lane_owes_the_sync_of_what_it_was_asked_for_and_no_more() {
    let mut state = fan();
    assert!((0..2).all(|_| state.place([100]).is_some()));
    assert_eq!(state.want_sync(100), [0, 1]);
    (0..3).for_each(|lane| drop(state.handle_ack(lane, 200, 100)));
    assert_eq!([state.owes(0), state.owes(2)], [(false, false); 2]);
    assert_eq!(state.want_sync(200), [0, 1]);
}

#[test]
fn only_bytes_that_enough_replicas_have_synced_may_be_committed() {
    let mut state = fan();
    assert!((0..2).all(|_| state.place([100]).is_some()));
    (0..3).for_each(|lane| drop(state.handle_ack(lane, 200, 0)));
    state.handle_ack(0, 200, 200);
    assert_eq!((state.acked(), state.commit_limit(), state.durable()), (200, 0, 0));
    state.handle_ack(1, 200, 100);
    assert_eq!((state.commit_limit(), state.durable()), (100, 100));
    state.handle_failure(1, B);
    assert_eq!((state.commit_limit(), state.durable(), state.strands_bytes()), (0, 100, false));
    state.handle_ack(2, 200, 200);
    assert_eq!((state.commit_limit(), state.durable(), state.strands_bytes()), (200, 200, false));
}

#[test]
fn a_chain_that_fails_before_its_sync_strands_what_it_acknowledged() {
    let mut state = chain();
    state.place([100]).unwrap();
    state.handle_ack(0, 100, 0);
    assert!(!state.strands_bytes());
    state.handle_failure(0, B);
    assert_eq!((state.strands_bytes(), state.durable()), (true, 0));
}

/// A and B have synced 100 bytes, and C has not received them.
fn acknowledged() -> AppendState {
    let mut state = fan();
    state.place([100]).unwrap();
    state.handle_ack(0, 100, 100);
    state.handle_ack(1, 100, 0);
    assert!(!state.acknowledge(100) && !state.lags());
    state.handle_ack(1, 100, 100);
    assert!(state.acknowledge(100) && state.lags());
    state
}

#[test]
fn a_lane_lags_until_it_has_what_was_acknowledged_or_fails() {
    let mut state = acknowledged();
    state.handle_ack(2, 100, 0);
    assert_eq!((state.lags(), state.committable()), (false, (100, &[A, B, C][..])));
    let mut state = acknowledged();
    state.handle_failure(2, C);
    assert_eq!((state.lags(), state.committable()), (false, (100, &[A, B][..])));
    let mut state = acknowledged();
    state.abandon();
    assert!(!state.lags());
}

#[test]
fn a_replica_with_an_acknowledged_write_is_named_until_enough_others_have_it() {
    let mut state = acknowledged();
    state.handle_failure(0, A);
    assert!(state.lags());
    state.handle_ack(2, 100, 0);
    assert_eq!((state.lags(), state.committable()), (false, (100, &[B, C][..])));

    for catches_up in [true, false] {
        let mut state = acknowledged();
        state.handle_failure(0, A);
        assert!(state.handle_failure(1, B).ended && state.lags(), "C may become the only one that lives");
        assert!(!state.is_over(2), "if it ends now it has failed, or it would be waited for without end");
        let _ = if catches_up { state.handle_ack(2, 100, 0) } else { state.handle_failure(2, C) };
        assert_eq!((state.lags(), state.committable()), (false, (100, &[A, B, C][..])));
    }
}

#[test]
fn where_one_copy_is_enough_nothing_is_acknowledged_that_one_node_alone_has() {
    let mut state = AppendState::new(vec![vec![A], vec![B]], 1);
    state.place([100]).unwrap();
    state.handle_ack(0, 100, 100);
    assert!(!state.acknowledge(100));
    state.handle_ack(1, 100, 0);
    assert!(state.acknowledge(100));
}

#[test]
fn a_closed_chunk_ends_once_all_of_it_is_synced() {
    let mut state = fan();
    state.place([100]).unwrap();
    assert!(state.close() && !state.close());
    assert!(state.place([1]).is_none());
    for lane in 0..3 {
        assert_eq!(state.owes(lane), (true, true));
        assert!(!state.handle_ack(lane, 100, 0).ended);
    }
    assert!(!state.handle_ack(0, 100, 100).ended);
    assert!(!state.is_synced(100));
    assert!(!state.handle_ack(1, 100, 100).ended);
    assert!(state.is_synced(100), "two of three are enough");
    assert!(state.handle_ack(2, 100, 100).ended);
    assert_eq!((state.end(), state.committable().1), (Some(&End { lost: false }), &[A, B, C][..]));
}

#[test]
fn an_acknowledgement_of_bytes_never_sent_counts_as_what_was_sent() {
    let mut state = chain();
    state.place([10]).unwrap();
    state.handle_ack(0, 5000, 4000);
    let (piece, _) = state.place([10]).unwrap();
    assert_eq!(state.acked(), 10);
    assert_eq!(state.handle_ack(0, 20, 0).acked, [piece]);
}

#[test]
fn a_chunk_is_full_of_bytes_or_of_frames() {
    let mut state = chain();
    let mut pieces = 0;
    while state.place([1 << 20]).is_some() {
        pieces += 1;
    }
    assert_eq!(pieces, 64);
    let mut state = chain();
    let mut pieces = 0;
    while state.place([10]).is_some() {
        pieces += 1;
    }
    assert!((CHUNK_FRAMES_MAX / 2..=CHUNK_FRAMES_MAX).contains(&pieces), "{pieces}");
}

proptest! {
    #[test]
    fn frames_cover_a_run_and_end_at_their_multiples(at in 0u32..(1 << 21), len in 1u32..(1 << 21)) {
        let frames: Vec<_> = frame_bounds(at, len).collect();
        prop_assert_eq!(frames.len() as u32, frames_of(at, len));
        prop_assert_eq!((frames[0].0, frames.last().unwrap().1), (0, len));
        prop_assert!(frames.windows(2).all(|pair| pair[0].1 == pair[1].0 && (at + pair[0].1) % FRAME_CUT == 0));
        prop_assert!(frames.iter().all(|(start, end)| start < end && end - start <= FRAME_CUT));
    }
}
