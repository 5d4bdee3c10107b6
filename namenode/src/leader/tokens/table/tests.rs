use dfs_proto::msg::tokens::TokenMode::{Read, Write};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const FILE: InodeId = InodeId(7);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const LEASE: Duration = Duration::from_secs(15);

fn request(session: SessionId, mode: TokenMode, start: u64, end: u64) -> Request {
    Request { session, number: 1, token: Token { mode, start, end } }
}

/// Answers all recalls, and returns the grants.
fn settle(table: &mut Table, now: Instant) -> Vec<(SessionId, Token)> {
    let mut grants = Vec::new();
    while !table.outbox.is_empty() {
        match table.outbox.remove(0) {
            (session, ToMount::Recall { inode, number, .. }) => table.released(session, inode, number, now),
            (session, ToMount::Granted { token, .. }) => grants.push((session, token)),
            _ => {}
        }
    }
    grants
}

#[test]
fn readers_and_a_lone_writer_need_no_message() {
    let (mut table, now) = (Table::default(), Instant::now());
    assert!(table.open(A, FILE, Read, now) && table.open(B, FILE, Read, now));
    assert!(!table.open(A, FILE, Write, now));
    table.closed(B, FILE, now);
    assert!(table.open(A, FILE, Write, now) && !table.open(B, FILE, Read, now));
    assert_eq!(table.outbox, []);
}

#[test]
fn a_second_writer_gets_the_rest_of_the_file() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Write, now);
    table.acquire(FILE, request(B, Write, 100, 101), false, now);
    table.acquire(FILE, request(A, Write, 5, 6), false, now);
    let expected = [(B, Token { start: 100, ..EVERYTHING }), (A, Token { end: 100, ..EVERYTHING })];
    assert_eq!(settle(&mut table, now), expected);
}

#[test]
fn random_requests_are_granted_in_order_and_never_conflict() {
    let (mut table, now, mut dice) = (Table::default(), Instant::now(), StdRng::seed_from_u64(1));
    for _ in 0..500 {
        let requests = [1, 2, 3].map(|session| {
            let start = dice.random_range(0..100);
            request(SessionId(session), TokenMode::of(dice.random()), start, start + dice.random_range(1..9))
        });
        requests.iter().for_each(|request| table.acquire(FILE, *request, false, now));
        let grants = settle(&mut table, now);
        assert_eq!(grants.len(), 3);
        assert!(requests.iter().zip(grants).all(|(asked, got)| asked.session == got.0 && got.1.includes(asked.token)));
        let file = &table.files[&FILE];
        assert!(file.held.iter().all(|(session, token)| file.conflicts(*session, *token).next().is_none()));
    }
    (1..=3).for_each(|session| table.ended(SessionId(session), now));
    assert!(table.files.is_empty() && table.opened.is_empty() && table.busy.is_empty());
}

#[test]
fn a_silent_reader_loses_its_token_and_a_silent_writer_keeps_it() {
    for (mode, grants) in [(Read, 1), (Write, 0)] {
        let (mut table, now) = (Table::default(), Instant::now());
        table.open(A, FILE, mode, now);
        table.acquire(FILE, request(B, Write, 0, 1), false, now);
        table.outbox.clear();
        table.tick(now + READER_WAIT);
        assert_eq!(table.outbox.len(), grants);
    }
}

#[test]
fn a_new_leader_waits_a_lease_for_the_tokens_that_an_absent_mount_may_have() {
    let (now, new) = (Instant::now(), InodeId(FILE.0 + 1));
    for absent in [Read, Write] {
        let mut table = Table::awaiting([(A, Write), (B, absent)].into(), new, LEASE, now);
        table.ready(A, now);
        assert!(table.open(A, new, Write, now));
        assert_eq!(table.open(A, FILE, Read, now), absent == Read);
        table.acquire(FILE, request(A, Write, 0, 1), false, now);
        table.tick(now + LEASE);
        assert_eq!(settle(&mut table, now), []);
        table.tick(now + LEASE + GRACE);
        assert_eq!(settle(&mut table, now), [(A, EVERYTHING)]);
    }
}

#[test]
fn a_restricted_reader_cannot_take_the_tokens_of_other_readers() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Read, now);
    table.open(B, FILE, Read, now);
    table.acquire(FILE, request(B, Write, 0, 1), true, now);
    assert!(table.outbox.iter().all(|(session, _)| *session == B) && table.open(A, FILE, Read, now));
}

const C: SessionId = SessionId(3);

fn recalled(table: &Table) -> Vec<(SessionId, TokenMode)> {
    let recall = |(session, message): &(SessionId, ToMount)| match message {
        ToMount::Recall { wanted, .. } => Some((*session, wanted.mode)),
        _ => None,
    };
    table.outbox.iter().filter_map(recall).collect()
}

#[test]
fn a_query_waits_for_a_writer_and_not_for_a_reader() {
    for mode in [Read, Write] {
        let (mut table, now) = (Table::default(), Instant::now());
        table.open(A, FILE, mode, now);
        assert_eq!(table.is_written_by_others(C, FILE, now), mode == Write);
        let query = table.begin_access(C, FILE, Purpose::Query, now);
        assert_eq!(table.admitted.is_empty(), mode == Write);
        settle(&mut table, now);
        assert_eq!(table.admitted, [query]);
        assert!(!table.is_written_by_others(C, FILE, now) && table.open(B, FILE, Read, now));
    }
}

