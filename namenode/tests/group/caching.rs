//! Clients that answer look-ups from their caches, while the group's leaders die.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::{Dfs, MakeOptions, Options};
use dfs_proto::msg::caching::Invalidation;
use dfs_proto::msg::meta::{NewNode, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, Name, RequestId, Role, SetAttr};
use dfs_rpc::Moment;

use crate::support::{DEADLINE, Group, kind, mkdir, until};

const STEPS: u64 = 600;
const NAMES: u64 = 6;

fn client(group: &Group, id: u64) -> Dfs {
    group.dfs(id, Options { cache_metadata: true, ..Options::default() })
}

/// A deterministic pseudo-random number.
fn draw(step: u64, what: u64, below: u64) -> u64 {
    let mut bits = (step * 31 + what).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    bits ^= bits >> 29;
    (bits.wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 33) % below
}

#[test]
fn what_one_client_changes_no_other_sees_as_it_was_whoever_leads() {
    let mut group = Group::formed(3, |_| {});
    let clients = [client(&group, 501), client(&group, 502), client(&group, 503)];
    let names: Vec<Name> = (0..NAMES).map(|n| Name::new(format!("n{n}")).unwrap()).collect();
    // Mode bits by name.
    let mut model: BTreeMap<u64, u16> = BTreeMap::new();
    let mut killed = None;
    for step in 0..STEPS {
        if step % 200 == 100 {
            let leader = group.admin().leader();
            group.kill(leader);
            killed = Some(leader);
        }
        if step % 200 == 150
            && let Some(index) = killed.take()
        {
            group.restart(index);
        }
        let (author, which) = (&clients[draw(step, 1, 3) as usize], draw(step, 2, NAMES));
        let (name, mode) = (&names[which as usize], 0o700 | draw(step, 3, 8) as u16);
        group.runtime.block_on(async {
            match model.get(&which) {
                None => {
                    let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
                    let made = author.make(&Caller::ROOT, InodeId::ROOT, name, NewNode::Directory, mode, options).await;
                    assert!(made.unwrap().created);
                    model.insert(which, mode);
                }
                Some(_) if draw(step, 4, 2) == 0 => {
                    author.rmdir(&Caller::ROOT, InodeId::ROOT, name).await.unwrap();
                    model.remove(&which);
                }
                Some(_) => {
                    let attr = author.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap();
                    let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
                    author.setattr(&Caller::ROOT, attr.inode, set, None).await.unwrap();
                    model.insert(which, mode);
                }
            }
            // Every client looks up every name, so that all caches have all of them.
            for (reader, dfs) in clients.iter().enumerate() {
                for (which, name) in names.iter().enumerate() {
                    let found = dfs.lookup(&Caller::ROOT, InodeId::ROOT, name).await;
                    let expected = model.get(&(which as u64));
                    match (found, expected) {
                        (Ok(attr), Some(mode)) => {
                            assert_eq!(attr.mode, *mode, "step {step}, client {reader}, {name}");
                            let again = dfs.getattr(&Caller::ROOT, attr.inode).await.unwrap();
                            assert_eq!(again.mode, *mode, "step {step}, client {reader}, {name} by inode");
                        }
                        (Err(error), None) if error.kind == ErrorKind::NotFound => {}
                        (found, expected) => {
                            panic!("step {step}, client {reader}, {name}: {found:?} and not {expected:?}")
                        }
                    }
                }
            }
        });
    }
    group.runtime.block_on(async {
        for dfs in clients {
            dfs.shutdown().await.unwrap();
        }
    });
}

