//! The end of a session that holds many files without a name.

use std::cell::Cell;

use dfs_cluster::fault::poll_until;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::meta::{Answer, NewNode, Op, OpReply, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, Name, RequestId, SessionId, WireError};

use crate::bed::{Bed, DEADLINE};
use crate::keys::wire::Peer;

/// The files that one command may release.
const BATCH: u64 = 256;
const FILES: u64 = 6 * BATCH + 1;

struct Session<'a> {
    peer: &'a Peer,
    id: SessionId,
    requests: Cell<u64>,
}

impl Session<'_> {
    fn open(peer: &Peer) -> Session<'_> {
        let reply = peer.meta(&MetaRequest::OpenSession { description: "test".into() });
        let Ok(MetaReply::Session(grant)) = reply else { panic!("{reply:?}") };
        Session { peer, id: grant.session, requests: Cell::new(0) }
    }

    fn mutate(&self, op: Op) -> OpReply {
        let number = self.requests.get() + 1;
        self.requests.set(number);
        let id = RequestId { session: self.id, number };
        match self.peer.meta(&MetaRequest::Mutate {
            id,
            acked_below: number,
            caller: Caller::ROOT,
            op,
            cache_stream: None,
            hadoop: None,
        }) {
            Ok(MetaReply::Mutated { reply, .. }) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn query(&self, query: Query) -> Result<MetaReply, WireError> {
        self.peer.meta(&MetaRequest::Query { session: self.id, caller: Caller::ROOT, query, cache_stream: None })
    }
}

fn log_entries(peer: &Peer) -> u64 {
    let reply = peer.meta(&MetaRequest::Admin(AdminRequest::StatusPage { from: Default::default() }));
    let Ok(MetaReply::Admin(reply)) = reply else { panic!("{reply:?}") };
    let AdminReply::StatusPage { status, .. } = *reply else { panic!("no status") };
    status.namenodes[0].last_log_index
}

#[test]
fn a_session_that_closes_or_expires_releases_its_nameless_files_in_batches() {
    let bed = Bed::start_with_mounts(1, 3, 0, &["--test-lease-ms=600000"]);
    bed.cluster.run(["cluster", "key", "guest"]).unwrap();
    let (peer, guest) = (Peer::new(&bed.cluster.config()), Peer::new(&bed.cluster.dir().join("guest/cluster.toml")));
    let [closing, expiring, last] = [&peer, &guest, &peer].map(Session::open);
    let name = Name::new("file").unwrap();
    // The last session holds the files too, so the log has no commands that reclaim them.
    let make = |_| {
        let (parent, node, open) = (InodeId::ROOT, NewNode::File, Some((true, false)));
        let op = Op::Make { parent, name: name.clone(), node, mode: 0o644, exclusive: true, open, replication: None };
        let OpReply::Made { attr, .. } = closing.mutate(op) else { panic!("no file") };
        for session in [&expiring, &last] {
            session.query(Query::Open { inode: attr.inode, read: true, write: false }).unwrap();
        }
        closing.mutate(Op::Unlink { parent, name: name.clone(), hold: None });
        attr.inode
    };
    let files: Vec<InodeId> = (0..FILES).map(make).collect();
    let links = |session: &Session<'_>, inode| match session.query(Query::GetAttr { inode }) {
        Ok(MetaReply::Answer(Answer::Attr(attr))) => Some(attr.nlink),
        Err(error) if error.kind == ErrorKind::Stale => None,
        other => panic!("{other:?}"),
    };

    let before = log_entries(&peer);
    closing.mutate(Op::CloseSession);
    let closed = log_entries(&peer);
    assert!(closed - before >= FILES.div_ceil(BATCH), "closing took {} log entries", closed - before);

    // The revocation ends the lease. Until the session has ended, the leader refuses the renewal because of the key.
    bed.cluster.run(["cluster", "revoke", "guest"]).unwrap();
    let renewal = MetaRequest::Renew { session: expiring.id };
    let has_ended = || Ok(peer.meta(&renewal).is_err_and(|error| error.kind == ErrorKind::SessionExpired));
    poll_until(DEADLINE, "the session has ended", has_ended).unwrap();
    let expired = log_entries(&peer);
    assert!(expired - closed >= FILES.div_ceil(BATCH), "expiring took {} log entries", expired - closed);

    assert!(files.iter().all(|inode| links(&last, *inode) == Some(0)), "a file of the last session is gone");
    last.mutate(Op::CloseSession);
    let other = Session::open(&peer);
    poll_until(DEADLINE, "the files are gone", || Ok(files.iter().all(|inode| links(&other, *inode).is_none())))
        .unwrap();
}
