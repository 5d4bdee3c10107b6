use std::collections::BTreeSet;
use std::time::Duration;

use dfs_proto::msg::tokens::TokenMode;
use proptest::prelude::*;

use super::tokens::{EVERYTHING, Pin, Use};
use super::*;
use crate::turn::{DELAY_MAX, DIRECTORY_TURN_MAX, TURN, Turn};

const FILE: InodeId = InodeId(7);
const READING: Token = Token::whole(TokenMode::Read);

fn with_everything(now: Instant) -> Table {
    let mut table = Table::default();
    table.share(FILE, now);
    let number = table.ask_for_token(FILE, now).unwrap();
    assert!(table.token_granted(FILE, number, EVERYTHING, now));
    table
}

fn begun(table: &mut Table, now: Instant) -> Vec<Right> {
    table.advance(now);
    table.returns.drain(..).map(|order| order.right).collect()
}

#[test]
fn a_recall_for_a_reader_leaves_the_right_to_read() {
    let now = Instant::now();
    let mut table = with_everything(now);
    table.release(FILE, Use::Read(10, 10).token(100), Cause::Own, now);
    table.release(FILE, Use::Append.token(100), Cause::Own, now);
    table.advance(now);
    let calls = [Use::Read(0, 100), Use::Write(0, 10), Use::Write(0, 11), Use::Size, Use::Read(99, 2)];
    assert_eq!(calls.map(|call| table.has_token(FILE, call.token(100))), [true, true, false, false, false]);
}

#[test]
fn only_a_busy_holder_of_the_recalled_range_keeps_its_turn() {
    let (now, used, other) = (Instant::now(), Use::Write(0, 10).token(0), Use::Read(10, 1).token(99));
    let mut table = with_everything(now);
    assert_ne!(table.pin(FILE, used), Pin::Missing);
    table.unpin(FILE, now);
    assert_ne!(table.pin(FILE, used), Pin::Missing);
    [used, other].into_iter().for_each(|wanted| table.release(FILE, wanted, Cause::Own, now));
    assert_eq!(begun(&mut table, now + TURN / 2), [Right::Bytes(other)]);
    assert!(table.next_timeout(now + TURN / 2).is_some());
    assert_eq!(begun(&mut table, now + TURN), [Right::Bytes(used)]);
    assert_eq!((table.pin(FILE, used), table.next_timeout(now + TURN)), (Pin::Missing, None));
}

#[test]
fn a_release_for_a_reader_overtakes_one_that_drops_pages() {
    let now = Instant::now();
    let mut table = with_everything(now);
    [EVERYTHING, EVERYTHING, READING].into_iter().for_each(|wanted| table.release(FILE, wanted, Cause::Own, now));
    assert_eq!(begun(&mut table, now), [Right::Bytes(EVERYTHING), Right::Bytes(READING)]);
    table.returned(Right::Bytes(READING), &[FILE]);
    assert_eq!(begun(&mut table, now), []);
    table.returned(Right::Bytes(EVERYTHING), &[FILE]);
    assert_eq!(begun(&mut table, now), [Right::Bytes(EVERYTHING)]);
}

#[test]
fn a_mount_keeps_no_more_than_it_claims() {
    for mode in [None, Some(TokenMode::Read), Some(TokenMode::Write)] {
        let mut table = with_everything(Instant::now());
        table.claim(FILE, mode);
        let kept = [READING, EVERYTHING].map(|token| table.has_token(FILE, token));
        assert_eq!(kept, [mode.is_some(), mode == Some(TokenMode::Write)]);
    }
}

const SESSION: SessionId = SessionId(1);
const KINDS: [Kind; 3] = [Kind::Locks, Kind::Size, Kind::Directory];

#[test]
fn a_recall_that_overtakes_its_grant_waits_for_it() {
    let (mut table, now) = (Table::default(), Instant::now());
    assert!(table.ask(Kind::Size, FILE, SESSION, now));
    table.recall(Kind::Size, FILE, now);
    assert_eq!((begun(&mut table, now + TURN), table.next_timeout(now)), (vec![], None));
    table.granted(Kind::Size, FILE, None, now);
    assert_eq!(begun(&mut table, now), [Right::Delegation(Kind::Size)]);
}

#[test]
fn a_delegation_whose_request_has_no_answer_is_returned_unused() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.ask(Kind::Locks, FILE, SESSION, now);
    table.unanswered(Kind::Locks, FILE, now);
    assert_eq!(begun(&mut table, now), [Right::Delegation(Kind::Locks)]);
    assert!(!table.has_held(Kind::Locks, FILE, SESSION) && !table.ask(Kind::Locks, FILE, SESSION, now));
}

