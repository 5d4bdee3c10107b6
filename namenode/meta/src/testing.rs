//! An in-memory cluster state for tests. It applies commands, and checks all rows with `fsck` after each one.

use std::cell::{Cell, RefCell};

use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::admin::{Liveness, ProblemKind};
use dfs_proto::msg::meta::{Answer, ChunkCommit, FileCommit, Hold, NewNode, Op, OpReply, Query};
use dfs_proto::{
    Attr, Caller, CapabilityKey, ChunkId, ClusterId, Epoch, ErrorKind, Extent, Grant, InodeId, Name, NodeId, RequestId,
    SessionId, SetAttr, Timestamp, WireError, XattrMode, XattrName, XattrValue,
};

use dfs_meta::inspect::fsck;
use dfs_meta::inspect::query::{self, Asker};
use dfs_meta::machine::command::{Command, Event, Outcome, Reply, StampedCommand};
use dfs_meta::machine::{apply, rules};
use dfs_meta::state::rows::{self, Content, Totals};
use dfs_meta::state::spread::Place;
use dfs_meta::state::view::{Fault, MemoryView, Table, View};

/// The datanodes of every rig. New chunks go to the first three.
pub const NODES: [NodeId; 4] = [NodeId(11), NodeId(12), NodeId(13), NodeId(14)];

/// The ID of the certificate of the rig's client.
pub const HOLDER: NodeId = NodeId(500);

pub struct Rig {
    pub state: MemoryView,
    pub session: SessionId,
    pub caller: Caller,
    /// The events of the last batch.
    pub events: Vec<Event>,
    /// Every command so far.
    pub log: Vec<StampedCommand>,
    /// Advances by one second with each command.
    clock_secs: i64,
    /// The request counter. All sessions share it, because a session may skip numbers.
    number: u64,
}

impl Rig {
    /// An empty state, before genesis.
    pub fn empty() -> Rig {
        Rig {
            state: MemoryView::new(),
            session: SessionId(0),
            caller: Caller::ROOT,
            events: Vec::new(),
            log: Vec::new(),
            clock_secs: 1000,
            number: 0,
        }
    }

    /// A cluster of `NODES` with a replication of three, and one session that acts as root.
    pub fn new() -> Rig {
        Rig::under_rules(rules::NEWEST)
    }

    /// As `new`, with this rules version in force.
    pub fn under_rules(rules: u32) -> Rig {
        Rig::empty().formed(rules)
    }

    pub fn formed(self, rules: u32) -> Rig {
        let mut rig = self;
        let key = CapabilityKey { number: 1, secret: [7; 32] };
        let cluster = ClusterId([1; 16]);
        let genesis = Command::Genesis { cluster, default_replication: 3, min_copies: 2, lease_ms: 10_000, key };
        rig.apply(genesis).unwrap();
        rig.apply(Command::SetRules(rules)).unwrap();
        for node in NODES {
            let addr = format!("127.0.0.1:{}", 7000 + node.0).parse().unwrap();
            rig.apply(Command::PutDatanode { node, addr }).unwrap();
        }
        rig.open_session();
        rig
    }

    pub fn apply(&mut self, command: Command) -> Outcome {
        self.apply_batch(vec![command]).remove(0)
    }

    pub fn apply_batch(&mut self, bodies: Vec<Command>) -> Vec<Outcome> {
        let commands: Vec<_> = bodies.into_iter().map(|command| self.command(command)).collect();
        let applied = apply(&self.state, &commands).unwrap();
        self.state.write(applied.changes);
        self.events = applied.events;
        self.log.extend(commands);
        self.recount();
        applied.outcomes
    }

    pub fn command(&mut self, command: Command) -> StampedCommand {
        self.clock_secs += 1;
        StampedCommand { now: self.now(), command }
    }

    pub fn now(&self) -> Timestamp {
        Timestamp { secs: self.clock_secs, nanos: 0 }
    }

    /// Switches to a new session.
    pub fn open_session(&mut self) {
        let opened = self.apply(Command::OpenSession { description: "test".into(), holder: HOLDER });
        let Ok(Reply::Session(grant)) = opened else { panic!("{opened:?}") };
        self.session = grant.session;
    }

    pub fn become_user(&mut self, uid: u32, gid: u32) {
        self.caller = Caller::new(uid, gid, Vec::new());
    }

