//! The secret that datanodes know gives a restricted key no access.

use std::fs;
use std::net::UdpSocket;

use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::data::{ChunkRanges, DataRequest};
use dfs_proto::msg::meta::{Answer, LocateLen, Query};
use dfs_proto::msg::node::{Heartbeat, NodeReply, NodeRequest};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::stripes::{MemberAt, StripeLayout, StripeTicket};
use dfs_proto::{
    Access, Caller, Capability, CapabilityKey, Epoch, ErrorKind, Grant, InodeId, Name, NodeId, Role, Timestamp,
};
use dfs_rpc::pki::Authority;

use super::wire::Peer;
use super::{Key, until};
use crate::bed::Bed;

/// Registers a datanode without volumes at `socket`, and returns the secret that the leader sends it.
fn secret_of_datanodes(bed: &Bed, socket: &UdpSocket) -> CapabilityKey {
    let (node, authority) = (Key::new(bed, "node", &[]), Authority::load(&bed.cluster.dir().join("pki")).unwrap());
    authority.issue(Role::Datanode, NodeId(77)).unwrap().save(node.0.parent().unwrap(), "client").unwrap();
    let heartbeat = Heartbeat {
        boot: 1,
        addr: socket.local_addr().unwrap(),
        volumes: Vec::new(),
        digests: vec![0; DIGEST_SHARDS],
        open: Vec::new(),
        outcomes: Vec::new(),
        copying: Vec::new(),
        scanned: false,
        leaving: false,
        now: Timestamp { secs: dfs_rpc::since_1970().as_secs() as i64, nanos: 0 },
        skew: None,
        scrub: Default::default(),
        sync_latency: Default::default(),
        rack: String::new(),
    };
    let reply = Peer::new(&node.0).meta(&MetaRequest::Node(NodeRequest::Heartbeat(Box::new(heartbeat))));
    let Ok(MetaReply::Node(NodeReply::Heartbeat(mut reply))) = reply else { panic!("{reply:?}") };
    assert_eq!(reply.keys.len(), 1);
    reply.keys.remove(0)
}

/// Locates the data of `/sample` with a grant that `secret` has signed.
fn locate_with_own_grant(peer: &Peer, secret: &CapabilityKey) -> Option<ErrorKind> {
    let opened = peer.meta(&MetaRequest::OpenSession { description: "test".into() });
    let Ok(MetaReply::Session(opened)) = opened else { panic!("{opened:?}") };
    let session = opened.session;
    let query = |query| peer.meta(&MetaRequest::Query { session, caller: Caller::ROOT, query, cache_stream: None });
    let found = query(Query::Lookup { parent: InodeId::ROOT, name: Name::new("sample").unwrap() });
    let Ok(MetaReply::Answer(Answer::Attr(attr))) = found else { panic!("{found:?}") };
    let grant = Grant::sign(secret, attr.inode, session, true, false);
    query(Query::Locate { inode: attr.inode, grant, offset: 0, len: LocateLen::Bytes(6) }).err().map(|error| error.kind)
}

#[test]
fn the_secret_of_the_datanodes_signs_nothing_for_a_restricted_key() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let (admin, sample) = (Key(bed.cluster.config()), bed.dir.path().join("sample"));
    fs::write(&sample, "sample").unwrap();
    admin.run(&["put", sample.to_str().unwrap(), "/sample"]);
    let tenant = Peer::new(&Key::new(&bed, "tenant", &["--read-only"]).0);
    let genuine = tenant.capability_of(&["sample"]);
    let (chunk, epoch) = (genuine.chunk, Epoch::FIRST);
    let read = |capability| DataRequest::Read { chunk, epoch, offset: 0, len: 6, capability };
    until("the key reads its file", || tenant.data(&read(genuine.clone())).is_ok());

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let secret = secret_of_datanodes(&bed, &socket);
    let signed = |access| Capability::sign(&secret, chunk, access, genuine.holder, genuine.expires);
    let ranges = ChunkRanges { chunk, capability: signed(genuine.access), ranges: vec![(0, 6)] };
    let members = vec![MemberAt { chunk, epoch, len: 1 << 20, replicas: Vec::new() }; 3];
    let stripe = StripeTicket::sign(&secret, StripeLayout { data: 2, members });
    let requests = [
        read(signed(Access::Read)),
        read(signed(Access::Append)),
        // The datanode has cached the approval of this signature.
        read(Capability { access: Access::Read, ..genuine.clone() }),
        read(Capability::sign(&secret, chunk, Access::Read, NodeId(77), genuine.expires)),
        DataRequest::ReadRanges(vec![ranges; 2]),
        DataRequest::ReadDecoded { chunk, offset: 0, len: 6, capability: genuine.clone(), stripe },
        DataRequest::Append { chunk, epoch, capability: signed(Access::Append), chain: Vec::new(), prompt: 1 },
    ];
    let at_datanode = requests.map(|request| tenant.data(&request).err().map(|error| error.kind));
    let at_leader = [
        tenant.meta(&MetaRequest::LocateStripe { capability: signed(Access::Read) }).err().map(|error| error.kind),
        locate_with_own_grant(&tenant, &CapabilityKey { number: secret.number + 1, secret: secret.secret }),
        locate_with_own_grant(&tenant, &secret),
    ];
    let (forbidden, retired) = (Some(ErrorKind::Forbidden), Some(ErrorKind::CapabilityExpired));
    assert_eq!((at_datanode, at_leader), ([forbidden; 7], [forbidden, forbidden, retired]));
}
