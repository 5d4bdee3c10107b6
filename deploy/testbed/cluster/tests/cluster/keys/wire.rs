//! Sends the requests that the client library would not, to check the guards of the test's own cluster.

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dfs_client::ClusterConfig;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::calls::{Call, OpenCacheStream, ServiceReply};
use dfs_proto::msg::data::{
    AppendEvent, DataRequest, FRAME_HEADER_LEN, LocalChunk, LocalOpen, LocalUse, Manage, ManageReply, ReadReply,
    SameHostAccess,
};
use dfs_proto::msg::keys::{KeyReply, KeyRequest};
use dfs_proto::msg::meta::{Answer, ChunkLocation, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Access, Caller, Capability, Epoch, ErrorKind, Name, NodeId, Plane, Role, SessionId, WireError};
use dfs_rpc::{Connection, Endpoint, Network, Pool, RpcError, Target, Tls, call};
use tokio::runtime::Runtime;

const DEADLINE: Duration = Duration::from_secs(60);

pub struct Peer {
    config: ClusterConfig,
    pool: Pool,
    runtime: Runtime,
}

impl Peer {
    pub fn new(cluster_file: &Path) -> Peer {
        let (config, runtime) = (ClusterConfig::load(cluster_file).unwrap(), Runtime::new().unwrap());
        let endpoint =
            runtime.block_on(async { Endpoint::client(&Network::Udp, &Tls::load(&config.tls).unwrap()).unwrap() });
        Peer { config, pool: Pool::new(endpoint), runtime }
    }

    pub fn leader_answers(&self) -> bool {
        self.runtime.block_on(self.ask(MetaRequest::Admin(AdminRequest::Keys(KeyRequest::Scope)))).is_ok()
    }

    /// The refusal of an administrator's request, if any.
    pub fn manage_first_datanode(&self) -> Option<ErrorKind> {
        let node = &self.config.datanodes[0];
        self.runtime.block_on(async {
            let connection = self.datanode(node.id, node.addr).await;
            let reply = call::<_, ManageReply>(&connection, &DataRequest::Manage(Manage::EmptyTrash), DEADLINE).await;
            reply.err().map(|error| error.kind())
        })
    }

    /// Whether the first datanode replies to an administrator's request, even if with a refusal.
    pub fn first_datanode_answers(&self) -> bool {
        let node = &self.config.datanodes[0];
        let target = Target { plane: Plane::Data, role: Role::Datanode, node: node.id, addr: node.addr };
        self.runtime.block_on(async {
            let Ok(connection) = self.pool.get(&target).await else { return false };
            let reply = call::<_, ManageReply>(&connection, &DataRequest::Manage(Manage::EmptyTrash), DEADLINE).await;
            matches!(reply, Ok(_) | Err(RpcError::Refused(_)))
        })
    }

    /// Whether the first namenode replies to a message that is no Raft request, rather than ending the connection.
    pub fn raft_port_answers(&self, addr: SocketAddr) -> bool {
        let target = Target { plane: Plane::Raft, role: Role::Namenode, node: self.config.namenodes[0].id, addr };
        self.runtime.block_on(async {
            let Ok(connection) = self.pool.get(&target).await else { return false };
            matches!(call::<_, ()>(&connection, &u32::MAX, DEADLINE).await, Err(RpcError::Refused(_)))
        })
    }

    /// The first reply of the first namenode. A watched query is answered like a plain one.
    pub fn meta(&self, request: &MetaRequest) -> Result<MetaReply, WireError> {
        let node = &self.config.namenodes[0];
        let target = Target { plane: Plane::Meta, role: Role::Namenode, node: node.id, addr: node.addr };
        self.within_deadline(async {
            let (mut send, mut recv) = self.pool.get(&target).await?.open().await?;
            send.send_request(request).await?;
            Ok(match recv.recv::<Result<MetaReply, WireError>>().await? {
                Ok(MetaReply::CacheableAnswer { answer, .. }) => answer.map(MetaReply::Answer),
                reply => reply,
            })
        })
    }

    /// The first namenode's reply to a request for the session's watch stream.
    pub fn open_cache_stream(&self, session: SessionId) -> Result<ServiceReply, WireError> {
        let node = &self.config.namenodes[0];
        let target = Target { plane: Plane::Meta, role: Role::Namenode, node: node.id, addr: node.addr };
        self.within_deadline(async {
            let (mut send, mut recv) = self.pool.get(&target).await?.open().await?;
            send.send_request::<MetaRequest>(OpenCacheStream { session }.request().borrow()).await?;
            recv.recv().await
        })
    }

