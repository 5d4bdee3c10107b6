use std::collections::BTreeMap;

use dfs_proto::limits::{JOURNAL_RANGES_MAX, RECORD_RANGES_MAX};
use proptest::prelude::*;

use super::*;

const JOURNAL: ChunkId = ChunkId(9);

const NOW: Timestamp = Timestamp { secs: 1, nanos: 0 };

fn filled(byte: u8, len: usize) -> Bytes {
    Bytes::from(vec![byte; len])
}

impl Upload {
    fn len(&self) -> u32 {
        self.runs.iter().flatten().map(|piece| piece.len() as u32).sum()
    }
}

#[test]
fn a_short_file_goes_to_the_pack_at_its_flush_and_not_before() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 4096), NOW);
    assert!(state.next_upload().is_none());
    let mark = state.force();
    let upload = state.next_upload().unwrap();
    assert_eq!((upload.lane, upload.len()), (Lane::Pack, 4096));
    state.handle_ack(upload.id, ChunkId(7), 100);
    assert!(state.is_uploaded(mark) && !state.is_done(mark));
    let extents = state.take_acked(10);
    assert_eq!(extents, [Extent { file_offset: 0, chunk: ChunkId(7), chunk_offset: 100, len: 4096 }]);
    assert_eq!(state.handle_committed().0, 4096);
    assert!(state.is_done(mark) && state.is_empty());
}

#[test]
fn a_stream_is_uploaded_as_it_is_written_and_its_tail_joins_it() {
    let mut state = WriteState::default();
    for i in 0..10 {
        state.write(i * (128 << 10), filled(i as u8, 128 << 10), NOW);
    }
    let upload = state.next_upload().unwrap();
    assert_eq!((upload.lane, u64::from(upload.len())), (Lane::Stream, UPLOAD_MAX));
    let mut lanes = Vec::new();
    state.write(10 * (128 << 10), filled(9, 1000), NOW);
    state.force();
    while let Some(upload) = state.next_upload() {
        lanes.push(upload.lane);
    }
    assert_eq!(lanes, [Lane::Stream]);
}

#[test]
fn many_bytes_in_many_places_do_not_wait_for_a_flush() {
    let mut state = WriteState::default();
    let pages = SCATTERED_MIN / PAGE;
    for n in 0..pages - 1 {
        write_page(&mut state, n);
    }
    assert!(!state.has_due());
    write_page(&mut state, pages - 1);
    assert_eq!(upload_all(&mut state), SCATTERED_MIN);
}

#[test]
fn what_is_written_again_and_again_waits_for_a_flush() {
    let mut state = WriteState::default();
    let pages = 4 * SCATTERED_MIN / PAGE;
    for n in 0..pages {
        write_page(&mut state, n);
    }
    assert_eq!(upload_all(&mut state), 4 * SCATTERED_MIN);
    for n in 0..10 * pages {
        write_page(&mut state, 7 * n % pages);
    }
    assert!(!state.has_due());
}

/// Each writer's data will become a contiguous run, which goes through a chain.
#[test]
fn of_some_who_write_in_order_none_is_sent_before_its_run_is_long() {
    const PIECE: u64 = 128 << 10;
    let mut state = WriteState::default();
    for piece in 0..RUN_MIN / PIECE - 1 {
        for writer in 0..16 {
            state.write((writer << 30) + piece * PIECE, filled(1, PIECE as usize), NOW);
        }
    }
    assert!(!state.has_due());
}

const PAGE: u64 = 4096;

/// Writes a page that is not adjacent to any other.
fn write_page(state: &mut WriteState, n: u64) {
    state.write(2 * n * PAGE, filled(1, PAGE as usize), NOW);
}

/// Returns how many bytes were due.
fn upload_all(state: &mut WriteState) -> u64 {
    std::iter::from_fn(|| state.next_upload()).map(|upload| u64::from(upload.len())).sum()
}

