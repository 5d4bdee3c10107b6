use dfs_proto::internal::tokens::TokenMode;

use super::tokens::{EVERYTHING, Pin, Use};
use super::*;
use crate::turn::TURN;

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
