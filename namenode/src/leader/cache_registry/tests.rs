use super::*;

const LEASE: Duration = Duration::from_millis(400);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);
const DIR: InodeId = InodeId(7);

fn request(session: SessionId) -> RequestId {
    RequestId { session, number: 1 }
}

fn change(cache_registry: &CacheRegistry, request: RequestId, now: Moment) {
    let inodes = [DIR];
    let changes = [Changed { request: Some(request), inodes: &inodes, parents: Vec::new() }];
    cache_registry.tell(cache_registry.about_to_change(changes.into_iter(), now));
}

fn register(
    cache_registry: &CacheRegistry,
    session: SessionId,
    cache_stream: u64,
    inodes: &[InodeId],
    lease: Duration,
    now: Moment,
) -> Option<Duration> {
    let shown = Shown { inodes: inodes.to_vec(), named: Vec::new() };
    cache_registry.register((session, cache_stream), &shown, false, lease, now).map(|lease| lease.valid)
}

fn is_settled(cache_registry: &CacheRegistry, now: Moment) -> bool {
    let table = cache_registry.table.lock();
    table.by_inode.values().flatten().all(|debt| !debt.is_owed(&table.cache_streams, now))
}

#[test]
fn a_change_waits_for_everybody_else_who_caches_and_tells_its_own_session_in_the_answer() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (stream_a, mut to_a) = cache_registry.begin(A, now);
    let (stream_b, mut to_b) = cache_registry.begin(B, now);
    assert_eq!(register(&cache_registry, A, stream_a, &[DIR], LEASE, now), Some(LEASE));
    assert_eq!(register(&cache_registry, B, stream_b, &[DIR], LEASE, now), Some(LEASE));
    change(&cache_registry, request(A), now);
    assert!(to_a.try_recv().is_err());
    assert_eq!(
        to_b.try_recv().unwrap().base,
        InvalidateInodes { number: 1, inodes: vec![DIR], recalled: Vec::new(), store: 0 }
    );
    assert!(!is_settled(&cache_registry, now));
    assert_eq!(cache_registry.table.lock().by_request[&request(A)].own, [DIR]);
    cache_registry.done(B, stream_b, 1);
    assert!(is_settled(&cache_registry, now));
    // B no longer watches, so A's next change does not concern it.
    change(&cache_registry, request(A), now);
    assert!(to_b.try_recv().is_err());
    // A still watches what it changed itself.
    change(&cache_registry, request(B), now);
    assert_eq!(
        to_a.try_recv().unwrap().base,
        InvalidateInodes { number: 1, inodes: vec![DIR], recalled: Vec::new(), store: 0 }
    );
}

#[test]
fn a_further_change_waits_for_whoever_has_not_answered_to_the_first() {
    for together in [false, true] {
        let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
        let (cache_stream, _to_b) = cache_registry.begin(B, now);
        register(&cache_registry, B, cache_stream, &[DIR], LEASE, now);
        let inodes = [DIR];
        let changes =
            [A, C].map(|author| Changed { request: Some(request(author)), inodes: &inodes, parents: Vec::new() });
        if together {
            cache_registry.tell(cache_registry.about_to_change(changes.into_iter(), now));
        } else {
            changes
                .into_iter()
                .for_each(|one| cache_registry.tell(cache_registry.about_to_change([one].into_iter(), now)));
        }
        let waits = |session, now| cache_registry.table.lock().awaited(request(session), now).is_some();
        assert!(waits(A, now) && waits(C, now), "together: {together}");
        assert!(!waits(C, now + LEASE));
        cache_registry.done(B, cache_stream, 1);
        assert!(!waits(A, now) && !waits(C, now));
    }
}

#[test]
fn a_change_does_not_wait_for_its_own_session_nor_for_who_is_told_of_later_ones() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let waits = |session, now| cache_registry.table.lock().awaited(request(session), now).is_some();
    let (stream_b, _to_b) = cache_registry.begin(B, now);
    register(&cache_registry, B, stream_b, &[DIR], LEASE, now);
    change(&cache_registry, request(A), now);
    change(&cache_registry, request(B), now);
    assert!(waits(A, now) && !waits(B, now));
    cache_registry.done(B, stream_b, 1);
    let later = now + LEASE / 4;
    register(&cache_registry, B, stream_b, &[DIR], LEASE, later);
    change(&cache_registry, request(C), later);
    assert!(!waits(A, later) && waits(C, later));
}

