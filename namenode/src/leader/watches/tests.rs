use super::*;

const LEASE: Duration = Duration::from_millis(400);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);
const DIR: InodeId = InodeId(7);

fn request(session: SessionId) -> RequestId {
    RequestId { session, number: 1 }
}

fn change(watches: &Watches, request: RequestId, now: Moment) {
    let inodes = [DIR];
    let changes = [Changed { request: Some(request), inodes: &inodes, parents: Vec::new() }];
    watches.tell(watches.about_to_change(changes.into_iter(), now));
}

fn watch(
    watches: &Watches,
    session: SessionId,
    life: u64,
    inodes: &[InodeId],
    lease: Duration,
    now: Moment,
) -> Option<Duration> {
    let shown = Shown { inodes: inodes.to_vec(), named: Vec::new() };
    watches.watch((session, life), &shown, false, lease, now).map(|lease| lease.valid)
}

fn is_settled(watches: &Watches, now: Moment) -> bool {
    let table = watches.table.lock();
    table.by_inode.values().flatten().all(|debt| !debt.is_owed(&table.lives, now))
}

#[test]
fn a_change_waits_for_everybody_else_who_remembers_and_tells_its_own_session_in_the_answer() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life_a, mut to_a) = watches.begin(A, now);
    let (life_b, mut to_b) = watches.begin(B, now);
    assert_eq!(watch(&watches, A, life_a, &[DIR], LEASE, now), Some(LEASE));
    assert_eq!(watch(&watches, B, life_b, &[DIR], LEASE, now), Some(LEASE));
    change(&watches, request(A), now);
    assert!(to_a.try_recv().is_err());
    assert_eq!(
        to_b.try_recv().unwrap().revocation,
        Revocation { number: 1, inodes: vec![DIR], recalled: Vec::new(), store: 0 }
    );
    assert!(!is_settled(&watches, now));
    assert_eq!(watches.table.lock().by_request[&request(A)].own, [DIR]);
    watches.done(B, life_b, 1);
    assert!(is_settled(&watches, now));
    // B no longer watches, so A's next change does not concern it.
    change(&watches, request(A), now);
    assert!(to_b.try_recv().is_err());
    // A still watches what it changed itself.
    change(&watches, request(B), now);
    assert_eq!(
        to_a.try_recv().unwrap().revocation,
        Revocation { number: 1, inodes: vec![DIR], recalled: Vec::new(), store: 0 }
    );
}

#[test]
fn a_further_change_waits_for_whoever_has_not_answered_to_the_first() {
    for together in [false, true] {
        let (watches, now) = (Watches::default(), Moment::now());
        let (life, _to_b) = watches.begin(B, now);
        watch(&watches, B, life, &[DIR], LEASE, now);
        let inodes = [DIR];
        let changes =
            [A, C].map(|author| Changed { request: Some(request(author)), inodes: &inodes, parents: Vec::new() });
        if together {
            watches.tell(watches.about_to_change(changes.into_iter(), now));
        } else {
            changes.into_iter().for_each(|one| watches.tell(watches.about_to_change([one].into_iter(), now)));
        }
        let waits = |session, now| watches.table.lock().awaited(request(session), now).is_some();
        assert!(waits(A, now) && waits(C, now), "together: {together}");
        assert!(!waits(C, now + LEASE));
        watches.done(B, life, 1);
        assert!(!waits(A, now) && !waits(C, now));
    }
}

#[test]
fn a_change_does_not_wait_for_its_own_session_nor_for_who_is_told_of_later_ones() {
    let (watches, now) = (Watches::default(), Moment::now());
    let waits = |session, now| watches.table.lock().awaited(request(session), now).is_some();
    let (life_b, _to_b) = watches.begin(B, now);
    watch(&watches, B, life_b, &[DIR], LEASE, now);
    change(&watches, request(A), now);
    change(&watches, request(B), now);
    assert!(waits(A, now) && !waits(B, now));
    watches.done(B, life_b, 1);
    let later = now + LEASE / 4;
    watch(&watches, B, life_b, &[DIR], LEASE, later);
    change(&watches, request(C), later);
    assert!(!waits(A, later) && waits(C, later));
}