#[test]
fn short_runs_go_together_and_long_ones_by_themselves() {
    let mut state = WriteState::default();
    let (short, long) = (4096, STREAM_MIN);
    let written = [(0, short), (10_000, short), (1 << 20, long), (5 << 20, short), (6 << 20, long - 1)];
    for (at, len) in written {
        state.write(at, filled(7, len as usize), NOW);
    }
    state.force();
    let uploads: Vec<Upload> = std::iter::from_fn(|| state.next_upload()).collect();
    let shapes: Vec<_> =
        uploads.iter().map(|upload| (upload.lane, upload.runs.len(), u64::from(upload.len()))).collect();
    let expected =
        [(Lane::Pack, 2, 2 * short), (Lane::Stream, 1, long), (Lane::Pack, 1, short), (Lane::Pack, 1, long - 1)];
    assert_eq!(shapes, expected);
    state.handle_ack(uploads[0].id, ChunkId(7), 100);
    let at = |file_offset, chunk_offset| Extent { file_offset, chunk: ChunkId(7), chunk_offset, len: 4096 };
    assert_eq!(state.take_acked(10), [at(0, 100), at(10_000, 4196)]);
}

/// A chunk holds a limited number of frames, and an upload must fit into an empty chunk.
#[test]
fn an_upload_has_so_many_runs_however_short_they_are() {
    let mut state = WriteState::default();
    for n in 0..1000 {
        state.write(2 * n, filled(1, 1), NOW);
    }
    state.force();
    let runs: Vec<usize> = std::iter::from_fn(|| state.next_upload()).map(|upload| upload.runs.len()).collect();
    assert_eq!((runs.iter().max(), runs.iter().sum::<usize>()), (Some(&RUNS_MAX), 1000));
}

#[test]
fn adjacent_uploads_are_committed_as_one_extent() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 3 << 20), NOW);
    let mut at = 0;
    while let Some(upload) = state.next_upload() {
        state.handle_ack(upload.id, ChunkId(1), at);
        at += upload.len();
    }
    assert_eq!(state.take_acked(1), [Extent { file_offset: 0, chunk: ChunkId(1), chunk_offset: 0, len: 3 << 20 }]);
}

#[test]
fn bytes_overwritten_while_under_way_are_not_committed() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 3000), NOW);
    state.force();
    let old = state.next_upload().unwrap();
    assert_eq!(state.write(1000, filled(2, 1000), NOW), 1000);
    state.handle_ack(old.id, ChunkId(1), 50);
    assert_eq!(
        state.take_acked(10),
        [
            Extent { file_offset: 0, chunk: ChunkId(1), chunk_offset: 50, len: 1000 },
            Extent { file_offset: 2000, chunk: ChunkId(1), chunk_offset: 2050, len: 1000 },
        ]
    );
    let (freed, _) = state.handle_committed();
    assert_eq!(freed, 2000);
    assert_eq!(state.overlay(0, 3000), [(1000, filled(2, 1000))]);
}

#[test]
fn who_waits_for_bytes_that_are_overwritten_waits_for_the_new_ones() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 4096), NOW);
    let mark = state.force();
    let first = state.next_upload().unwrap();
    state.write(100, filled(2, 4096), NOW);
    state.handle_ack(first.id, ChunkId(7), 0);
    assert_eq!(state.take_acked(10).len(), 1);
    state.handle_committed();
    assert!(!state.is_done(mark) && state.has_due(), "most of it was never stored");
    assert_eq!(state.next_upload().map(|upload| upload.len()), Some(4096), "nobody has to ask again");
}

#[test]
fn bytes_that_are_overwritten_again_and_again_are_let_through() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 4096), NOW);
    state.write(9000, filled(1, 10), NOW);
    let mark = state.force();
    let first = state.next_upload().unwrap();
    for _ in 0..HEIRS_MAX {
        assert!(!state.has_to_let_through(100, 4196));
        state.write(100, filled(3, 4096), NOW);
        // New flushes keep starting.
        state.force();
        assert!(!state.is_done(mark));
    }
    assert!(!state.has_to_let_through(0, 200), "others are not there yet either");
    state.handle_ack(first.id, ChunkId(7), 0);
    assert!(!state.has_to_let_through(9000, 9010), "other bytes of the same file");
    assert!(state.has_to_let_through(0, 200) && !state.has_to_let_through(0, 200));
    state.write(100, filled(4, 4096), NOW);
    assert!(!state.is_done(mark), "however often");
}

