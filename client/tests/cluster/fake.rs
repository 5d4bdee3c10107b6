//! An in-process cluster: real certificates, the in-memory network, the namenode's real rules over rows in memory, and
//! datanodes that keep their chunks in memory and can inject failures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{ClusterConfig, Dfs, NodeAddr, Options, TlsFiles};
use dfs_meta::inspect::query::{self, Asker};
use dfs_meta::machine::command::{Command, HolderChange, Openers, Reply, StampedCommand};
use dfs_meta::state::extents::ExtentSet;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::{MemoryView, apply};
use dfs_proto::frame_slice::FrameSlice;
use dfs_proto::journal_record::RecordReader;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::admin::{AdminReply, AdminRequest, Liveness};
use dfs_proto::msg::backup::{BackupReply, BackupRequest};
use dfs_proto::msg::caching::{Coverage, InvalidateInodes, Invalidation, InvalidationAck, PartialReply};
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::data::{AppendEvent, DataRequest, FRAME_HEADER_LEN, ReadReply, SameHostAccess, append_item};
use dfs_proto::msg::meta::{Answer, Op, OpenedFile, Query, RenameMode};
use dfs_proto::msg::migration::{MigrationReply, MigrationRequest};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::write_behind::SpaceReply;
use dfs_proto::settings::Setting;
use dfs_proto::{
    Access, Attr, Caller, CapabilityKey, ChunkId, ClusterId, Epoch, ErrorKind, Extent, FrameHeader, InodeId, NodeId,
    PeerIdentity, Plane, RequestId, Role, SessionId, Timestamp, WireError,
};
use dfs_rpc::pki::Authority;
use dfs_rpc::{Connection, Endpoint, Fabric, Handler, Network, RecvStream, RpcError, SendStream, Tls, VirtualTime};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::sync::CancellationToken;

const CLUSTER: ClusterId = ClusterId([5; 16]);

pub struct Cluster {
    pub namenode: Arc<Namenode>,
    pub datanodes: Vec<Arc<Datanode>>,
    pub config: ClusterConfig,
    /// The machine of the clients.
    pub network: Network,
    stop: CancellationToken,
    _folder: TempDir,
}

impl Cluster {
    /// Starts two namenodes and this many datanodes. The first namenode leads and the second redirects to it, until a
    /// test changes that.
    pub async fn start(datanodes: u64) -> Cluster {
        Cluster::start_with_lease(datanodes, Duration::from_secs(3)).await
    }

    pub async fn start_with_lease(datanodes: u64, lease: Duration) -> Cluster {
        VirtualTime::start().install();
        let fabric = Fabric::new(1);
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(CLUSTER).unwrap();
        authority.save(folder.path()).unwrap();
        let identity = |role: Role, id: u64| {
            let name = format!("{}{id}", role.as_str());
            authority.issue(role, NodeId(id)).unwrap().save(folder.path(), &name).unwrap();
            TlsFiles {
                ca: folder.path().join("ca.pem"),
                cert: folder.path().join(format!("{name}.pem")),
                key: folder.path().join(format!("{name}.key")),
            }
        };
        let stop = CancellationToken::new();
        let serve = |role, id: u64, plane| {
            let addr = SocketAddr::from(([10, 0, 0, id as u8], 7000));
            let tls = Tls::load(&identity(role, id)).unwrap();
            Endpoint::server(&fabric.host(addr.ip()), &tls, addr, &[plane]).unwrap()
        };

        let replicas: Replicas = Arc::default();
        let mut nodes = Vec::new();
        let mut addrs = Vec::new();
        for id in 11..11 + datanodes {
            let endpoint = serve(Role::Datanode, id, Plane::Data);
            addrs.push((NodeId(id), endpoint.local_addr().unwrap()));
            let node = Arc::new(Datanode {
                id: NodeId(id),
                replicas: replicas.clone(),
                faults: Mutex::default(),
                appends: tokio::sync::RwLock::new(()),
                reads: Mutex::default(),
                read_requests: AtomicU32::new(0),
                sent_bytes: AtomicU32::new(0),
            });
            tokio::spawn(dfs_rpc::serve(endpoint, node.clone(), stop.clone(), Duration::ZERO));
            nodes.push(node);
        }

        let namenode = Arc::new(Namenode::new(&addrs, lease));
        let mut namenodes = Vec::new();
        for id in [2, 1] {
            let endpoint = serve(Role::Namenode, id, Plane::Meta);
            let addr = endpoint.local_addr().unwrap();
            namenodes.push(NodeAddr { id: NodeId(id), name: format!("nn{id}"), addr });
            let seat = Arc::new(Seat { id, namenode: namenode.clone() });
            tokio::spawn(dfs_rpc::serve(endpoint, seat, stop.clone(), Duration::ZERO));
        }

        let config = ClusterConfig {
            cluster: CLUSTER,
            replication: 3,
            tls: identity(Role::Client, 500),
            namenodes,
            datanodes: Vec::new(),
            mounts: Vec::new(),
        };
        let network = fabric.host([10, 0, 1, 1].into());
        Cluster { namenode, datanodes: nodes, config, network, stop, _folder: folder }
    }

    /// Whether at least two datanodes have synced these bytes.
    pub fn is_synced(&self, extent: &Extent) -> bool {
        let replicas = self.datanodes[0].replicas.lock();
        let synced = |node: &&Arc<Datanode>| {
            replicas.get(&(node.id, extent.chunk)).is_some_and(|replica| replica.synced >= extent.chunk_end())
        };
        self.datanodes.iter().filter(synced).count() >= 2
    }

