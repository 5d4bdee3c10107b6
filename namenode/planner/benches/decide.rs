//! Measures the leader's processor time for each command, without disk or network: `cargo bench -p dfs-planner`.

use std::hint::black_box;
use std::net::IpAddr;
use std::ops::Range;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use dfs_meta::inspect::query::{self, Asker};
use dfs_meta::state::extents::ExtentSet;
use dfs_meta::state::spread::Place;
use dfs_meta::{Command, MemoryView, Reply, StampedCommand, apply};
use dfs_planner::placement::{self, NodeView, Wanted};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::{ChunkCommit, FileCommit, NewNode, Op, OpReply, Query};
use dfs_proto::{
    Caller, CapabilityKey, ChunkId, ClusterId, Epoch, Extent, Grant, InodeId, Name, NodeId, RequestId, SessionId,
    Timestamp,
};

/// The number of files that exist before the measurement.
const FILES: u64 = 10_000;

/// The number of commands in one log entry under load.
const BATCH: u64 = 64;

/// The number of pages in a randomly written file. Each page is one extent.
const PAGES: u32 = 10_000;
const PAGE: u32 = 4096;

const HOLDER: NodeId = NodeId(500);
const DATANODES: [NodeId; 3] = [NodeId(11), NodeId(12), NodeId(13)];
const KEY: CapabilityKey = CapabilityKey { number: 1, secret: [7; 32] };

struct State {
    view: MemoryView,
    session: SessionId,
}

impl State {
    /// A cluster with a session and `count` files in the root directory.
    fn with_files(count: u64) -> State {
        let mut state = State { view: MemoryView::new(), session: SessionId(0) };
        let cluster = ClusterId([1; 16]);
        state.done(Command::Genesis { cluster, default_replication: 3, min_copies: 2, lease_ms: 10_000, key: KEY });
        let opened = state.done(Command::OpenSession { description: "bench".into(), holder: HOLDER });
        let Reply::Session(grant) = opened else { panic!("{opened:?}") };
        state.session = grant.session;
        for number in 1..=count {
            state.done(state.create(number));
        }
        state
    }

    fn create(&self, number: u64) -> Command {
        let op = Op::Make {
            parent: InodeId::ROOT,
            name: name(number),
            node: NewNode::File,
            mode: 0o644,
            exclusive: true,
            open: None,
            replication: None,
        };
        self.request(number, op, Vec::new())
    }

    fn request(&self, number: u64, op: Op, placement: Vec<Vec<NodeId>>) -> Command {
        let id = RequestId { session: self.session, number };
        Command::Client { id, acked_below: number, caller: Caller::ROOT, op, placement }
    }

    /// A cluster with one empty file and an open chunk, after two requests.
    fn with_open_chunk() -> (State, Grant, ChunkId) {
        let mut state = State::with_files(0);
        for node in DATANODES {
            state.done(Command::PutDatanode { node, addr: ([10, 0, 0, node.0 as u8], 7000).into() });
        }
        let Reply::Op(OpReply::Made { attr, .. }) = state.done(state.create(1)) else { panic!("no file") };
        let allocate = Op::AllocateChunks { count: 1, replication: 3, avoid: Vec::new() };
        let allocated = state.done(state.request(2, allocate, vec![DATANODES.to_vec()]));
        let Reply::Op(OpReply::Chunks(chunks)) = allocated else { panic!("{allocated:?}") };
        let grant = Grant::sign(&KEY, attr.inode, state.session, true, true);
        (state, grant, chunks[0].chunk)
    }

    /// Commits these pages of the chunk, scattered over the file.
    fn commit(&self, grant: &Grant, chunk: ChunkId, pages: Range<u32>) -> Command {
        let (number, len) = (2 + u64::from(pages.end), pages.end * PAGE);
        let chunks = vec![ChunkCommit { chunk, epoch: Epoch::FIRST, len, replicas: DATANODES.to_vec(), seal: false }];
        let mut extents: Vec<_> = pages.map(|nth| scattered(chunk, nth)).collect();
        extents.sort_by_key(|extent| extent.file_offset);
        let files = vec![FileCommit { inode: grant.inode, grant: grant.clone(), extents, mtime: None, append: false }];
        self.request(number, Op::Commit { chunks, files, hashes: None }, Vec::new())
    }

    fn done(&mut self, command: Command) -> Reply {
        let applied = apply(&self.view, &[stamped(command)]).unwrap();
        self.view.write(applied.changes);
        applied.outcomes.into_iter().next().unwrap().unwrap()
    }
}

fn name(number: u64) -> Name {
    Name::new(format!("file{number:08}")).unwrap()
}