    /// Whether the first datanode accepts a request.
    pub fn data(&self, request: &DataRequest) -> Result<(), WireError> {
        let node = &self.config.datanodes[0];
        self.within_deadline(async {
            let (mut send, mut recv) = self.datanode(node.id, node.addr).await.open().await?;
            send.send_request(request).await?;
            Ok(match request {
                DataRequest::Read { .. }
                | DataRequest::ReadRanges(_)
                | DataRequest::ReadDecoded { .. }
                | DataRequest::KeepOpen { .. } => recv.recv::<Result<ReadReply, _>>().await?.map(drop),
                DataRequest::Append { .. } => match recv.recv::<AppendEvent>().await? {
                    AppendEvent::Failed { error, .. } => Err(error),
                    _ => Ok(()),
                },
                DataRequest::Local => recv.recv::<Result<SameHostAccess, _>>().await?.map(drop),
                DataRequest::Manage(_) => recv.recv::<Result<ManageReply, _>>().await?.map(drop),
                DataRequest::Boot => recv.recv::<Result<u64, _>>().await?.map(drop),
            })
        })
    }

    fn within_deadline<T>(&self, work: impl Future<Output = Result<T, RpcError>>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(DEADLINE, work).await }).unwrap().unwrap()
    }

    pub fn capability_of(&self, path: &[&str]) -> Capability {
        self.runtime.block_on(self.locate(path)).capability.unwrap()
    }

    /// Checks that a small file shares its chunk, and that the datanode gives out nothing else of that chunk.
    pub fn reads_only_its_own_bytes_of(&self, path: &[&str], content: &[u8]) {
        self.runtime.block_on(async {
            let location = self.locate(path).await;
            assert!(location.len as usize > content.len(), "the file has a chunk of its own");
            let (chunk, capability) = (location.chunk, location.capability.unwrap());
            let Access::Range { offset, len } = capability.access else { panic!("{capability:?}") };
            let connection = self.datanode(location.replicas[0].node, location.replicas[0].addr).await;
            let read = |offset, len| DataRequest::Read {
                chunk,
                epoch: Epoch::FIRST,
                offset,
                len,
                capability: capability.clone(),
            };
            for (offset, len) in [(0, location.len), (offset, len + 1)] {
                let refused = call::<_, ReadReply>(&connection, &read(offset, len), DEADLINE).await;
                assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::Forbidden));
            }

            let (mut send, mut recv) = connection.open().await.unwrap();
            send.send_request(&read(offset, len)).await.unwrap();
            send.finish();
            recv.recv::<Result<ReadReply, WireError>>().await.unwrap().unwrap();
            let mut record = vec![0; FRAME_HEADER_LEN + content.len()];
            recv.read_exact(&mut record).await.unwrap();
            assert_eq!(&record[FRAME_HEADER_LEN..], content);
            assert!(!recv.read_exact_or_end(&mut [0]).await.unwrap(), "more than the file's bytes were sent");

            let mut local = connection.enter(LocalUse::Files).await.unwrap();
            local.send(&LocalOpen { chunk, capability: capability.clone() }).await.unwrap();
            let opened = local.recv::<Result<LocalChunk, WireError>>().await.unwrap();
            assert_eq!(opened.err().map(|error| error.kind), Some(ErrorKind::Forbidden));
        });
    }

    /// The first chunk of a file below the key's root.
    async fn locate(&self, path: &[&str]) -> ChunkLocation {
        let scope = self.ask(MetaRequest::Admin(AdminRequest::Keys(KeyRequest::Scope))).await.unwrap();
        let MetaReply::Admin(scope) = scope else { panic!("{scope:?}") };
        let AdminReply::Keys(KeyReply::Scope(scope)) = *scope else { panic!("no scope") };
        let opened = self.ask(MetaRequest::OpenSession { description: "test".into() }).await;
        let Ok(MetaReply::Session(grant)) = opened else { panic!("{opened:?}") };
        let query = |query| {
            self.ask(MetaRequest::Query { session: grant.session, caller: Caller::ROOT, query, cache_stream: None })
        };
        let mut inode = scope.root();
        for name in path {
            let found = query(Query::Lookup { parent: inode, name: Name::new(*name).unwrap() }).await;
            let Ok(MetaReply::Answer(Answer::Attr(attr))) = found else { panic!("{found:?}") };
            inode = attr.inode;
        }
        let opened = query(Query::Open { inode, read: true, write: false }).await;
        let Ok(MetaReply::Answer(Answer::Opened(opened))) = opened else { panic!("{opened:?}") };
        opened.front.unwrap().chunks.remove(0)
    }

    /// Asks each namenode in turn, until one answers as the leader.
    async fn ask(&self, request: MetaRequest) -> Result<MetaReply, RpcError> {
        let mut last = Err(RpcError::Closed("there are no namenodes".into()));
        for node in &self.config.namenodes {
            let target = Target { plane: Plane::Meta, role: Role::Namenode, node: node.id, addr: node.addr };
            last = call(&self.pool.get(&target).await?, &request, DEADLINE).await;
            if !last.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotLeader) {
                break;
            }
        }
        last
    }

    async fn datanode(&self, node: NodeId, addr: SocketAddr) -> Connection {
        self.pool.get(&Target { plane: Plane::Data, role: Role::Datanode, node, addr }).await.unwrap()
    }
}