    /// Replays the journal of a session that has ended, as a leader does. It assumes a power cut, after which only the
    /// required number of replicas answer: those that have synced the least.
    pub fn roll_forward(&self, inode: InodeId) {
        let Some((chunk, version, row)) = self.namenode.journal_left(inode) else { return };
        let mut records = Vec::new();
        if let Some((chunk, row)) = chunk.zip(row) {
            let replicas = self.datanodes[0].replicas.lock();
            let synced = |node: &NodeId| {
                let replica = replicas.get(&(*node, chunk));
                replica.map_or(&[][..], |replica| &replica.bytes[..replica.synced as usize])
            };
            let mut answers: Vec<&[u8]> = row.replicas.iter().map(synced).collect();
            answers.sort_by_key(|bytes| bytes.len());
            let post_op = answers[row.replicas.len() - 2.min(row.replicas.len())];
            RecordReader::default().take(post_op, &mut |found| records.push(found));
        }
        let current = records.iter().filter(|found| found.record.version >= version);
        let mtime = current.clone().map(|found| found.record.mtime).max();
        let extents: ExtentSet = current.flat_map(|found| found.extents(chunk.unwrap())).collect();
        let extents = extents.iter().copied().collect();
        self.namenode.apply(Command::RollForward { inode, chunk, version, extents, mtime }).unwrap();
    }

    /// The bytes that the datanodes store, counting each replica.
    pub fn stored_bytes(&self) -> usize {
        self.datanodes[0].replicas.lock().values().map(|replica| replica.bytes.len()).sum()
    }

    /// Simulates a power cut after which only `len` bytes of a finished chunk were synced.
    pub fn lose_end(&self, inode: InodeId, chunk: ChunkId, len: u32) {
        for replica in self.datanodes[0].replicas.lock().iter_mut().filter(|((_, of), _)| *of == chunk) {
            replica.1.bytes.truncate(len as usize);
            replica.1.frames.retain(|frame| frame.end() <= len);
        }
        self.namenode.cut(inode, chunk, len);
    }

    pub async fn client(&self) -> Dfs {
        self.client_with(Options::default()).await
    }

