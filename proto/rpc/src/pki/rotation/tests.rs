use std::sync::Arc;

use dfs_proto::{NodeId, Plane, Role, WireError};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::Network;
use crate::{Connection, Endpoint, Handler, Pool, RecvStream, SendStream, Target, Tls, TlsFiles, call, serve};

fn found() -> (TempDir, Rotation) {
    let dir = TempDir::new().unwrap();
    let rotation = Rotation { dir: dir.path().to_owned(), cluster: ClusterId([1; 16]) };
    Authority::create(rotation.cluster).unwrap().with_lifetime(None).save(dir.path()).unwrap();
    (dir, rotation)
}

fn holder(rotation: &Rotation, id: u64) -> (Tls, TlsFiles) {
    let authority = Authority::load(&rotation.dir).unwrap();
    authority.issue(Role::Namenode, NodeId(id)).unwrap().save(&rotation.dir, &id.to_string()).unwrap();
    let [ca, cert, key] = ["ca", "pem", "key"].map(|ending| rotation.dir.join(format!("{id}.{ending}")));
    fs::write(&ca, authority.cert_pem()).unwrap();
    let files = TlsFiles { ca, cert, key };
    (Tls::load(&files).unwrap(), files)
}

fn begin(rotation: &Rotation) -> RootBundle {
    let bundle = rotation.begin().unwrap();
    assert_eq!(rotation.begin().unwrap().pem, bundle.pem);
    rotation.save(&bundle.pem).unwrap();
    bundle
}

fn reissued(rotation: &Rotation, tls: &Tls) -> Option<String> {
    rotation.switch().unwrap().reissue(&read_text(&tls.own.path).unwrap()).unwrap()
}

#[tokio::test]
async fn a_holder_accepts_only_the_next_step_of_its_own_authority() {
    let [(_dir, rotation), (_other_dir, other)] = [found(), found()];
    let (tls, files) = holder(&rotation, 1);
    let (old_root, old_certificate) = (rotation.finish().unwrap(), read_text(&files.cert).unwrap());
    // As from a copy of the directory.
    let rival = rotation.begin().unwrap();
    fs::remove_file(rotation.dir.join(NEXT_CERT)).unwrap();
    let both = begin(&rotation);
    assert!(rotation.finish().is_err(), "the old authority still signs");
    let (certificate, last) = (reissued(&rotation, &tls), rotation.finish().unwrap());
    let forged = RootBundle { pem: rival.pem.clone(), ..both.clone() };
    for bundle in [&forged, &begin(&other), &last, &RootBundle { pem: "text".into(), signature: Vec::new() }] {
        assert!(tls.check_bundle(bundle).is_err());
    }
    let [late, idle] = [(); 2].map(|()| Tls::load(&files).unwrap());
    tls.apply_updates(Some(both.clone()), certificate).await;
    assert!(tls.check_bundle(&rival).is_err());
    tls.apply_updates(Some(old_root), Some(old_certificate.clone())).await;
    assert_eq!(tls.generations(), Generations { roots: (1, 2), issuer: 2 });
    tls.apply_updates(Some(last), None).await;

    // Other processes share the files, and one of them gets an outdated reply.
    late.apply_updates(Some(both), Some(old_certificate)).await;
    idle.reload().await;
    for tls in [tls, late, idle, Tls::load(&files).unwrap()] {
        assert_eq!((tls.generations(), tls.stored_expiry()), (Generations::only(2), None));
    }
}

#[tokio::test]
async fn roots_that_cannot_be_saved_are_used_but_not_reported() {
    let (_dir, rotation) = found();
    let (tls, files) = holder(&rotation, 1);
    fs::remove_file(files.ca).unwrap();
    tls.apply_updates(Some(begin(&rotation)), None).await;
    assert_eq!((tls.trust.roots().span, tls.generations()), ((1, 2), Generations::FIRST));
}

struct Echo;

impl Handler for Echo {
    async fn handle(&self, _: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let reply: Result<u8, WireError> = recv.recv().await.map_err(|error| error.to_wire());
        let _ = send.send(&reply).await;
    }
}

#[tokio::test]
async fn retiring_an_authority_ends_its_connections_and_no_request_of_a_current_holder() {
    let (_dir, rotation) = found();
    let [server, current, lagging] = [1, 2, 3].map(|id| holder(&rotation, id).0);
    let start = |tls: &Tls| {
        let endpoint = Endpoint::server(&Network::Udp, tls, ([127, 0, 0, 1], 0).into(), &[Plane::Meta]).unwrap();
        tokio::spawn(serve(endpoint.clone(), Arc::new(Echo), CancellationToken::new(), Duration::ZERO));
        let (node, addr) = (tls.identity().id, endpoint.local_addr().unwrap());
        (Pool::new(endpoint), Target { plane: Plane::Meta, role: Role::Namenode, node, addr })
    };
    let [(_, to_server), (from_current, _), (from_lagging, to_lagging)] = [&server, &current, &lagging].map(start);
    let answers =
        async |connection: &Connection| matches!(call(connection, &7u8, Duration::from_secs(30)).await, Ok(7u8));
    let reaches = async |pool: &Pool| match pool.get(&to_server).await {
        Ok(connection) => answers(&connection).await,
        Err(_) => false,
    };
    let both = begin(&rotation);
    for tls in [&server, &current, &lagging] {
        tls.apply_updates(Some(both.clone()), None).await;
    }
    for tls in [&server, &current] {
        assert!(reaches(&from_current).await && reaches(&from_lagging).await);
        tls.apply_updates(None, reissued(&rotation, tls)).await;
    }
    let established = from_current.get(&to_lagging).await.unwrap();
    assert!(answers(&established).await);
    for tls in [&server, &current] {
        tls.apply_updates(Some(rotation.finish().unwrap()), None).await;
        assert!(reaches(&from_current).await);
        // First on the established connection, and then on a new one.
        assert!(!reaches(&from_lagging).await);
    }
    assert!(!answers(&established).await && from_current.get(&to_lagging).await.is_err());
}