#[test]
fn a_directory_that_its_maker_knows_whole_has_what_others_put_into_it() {
    let mut group = Group::formed(3, |_| {});
    let clients = [client(&group, 501), client(&group, 502)];
    let names: Vec<Name> = (0..NAMES).map(|n| Name::new(format!("n{n}")).unwrap()).collect();
    let mut directory = InodeId::ROOT;
    let mut model = [false; NAMES as usize];
    for step in 0..STEPS {
        if step == STEPS / 2 {
            let leader = group.admin().leader();
            group.kill(leader);
        }
        group.runtime.block_on(async {
            if step % 20 == 0 {
                let (author, name) = (&clients[draw(step, 5, 2) as usize], Name::new(format!("d{step}")).unwrap());
                let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
                let made = author.make(&Caller::ROOT, InodeId::ROOT, &name, NewNode::Directory, 0o755, options).await;
                directory = made.unwrap().attr.inode;
                model = [false; NAMES as usize];
            }
            let (author, which) = (&clients[draw(step, 1, 2) as usize], draw(step, 2, NAMES) as usize);
            match model[which] {
                true => author.rmdir(&Caller::ROOT, directory, &names[which]).await.unwrap(),
                false => {
                    let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
                    let name = &names[which];
                    let made = author.make(&Caller::ROOT, directory, name, NewNode::Directory, 0o755, options).await;
                    assert!(made.unwrap().created);
                }
            }
            model[which] = !model[which];
            for (reader, dfs) in clients.iter().enumerate() {
                for (name, there) in names.iter().zip(model) {
                    let found = dfs.lookup(&Caller::ROOT, directory, name).await;
                    assert_eq!(found.is_ok(), there, "step {step}, client {reader}, {name}: {found:?}");
                }
            }
        });
    }
    group.runtime.block_on(async {
        for dfs in clients {
            dfs.shutdown().await.unwrap();
        }
    });
}

#[test]
fn who_is_refused_because_of_a_change_hears_so_when_nobody_believes_what_was_before() {
    let group = Group::formed(3, |_| {});
    let mut names = (0..).map(|number| format!("lock{number}"));
    // Try again if the leader changes meanwhile.
    until("a refusal while somebody watches", || refused_while_another_believes(&group, &names.next()?));
}

#[test]
fn a_single_namenode_grants_a_cache_lease_and_honours_it_after_a_restart() {
    let mut group = Group::formed(1, |_| {});
    let expires = {
        let reader = group.client(Role::Client, 601);
        let session = reader.open_session().session;
        let (cache_stream, _answers, _invalidations) = reader.open_cache_stream(session).unwrap();
        let query = Query::Lookup { parent: InodeId::ROOT, name: Name::new("new").unwrap() };
        let asked = Moment::now();
        match reader.ask_leader(&MetaRequest::Query {
            session,
            caller: Caller::ROOT,
            query,
            cache_stream: Some(cache_stream),
        }) {
            Ok(MetaReply::CacheableAnswer { valid_ms: valid_ms @ 1.., .. }) => {
                asked + Duration::from_millis(valid_ms.into())
            }
            other => panic!("no cache lease: {other:?}"),
        }
    };
    // The restarted namenode does not know what the reader caches.
    group.kill(0);
    group.restart(0);
    let writer = group.client(Role::Client, 602);
    writer.mutate(RequestId { session: writer.open_session().session, number: 1 }, mkdir("new")).unwrap();
    assert!(Moment::now() >= expires, "a change was acknowledged while a cache could still hide it");
}

/// One session caches the absence of a name, and does not acknowledge the invalidation. Another session creates the
/// name, and a third tries to. `None` if the first session got no invalidation.
fn refused_while_another_believes(group: &Group, name: &str) -> Option<()> {
    let [believer, maker, late] = [601, 602, 603].map(|id| group.client(Role::Client, id));
    let [believing, making, trying] = [&believer, &maker, &late].map(|client| client.open_session().session);
    let (cache_stream, _answers, mut invalidations) = believer.open_cache_stream(believing).ok()?;
    let query = Query::Lookup { parent: InodeId::ROOT, name: Name::new(name).unwrap() };
    let request =
        MetaRequest::Query { session: believing, caller: Caller::ROOT, query, cache_stream: Some(cache_stream) };
    let asked = Moment::now();
    let Ok(MetaReply::CacheableAnswer { answer: Err(_), valid_ms: valid_ms @ 1.. }) = believer.ask_leader(&request)
    else {
        return None;
    };
    std::thread::scope(|scope| {
        let made = scope.spawn(|| maker.mutate(RequestId { session: making, number: 1 }, mkdir(name)));
        let post_op = async { tokio::time::timeout(DEADLINE, invalidations.recv::<Invalidation>()).await };
        let post_op = group.runtime.block_on(post_op).unwrap();
        let refused = late.mutate(RequestId { session: trying, number: 1 }, mkdir(name));
        let refused_at = Moment::now();
        made.join().unwrap().unwrap();
        post_op.ok()?;
        assert_eq!(kind(refused), Some(ErrorKind::Exists));
        assert!(refused_at >= asked + Duration::from_millis(valid_ms.into()));
        Some(())
    })
}