#[test]
fn who_waits_for_bytes_that_are_overwritten_while_their_commit_is_refused_waits_for_the_new_ones() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 4096), NOW);
    let mark = state.force();
    let first = state.next_upload().unwrap();
    state.handle_ack(first.id, ChunkId(7), 0);
    assert_eq!(state.take_acked(10).len(), 1);
    state.write(0, filled(2, 4096), NOW);
    assert!(!state.has_due(), "the commit under way is enough");
    state.handle_refused();
    assert!(!state.is_done(mark) && state.has_due());
}

#[test]
fn bytes_that_are_written_again_and_again_are_in_nobodys_way() {
    const PIECE: u64 = UPLOAD_MAX;
    for (hot, cold) in [(0, 8 * PIECE), (8 * PIECE, 0)] {
        let mut state = WriteState::default();
        state.write(cold, filled(1, 2 * PIECE as usize), NOW);
        state.write(hot, filled(2, PIECE as usize), NOW);
        let mark = state.force();
        for _ in 0..4 {
            state.next_upload().unwrap();
            state.write(hot, filled(2, PIECE as usize), NOW);
        }
        assert_eq!(
            state.uploads.values().flatten().filter(|(start, _)| *start >= cold && *start < cold + 2 * PIECE).count(),
            2
        );
        assert!(!state.is_done(mark));
    }
}

#[test]
fn what_follows_on_bytes_that_somebody_waits_for_is_not_waited_for() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 10), NOW);
    let mark = state.force();
    state.write(10, filled(2, 10), NOW);
    assert_eq!(state.next_upload().map(|upload| upload.len()), Some(10));
    assert!(!state.has_due());
    state.handle_ack(UploadId(1), ChunkId(1), 0);
    assert!(state.is_uploaded(mark) && !state.is_uploaded(state.mark()));
}

#[test]
fn a_lost_chunk_makes_its_uncommitted_bytes_due_again() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 1000), NOW);
    let mark = state.force();
    let first = state.next_upload().unwrap();
    state.handle_ack(first.id, ChunkId(1), 0);
    state.handle_lost(ChunkId(1));
    assert!(!state.is_uploaded(mark) && state.take_acked(10).is_empty());
    let again = state.next_upload().unwrap();
    assert_eq!(again.runs, [[filled(1, 1000)]]);
    state.handle_ack(first.id, ChunkId(1), 0);
    assert!(state.take_acked(10).is_empty(), "a late acknowledgement counts for nothing");
}

#[test]
fn a_cut_waits_for_the_commit_under_way() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 1000), NOW);
    state.force();
    let upload = state.next_upload().unwrap();
    state.handle_ack(upload.id, ChunkId(1), 0);
    state.take_acked(10);
    assert_eq!(state.truncate(0), 1000);
    let mark = state.force();
    assert!(!state.is_done(mark));
    assert_eq!(state.handle_committed().0, 0);
    assert!(state.is_done(mark));
}

#[test]
fn many_tiny_writes_are_gathered() {
    let mut state = WriteState::default();
    for i in 0..100_000u64 {
        state.write(i, filled(i as u8, 1), NOW);
    }
    assert!(state.segments.len() <= 2, "{} segments", state.segments.len());
    assert_eq!(state.overlay(99_999, 200_000), [(99_999, filled(99_999u32 as u8, 1))]);
}