#[test]
fn what_was_answered_does_not_pile_up() {
    const SESSIONS: u64 = 100;
    let (watches, now) = (Watches::default(), Moment::now());
    let begin = |number| (SessionId(number), watches.begin(SessionId(number), now));
    let mut streams: Vec<_> = (10..10 + SESSIONS).map(begin).collect();
    for number in 1..=500 {
        for (session, (life, _)) in &streams {
            assert_eq!(watch(&watches, *session, *life, &[DIR], LEASE, now), Some(LEASE));
        }
        change(&watches, RequestId { session: A, number }, now);
        assert_eq!(watches.table.lock().by_inode[&DIR].len(), SESSIONS as usize);
        for (session, (life, stream)) in &mut streams {
            watches.done(*session, *life, stream.try_recv().unwrap().revocation.number);
        }
    }
}

#[tokio::test]
async fn what_a_session_has_to_forget_is_kept_until_it_is_told_and_no_longer_than_it_may_ask() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, _to_a) = watches.begin(A, now);
    watch(&watches, A, life, &[DIR], LEASE, now);
    let unasked = RequestId { session: A, number: 2 };
    change(&watches, request(A), now);
    change(&watches, unasked, now);
    let many = |watches: &Watches, from: u64, now| {
        let (life, _to_b) = watches.begin(B, now);
        let inodes: Vec<InodeId> = (from..from + SWEEP_AT as u64).map(InodeId).collect();
        watch(watches, B, life, &inodes, LEASE, now);
        watches.tell(
            watches.about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now),
        );
        change(watches, request(C), now);
    };
    many(&watches, 1000, now);
    assert_eq!(watches.consequences(request(A)).await, [DIR]);
    assert_eq!(watches.consequences(request(A)).await, []);
    assert!(watches.table.lock().by_request.contains_key(&unasked));
    [10_000, 20_000].into_iter().for_each(|from| many(&watches, from, now + ANSWER_DEADLINE));
    assert!(!watches.table.lock().by_request.contains_key(&unasked));
}

#[test]
fn an_answer_names_what_its_session_is_just_being_told_to_forget() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, _to_a) = watches.begin(A, now);
    watch(&watches, A, life, &[DIR], LEASE, now);
    change(&watches, request(B), now);
    change(&watches, request(A), now);
    assert_eq!(watches.table.lock().by_request[&request(A)].own, [DIR]);
}

#[test]
fn what_was_read_before_it_was_noted_is_as_good_only_if_nothing_was_being_written() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, _to_a) = watches.begin(A, now);
    let (before, notices) = (watches.writes(), watches.about_to_change([].into_iter(), now));
    let meanwhile = watches.writes();
    watches.tell(notices);
    let after = watches.writes();
    assert!(before != meanwhile && meanwhile != after && after != before);
    watch(&watches, A, life, &[DIR], LEASE, now);
    assert_eq!(watches.writes(), after);
    watches.clear();
    assert_ne!(watches.writes(), after);
    // An inode that is being written gets no cache registration.
    let inodes = [DIR];
    let notices =
        watches.about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now);
    let (life, _to_a) = watches.begin(A, now);
    assert_eq!(watch(&watches, A, life, &[DIR], LEASE, now), None);
    watches.tell(notices);
    assert_eq!(watch(&watches, A, life, &[DIR], LEASE, now), Some(LEASE));
}

#[test]
fn whoever_answers_to_a_recall_has_not_forgotten_what_he_is_told_next() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, mut to_b) = watches.begin(B, now);
    watch(&watches, B, life, &[DIR], LEASE, now);
    let inodes = [DIR];
    let changes = [Changed { request: Some(request(A)), inodes: &inodes, parents: Vec::new() }];
    let notices = watches.about_to_change(changes.into_iter(), now);
    watches.recall(B, &[InodeId(8)], 0);
    watches.done(B, life, to_b.try_recv().unwrap().revocation.number);
    assert!(!is_settled(&watches, now));
    watches.tell(notices);
    watches.done(B, life, to_b.try_recv().unwrap().revocation.number);
    assert!(is_settled(&watches, now));
}