#[test]
fn what_was_answered_does_not_pile_up() {
    const SESSIONS: u64 = 100;
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let begin = |number| (SessionId(number), cache_registry.begin(SessionId(number), now));
    let mut streams: Vec<_> = (10..10 + SESSIONS).map(begin).collect();
    for number in 1..=500 {
        for (session, (cache_stream, _)) in &streams {
            assert_eq!(register(&cache_registry, *session, *cache_stream, &[DIR], LEASE, now), Some(LEASE));
        }
        change(&cache_registry, RequestId { session: A, number }, now);
        assert_eq!(cache_registry.table.lock().by_inode[&DIR].len(), SESSIONS as usize);
        for (session, (cache_stream, stream)) in &mut streams {
            cache_registry.done(*session, *cache_stream, stream.try_recv().unwrap().base.number);
        }
    }
}

#[tokio::test]
async fn what_a_session_has_to_forget_is_kept_until_it_is_told_and_no_longer_than_it_may_ask() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, _to_a) = cache_registry.begin(A, now);
    register(&cache_registry, A, cache_stream, &[DIR], LEASE, now);
    let unasked = RequestId { session: A, number: 2 };
    change(&cache_registry, request(A), now);
    change(&cache_registry, unasked, now);
    let many = |cache_registry: &CacheRegistry, from: u64, now| {
        let (cache_stream, _to_b) = cache_registry.begin(B, now);
        let inodes: Vec<InodeId> = (from..from + SWEEP_AT as u64).map(InodeId).collect();
        register(cache_registry, B, cache_stream, &inodes, LEASE, now);
        cache_registry.tell(
            cache_registry
                .about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now),
        );
        change(cache_registry, request(C), now);
    };
    many(&cache_registry, 1000, now);
    assert_eq!(cache_registry.consequences(request(A)).await, [DIR]);
    assert_eq!(cache_registry.consequences(request(A)).await, []);
    assert!(cache_registry.table.lock().by_request.contains_key(&unasked));
    [10_000, 20_000].into_iter().for_each(|from| many(&cache_registry, from, now + ANSWER_DEADLINE));
    assert!(!cache_registry.table.lock().by_request.contains_key(&unasked));
}

#[test]
fn an_answer_names_what_its_session_is_just_being_told_to_forget() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, _to_a) = cache_registry.begin(A, now);
    register(&cache_registry, A, cache_stream, &[DIR], LEASE, now);
    change(&cache_registry, request(B), now);
    change(&cache_registry, request(A), now);
    assert_eq!(cache_registry.table.lock().by_request[&request(A)].own, [DIR]);
}

#[test]
fn what_was_read_before_it_was_noted_is_as_good_only_if_nothing_was_being_written() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, _to_a) = cache_registry.begin(A, now);
    let (before, notices) = (cache_registry.writes(), cache_registry.about_to_change([].into_iter(), now));
    let meanwhile = cache_registry.writes();
    cache_registry.tell(notices);
    let after = cache_registry.writes();
    assert!(before != meanwhile && meanwhile != after && after != before);
    register(&cache_registry, A, cache_stream, &[DIR], LEASE, now);
    assert_eq!(cache_registry.writes(), after);
    cache_registry.clear();
    assert_ne!(cache_registry.writes(), after);
    // An inode that is being written gets no cache registration.
    let inodes = [DIR];
    let notices = cache_registry
        .about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now);
    let (cache_stream, _to_a) = cache_registry.begin(A, now);
    assert_eq!(register(&cache_registry, A, cache_stream, &[DIR], LEASE, now), None);
    cache_registry.tell(notices);
    assert_eq!(register(&cache_registry, A, cache_stream, &[DIR], LEASE, now), Some(LEASE));
}

#[test]
fn whoever_answers_to_a_recall_has_not_forgotten_what_he_is_told_next() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, mut to_b) = cache_registry.begin(B, now);
    register(&cache_registry, B, cache_stream, &[DIR], LEASE, now);
    let inodes = [DIR];
    let changes = [Changed { request: Some(request(A)), inodes: &inodes, parents: Vec::new() }];
    let notices = cache_registry.about_to_change(changes.into_iter(), now);
    cache_registry.recall(B, &[InodeId(8)], 0);
    cache_registry.done(B, cache_stream, to_b.try_recv().unwrap().base.number);
    assert!(!is_settled(&cache_registry, now));
    cache_registry.tell(notices);
    cache_registry.done(B, cache_stream, to_b.try_recv().unwrap().base.number);
    assert!(is_settled(&cache_registry, now));
}