/// Starts a journal record of all dirty data, and returns it with its bytes.
fn record(state: &mut WriteState) -> (UploadId, Vec<(u64, u32)>, Vec<u8>) {
    match state.begin_record(JOURNAL) {
        JournalSync::Record { id, ranges, bytes } => (id, ranges, bytes.concat()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_was_acknowledged_is_committed_though_newer_bytes_lie_over_it() {
    let mut state = WriteState::default();
    state.write(100, filled(1, 50), NOW);
    let mark = state.mark();
    let (id, ranges, bytes) = record(&mut state);
    assert_eq!((&ranges[..], bytes.len()), (&[(100, 50)][..], 50));
    assert!(state.handle_recorded(id, JOURNAL, 7));
    assert!(matches!(state.begin_record(JOURNAL), JournalSync::Nothing));
    assert!(!state.is_done(mark) && state.waits_on(JOURNAL));
    state.write(90, filled(2, 20), NOW);
    assert_eq!(state.take_acked(10), [Extent { file_offset: 100, chunk: JOURNAL, chunk_offset: 7, len: 50 }]);
    assert!(matches!(state.begin_record(JOURNAL), JournalSync::Commit), "nobody knows what the version will be");
    state.handle_refused();
    assert_eq!(state.take_acked(10).len(), 1);
    state.handle_committed();
    assert!(state.is_done(mark) && !state.waits_on(JOURNAL) && !state.is_empty());
    record(&mut state);
}

#[test]
fn a_record_that_a_commit_has_overtaken_acknowledges_nothing() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 10), NOW);
    let (first, ..) = record(&mut state);
    assert!(state.handle_recorded(first, JOURNAL, 0));
    state.write(20, filled(1, 10), NOW);
    let (second, ..) = record(&mut state);
    assert_eq!(state.take_acked(10).len(), 1);
    assert!(!state.is_recording(second) && !state.handle_recorded(second, JOURNAL, 10));
    state.handle_committed();
    assert_eq!(state.next_upload().unwrap().runs, [[filled(1, 10)]], "its bytes are stored like others");
}

#[test]
fn what_a_lost_journal_acknowledged_is_committed_from_there() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 10), NOW);
    let (id, ..) = record(&mut state);
    state.handle_recorded(id, JOURNAL, 0);
    state.handle_lost(JOURNAL);
    assert!(state.waits_on(JOURNAL) && !state.has_due());
    assert_eq!(state.take_acked(10).len(), 1);
    state.handle_refused();
    state.handle_taken(JOURNAL);
    assert!(
        !state.waits_on(JOURNAL) && !state.owes_journaled_writes() && state.has_due(),
        "the journal is no longer this client's"
    );
}

#[test]
fn what_was_synced_is_acknowledged_while_it_is_committed() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 10), NOW);
    let (id, ..) = record(&mut state);
    assert!(!state.is_all_journaled());
    state.handle_recorded(id, JOURNAL, 0);
    assert!(state.is_all_journaled());
    state.take_acked(10);
    assert!(state.is_all_journaled());
    state.handle_refused();
    assert!(state.is_all_journaled());
}

#[test]
fn a_refused_commit_leaves_nothing_to_wait_for_in_a_discarded_buffer() {
    let mut state = WriteState::default();
    state.write(0, filled(1, 10), NOW);
    let (id, ..) = record(&mut state);
    state.handle_recorded(id, JOURNAL, 0);
    state.take_acked(10);
    state.discard();
    let mark = state.force();
    state.handle_refused();
    assert!(state.is_done(mark) && state.is_empty());
}