#[test]
fn a_session_that_watches_too_much_begins_anew() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, mut receiver) = watches.begin(A, now);
    let all: Vec<InodeId> = (0..WATCHED_MAX as u64).map(InodeId).collect();
    assert_eq!(watch(&watches, A, life, &all, LEASE, now), Some(LEASE));
    assert_eq!(watch(&watches, A, life, &[InodeId(u64::MAX)], LEASE, now), None);
    assert_eq!(receiver.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    let (life, _receiver) = watches.begin(A, now);
    assert_eq!(watch(&watches, A, life, &[InodeId(u64::MAX)], LEASE, now), Some(LEASE));
    assert_eq!(watches.table.lock().watched.len(), 1);
}

#[test]
fn whoever_has_not_asked_for_a_while_makes_room_for_others_and_begins_anew() {
    let (watches, now) = (Watches { watched_max: 6, ..Watches::default() }, Moment::now());
    let begin = |session, from: u64, count: u64, now| {
        let (life, stream) = watches.begin(session, now);
        let inodes: Vec<InodeId> = (from..from + count).map(InodeId).collect();
        (watch(&watches, session, life, &inodes, LEASE, now), life, stream)
    };
    let (_, life_a, mut to_a) = begin(A, 10, 2, now);
    let (_, life_b, mut to_b) = begin(B, 20, 4, now);
    let (valid, _, mut to_c) = begin(C, 30, 1, now);
    assert_eq!(valid, None, "all others believe what they remember");
    assert_eq!(to_c.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    let later = now + LEASE;
    let (valid, ..) = begin(C, 30, 1, later);
    assert_eq!(valid, Some(LEASE));
    assert_eq!(to_b.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    assert_eq!(watch(&watches, B, life_b, &[DIR], LEASE, later), None, "it would believe the old things too");
    assert_eq!(to_a.try_recv(), Err(mpsc::error::TryRecvError::Empty));
    assert_eq!(watch(&watches, A, life_a, &[DIR], LEASE, later), Some(LEASE));
}

#[test]
fn a_session_that_does_not_answer_is_waited_for_until_its_validity_ends_and_gets_no_more() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, _receiver) = watches.begin(B, now);
    watch(&watches, B, life, &[DIR, InodeId(8)], LEASE, now);
    change(&watches, request(A), now);
    let later = now + LEASE / 2;
    assert_eq!(watch(&watches, B, life, &[InodeId(9)], LEASE, later), None);
    assert!(!is_settled(&watches, later));
    assert!(is_settled(&watches, now + LEASE));
}

#[test]
fn a_stream_that_breaks_does_not_end_what_its_session_may_still_believe() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, receiver) = watches.begin(B, now);
    watch(&watches, B, life, &[DIR], LEASE, now);
    change(&watches, request(A), now);
    drop(receiver);
    watches.end(B, life);
    assert!(!is_settled(&watches, now));
    let (next, _receiver) = watches.begin(B, now);
    watches.done(B, next, 1);
    assert!(!is_settled(&watches, now), "an answer in a new life says nothing about the old one");
    assert!(is_settled(&watches, now + LEASE));
    assert_eq!(watch(&watches, B, life, &[DIR], LEASE, now + LEASE), None, "an old life watches nothing");
}

#[test]
fn a_change_after_the_stream_broke_waits_for_what_its_session_may_still_believe() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, receiver) = watches.begin(B, now);
    watch(&watches, B, life, &[DIR], LEASE, now);
    drop(receiver);
    watches.end(B, life);
    assert_eq!(watch(&watches, B, life, &[DIR], LEASE, now), None);
    change(&watches, request(A), now);
    assert!(!is_settled(&watches, now));
    assert!(is_settled(&watches, now + LEASE));
    watches.begin(A, now + LEASE);
    assert!(!watches.table.lock().lives.contains_key(&B));
}

#[test]
fn what_is_being_written_may_not_be_remembered_whoever_watches_it() {
    let (watches, now) = (Watches::default(), Moment::now());
    let inodes = [DIR];
    let notices =
        watches.about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now);
    let (life, _receiver) = watches.begin(B, now);
    assert_eq!(watch(&watches, B, life, &[DIR], LEASE, now), None);
    watches.tell(notices);
    assert_eq!(watch(&watches, B, life, &[DIR], LEASE, now), Some(LEASE));
}