#[test]
fn a_session_that_caches_too_much_begins_anew() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, mut receiver) = cache_registry.begin(A, now);
    let all: Vec<InodeId> = (0..REGISTERED_MAX as u64).map(InodeId).collect();
    assert_eq!(register(&cache_registry, A, cache_stream, &all, LEASE, now), Some(LEASE));
    assert_eq!(register(&cache_registry, A, cache_stream, &[InodeId(u64::MAX)], LEASE, now), None);
    assert_eq!(receiver.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    let (cache_stream, _receiver) = cache_registry.begin(A, now);
    assert_eq!(register(&cache_registry, A, cache_stream, &[InodeId(u64::MAX)], LEASE, now), Some(LEASE));
    assert_eq!(cache_registry.table.lock().registered.len(), 1);
}

#[test]
fn whoever_has_not_asked_for_a_while_makes_room_for_others_and_begins_anew() {
    let (cache_registry, now) = (CacheRegistry { registered_max: 6, ..CacheRegistry::default() }, Moment::now());
    let begin = |session, from: u64, count: u64, now| {
        let (cache_stream, stream) = cache_registry.begin(session, now);
        let inodes: Vec<InodeId> = (from..from + count).map(InodeId).collect();
        (register(&cache_registry, session, cache_stream, &inodes, LEASE, now), cache_stream, stream)
    };
    let (_, stream_a, mut to_a) = begin(A, 10, 2, now);
    let (_, stream_b, mut to_b) = begin(B, 20, 4, now);
    let (valid, _, mut to_c) = begin(C, 30, 1, now);
    assert_eq!(valid, None, "all others believe what they remember");
    assert_eq!(to_c.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    let later = now + LEASE;
    let (valid, ..) = begin(C, 30, 1, later);
    assert_eq!(valid, Some(LEASE));
    assert_eq!(to_b.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
    assert_eq!(
        register(&cache_registry, B, stream_b, &[DIR], LEASE, later),
        None,
        "it would believe the old things too"
    );
    assert_eq!(to_a.try_recv(), Err(mpsc::error::TryRecvError::Empty));
    assert_eq!(register(&cache_registry, A, stream_a, &[DIR], LEASE, later), Some(LEASE));
}

#[test]
fn a_session_that_does_not_answer_is_waited_for_until_its_validity_ends_and_gets_no_more() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, _receiver) = cache_registry.begin(B, now);
    register(&cache_registry, B, cache_stream, &[DIR, InodeId(8)], LEASE, now);
    change(&cache_registry, request(A), now);
    let later = now + LEASE / 2;
    assert_eq!(register(&cache_registry, B, cache_stream, &[InodeId(9)], LEASE, later), None);
    assert!(!is_settled(&cache_registry, later));
    assert!(is_settled(&cache_registry, now + LEASE));
}

#[test]
fn a_stream_that_breaks_does_not_end_what_its_session_may_still_believe() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, receiver) = cache_registry.begin(B, now);
    register(&cache_registry, B, cache_stream, &[DIR], LEASE, now);
    change(&cache_registry, request(A), now);
    drop(receiver);
    cache_registry.end(B, cache_stream);
    assert!(!is_settled(&cache_registry, now));
    let (next, _receiver) = cache_registry.begin(B, now);
    cache_registry.done(B, next, 1);
    assert!(!is_settled(&cache_registry, now), "an answer in a new life says nothing about the old one");
    assert!(is_settled(&cache_registry, now + LEASE));
    assert_eq!(
        register(&cache_registry, B, cache_stream, &[DIR], LEASE, now + LEASE),
        None,
        "an old life watches nothing"
    );
}

#[test]
fn a_change_after_the_stream_broke_waits_for_what_its_session_may_still_believe() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, receiver) = cache_registry.begin(B, now);
    register(&cache_registry, B, cache_stream, &[DIR], LEASE, now);
    drop(receiver);
    cache_registry.end(B, cache_stream);
    assert_eq!(register(&cache_registry, B, cache_stream, &[DIR], LEASE, now), None);
    change(&cache_registry, request(A), now);
    assert!(!is_settled(&cache_registry, now));
    assert!(is_settled(&cache_registry, now + LEASE));
    cache_registry.begin(A, now + LEASE);
    assert!(!cache_registry.table.lock().cache_streams.contains_key(&B));
}

#[test]
fn no_session_may_cache_a_file_that_is_being_written() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let inodes = [DIR];
    let notices = cache_registry
        .about_to_change([Changed { request: None, inodes: &inodes, parents: Vec::new() }].into_iter(), now);
    let (cache_stream, _receiver) = cache_registry.begin(B, now);
    assert_eq!(register(&cache_registry, B, cache_stream, &[DIR], LEASE, now), None);
    cache_registry.tell(notices);
    assert_eq!(register(&cache_registry, B, cache_stream, &[DIR], LEASE, now), Some(LEASE));
}