#[test]
fn a_record_has_room_for_little() {
    let mut state = WriteState::default();
    state.write(0, filled(1, STREAM_MIN as usize), NOW);
    assert!(matches!(state.begin_record(JOURNAL), JournalSync::Commit));
    let mut state = WriteState::default();
    (0..=RECORD_RANGES_MAX as u64).for_each(|n| assert_eq!(state.write(2 * n, filled(1, 1), NOW), 0));
    assert!(matches!(state.begin_record(JOURNAL), JournalSync::Commit));
    let mut state = WriteState::default();
    let records = (0..).take_while(|_| {
        state.write(0, filled(1, 1), NOW);
        match state.begin_record(JOURNAL) {
            JournalSync::Record { id, .. } => state.handle_recorded(id, JOURNAL, 0),
            _ => false,
        }
    });
    assert_eq!(records.count(), JOURNAL_RANGES_MAX);
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        offset: u64,
        len: usize,
        byte: u8,
    },
    Truncate(u64),
    Force,
    Upload,
    /// Acknowledges the n-th upload in flight.
    Ack(usize),
    Fail(usize),
    Lose(usize),
    TakeCommit(usize),
    Committed,
    Refused,
    /// A sync starts a journal record.
    JournalRecord,
    /// The record reaches the journal, or fails.
    FoundRecord(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0u64..900, 1usize..200, any::<u8>()).prop_map(|(offset, len, byte)| Step::Write { offset, len, byte }),
        1 => (0u64..1000).prop_map(Step::Truncate),
        2 => Just(Step::Force),
        4 => Just(Step::Upload),
        4 => (0usize..8).prop_map(Step::Ack),
        1 => (0usize..8).prop_map(Step::Fail),
        1 => (0usize..8).prop_map(Step::Lose),
        2 => prop_oneof![1usize..4, Just(1000)].prop_map(Step::TakeCommit),
        2 => Just(Step::Committed),
        1 => Just(Step::Refused),
        4 => Just(Step::JournalRecord),
        4 => prop::bool::weighted(0.8).prop_map(Step::FoundRecord),
    ]
}

/// File offsets with bytes.
type Writes = Vec<(u64, Vec<u8>)>;

/// A minimal model of a file, its chunks and its namenode.
#[derive(Default)]
struct World {
    state: WriteState,
    chunks: BTreeMap<ChunkId, Vec<u8>>,
    uploads: Vec<Upload>,
    committed: Vec<u8>,
    sent: Vec<Extent>,
    /// What an application must read.
    model: Vec<u8>,
    /// The bytes that count against the writer's budget.
    held: u64,
    /// The file's version at the namenode.
    version: u64,
    /// The records in the journal, each with the version that it names and its writes.
    records: Vec<(u64, Writes)>,
    recording: Option<UnderWay>,
    /// The file's content at the last journaled sync. `later` has the writes since.
    acknowledged: Vec<u8>,
    later: Writes,
}

/// A journal record in flight.
struct UnderWay {
    id: UploadId,
    at: u32,
    /// The file's content that the record makes durable.
    journaled: Vec<u8>,
    writes: usize,
}

impl World {
    fn run(&mut self, step: &Step) {
        match *step {
            Step::Write { offset, len, byte } => {
                put(&mut self.model, offset, &vec![byte; len]);
                self.later.push((offset, vec![byte; len]));
                self.held += len as u64;
                self.held -= self.state.write(offset, filled(byte, len), NOW);
            }
            // Like the engine: truncate the buffer, wait until nothing is in flight, then truncate at the namenode.
            Step::Truncate(size) => {
                self.model.resize(size as usize, 0);
                self.held -= self.state.truncate(size);
                self.drain();
                self.committed.resize(size as usize, 0);
                self.version += 1;
                self.acknowledge(self.model.clone(), self.later.len());
            }
            Step::Force => {
                self.state.force();
            }
            Step::Upload => self.uploads.extend(self.state.next_upload()),
            Step::Ack(n) => {
                if let Some(upload) = self.take_upload(n) {
                    self.ack(upload);
                }
            }
            Step::Fail(n) => {
                if let Some(upload) = self.take_upload(n) {
                    self.state.handle_failure(upload.id);
                }
            }
            Step::Lose(n) => {
                if let Some(&chunk) = self.chunks.keys().nth(n) {
                    self.state.handle_lost(chunk);
                }
            }
            Step::TakeCommit(max) => {
                if self.state.commit.is_none() {
                    self.sent = self.state.take_acked(max);
                }
            }
            Step::Committed => self.committed(),
            Step::Refused => {
                self.state.handle_refused();
                self.sent.clear();
            }
            Step::JournalRecord => self.record(),
            Step::FoundRecord(well) => self.found(well),
        }
    }