    pub fn become_root(&mut self) {
        self.caller = Caller::ROOT;
    }

    pub fn op(&mut self, op: Op) -> Result<OpReply, WireError> {
        self.op_placed(op, Vec::new())
    }

    pub fn op_placed(&mut self, op: Op, placement: Vec<Vec<NodeId>>) -> Result<OpReply, WireError> {
        let command = self.client(op, placement);
        match self.apply(command)? {
            Reply::Op(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    }

    /// The next request of the session.
    pub fn client(&mut self, op: Op, placement: Vec<Vec<NodeId>>) -> Command {
        self.number += 1;
        let id = RequestId { session: self.session, number: self.number };
        Command::Client { id, acked_below: 1, caller: self.caller.clone(), op, placement }
    }

    pub fn query(&self, query: Query) -> Result<Answer, WireError> {
        let asker = Asker { caller: &self.caller, session: self.session, holder: HOLDER, now: self.now() };
        query::answer(&self.state, &asker, &query, &|_| Liveness::Live).unwrap()
    }

    pub fn mkdir(&mut self, parent: InodeId, text: &str) -> Attr {
        made(self.op(mkdir(parent, text)))
    }

    /// An empty file.
    pub fn create(&mut self, parent: InodeId, text: &str) -> Attr {
        let node = NewNode::File;
        made(self.op(Op::Make {
            parent,
            name: name(text),
            node,
            mode: 0o644,
            exclusive: true,
            open: None,
            replication: None,
        }))
    }

    pub fn unlink(&mut self, parent: InodeId, text: &str, hold: Option<InodeId>) -> Result<OpReply, WireError> {
        self.op(Op::Unlink { parent, name: name(text), hold: hold.map(Hold::Inode) })
    }

    pub fn rmdir(&mut self, parent: InodeId, text: &str) -> Result<OpReply, WireError> {
        self.op(Op::Rmdir { parent, name: name(text) })
    }

    /// Takes a snapshot and returns its root.
    pub fn snapshot_root(&mut self, text: &str) -> InodeId {
        self.apply(Command::TakeSnapshot { name: name(text), mark: 0, late: 0, anyway: true }).unwrap();
        self.lookup(self.lookup(InodeId::ROOT, ".snapshots").unwrap().inode, text).unwrap().inode
    }

    /// Creates a directory that is delegated to the session.
    pub fn mkdir_delegated(&mut self, parent: InodeId, text: &str) -> InodeId {
        let (name, node) = (name(text), NewNode::Directory);
        let (mode, umask, exclusive, delegated) = (0o755, 0, true, true);
        made(self.op(Op::MakeMasked {
            parent,
            name,
            node,
            mode,
            umask,
            exclusive,
            open: None,
            replication: None,
            delegated,
        }))
        .inode
    }

    pub fn release(&mut self, inode: InodeId) {
        self.op(Op::Release { inodes: vec![inode] }).unwrap();
    }

    pub fn chmod(&mut self, inode: InodeId, mode: u16) -> Result<Attr, WireError> {
        self.set_attr(inode, SetAttr { mode: Some(mode), ..SetAttr::default() })
    }

    pub fn set_attr(&mut self, inode: InodeId, set: SetAttr) -> Result<Attr, WireError> {
        attr(self.op(Op::SetAttr { inode, set, grant: None })?)
    }

    pub fn set_attr_granted(&mut self, inode: InodeId, set: SetAttr) -> Result<Attr, WireError> {
        let grant = Some(self.grant(inode));
        attr(self.op(Op::SetAttr { inode, set, grant })?)
    }

    pub fn set_xattr(&mut self, inode: InodeId, name: &str, value: &[u8]) -> Result<Attr, WireError> {
        self.set_xattr_if(inode, name, value, XattrMode::Set)
    }

    pub fn set_xattr_if(
        &mut self,
        inode: InodeId,
        name: &str,
        value: &[u8],
        mode: XattrMode,
    ) -> Result<Attr, WireError> {
        let value = XattrValue::new(value).unwrap();
        attr(self.op(Op::SetXattr { inode, name: xattr_name(name), value, mode })?)
    }

    pub fn remove_xattr(&mut self, inode: InodeId, name: &str) -> Result<Attr, WireError> {
        attr(self.op(Op::RemoveXattr { inode, name: xattr_name(name) })?)
    }

    pub fn xattr(&self, inode: InodeId, name: &str) -> Result<Vec<u8>, WireError> {
        match self.query(Query::GetXattr { inode, name: xattr_name(name) })? {
            Answer::Xattr(value) => Ok(value.as_bytes().to_vec()),
            other => panic!("{other:?}"),
        }
    }

    pub fn xattr_names(&self, inode: InodeId) -> Vec<String> {
        match self.query(Query::ListXattrs { inode }) {
            Ok(Answer::XattrNames(names)) => names.iter().map(|name| name.to_string()).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// New chunks on the first three nodes.
    pub fn allocate(&mut self, count: u8) -> Vec<ChunkId> {
        let op = Op::AllocateChunks { count, replication: 3, avoid: Vec::new() };
        let placement = vec![NODES[..3].to_vec(); usize::from(count)];
        match self.op_placed(op, placement) {
            Ok(OpReply::Chunks(chunks)) => chunks.into_iter().map(|location| location.chunk).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Commits the chunk's bytes `[at, at + len)` as the same range of the file, on every replica.
    pub fn commit_at(
        &mut self,
        inode: InodeId,
        chunk: ChunkId,
        at: u32,
        len: u32,
        seal: bool,
    ) -> Result<OpReply, WireError> {
        let extent = Extent { file_offset: u64::from(at), chunk, chunk_offset: at, len };
        self.commit(inode, vec![extent], chunk, at + len, seal)
    }

    /// Commits extents in one chunk that ends at `len`, on every replica.
    pub fn commit(
        &mut self,
        inode: InodeId,
        extents: Vec<Extent>,
        chunk: ChunkId,
        len: u32,
        seal: bool,
    ) -> Result<OpReply, WireError> {
        let files = vec![self.file_commit(inode, extents)];
        let chunks = vec![ChunkCommit { chunk, epoch: Epoch::FIRST, len, replicas: NODES[..3].to_vec(), seal }];
        self.op(Op::Commit { chunks, files, hashes: None })
    }

    pub fn file_commit(&self, inode: InodeId, extents: Vec<Extent>) -> FileCommit {
        FileCommit { inode, grant: self.grant(inode), extents, mtime: None, append: false }
    }

    /// A file of `len` bytes in a sealed chunk of its own.
    pub fn write_new(&mut self, parent: InodeId, text: &str, len: u32) -> InodeId {
        let inode = self.create(parent, text).inode;
        let chunk = self.allocate(1)[0];
        self.commit_at(inode, chunk, 0, len, true).unwrap();
        inode
    }

    /// A file of `count` extents of 10 bytes, in order in the file and backwards in their chunk.
    pub fn write_scattered(&mut self, parent: InodeId, text: &str, count: u32) -> InodeId {
        assert!(count * 10 <= CHUNK_MAX);
        let inode = self.create(parent, text).inode;
        let chunk = self.allocate(1)[0];
        let extent =
            |i: u32| Extent { file_offset: u64::from(i) * 10, chunk, chunk_offset: (count - 1 - i) * 10, len: 10 };
        self.commit(inode, (0..count).map(extent).collect(), chunk, count * 10, true).unwrap();
        inode
    }

    pub fn grant(&self, inode: InodeId) -> Grant {
        Grant::sign(self.keys().last().unwrap(), inode, self.session, true, true)
    }

    pub fn keys(&self) -> Vec<CapabilityKey> {
        rows::capability_keys(&self.state).unwrap().0
    }

    pub fn totals(&self) -> Totals {
        rows::totals(&self.state).unwrap()
    }

    pub fn lookup(&self, parent: InodeId, text: &str) -> Result<Attr, WireError> {
        match self.query(Query::Lookup { parent, name: name(text) })? {
            Answer::Attr(attr) => Ok(attr),
            other => panic!("{other:?}"),
        }
    }

    pub fn try_attr(&self, inode: InodeId) -> Result<Attr, WireError> {
        // Reads the rows directly, because a query needs a session.
        match dfs_meta::machine::tree::live_inode(&self.state, inode) {
            Ok(row) => Ok(row.attr(inode)),
            Err(dfs_meta::machine::tx::Failure::Refused(error)) => Err(error),
            Err(dfs_meta::machine::tx::Failure::Fault(fault)) => panic!("{fault}"),
        }
    }

    pub fn attr(&self, inode: InodeId) -> Attr {
        self.try_attr(inode).unwrap()
    }

    pub fn parent_of(&self, directory: InodeId) -> InodeId {
        match rows::inode(&self.state, directory).unwrap().unwrap().content {
            Content::Directory { parent, .. } => parent,
            other => panic!("{other:?}"),
        }
    }

    pub fn extents(&self, inode: InodeId) -> Vec<Extent> {
        // Also scan beyond the file's end, where no extent may be.
        let file = rows::FileSpan { inode, size_bytes: u64::MAX - 1 };
        rows::extents_touching(&self.state, file, 0, u64::MAX).unwrap()
    }

    /// Checks with `fsck` that the state is consistent.
    pub fn recount(&self) {
        let report = fsck::check(&self.state, InodeId::ROOT, dfs_meta::inspect::health::Known::ALL_WELL).unwrap();
        let broken: Vec<_> =
            report.problems.iter().filter(|problem| problem.kind == ProblemKind::Inconsistent).collect();
        assert!(broken.is_empty(), "{broken:#?}");
    }
}

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub fn xattr_name(text: &str) -> XattrName {
    XattrName::new(text).unwrap()
}

pub fn mkdir(parent: InodeId, text: &str) -> Op {
    let node = NewNode::Directory;
    Op::Make { parent, name: name(text), node, mode: 0o755, exclusive: true, open: None, replication: None }
}

/// The kind of error, or `None` after a success.
pub fn kind_of<T>(result: Result<T, WireError>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind)
}

fn made(reply: Result<OpReply, WireError>) -> Attr {
    match reply {
        Ok(OpReply::Made { attr, .. }) => attr,
        other => panic!("{other:?}"),
    }
}

fn attr(reply: OpReply) -> Result<Attr, WireError> {
    match reply {
        OpReply::Attr(attr) => Ok(attr),
        other => panic!("{other:?}"),
    }
}

/// A view that records how it is read.
pub struct Watched<'a> {
    state: &'a MemoryView,
    /// The number of rows that were looked up or scanned.
    pub rows: Cell<usize>,
    /// The end keys of the scans.
    pub ends: RefCell<Vec<Vec<u8>>>,
}

impl<'a> Watched<'a> {
    pub fn new(state: &'a MemoryView) -> Watched<'a> {
        Watched { state, rows: Cell::default(), ends: RefCell::default() }
    }

    fn count(&self) {
        self.rows.set(self.rows.get() + 1);
    }
}

impl View for Watched<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.count();
        self.state.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        self.ends.borrow_mut().push(end.to_vec());
        self.state.scan(table, start, end, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }

    fn scan_back(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        self.ends.borrow_mut().push(end.to_vec());
        self.state.scan_back(table, start, end, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }
}

/// From the short text form: `u::rwx,u:5:r,g::r,g:7:w,m::rw,o::`.
pub fn acl(text: &str) -> Vec<u8> {
    let mut bytes = 2u32.to_le_bytes().to_vec();
    for entry in text.split(',').filter(|entry| !entry.is_empty()) {
        let parts: Vec<_> = entry.split(':').collect();
        let [tag, id, rights] = parts[..] else { panic!("{entry}") };
        let tag: u16 = match (tag, id.is_empty()) {
            ("u", true) => 0x01,
            ("u", false) => 0x02,
            ("g", true) => 0x04,
            ("g", false) => 0x08,
            ("m", _) => 0x10,
            ("o", _) => 0x20,
            _ => panic!("{entry}"),
        };
        let value = |c| match c {
            'r' => 4,
            'w' => 2,
            'x' => 1,
            _ => panic!("{entry}"),
        };
        bytes.extend_from_slice(&tag.to_le_bytes());
        bytes.extend_from_slice(&rights.chars().map(value).sum::<u16>().to_le_bytes());
        bytes.extend_from_slice(&id.parse().unwrap_or(u32::MAX).to_le_bytes());
    }
    bytes
}

/// Machine `machine` in rack `rack`.
pub fn place(rack: u8, machine: u8) -> Place {
    Place { rack: format!("r{rack}").into(), machine: Some([10, 0, rack, machine].into()) }
}