    pub async fn client_with(&self, options: Options) -> Dfs {
        Dfs::connect(&self.config, Options { network: self.network.clone(), ..options }).await.unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Where a namenode listens. Both have the same rows, as if every command had reached them.
struct Seat {
    id: u64,
    namenode: Arc<Namenode>,
}

impl Handler for Seat {
    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let peer = connection.peer();
        let mut opener = None;
        let Ok(request) = recv.recv::<MetaRequest>().await else { return };
        let request = match request {
            MetaRequest::PartialQuery { request, .. } => *request,
            MetaRequest::LookupAndOpen { session, cache_stream, caller, parent, name, .. } => {
                opener = Some((session, caller.clone()));
                MetaRequest::Query {
                    session,
                    caller,
                    query: Query::Lookup { parent, name },
                    cache_stream: Some(cache_stream),
                }
            }
            MetaRequest::Migration { 0: MigrationRequest::FindCopy(_), .. } => {
                return drop(send.send(&Ok::<_, WireError>(ServiceReply::Migration(MigrationReply::Copy(None)))).await);
            }
            MetaRequest::Clients { .. }
            | MetaRequest::Migration { .. }
            | MetaRequest::Paths { .. }
            | MetaRequest::Rates { .. } => {
                let refusal = WireError::new(ErrorKind::NotSupported, "the fake namenode does not serve this request");
                return drop(send.send(&Err::<MetaReply, _>(refusal)).await);
            }
            // The fake namenode keeps nothing after an expiry, so the inode gets a new number and the locks are lost.
            MetaRequest::Qualified { qualifier, request } => match qualifier {
                Qualifier::Numbered { .. } => *request,
                Qualifier::Reclaim { .. } => {
                    let refusal = WireError::new(ErrorKind::NoLocks, "the fake namenode keeps no expired locks");
                    return drop(send.send(&Err::<MetaReply, _>(refusal)).await);
                }
                _ => return,
            },
            MetaRequest::MountState { .. }
            | MetaRequest::SettleMount { .. }
            | MetaRequest::UnsettledMounts { .. }
            | MetaRequest::TokenStream { .. }
            | MetaRequest::ClaimTokens { .. }
            | MetaRequest::AnnounceSize { .. }
            | MetaRequest::Quota { .. }
            | MetaRequest::Protection { .. }
            | MetaRequest::KeyGroups { .. }
            | MetaRequest::Groups { .. }
            | MetaRequest::Junctions { .. }
            | MetaRequest::Time { .. } => return,
            other => other,
        };
        let group = self.namenode.group.lock().clone();
        if group.silent == Some(self.id) {
            let held = Held::new(&self.namenode);
            send.abandoned().await;
            drop(held);
            return;
        }
        if group.leader != self.id {
            let error = WireError { leader: Some(group.leader), ..WireError::new(ErrorKind::NotLeader, "a follower") };
            drop(send.send(&Err::<MetaReply, _>(error)).await);
            // The namenode that was asked in place of a silent leader knows the next leader.
            if let Some(next) = group.elect_when_asked {
                self.namenode.group.lock().leader = next;
            }
            return;
        }
        if matches!(request, MetaRequest::Mutate { op: Op::Batch { .. }, cache_stream: None, .. }) {
            drop(self.namenode.batches.read().await);
        }
        if let MetaRequest::Mutate { id, .. } = &request {
            self.namenode.first_writer.get_or_init(|| id.session);
            // The state that a client leaves if it dies before this request.
            self.namenode.crash_points.lock().iter_mut().for_each(|points| points.push(self.namenode.files()));
        }
        if matches!(&request, MetaRequest::Mutate { op, cache_stream: None, .. } if commits(op)) {
            self.namenode.commits_waiting.fetch_add(1, Ordering::SeqCst);
            drop(self.namenode.commits.read().await);
            self.namenode.commits_waiting.fetch_sub(1, Ordering::SeqCst);
        }
        if matches!(request, MetaRequest::Mutate { op: Op::RemoveTree { .. }, cache_stream: None, .. }) {
            self.namenode.removals_seen.fetch_add(1, Ordering::SeqCst);
            drop(self.namenode.removals.read().await);
        }
        while self.namenode.summary_meets_delegation(peer, &request) {
            self.namenode.summary_waits.store(true, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if let MetaRequest::Renew { session }
        | MetaRequest::Mutate { id: dfs_proto::RequestId { session, .. }, cache_stream: None, .. } = &request
        {
            while *self.namenode.unheard.lock() == Some(*session) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        let diverted = self.namenode.diverted.lock().clone();
        if matches!(request, MetaRequest::Mutate { op: Op::SetAttr { .. }, cache_stream: None, .. })
            && let Some(diverted) = diverted
        {
            let _ = diverted.send((peer, request));
            return diverted.closed().await;
        }
        let watches = matches!(request, MetaRequest::OpenCacheStream { .. });
        let recalls = watches.then(|| self.namenode.recalls.lock().take()).flatten();
        if let Some(recalls) = recalls {
            // This runs until the client disconnects.
            let _ = recall(&self.namenode, recalls, &mut send, &mut recv).await;
            return;
        }
        match self.namenode.answer(peer, request) {
            Ok(Some(reply @ MetaReply::CacheableAnswer { .. })) => {
                let lookup = PartialReply { reply, coverage: Coverage::default() };
                let Some((session, caller)) = opener else {
                    return drop(send.send(&Ok::<_, WireError>(lookup)).await);
                };
                let opened = self.namenode.open_found(peer, session, &caller, &lookup.reply);
                drop(send.send(&Ok::<_, WireError>(ServiceReply::LookedUp { lookup: Box::new(lookup), opened })).await)
            }
            Ok(Some(reply)) => drop(send.send(&Ok::<_, WireError>(reply)).await),
            Ok(None) => send.reset(),
            Err(error) => drop(send.send(&Err::<MetaReply, _>(error)).await),
        }
    }
}

async fn recall(
    namenode: &Namenode,
    mut recalls: UnboundedReceiver<InodeId>,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), RpcError> {
    send.send(&Ok::<_, WireError>(ServiceReply::CacheStreamOpened { cache_stream: 1 })).await?;
    let mut number = 0;
    while let Some(directory) = recalls.recv().await {
        number += 1;
        let store = namenode.wants_stored.load(Ordering::SeqCst).into();
        let base = InvalidateInodes { number, inodes: Vec::new(), recalled: vec![directory], store };
        send.send(&Invalidation::from(base)).await?;
        recv.recv::<InvalidationAck>().await?;
    }
    Ok(())
}

/// Which namenode leads, and which has died silently.
#[derive(Clone, Debug)]
pub struct Group {
    pub leader: u64,
    pub silent: Option<u64>,
    /// Elected as soon as a follower has been asked.
    pub elect_when_asked: Option<u64>,
}

/// A request that a silent namenode has received and does not answer.
struct Held<'a>(&'a Namenode);

impl<'a> Held<'a> {
    fn new(namenode: &'a Namenode) -> Held<'a> {
        *namenode.held.lock() += 1;
        Held(namenode)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        *self.0.held.lock() -= 1;
    }
}

pub struct Namenode {
    rows: Mutex<MemoryView>,
    nodes: Vec<NodeId>,
    /// The number of mutations to apply without a reply.
    pub swallow: Mutex<u32>,
    /// Receives the requests to set attributes, which are then neither applied nor answered.
    pub diverted: Mutex<Option<UnboundedSender<(PeerIdentity, MetaRequest)>>>,
    pub reports: Mutex<Vec<(ChunkId, NodeId)>>,
    /// The inodes that a client has reported as open.
    pub announced: Mutex<Vec<InodeId>>,
    /// Makes the namenode ask the next session that renews its lease for its open files, as a new leader does.
    pub asks_for_open: AtomicBool,
    /// The number of applied mutations, by kind.
    pub done: Mutex<BTreeMap<&'static str, u32>>,
    /// The number of answered queries.
    pub asked: AtomicU32,
    /// The requests to open a file together with others: their inodes, and whether each request was refused.
    pub opened_ahead: Mutex<Vec<(InodeId, Vec<InodeId>, bool)>>,
    /// The cache lease that comes with the answers to clients that receive invalidations.
    pub believed_ms: AtomicU32,
    /// The number of reports of closed files.
    pub closed: AtomicU32,
    /// Makes each recall also ask the session to store everything, as for a snapshot, until the session confirms that
    /// it has.
    pub wants_stored: AtomicBool,
    pub group: Mutex<Group>,
    /// The directories to recall from the next session that opens an invalidation stream.
    recalls: Mutex<Option<UnboundedReceiver<InodeId>>>,
    /// Requests that wait at a silent namenode now.
    held: Mutex<u32>,
    /// The most requests that waited at a silent namenode while another one applied a mutation.
    pub held_while_serving: Mutex<u32>,
    /// While it is held, commits that arrive wait.
    pub commits: tokio::sync::RwLock<()>,
    pub commits_waiting: AtomicU32,
    /// While it is held, arriving batches of changes in delegated directories wait.
    pub batches: tokio::sync::RwLock<()>,
    /// If it is `Some`, all files before each mutation.
    pub crash_points: Mutex<Option<Vec<BTreeMap<String, Attr>>>>,
    /// The next commits are refused with these errors, the last one first.
    pub commit_refusals: Mutex<Vec<ErrorKind>>,
    /// All commits of this file are refused.
    pub refused_file: Mutex<Option<InodeId>>,
    /// While it is held, recursive removals that arrive wait.
    pub removals: tokio::sync::RwLock<()>,
    /// The recursive removals that have arrived.
    pub removals_seen: AtomicU32,
    /// A `Summarize` query has met a delegation, and waits until it is returned.
    pub summary_waits: AtomicBool,
    /// Renewals and changes of this session wait, as if its process were paused.
    pub unheard: Mutex<Option<SessionId>>,
    first_writer: std::sync::OnceLock<SessionId>,
    /// No datanode has space for another chunk.
    pub full: AtomicBool,
    /// Mutations of this kind cannot be carried out now.
    pub unavailable: Mutex<Option<&'static str>>,
    /// The mutations that were refused as unavailable: the number and the `acked_below` value of each.
    pub put_off: Mutex<Vec<(u64, u64)>>,
}

impl Namenode {
    fn new(addrs: &[(NodeId, SocketAddr)], lease: Duration) -> Namenode {
        let namenode = Namenode {
            rows: Mutex::new(MemoryView::new()),
            nodes: addrs.iter().map(|(node, _)| *node).collect(),
            swallow: Mutex::new(0),
            diverted: Mutex::default(),
            reports: Mutex::default(),
            announced: Mutex::default(),
            asks_for_open: AtomicBool::new(false),
            done: Mutex::default(),
            asked: AtomicU32::new(0),
            opened_ahead: Mutex::default(),
            believed_ms: AtomicU32::new(0),
            closed: AtomicU32::new(0),
            group: Mutex::new(Group { leader: 1, silent: None, elect_when_asked: None }),
            wants_stored: AtomicBool::new(false),
            recalls: Mutex::default(),
            held: Mutex::default(),
            held_while_serving: Mutex::default(),
            commits: tokio::sync::RwLock::new(()),
            commits_waiting: AtomicU32::new(0),
            batches: tokio::sync::RwLock::new(()),
            crash_points: Mutex::default(),
            commit_refusals: Mutex::default(),
            refused_file: Mutex::default(),
            removals: tokio::sync::RwLock::new(()),
            removals_seen: AtomicU32::new(0),
            summary_waits: AtomicBool::new(false),
            unheard: Mutex::default(),
            first_writer: std::sync::OnceLock::new(),
            full: AtomicBool::new(false),
            unavailable: Mutex::default(),
            put_off: Mutex::default(),
        };
        let key = CapabilityKey { number: 1, secret: [7; 32] };
        let lease_ms = lease.as_millis() as u64;
        namenode
            .apply(Command::Genesis { cluster: CLUSTER, default_replication: 3, min_copies: 2, lease_ms, key })
            .unwrap();
        namenode.apply(Command::SetRules(dfs_meta::machine::rules::NEWEST)).unwrap();
        for &(node, addr) in addrs {
            namenode.apply(Command::PutDatanode { node, addr }).unwrap();
        }
        namenode
    }

    pub fn extents(&self, inode: InodeId) -> Vec<Extent> {
        query::file_info(&*self.rows.lock(), inode, &|_| Liveness::Live).unwrap().unwrap().extents
    }

    /// Flips a bit in one of the file's recorded hash values.
    pub fn damage_hash(&self, inode: InodeId, index: usize) {
        let (mut state, key) = (self.rows.lock(), rows::HashesRow::key(inode));
        let mut row = rows::get(&*state, &key).unwrap().unwrap();
        row.subtrees[index].value[0] ^= 1;
        let value = Some(dfs_proto::codec::encode(&row).unwrap());
        state.write(vec![dfs_meta::Change { table: dfs_meta::Table::Hashes, key: key.into_bytes(), value }]);
    }

    /// All named inodes in the rows, by path.
    pub fn files(&self) -> BTreeMap<String, Attr> {
        let (mut rows, mut files, mut session) = (self.rows.lock().clone(), BTreeMap::new(), SessionId(1));
        if rows::session(&rows, session).unwrap().is_none() {
            let command = Command::OpenSession { description: String::new(), holder: NodeId(500) };
            let applied = apply(&rows, &[StampedCommand { now: now(), command }]).unwrap();
            let [Ok(Reply::Session(grant))] = &applied.outcomes[..] else { panic!("{:?}", applied.outcomes) };
            session = grant.session;
            rows.write(applied.changes);
        }
        let asker = Asker { caller: &Caller::ROOT, session, holder: NodeId(500), now: now() };
        let mut pages = vec![(String::new(), InodeId::ROOT, 0)];
        while let Some((path, inode, after)) = pages.pop() {
            let query = Query::ReadDir { inode, after, limit: 100, attrs: true };
            let answer = query::answer(&rows, &asker, &query, &|_| Liveness::Live).unwrap();
            let Ok(Answer::Page(page)) = answer else { panic!("{answer:?}") };
            pages.extend(page.entries.last().map(|last| (path.clone(), inode, last.cookie)));
            for entry in page.entries {
                let path = format!("{path}/{}", String::from_utf8_lossy(entry.name.as_bytes()));
                let attr = entry.attr.unwrap();
                if attr.kind == dfs_proto::FileKind::Directory {
                    pages.push((path.clone(), attr.inode, 0));
                }
                files.insert(path, attr);
            }
        }
        files
    }

    /// Returns a sender. The namenode recalls each directory that is sent to it from the next session.
    pub fn recalls(&self) -> UnboundedSender<InodeId> {
        let (recall, recalls) = unbounded_channel();
        *self.recalls.lock() = Some(recalls);
        recall
    }

    /// Whether a session has opened the stream for those recalls.
    pub fn has_cache_stream(&self) -> bool {
        self.recalls.lock().is_none()
    }

    /// Whether the rows record the directory as delegated to a session.
    pub fn is_delegated(&self, directory: InodeId) -> bool {
        rows::inode(&*self.rows.lock(), directory).unwrap().unwrap().delegated_to().is_some()
    }

    pub fn has_journal(&self, inode: InodeId) -> bool {
        self.journal_session(inode).is_some()
    }

    /// The session that owns the file's journal, if it has one.
    pub fn journal_session(&self, inode: InodeId) -> Option<SessionId> {
        rows::journal(&*self.rows.lock(), inode).unwrap().map(|journal| journal.session)
    }

    pub fn attr(&self, inode: InodeId) -> Attr {
        rows::inode(&*self.rows.lock(), inode).unwrap().unwrap().attr(inode)
    }

    /// The journal of a file, the file's version, and the journal's chunk if that is open.
    fn journal_left(&self, inode: InodeId) -> Option<(Option<ChunkId>, u64, Option<ChunkRow>)> {
        let rows = self.rows.lock();
        let chunk = rows::journal(&*rows, inode).unwrap()?.chunk;
        let version = rows::inode(&*rows, inode).unwrap().unwrap().version;
        Some((
            chunk,
            version,
            chunk.and_then(|chunk| rows::chunk(&*rows, chunk).unwrap()).filter(|row| !row.is_sealed()),
        ))
    }

    pub fn set_delegations(&self, enabled: bool) {
        self.apply(Command::SetSetting { setting: Setting::DirectoryDelegations, value: enabled.into() }).unwrap();
    }

    /// The session that sent the first change. It need not be the first session, because a client whose `OpenSession`
    /// times out opens another.
    pub fn first_writer(&self) -> SessionId {
        *self.first_writer.get().expect("no client has changed anything")
    }

    pub fn expire_all(&self) {
        let sessions = (1..100).map(SessionId).collect();
        self.apply(Command::ExpireSessions { sessions }).unwrap();
    }

    pub fn expire(&self, session: SessionId) {
        self.apply(Command::ExpireSessions { sessions: vec![session] }).unwrap();
    }

    /// The epoch of a chunk of this file, and its valid replicas.
    pub fn chunk(&self, inode: InodeId, chunk: ChunkId) -> (Epoch, Vec<NodeId>) {
        let found = query::file_info(&*self.rows.lock(), inode, &|_| Liveness::Live).unwrap().unwrap().chunks;
        let info = found.into_iter().find(|info| info.chunk == chunk).unwrap();
        (info.epoch, info.replicas.iter().map(|(node, _)| *node).collect())
    }

    /// Cuts a sealed chunk off at the end of a frame, as if no disk had synced the rest.
    fn cut(&self, inode: InodeId, chunk: ChunkId, len: u32) {
        let (epoch, replicas) = self.chunk(inode, chunk);
        self.apply(Command::CutChunk { chunk, epoch, len, replicas }).unwrap();
    }

    /// Sessions are numbered from 1 in the order in which they were opened.
    fn apply(&self, command: Command) -> Result<Reply, WireError> {
        let mut rows = self.rows.lock();
        let applied = apply(&*rows, &[StampedCommand { now: now(), command }]).unwrap();
        rows.write(applied.changes);
        applied.outcomes.into_iter().next().unwrap()
    }

    pub fn answer(&self, peer: PeerIdentity, request: MetaRequest) -> Result<Option<MetaReply>, WireError> {
        let live = |_| Liveness::Live;
        Ok(Some(match request {
            MetaRequest::OpenSession { description } => {
                match self.apply(Command::OpenSession { description, holder: peer.id })? {
                    Reply::Session(grant) => MetaReply::Session(grant),
                    other => panic!("{other:?}"),
                }
            }
            MetaRequest::Renew { session } => {
                query::check_session(&*self.rows.lock(), session, peer.id).unwrap()?;
                match self.asks_for_open.swap(false, Ordering::SeqCst) {
                    true => MetaReply::Announce,
                    false => MetaReply::Done,
                }
            }
            MetaRequest::Mutate { op: Op::AllocateChunks { .. }, .. } if self.full.load(Ordering::SeqCst) => {
                return Err(WireError::new(ErrorKind::NoSpace, "no datanode has room"));
            }
            MetaRequest::Mutate { op, .. } if self.refused_file.lock().is_some_and(|file| commits_file(&op, file)) => {
                return Err(WireError::new(ErrorKind::AccessDenied, "the test refuses this file"));
            }
            MetaRequest::Mutate { op, .. } if commits(&op) && !self.commit_refusals.lock().is_empty() => {
                return Err(WireError::new(self.commit_refusals.lock().pop().unwrap(), "the test refuses this commit"));
            }
            MetaRequest::Mutate { id, acked_below, op, .. } if *self.unavailable.lock() == Some(kind_of(&op)) => {
                self.put_off.lock().push((id.number, acked_below));
                let kind = match op {
                    Op::AllocateChunks { .. } => ErrorKind::TooFewNodes,
                    _ => ErrorKind::Unavailable,
                };
                return Err(WireError::new(kind, "not now"));
            }
            MetaRequest::Mutate { id, acked_below, caller, op, .. } => {
                {
                    let rows = self.rows.lock();
                    query::check_session(&*rows, id.session, peer.id).unwrap()?;
                    query::check_grants(&*rows, id.session, &op).unwrap()?;
                }
                *self.done.lock().entry(kind_of(&op)).or_default() += 1;
                let held = *self.held.lock();
                let mut most = self.held_while_serving.lock();
                *most = held.max(*most);
                drop(most);
                let placement = self.place(&op);
                let command = self.command(id, acked_below, &caller, op, placement);
                let Reply::Op(mut reply) = self.apply(command)? else { panic!("no reply") };
                let asker = Asker { caller: &caller, session: id.session, holder: peer.id, now: now() };
                query::sign_reply(&*self.rows.lock(), &asker, &mut reply, &live).unwrap();
                let mut swallow = self.swallow.lock();
                if *swallow > 0 {
                    *swallow -= 1;
                    return Ok(None);
                }
                MetaReply::Mutated { reply, changed: None }
            }
            MetaRequest::Query { session, caller, query, cache_stream: Some(_) } => {
                let answer = self.answer_query(peer, session, &caller, query);
                MetaReply::CacheableAnswer { answer, valid_ms: self.believed_ms.load(Ordering::SeqCst) }
            }
            MetaRequest::Query { session, caller, query, cache_stream: None } => {
                MetaReply::Answer(self.answer_query(peer, session, &caller, query)?)
            }
            MetaRequest::OpenCacheStream { .. } => {
                return Err(WireError::new(ErrorKind::Unavailable, "nobody is told of changes here"));
            }
            MetaRequest::Admin(AdminRequest::Backup(BackupRequest::SafeMode)) => {
                MetaReply::Admin(Box::new(AdminReply::Backup(BackupReply::SafeMode(None))))
            }
            MetaRequest::Admin(_) => return Err(WireError::new(ErrorKind::Unavailable, "no administration here")),
            MetaRequest::Announce { session, inodes, last } => {
                self.announced.lock().extend(inodes);
                if last {
                    let mut held = rows::orphans(&*self.rows.lock(), session, usize::MAX).unwrap();
                    held.retain(|inode| !self.announced.lock().contains(inode));
                    self.leave(session, held)?;
                }
                MetaReply::Done
            }
            MetaRequest::Closed { session, inodes } => {
                self.leave(session, inodes)?;
                self.closed.fetch_add(1, Ordering::SeqCst);
                MetaReply::Done
            }
            MetaRequest::ReportReads { .. } => MetaReply::Done,
            MetaRequest::ReserveSpace { request, .. } => MetaReply::Space(match self.full.load(Ordering::SeqCst) {
                true => SpaceReply::Full,
                false => SpaceReply::Granted(request.wanted_bytes),
            }),
            MetaRequest::ReportLoss { .. } => MetaReply::LossesAcknowledged(0),
            MetaRequest::LocateStripe { .. } => MetaReply::Stripe(None),
            MetaRequest::Stored { .. } => {
                self.wants_stored.store(false, Ordering::SeqCst);
                MetaReply::Done
            }
            MetaRequest::ReportBad { chunk, node, .. } => {
                self.reports.lock().push((chunk, node));
                MetaReply::Done
            }
            other => panic!("{other:?}"),
        }))
    }

    fn summary_meets_delegation(&self, peer: PeerIdentity, request: &MetaRequest) -> bool {
        let MetaRequest::Query { session, caller, query: query @ Query::Summarize { .. }, cache_stream: None } =
            request
        else {
            return false;
        };
        let (rows, asker) = (self.rows.lock(), Asker { caller, session: *session, holder: peer.id, now: now() });
        let answer = query::answer(&*rows, &asker, query, &|_| Liveness::Live).unwrap();
        !query::delegated_in_answer(&*rows, *session, query, &answer).unwrap().is_empty()
    }

    fn answer_query(
        &self,
        peer: PeerIdentity,
        session: SessionId,
        caller: &Caller,
        query: Query,
    ) -> Result<Answer, WireError> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        let asker = Asker { caller, session, holder: peer.id, now: now() };
        let answer = query::answer(&*self.rows.lock(), &asker, &query, &|_| Liveness::Live).unwrap();
        if let Query::OpenAhead { inode, others } = query {
            self.opened_ahead.lock().push((inode, others, answer.is_err()));
        }
        answer
    }

    /// The second half of a `LookupAndOpen`.
    fn open_found(
        &self,
        peer: PeerIdentity,
        session: SessionId,
        caller: &Caller,
        lookup: &MetaReply,
    ) -> Option<Box<OpenedFile>> {
        let MetaReply::CacheableAnswer { answer: Ok(Answer::Attr(attr)), .. } = lookup else { return None };
        let asker = Asker { caller, session, holder: peer.id, now: now() };
        let open = Query::Open { inode: attr.inode, read: true, write: false };
        let answer = query::answer(&*self.rows.lock(), &asker, &open, &|_| Liveness::Live).unwrap();
        let Ok(Answer::Opened(file)) = answer else { return None };
        Some(Box::new(file))
    }

    /// Records that the session has closed these inodes.
    fn leave(&self, session: SessionId, inodes: Vec<InodeId>) -> Result<(), WireError> {
        let change = |inode| HolderChange { inode, leave: vec![session], join: Vec::new() };
        self.apply(Command::Holders { changes: inodes.into_iter().map(change).collect() }).map(|_| ())
    }

    /// Builds the command as a leader would if the requesting session, and no other, had every file open.
    fn command(
        &self,
        id: RequestId,
        acked_below: u64,
        caller: &Caller,
        op: Op,
        placement: Vec<Vec<NodeId>>,
    ) -> Command {
        let caller = caller.clone();
        let name = match &op {
            Op::Unlink { parent, name, .. } => Some((*parent, name)),
            Op::Rename { to_parent, to_name, mode: RenameMode::Replace, .. } => Some((*to_parent, to_name)),
            _ => None,
        };
        match name {
            Some((parent, name)) => {
                let expected = rows::dentry(&*self.rows.lock(), parent, name).unwrap().map(|entry| entry.inode);
                let openers = Openers { expected, holders: vec![id.session], undecided: false };
                Command::Removal { id, acked_below, caller, op, openers }
            }
            None => Command::Client { id, acked_below, caller, op, placement },
        }
    }

    /// Places replicas first on the datanodes that are not to be avoided, and then on the others.
    fn place(&self, op: &Op) -> Vec<Vec<NodeId>> {
        let Op::AllocateChunks { count, replication, avoid } = op else { return Vec::new() };
        let (bad, good): (Vec<_>, Vec<_>) = self.nodes.iter().copied().partition(|node| avoid.contains(node));
        let nodes = good.into_iter().chain(bad).take(usize::from(*replication)).collect();
        vec![nodes; usize::from(*count)]
    }
}

fn commits(op: &Op) -> bool {
    match op {
        Op::Batch { steps } => steps.last().is_some_and(|step| commits(&step.op)),
        op => matches!(op, Op::Commit { .. }),
    }
}

fn kind_of(op: &Op) -> &'static str {
    match op {
        Op::Make { .. } | Op::MakeMasked { .. } => "make",
        Op::AllocateChunks { .. } => "allocate",
        Op::Commit { .. } => "commit",
        Op::Release { .. } => "release",
        Op::SetAttr { .. } => "set attributes",
        Op::Fallocate { .. } => "fallocate",
        Op::CloneRange { .. } => "clone",
        _ => "other",
    }
}

#[derive(Default, Clone)]
struct Replica {
    bytes: Vec<u8>,
    frames: Vec<FrameHeader>,
    synced: u32,
}

type Frame = (FrameHeader, Vec<u8>);

type Replicas = Arc<Mutex<BTreeMap<(NodeId, ChunkId), Replica>>>;

#[derive(Default, Clone)]
pub struct Faults {
    /// The next append stream fails once it has this many bytes.
    pub fail_append_at: Option<usize>,
    /// The kind of error with which appends fail, if not `Internal`.
    pub append_error: Option<ErrorKind>,
    /// Every append fails at once.
    pub refuse_appends: bool,
    /// How long each appended frame takes.
    pub append_takes: Duration,
    /// Frames are acknowledged with the next sync only.
    pub acks_wait_for_sync: bool,
    /// A byte of every frame that is read is wrong.
    pub corrupt_reads: bool,
    /// Corrupts the frames that contain these chunk offsets when they are read.
    pub corrupt_at: Vec<u32>,
    /// Reads are never answered.
    pub silent_reads: bool,
    /// How long a read takes for each of its bytes.
    pub read_byte_takes: Duration,
}

pub struct Datanode {
    pub id: NodeId,
    replicas: Replicas,
    pub faults: Mutex<Faults>,
    /// While it is held, frames that arrive wait.
    pub appends: tokio::sync::RwLock<()>,
    /// The reads that the datanode has received: chunk, offset and length.
    pub reads: Mutex<Vec<(ChunkId, u32, u32)>>,
    /// Requests that carried those reads, and the bytes of the frames in the responses.
    pub read_requests: AtomicU32,
    pub sent_bytes: AtomicU32,
}

impl Datanode {
    pub fn has(&self, extent: &Extent) -> bool {
        let replicas = self.replicas.lock();
        replicas.get(&(self.id, extent.chunk)).is_some_and(|replica| replica.bytes.len() as u32 >= extent.chunk_end())
    }

    pub fn holds(&self) -> BTreeSet<ChunkId> {
        self.replicas.lock().keys().filter(|(node, _)| *node == self.id).map(|(_, chunk)| *chunk).collect()
    }

    async fn append(
        &self,
        chunk: ChunkId,
        nodes: Vec<NodeId>,
        send: &mut SendStream,
        recv: &mut RecvStream,
    ) -> Result<(), RpcError> {
        let fail = |message: &str| AppendEvent::Failed {
            node: self.id,
            error: WireError::new(self.faults.lock().append_error.unwrap_or(ErrorKind::Internal), message),
        };
        for node in &nodes {
            let old = self.replicas.lock().insert((*node, chunk), Replica::default());
            if old.is_some() {
                return send.send(&fail("a chunk has one append stream in its life")).await;
            }
        }
        send.send(&AppendEvent::Ready).await?;
        let mut synced = 0;
        let mut written = 0u32;
        let mut item = [0];
        let mut announced = std::collections::VecDeque::new();
        while !announced.is_empty() || recv.read_exact_or_end(&mut item).await? {
            match item[0] {
                append_item::SYNC => {
                    synced = written;
                    let mut replicas = self.replicas.lock();
                    nodes.iter().for_each(|node| replicas.get_mut(&(*node, chunk)).unwrap().synced = synced);
                }
                append_item::FRAMES => {
                    if announced.is_empty() {
                        let mut number = [0; 4];
                        recv.read_exact(&mut number).await?;
                        let mut heads = vec![[0; FRAME_HEADER_LEN]; u32::from_le_bytes(number) as usize];
                        recv.read_exact(heads.as_flattened_mut()).await?;
                        announced.extend(heads);
                    }
                    let header = FrameHeader::from_bytes(&announced.pop_front().unwrap()).unwrap();
                    assert_eq!(header.offset, written, "frames follow each other");
                    let mut bytes = vec![0; header.len as usize];
                    recv.read_exact(&mut bytes).await?;
                    assert!(header.matches(chunk, &bytes));
                    drop(self.appends.read().await);
                    let takes = self.faults.lock().append_takes;
                    tokio::time::sleep(takes).await;
                    written += header.len;
                    let refused = {
                        let mut faults = self.faults.lock();
                        let fails = faults.fail_append_at.is_some_and(|at| written as usize >= at);
                        if fails {
                            faults.fail_append_at = None;
                        }
                        fails || faults.refuse_appends
                    };
                    if refused {
                        return send.send(&fail("told to fail")).await;
                    }
                    let mut replicas = self.replicas.lock();
                    for node in &nodes {
                        let replica = replicas.get_mut(&(*node, chunk)).unwrap();
                        replica.bytes.extend_from_slice(&bytes);
                        replica.frames.push(header);
                    }
                }
                other => panic!("item {other}"),
            }
            if synced < written && self.faults.lock().acks_wait_for_sync {
                continue;
            }
            send.send(&AppendEvent::Ack { written, synced }).await?;
        }
        Ok(())
    }

    /// The length of a replica, and a copy of its frames that overlap these ranges.
    fn frames_in(&self, chunk: ChunkId, ranges: &[(u32, u32)]) -> Option<(u32, Vec<Frame>)> {
        let replicas = self.replicas.lock();
        let replica = replicas.get(&(self.id, chunk))?;
        let overlaps =
            |frame: &&FrameHeader| ranges.iter().any(|(start, len)| frame.offset < start + len && *start < frame.end());
        let copy = |frame: &FrameHeader| (*frame, replica.bytes[frame.offset as usize..frame.end() as usize].to_vec());
        Some((replica.bytes.len() as u32, replica.frames.iter().filter(overlaps).map(copy).collect()))
    }

    /// Answers a request for ranges of chunks.
    async fn read(
        &self,
        chunks: Vec<(ChunkId, Vec<(u32, u32)>)>,
        sliced: bool,
        send: &mut SendStream,
    ) -> Result<(), RpcError> {
        self.read_requests.fetch_add(1, Ordering::SeqCst);
        for (chunk, ranges) in chunks {
            self.reads.lock().extend(ranges.iter().map(|&(start, len)| (chunk, start, len)));
            let faults = self.faults.lock().clone();
            if faults.silent_reads {
                return std::future::pending().await;
            }
            if !faults.read_byte_takes.is_zero() {
                tokio::time::sleep(faults.read_byte_takes * ranges.iter().map(|(_, len)| len).sum::<u32>()).await;
            }
            let Some((replica_len, frames)) = self.frames_in(chunk, &ranges) else {
                let error = WireError::new(ErrorKind::BadReplica, "not here");
                return send.send(&Err::<ReadReply, _>(error)).await;
            };
            let reply = ReadReply { len: replica_len, sealed: false };
            send.send(&Ok::<_, WireError>(reply)).await?;
            for (start, len) in ranges {
                for (frame, bytes) in &frames {
                    let Some(slice) = FrameSlice::new(chunk, frame, start, start + len) else { continue };
                    assert!(frame.len <= FRAME_MAX);
                    let mut bytes = bytes.clone();
                    let damaged = faults.corrupt_at.iter().any(|at| (frame.offset..frame.end()).contains(at));
                    bytes[0] ^= u8::from(faults.corrupt_reads || damaged);
                    let mut pieces = vec![Bytes::copy_from_slice(&frame.to_bytes())];
                    if sliced {
                        slice.encode(&bytes.into(), &mut pieces)
                    } else {
                        pieces.push(bytes.into())
                    }
                    self.sent_bytes.fetch_add(pieces.iter().map(|piece| piece.len() as u32).sum(), Ordering::SeqCst);
                    send.send_raw_all(&mut pieces).await?;
                }
                if start + len > reply.len {
                    send.finish();
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn serve(&self, request: DataRequest, send: &mut SendStream, recv: &mut RecvStream) -> Result<(), RpcError> {
        match request {
            DataRequest::Append { chunk, capability, chain, .. } => {
                assert_eq!((capability.chunk, capability.access), (chunk, Access::Append));
                let nodes = std::iter::once(self.id).chain(chain.iter().map(|replica| replica.node)).collect();
                self.append(chunk, nodes, send, recv).await
            }
            DataRequest::Read { chunk, offset, len, .. } => {
                self.read(vec![(chunk, vec![(offset, len)])], false, send).await
            }
            DataRequest::ReadRanges(chunks) => {
                self.read(chunks.into_iter().map(|of| (of.chunk, of.ranges)).collect(), true, send).await
            }
            // This datanode has no chunk files, and speaks only QUIC.
            DataRequest::Local => {
                let refusal = WireError::new(ErrorKind::NotSupported, "no other way");
                send.send(&Err::<SameHostAccess, _>(refusal)).await
            }
            DataRequest::ReadDecoded { .. } => panic!("these tests have no stripes"),
            DataRequest::KeepOpen { .. } | DataRequest::Boot => panic!("no client sends this request here"),
            DataRequest::Manage(_) => panic!("no client of these tests manages a datanode"),
        }
    }
}

impl Handler for Datanode {
    async fn handle(&self, _: &Connection, mut send: SendStream, mut recv: RecvStream) {
        while let Ok((request, _)) = recv.recv_request::<DataRequest>().await {
            let (request, stays_open) = match request {
                DataRequest::KeepOpen { read } => (*read, true),
                other => (other, false),
            };
            // A client that has gone away is no failure of the datanode.
            if self.serve(request, &mut send, &mut recv).await.is_err() || !stays_open {
                break;
            }
        }
        send.finish();
    }
}

fn now() -> Timestamp {
    let since = dfs_rpc::since_1970();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}

fn commits_file(op: &Op, inode: InodeId) -> bool {
    match op {
        Op::Batch { steps } => steps.iter().any(|step| commits_file(&step.op, inode)),
        Op::Commit { files, .. } => files.iter().any(|file| file.inode == inode),
        _ => false,
    }
}