/// Maps the nth page of a chunk to a page of the file. The stride is a prime, so `PAGES` consecutive pages cover each
/// page of the file once.
fn scattered(chunk: ChunkId, nth: u32) -> Extent {
    Extent { file_offset: u64::from(nth * 7919 % PAGES * PAGE), len: PAGE, chunk, chunk_offset: nth * PAGE }
}

fn stamped(command: Command) -> StampedCommand {
    StampedCommand { now: Timestamp { secs: 1_000_000, nanos: 0 }, command }
}

fn bench_apply(criterion: &mut Criterion) {
    let state = State::with_files(FILES);
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH));
    group.bench_function("create, 64 in one batch", |bencher| {
        let batch = || (1..=BATCH).map(|n| stamped(state.create(FILES + n))).collect::<Vec<_>>();
        bencher.iter_batched(batch, |commands| apply(&state.view, &commands).unwrap(), BatchSize::SmallInput);
    });
}

fn bench_query(criterion: &mut Criterion) {
    let state = State::with_files(FILES);
    let caller = Caller::ROOT;
    let now = Timestamp { secs: 1_000_000, nanos: 0 };
    let asker = Asker { caller: &caller, session: state.session, holder: HOLDER, now };
    let ask = |query: &Query| query::answer(&state.view, &asker, query, &|_| Liveness::Live).unwrap().unwrap();
    let lookup = Query::Lookup { parent: InodeId::ROOT, name: name(FILES / 2) };
    criterion.bench_function("query/look-up", |bencher| bencher.iter(|| ask(&lookup)));
    let page = Query::ReadDir { inode: InodeId::ROOT, after: 0, limit: 1024, attrs: true };
    criterion.bench_function("query/page of 1024 with attributes", |bencher| bencher.iter(|| ask(&page)));
}

fn bench_placement(criterion: &mut Criterion) {
    let node = |number| NodeView {
        node: NodeId(number),
        liveness: Liveness::Live,
        free_bytes: (number % 7 + 1) << 40,
        total_bytes: 8 << 40,
        most_free_bytes: 1 << 40,
        writable: true,
        load: number as u32 % 5,
        place: Place {
            rack: format!("rack {}", number % 10).into(),
            machine: Some(IpAddr::from([10, 0, 0, number as u8])),
        },
    };
    let nodes: Vec<NodeView> = (0..100).map(node).collect();
    let mut seed = 0;
    criterion.bench_function("placement/3 of 100 nodes", |bencher| {
        bencher.iter(|| {
            seed += 1;
            placement::choose(&nodes, &Wanted { avoid: &[NodeId(4)], near: &[NodeId(5)], ..Wanted::chunk(3) }, seed)
        });
    });
}

/// A file's extents as the namenodes store them, in rows.
fn bench_extent_rows(criterion: &mut Criterion) {
    let (mut state, grant, chunk) = State::with_open_chunk();
    for first in (0..PAGES).step_by(100) {
        state.done(state.commit(&grant, chunk, first..first + 100));
    }
    let commands = [stamped(state.commit(&grant, chunk, PAGES..PAGES + 100))];
    criterion.bench_function("extent rows/commit of 100 over 10,000", |bencher| {
        bencher.iter(|| apply(&state.view, &commands).unwrap().outcomes.remove(0).unwrap());
    });
}

/// A file's extents as a client stores them.
fn bench_extent_set(criterion: &mut Criterion) {
    let here_and_there: Vec<_> = (0..PAGES).map(|nth| scattered(ChunkId(9), nth)).collect();
    let in_place = |extent: &Extent| Extent { file_offset: extent.chunk_offset.into(), ..*extent };
    let stream: Vec<_> = here_and_there.iter().map(in_place).collect();
    let set_of = |extents: &[Extent]| extents.iter().copied().collect::<ExtentSet>();
    let set = set_of(&here_and_there);
    assert_eq!((set_of(&stream).len(), set.len()), (1, PAGES as usize));

    let mut group = criterion.benchmark_group("extent set");
    group.bench_function("10,000 put that become one", |bencher| bencher.iter(|| set_of(&stream)));
    group.bench_function("10,000 put here and there", |bencher| bencher.iter(|| set_of(&here_and_there)));
    group.bench_function("256 found among 10,000", |bencher| {
        bencher.iter(|| black_box(&set).within(20 << 20, 21 << 20).collect::<Vec<_>>());
    });
}

criterion_group!(benches, bench_apply, bench_query, bench_placement, bench_extent_rows, bench_extent_set);
criterion_main!(benches);