#[test]
fn what_is_changing_may_not_be_cached() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (stream_a, _to_a) = cache_registry.begin(A, now);
    let (stream_b, _to_b) = cache_registry.begin(B, now);
    register(&cache_registry, B, stream_b, &[DIR], LEASE, now);
    change(&cache_registry, request(A), now);
    assert_eq!(register(&cache_registry, A, stream_a, &[DIR], LEASE, now), None);
    cache_registry.done(B, stream_b, 1);
    assert_eq!(register(&cache_registry, A, stream_a, &[DIR], LEASE, now), Some(LEASE));
    assert_eq!(register(&cache_registry, A, stream_a, &[DIR], Duration::ZERO, now), None, "a leader without a lease");
}

#[test]
fn a_session_that_is_not_connected_when_the_stream_is_full_is_waited_for_like_any_other() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, mut receiver) = cache_registry.begin(B, now);
    for number in 0..=QUEUE as u64 {
        cache_registry.table.lock().cache_streams.get_mut(&B).unwrap().done = number;
        register(&cache_registry, B, cache_stream, &[DIR], LEASE, now).unwrap();
        change(&cache_registry, request(A), now);
    }
    assert!(!is_settled(&cache_registry, now));
    assert!(cache_registry.table.lock().cache_streams[&B].invalidations.is_none());
    assert_eq!(std::iter::from_fn(|| receiver.try_recv().ok()).count(), QUEUE);
}

const SUBDIRECTORY: InodeId = InodeId(8);

/// A look-up of `SUBDIRECTORY` in `DIR`.
fn look_up(
    cache_registry: &CacheRegistry,
    session: SessionId,
    cache_stream: u64,
    accepts_part: bool,
    now: Moment,
) -> Option<Lease> {
    let shown = Shown { inodes: vec![DIR, SUBDIRECTORY], named: vec![SUBDIRECTORY] };
    cache_registry.register((session, cache_stream), &shown, accepts_part, LEASE, now)
}

fn change_in(cache_registry: &CacheRegistry, author: SessionId, inodes: &[InodeId], parents: &[InodeId], now: Moment) {
    let change = Changed { request: Some(request(author)), inodes, parents: parents.to_vec() };
    cache_registry.tell(cache_registry.about_to_change([change].into_iter(), now));
}

#[test]
fn each_change_invalidates_only_the_aspects_that_it_affects_and_each_once() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (cache_stream, mut to_b) = cache_registry.begin(B, now);
    look_up(&cache_registry, B, cache_stream, true, now).unwrap();
    let mut told = |inodes: &[InodeId], parents: &[InodeId]| {
        change_in(&cache_registry, A, inodes, parents, now);
        let Invalidation { base, entries, moved, .. } = to_b.try_recv().ok()?;
        assert!(!cache_registry.table.lock().owed(inodes[0], now).is_empty(), "answers about {inodes:?} have to wait");
        cache_registry.done(B, cache_stream, base.number);
        Some([base.inodes, entries, moved])
    };
    assert_eq!(told(&[DIR, InodeId(9)], &[DIR]), Some([vec![], vec![DIR], vec![]]), "a new file");
    assert_eq!(told(&[DIR, InodeId(10)], &[DIR]), None, "another new file");
    assert_eq!(told(&[SUBDIRECTORY], &[]), Some([vec![SUBDIRECTORY], vec![], vec![]]), "a chmod");
    assert_eq!(told(&[DIR, SUBDIRECTORY], &[DIR]), Some([vec![], vec![], vec![SUBDIRECTORY]]), "a rename");
    assert_eq!(told(&[DIR], &[]), Some([vec![DIR], vec![], vec![]]), "a chmod of the parent");
    assert_eq!(cache_registry.table.lock().registered.len(), 0);
}

#[test]
fn a_crowded_directory_is_leased_only_in_part_and_its_changes_then_send_nothing() {
    let (cache_registry, now) = (CacheRegistry::default(), Moment::now());
    let (stream_b, mut to_b) = cache_registry.begin(B, now);
    look_up(&cache_registry, B, stream_b, true, now).unwrap();
    change_in(&cache_registry, A, &[DIR], &[DIR], now);
    cache_registry.done(B, stream_b, to_b.try_recv().unwrap().base.number);
    change_in(&cache_registry, SessionId(4), &[DIR], &[DIR], now);
    assert_eq!(look_up(&cache_registry, B, stream_b, true, now), Some(Lease { valid: LEASE, crowded: vec![DIR] }));
    assert_eq!(look_up(&cache_registry, B, stream_b, false, now), None);
    change_in(&cache_registry, A, &[DIR], &[DIR], now);
    assert!(to_b.try_recv().is_err() && is_settled(&cache_registry, now));
}