#[test]
fn no_token_is_granted_during_a_change() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Read, now);
    let change = table.begin_access(C, FILE, Purpose::Content, now);
    table.acquire(FILE, request(B, Read, 0, 1), false, now);
    assert!(table.admitted.is_empty() && settle(&mut table, now).is_empty());
    assert_eq!(table.admitted, [change]);
    assert!(!table.open(A, FILE, Read, now));
    table.end_access(FILE, change, now);
    assert_eq!(settle(&mut table, now), [(B, Token::whole(Read))]);
}

#[test]
fn the_truncation_of_a_recalled_mount_overtakes_the_request_that_waits_for_it() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Read, now);
    table.acquire(FILE, request(B, Write, 0, 1), false, now);
    let later = table.begin_access(C, FILE, Purpose::Content, now);
    let truncation = table.begin_access(A, FILE, Purpose::Content, now);
    assert_eq!(table.admitted, [truncation]);
    table.end_access(FILE, truncation, now);
    assert_eq!(settle(&mut table, now), [(B, EVERYTHING)]);
    assert_eq!(table.admitted, [truncation, later]);
}

#[test]
fn two_truncations_wait_for_each_others_writes_and_not_for_each_others_pages() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Write, now);
    table.acquire(FILE, request(B, Write, 100, 101), false, now);
    settle(&mut table, now);
    let truncations = [A, B].map(|session| table.begin_access(session, FILE, Purpose::Content, now));
    assert_eq!(recalled(&table), [(B, Write), (B, Read), (A, Write), (A, Read)]);
    assert!(table.admitted.is_empty());
    table.outbox.retain(|(_, message)| matches!(message, ToMount::Recall { wanted, .. } if wanted.mode == Read));
    settle(&mut table, now);
    assert_eq!(table.admitted, truncations);
}

fn written(start: u64, end: u64) -> [Token; 1] {
    [Token { mode: Write, start, end }]
}

#[test]
fn a_commit_without_a_token_recalls_only_the_tokens_on_its_ranges() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Write, now);
    table.acquire(FILE, request(B, Write, 100, 101), false, now);
    settle(&mut table, now);
    table.committed(A, FILE, &written(0, 100), now);
    assert_eq!(recalled(&table), []);
    table.committed(A, FILE, &written(99, 101), now);
    assert_eq!(recalled(&table), [(B, Write)]);
}

#[test]
fn a_commit_outdates_the_pages_of_other_readers_until_they_have_dropped_them() {
    let (mut table, now) = (Table::default(), Instant::now());
    assert!(table.open(A, FILE, Read, now) && table.open(B, FILE, Read, now));
    table.outdate(A, FILE, &written(100, 200), now);
    let is_outdated = |table: &Table, session, start| table.is_outdated(session, FILE, &written(start, start + 100));
    assert_eq!([0, 1, 199, 200].map(|start| is_outdated(&table, B, start)), [false, true, true, false]);
    assert!(!is_outdated(&table, A, 100));

    table.acquire(FILE, request(B, Write, 100, 200), false, now);
    assert!(!table.may_write(B, FILE));
    assert_eq!(settle(&mut table, now).len(), 1);
    assert!(!is_outdated(&table, B, 100));
}

#[test]
fn a_replay_does_not_outdate_what_another_mount_has_buffered() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Write, now);
    table.claim(B, &Claim { inode: FILE, mode: Write, grant: None }, now);
    table.outdate(B, FILE, &written(0, 100), now);
    assert!(!table.is_outdated(A, FILE, &written(0, 100)));
}

#[test]
fn a_commit_outdates_pages_whose_tokens_a_new_leader_knows_only_from_claims() {
    let now = Instant::now();
    let mut table = Table::awaiting([(A, Write), (B, Write)].into(), InodeId(FILE.0 + 1), LEASE, now);
    [A, B].into_iter().for_each(|session| table.claim(session, &Claim { inode: FILE, mode: Write, grant: None }, now));
    table.outdate(B, FILE, &written(0, 100), now);
    assert!(table.is_outdated(A, FILE, &written(0, 100)));
}

#[test]
fn only_a_writer_can_have_other_mounts_told_of_a_size() {
    let now = Instant::now();
    let mut table = Table::awaiting([(C, Read)].into(), InodeId(FILE.0 + 1), LEASE, now);
    table.open(A, FILE, Write, now);
    table.open(B, FILE, Read, now);
    assert_eq!(table.to_notify_of_size(A, FILE, now), [B, C].into());
    assert_eq!(table.to_notify_of_size(B, FILE, now), [].into());
    table.ready(C, now);
    table.closed(B, FILE, now);
    assert_eq!(table.to_notify_of_size(A, FILE, now), [].into());
}

#[test]
fn a_writer_learns_of_a_mount_that_has_the_file_open_without_a_token() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.open(A, FILE, Read, now);
    let change = table.begin_access(C, FILE, Purpose::Content, now);
    settle(&mut table, now);
    table.end_access(FILE, change, now);
    assert!(!table.open(B, FILE, Write, now));
    table.closed(A, FILE, now);
    assert!(table.open(B, FILE, Write, now));
}
