//! What clients, the console and the leader do after the revocation of a node.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::Duration;

use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::keys::{KeyReply, KeyRequest};
use dfs_proto::msg::meta::{Answer, LocateLen, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::rotation::Generations;
use dfs_proto::{Caller, ErrorKind, InodeId, Name, NodeId};

use super::wire::Peer;
use super::{Key, Mount, until};
use crate::bed::Bed;
use crate::console::Site;

const MIB: u64 = 1 << 20;

#[test]
fn clients_stop_reading_from_a_revoked_datanode_and_the_console_advises_removing_it() {
    let bed = Bed::start_with_default_mounts(1, 1, 0, &[]);
    let (admin, sample) = (Key(bed.cluster.config()), bed.dir.path().join("sample"));
    fs::write(&sample, vec![7; 8 * MIB as usize]).unwrap();
    admin.run(&["policy", "set", "--replication", "1", "/"]);
    admin.run(&["put", sample.to_str().unwrap(), "/sample"]);
    let mount = Mount(bed.dir.path().join("mount"));
    fs::create_dir(&mount.0).unwrap();
    admin.run(&["mount", mount.0.to_str().unwrap(), "-o", "deadline=5"]);
    let file = File::options().read(true).custom_flags(libc::O_DIRECT).open(mount.0.join("sample")).unwrap();
    // Backwards, so that nothing is read ahead.
    let mut offsets = (0..8 * MIB / 4096).rev().step_by(4).map(|page| page * 4096);
    let mut read = || file.read_exact_at(&mut [0; 4096], offsets.next().unwrap());
    until("the mount reads", || read().is_ok());

    admin.run(&["cluster", "revoke", "dn1", "--force"]);
    until("the mount refuses the datanode", || read().is_err());
    let (config, runtime) = (ClusterConfig::load(&admin.0).unwrap(), tokio::runtime::Runtime::new().unwrap());
    until("a new client refuses the datanode", || {
        let options = Options { op_deadline: Duration::from_secs(2), ..Options::default() };
        let read = async { Dfs::connect(&config, options).await?.read_file(&Caller::ROOT, "/sample").await };
        runtime.block_on(read).is_err_and(|error| error.to_string().contains("key is revoked"))
    });

    let site = Site::of(&bed.cluster, "nn1");
    until("the console advises removing the datanode", || {
        site.api("overview")["reasons"].to_string().contains("dn1 cannot rejoin, because its key is revoked")
    });
}

fn revoked_nodes(peer: &Peer) -> Option<Vec<NodeId>> {
    let request = KeyRequest::CheckIn { expires: None, revoked_digest: 0, generations: Generations::FIRST };
    let reply = peer.meta(&MetaRequest::Admin(AdminRequest::Keys(request)));
    let Ok(MetaReply::Admin(reply)) = reply else { panic!("{reply:?}") };
    let AdminReply::Keys(KeyReply::Updates(updates)) = *reply else { panic!("no updates") };
    updates.revoked.map(|(nodes, _)| nodes)
}

#[test]
fn revoking_a_namenode_ends_the_grants_of_restricted_keys_and_programs_keep_their_open_files() {
    let bed = Bed::start_with_default_mounts(3, 3, 1, &[]);
    let admin = Key(bed.cluster.config());
    admin.run(&["mkdir", "/team"]);
    admin.run(&["touch", "/team/sample", "/team/log", "/team/other"]);
    admin.run(&["namenode", "remove", "nn2"]);
    let tenant = Key::new(&bed, "tenant", &["--subtree", "/team"]);
    let mount = tenant.mount(bed.dir.path().join("tenant"));
    let paths = [mount.0.join("log"), bed.mount().join("team/other")];
    let files = paths.map(|path| File::options().write(true).open(path).unwrap());
    let write = |text: &str| {
        for mut file in &files {
            file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).unwrap();
        }
    };
    write("before ");
    Key::new(&bed, "client", &[]);
    admin.run(&["cluster", "revoke", "client"]);

    let peer = Peer::new(&Key::new(&bed, "reader", &["--read-only"]).0);
    let opened = peer.meta(&MetaRequest::OpenSession { description: "test".into() });
    let Ok(MetaReply::Session(opened)) = opened else { panic!("{opened:?}") };
    let query = |query| {
        peer.meta(&MetaRequest::Query { session: opened.session, caller: Caller::ROOT, query, cache_stream: None })
    };
    let inode = ["team", "sample"].into_iter().fold(InodeId::ROOT, |parent, name| {
        let found = query(Query::Lookup { parent, name: Name::new(name).unwrap() });
        let Ok(MetaReply::Answer(Answer::Attr(attr))) = found else { panic!("{found:?}") };
        attr.inode
    });
    let file = query(Query::Open { inode, read: true, write: false });
    let Ok(MetaReply::Answer(Answer::Opened(file))) = file else { panic!("{file:?}") };

    admin.run(&["cluster", "revoke", "nn2"]);
    let refusal = query(Query::Locate { inode, grant: file.grant.clone(), offset: 0, len: LocateLen::Bytes(1) }).err();
    // This session is not renewed, so it may expire on a busy machine.
    let kind = refusal.map(|error| error.kind);
    assert!(matches!(kind, Some(ErrorKind::CapabilityExpired | ErrorKind::SessionExpired)), "{kind:?}");
    assert_eq!(revoked_nodes(&peer), Some(vec![NodeId(2)]));
    write("after");
    assert_eq!(admin.run(&["cat", "/team/log", "/team/other"]), "before after".repeat(2));
}