    fn record(&mut self) {
        if self.recording.is_some() {
            return;
        }
        match self.state.begin_record(JOURNAL) {
            JournalSync::Commit => {}
            JournalSync::Nothing => self.acknowledge(self.model.clone(), self.later.len()),
            JournalSync::Record { id, ranges, bytes } => {
                let (bytes, chunk) = (bytes.concat(), self.chunks.entry(JOURNAL).or_default());
                let (at, mut from) = (chunk.len() as u32, 0);
                chunk.extend_from_slice(&bytes);
                let piece = |(offset, len): (u64, u32)| {
                    from += len as usize;
                    (offset, bytes[from - len as usize..from].to_vec())
                };
                // The record is in the journal whether or not the client learns of it.
                self.records.push((self.version, ranges.into_iter().map(piece).collect()));
                self.recording = Some(UnderWay { id, at, journaled: self.model.clone(), writes: self.later.len() });
            }
        }
    }

    fn found(&mut self, well: bool) {
        let Some(UnderWay { id, at, journaled, writes }) = self.recording.take() else { return };
        if !well {
            self.state.handle_failure(id);
        } else if self.state.handle_recorded(id, JOURNAL, at) {
            self.acknowledge(journaled, writes);
        }
    }

    fn acknowledge(&mut self, bytes: Vec<u8>, writes: usize) {
        self.acknowledged = bytes;
        self.later.drain(..writes);
    }

    /// Checks the file that a client crash would leave now, whether or not the commit in flight succeeds. Each byte
    /// must hold the journaled value or one that was written since.
    fn check_journaled_writes(&self) {
        let mut with_commit = self.committed.clone();
        self.sent.iter().for_each(|extent| self.carry_out(extent, &mut with_commit));
        let version = self.version + u64::from(!self.sent.is_empty());
        for (mut file, version) in [(self.committed.clone(), self.version), (with_commit, version)] {
            let current = self.records.iter().filter(|(named, _)| *named >= version);
            current.flat_map(|(_, pieces)| pieces).for_each(|(offset, bytes)| put(&mut file, *offset, bytes));
            for at in 0..file.len().max(self.acknowledged.len()) {
                let byte = file.get(at).unwrap_or(&0);
                let since = |(offset, bytes): &(u64, Vec<u8>)| {
                    at.checked_sub(*offset as usize).and_then(|place| bytes.get(place)) == Some(byte)
                };
                let acknowledged = self.acknowledged.get(at).unwrap_or(&0) == byte;
                assert!(acknowledged || self.later.iter().any(since), "byte {at} is {byte}");
            }
        }
    }

    fn carry_out(&self, extent: &Extent, file: &mut Vec<u8>) {
        let chunk = &self.chunks[&extent.chunk];
        put(file, extent.file_offset, &chunk[extent.chunk_offset as usize..extent.chunk_end() as usize]);
    }

    fn take_upload(&mut self, n: usize) -> Option<Upload> {
        (n < self.uploads.len()).then(|| self.uploads.remove(n))
    }

    fn ack(&mut self, upload: Upload) {
        let chunk = ChunkId(upload.id.0 % 3);
        let bytes = self.chunks.entry(chunk).or_default();
        let at = bytes.len() as u32;
        upload.runs.iter().flatten().for_each(|piece| bytes.extend_from_slice(piece));
        self.state.handle_ack(upload.id, chunk, at);
    }

    fn committed(&mut self) {
        let (freed, extents) = self.state.handle_committed();
        assert_eq!(extents, std::mem::take(&mut self.sent));
        self.held -= freed;
        self.version += u64::from(!extents.is_empty());
        let mut committed = std::mem::take(&mut self.committed);
        extents.iter().for_each(|extent| self.carry_out(extent, &mut committed));
        self.committed = committed;
    }

    /// A flush without failures.
    fn drain(&mut self) {
        self.found(true);
        let mark = self.state.force();
        while !self.state.is_done(mark) {
            self.committed();
            self.uploads.extend(self.state.next_upload());
            if !self.uploads.is_empty() {
                let upload = self.uploads.remove(0);
                self.ack(upload);
            }
            self.sent = self.state.take_acked(if self.state.owes_journaled_writes() { 1000 } else { 2 });
        }
        self.committed();
    }