#[test]
fn what_is_changing_may_not_be_remembered() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life_a, _to_a) = watches.begin(A, now);
    let (life_b, _to_b) = watches.begin(B, now);
    watch(&watches, B, life_b, &[DIR], LEASE, now);
    change(&watches, request(A), now);
    assert_eq!(watch(&watches, A, life_a, &[DIR], LEASE, now), None);
    watches.done(B, life_b, 1);
    assert_eq!(watch(&watches, A, life_a, &[DIR], LEASE, now), Some(LEASE));
    assert_eq!(watch(&watches, A, life_a, &[DIR], Duration::ZERO, now), None, "a leader without a lease");
}

#[test]
fn a_session_that_is_not_connected_when_the_stream_is_full_is_waited_for_like_any_other() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, mut receiver) = watches.begin(B, now);
    for number in 0..=QUEUE as u64 {
        watches.table.lock().lives.get_mut(&B).unwrap().done = number;
        watch(&watches, B, life, &[DIR], LEASE, now).unwrap();
        change(&watches, request(A), now);
    }
    assert!(!is_settled(&watches, now));
    assert!(watches.table.lock().lives[&B].revocations.is_none());
    assert_eq!(std::iter::from_fn(|| receiver.try_recv().ok()).count(), QUEUE);
}

const SUBDIRECTORY: InodeId = InodeId(8);

/// A look-up of `SUBDIRECTORY` in `DIR`.
fn look_up(watches: &Watches, session: SessionId, life: u64, accepts_part: bool, now: Moment) -> Option<Lease> {
    let shown = Shown { inodes: vec![DIR, SUBDIRECTORY], named: vec![SUBDIRECTORY] };
    watches.watch((session, life), &shown, accepts_part, LEASE, now)
}

fn change_in(watches: &Watches, author: SessionId, inodes: &[InodeId], parents: &[InodeId], now: Moment) {
    let change = Changed { request: Some(request(author)), inodes, parents: parents.to_vec() };
    watches.tell(watches.about_to_change([change].into_iter(), now));
}

#[test]
fn each_change_invalidates_only_the_aspects_that_it_affects_and_each_once() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life, mut to_b) = watches.begin(B, now);
    look_up(&watches, B, life, true, now).unwrap();
    let mut told = |inodes: &[InodeId], parents: &[InodeId]| {
        change_in(&watches, A, inodes, parents, now);
        let Invalidation { revocation, entries, moved, .. } = to_b.try_recv().ok()?;
        assert!(!watches.table.lock().owed(inodes[0], now).is_empty(), "answers about {inodes:?} have to wait");
        watches.done(B, life, revocation.number);
        Some([revocation.inodes, entries, moved])
    };
    assert_eq!(told(&[DIR, InodeId(9)], &[DIR]), Some([vec![], vec![DIR], vec![]]), "a new file");
    assert_eq!(told(&[DIR, InodeId(10)], &[DIR]), None, "another new file");
    assert_eq!(told(&[SUBDIRECTORY], &[]), Some([vec![SUBDIRECTORY], vec![], vec![]]), "a chmod");
    assert_eq!(told(&[DIR, SUBDIRECTORY], &[DIR]), Some([vec![], vec![], vec![SUBDIRECTORY]]), "a rename");
    assert_eq!(told(&[DIR], &[]), Some([vec![DIR], vec![], vec![]]), "a chmod of the parent");
    assert_eq!(watches.table.lock().watched.len(), 0);
}

#[test]
fn a_crowded_directory_is_leased_only_in_part_and_its_changes_then_send_nothing() {
    let (watches, now) = (Watches::default(), Moment::now());
    let (life_b, mut to_b) = watches.begin(B, now);
    look_up(&watches, B, life_b, true, now).unwrap();
    change_in(&watches, A, &[DIR], &[DIR], now);
    watches.done(B, life_b, to_b.try_recv().unwrap().revocation.number);
    change_in(&watches, SessionId(4), &[DIR], &[DIR], now);
    assert_eq!(look_up(&watches, B, life_b, true, now), Some(Lease { valid: LEASE, crowded: vec![DIR] }));
    assert_eq!(look_up(&watches, B, life_b, false, now), None);
    change_in(&watches, A, &[DIR], &[DIR], now);
    assert!(to_b.try_recv().is_err() && is_settled(&watches, now));
}