#[test]
fn a_held_lock_delays_a_recall_for_a_while_and_an_idle_return_for_good() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.hold(Kind::Locks, FILE, SESSION, now);
    table.set_in_use(Kind::Locks, FILE, true);
    let later = now + Duration::from_secs(60);
    table.give_up_idle(later);
    table.recall(Kind::Locks, FILE, later);
    assert_eq!(begun(&mut table, later + TURN), []);
    assert_eq!(begun(&mut table, later + DELAY_MAX), [Right::Delegation(Kind::Locks)]);
}

#[test]
fn a_journal_lasts_for_the_turn_with_the_locks_only_while_others_wait_for_those() {
    let both = [Kind::Locks, Kind::Size].map(Right::Delegation);
    for (waiters, at_once, after_turn) in [(1, &both[..0], &both[..]), (0, &both[1..], &both[..1])] {
        let (mut table, now) = (Table::default(), Instant::now());
        table.ask(Kind::Locks, FILE, SESSION, now);
        table.granted(Kind::Locks, FILE, Some(Turn::started(now, TURN, TURN)), now);
        table.hold(Kind::Size, FILE, SESSION, now);
        table.share_turn(Kind::Locks, FILE, waiters);
        [Kind::Locks, Kind::Size].into_iter().for_each(|kind| table.recall(kind, FILE, now));
        assert_eq!(begun(&mut table, now), at_once);
        assert_eq!(begun(&mut table, now + TURN), after_turn);
    }
}

#[test]
fn the_files_of_a_directory_wait_for_its_turn_and_other_directories_go_together() {
    let (mut table, now, directory) = (Table::default(), Instant::now(), InodeId(1));
    table.ask(Kind::Directory, directory, SESSION, now);
    table.granted(Kind::Directory, directory, Some(Turn::started(now, TURN, TURN)), now);
    table.return_directories(SESSION, &[FILE, directory], Cause::Recall, now);
    assert_eq!(begun(&mut table, now), []);
    table.return_directories(SESSION, &[InodeId(2), InodeId(3)], Cause::Recall, now);
    table.advance(now + TURN);
    assert_eq!(table.returns.iter().map(|order| order.inodes.clone()).collect::<Vec<_>>(), [[1, 2, 3].map(InodeId)]);
    assert!(!table.ask(Kind::Size, directory, SESSION, now));
}

proptest! {
    /// Each event is a number, a kind and an inode.
    #[test]
    fn in_any_order_of_events_a_delegation_has_one_return_at_a_time_and_is_returned_in_the_end(
        events in prop::collection::vec((0..11u8, 0..KINDS.len(), 1..3u64), 0..100),
    ) {
        let (mut table, mut now) = (Table::default(), Instant::now());
        let (mut asked, mut running) = (BTreeSet::new(), Vec::<Return>::new());
        for (event, kind, inode) in events {
            let (kind, inode) = (KINDS[kind], InodeId(inode));
            match event {
                0 | 1 if table.ask(kind, inode, SESSION, now) => drop(asked.insert((kind, inode))),
                2 if asked.remove(&(kind, inode)) => table.granted(kind, inode, Some(Turn::begin(now, TURN)), now),
                3 if asked.remove(&(kind, inode)) => table.refused(kind, inode),
                4 if asked.remove(&(kind, inode)) => table.unanswered(kind, inode, now),
                5 if kind == Kind::Directory => table.return_directories(SESSION, &[inode], Cause::Recall, now),
                5 => table.recall(kind, inode, now),
                6 => table.give_up(kind, inode, now),
                7 => table.set_in_use(kind, inode, !table.is_in_use(kind, inode)),
                8 => running.pop().into_iter().for_each(|order| table.returned(order.right, &order.inodes)),
                9 => table.session_ended(SESSION, now),
                _ => now += TURN,
            }
            table.advance(now);
            running.append(&mut table.returns);
            for kind in KINDS {
                let returns = running.iter().filter(|order| order.right == Right::Delegation(kind));
                let count = returns.filter(|order| order.inodes.contains(&inode)).count();
                prop_assert_eq!(count, usize::from(table.is_returning(kind, inode)));
                prop_assert!(count == 0 || !table.holds(kind, inode, SESSION));
            }
        }
        asked.into_iter().for_each(|(kind, inode)| table.unanswered(kind, inode, now));
        for kind in KINDS {
            [1, 2].into_iter().for_each(|inode| table.recall(kind, InodeId(inode), now));
        }
        table.advance(now + DIRECTORY_TURN_MAX);
        running.append(&mut table.returns);
        running.into_iter().for_each(|order| table.returned(order.right, &order.inodes));
        prop_assert!(!table.has_delegations() && table.pending.is_empty());
    }
}