    /// What a read returns: the committed bytes with the uncommitted ones laid over them.
    fn read(&self) -> Vec<u8> {
        let mut bytes = self.committed.clone();
        for (offset, piece) in self.state.overlay(0, u64::MAX) {
            put(&mut bytes, offset, &piece);
        }
        bytes
    }
}

fn put(target: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let (start, end) = (offset as usize, offset as usize + bytes.len());
    if target.len() < end {
        target.resize(end, 0);
    }
    target[start..end].copy_from_slice(bytes);
}

/// Whether the two are equal apart from trailing zeros, which an extending truncation adds without writing data.
fn same_bytes(a: &[u8], b: &[u8]) -> bool {
    let len = a.len().max(b.len());
    (0..len).all(|at| a.get(at).unwrap_or(&0) == b.get(at).unwrap_or(&0))
}

proptest! {
    #[test]
    fn reads_always_see_every_write_and_a_flush_commits_all_of_them(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::default();
        for step in &steps {
            world.run(step);
            world.check_journaled_writes();
            let state = &world.state;
            prop_assert!(same_bytes(&world.read(), &world.model), "after {:?}", step);
            prop_assert_eq!(world.held, state.bytes);
            prop_assert_eq!(state.bytes, state.segments.values().map(Segment::len).sum::<u64>());
            let acked: u64 = state.segments.values()
                .filter(|s| matches!(s.place, Place::Acked { committing: false, .. })).map(Segment::len).sum();
            prop_assert_eq!(state.acked_bytes, acked);
            for (start, end) in state.due.iter() {
                prop_assert!(state.dirty.covers(start, end));
            }
        }
        world.drain();
        prop_assert!(world.state.is_empty());
        prop_assert_eq!(world.held, 0);
        prop_assert!(same_bytes(&world.committed, &world.model));
    }
}

impl WriteState {
    /// A commit within a file of the largest size, of chunks that are synced to their ends.
    fn take_acked(&mut self, extents_max: usize) -> Vec<Extent> {
        self.take_commit(Limits { extents_max, size_bytes: u64::MAX, durable: |_| u32::MAX })
    }

    /// Writes 100 bytes, and has the chunk with this number acknowledge them.
    fn write_acked(&mut self, offset: u64, chunk: u64) {
        self.write(offset, Bytes::from(vec![1; 100]), Timestamp::default());
        self.make_all_due();
        let upload = self.next_upload().unwrap();
        self.handle_ack(upload.id, ChunkId(chunk), 0);
    }

    /// The file offsets of a commit for which only chunk 2 is synced.
    fn take_second(&mut self, size_bytes: u64) -> Vec<u64> {
        let durable = |chunk| if chunk == ChunkId(2) { 100 } else { 99 };
        let extents = self.take_commit(Limits { extents_max: 10, size_bytes, durable });
        extents.iter().map(|extent| extent.file_offset).collect()
    }
}

#[test]
fn a_commit_takes_only_synced_bytes() {
    let mut state = WriteState::default();
    state.write_acked(0, 1);
    state.write_acked(100, 2);
    assert_eq!(state.acked_ends(), BTreeMap::from([(ChunkId(1), 100), (ChunkId(2), 100)]));
    assert_eq!(state.take_second(100), [100]);
    assert!(!state.is_taken(state.mark()));
}

#[test]
fn a_commit_does_not_extend_the_file_past_an_earlier_write_that_it_leaves_out() {
    let mut state = WriteState::default();
    state.write_acked(0, 1);
    state.write_acked(100, 2);
    assert!(state.take_second(0).is_empty());
    state.write_acked(0, 3);
    assert!(state.take_second(0).is_empty(), "the range was written before, and then written again");

    let mut state = WriteState::default();
    state.write_acked(100, 2);
    state.write_acked(0, 1);
    assert_eq!(state.take_second(0), [100], "the range was a hole when the file grew");
}
