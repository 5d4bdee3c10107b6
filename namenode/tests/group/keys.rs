//! Keys that are revoked.

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, NodeId, Role};

use crate::request;
use crate::support::{Group, kind, mkdir, until};

#[test]
fn a_revoked_key_is_refused_and_its_sessions_end_whoever_leads() {
    let mut group = Group::formed(3, |_| {});
    let (stolen, other) = (group.client(Role::Client, 100), group.client(Role::Client, 101));
    let (theirs, ours) = (stolen.open_session().session, other.open_session().session);
    let clients = || match group.admin().ask_leader(&MetaRequest::Admin(AdminRequest::Clients)) {
        Ok(MetaReply::Admin(reply)) => match *reply {
            AdminReply::Clients(clients) => clients.into_iter().map(|client| client.client.0).collect::<Vec<_>>(),
            _ => panic!("another answer"),
        },
        other => panic!("{other:?}"),
    };
    assert_eq!(clients(), [100, 101]);
    let revoke = MetaRequest::Admin(AdminRequest::Revoke { client: NodeId(100) });
    assert_eq!(kind(other.ask_leader(&revoke)), Some(ErrorKind::Forbidden));
    group.admin().ask_leader(&revoke).unwrap();

    assert_eq!(kind(stolen.mutate(request(theirs, 1), mkdir("a"))), Some(ErrorKind::SessionExpired));
    let open = MetaRequest::OpenSession { description: String::new() };
    assert_eq!(kind(stolen.ask_leader(&open)), Some(ErrorKind::Forbidden));
    other.mutate(request(ours, 1), mkdir("b")).unwrap();
    until("its session is gone", || (clients() == [101]).then_some(()));

    let leader = group.admin().leader();
    group.kill(leader);
    let (stolen, other) = (group.client(Role::Client, 100), group.client(Role::Client, 101));
    other.mutate(request(ours, 2), mkdir("c")).unwrap();
    assert_eq!(kind(stolen.ask_leader(&open)), Some(ErrorKind::Forbidden));
}
