//! The gates of a rolling upgrade, on data of the previous release. `cargo xtask upgrade` tests with its real program.

use std::time::Duration;

use dfs_client::{ClusterConfig, Dfs, Options, XattrName};
use dfs_cluster::Cluster;
use dfs_cluster::fixture::Fixture;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::calls;
use dfs_proto::msg::calls::Call;
use dfs_proto::msg::listing::{KeyListing, KeyRange};
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::upgrade::UpgradeRequest;
use dfs_proto::release::Release;
use dfs_proto::settings::Setting;
use dfs_proto::version::{PREVIOUS_STATE_VERSION, STATE_VERSION};
use dfs_proto::{Caller, ErrorKind, Plane, RequestId, Role};
use dfs_rpc::{Endpoint, Network, RpcError, Target, Tls};
use dfs_s3::direct::Bucket;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::bed::{DEADLINE, program};

/// Sends one request to the leader, with the protocol version of the previous release.
fn ask_as_previous<C: Call>(cluster: &Cluster, request: &C) -> Result<C::Reply, RpcError> {
    let (config, leader) = (ClusterConfig::load(&cluster.config()).unwrap(), cluster.leader(DEADLINE).unwrap());
    let node = config.namenodes.iter().find(|node| node.name == leader).unwrap();
    let target = Target { plane: Plane::Meta, role: Role::Namenode, node: node.id, addr: node.addr };
    Runtime::new().unwrap().block_on(async {
        let tls = Tls::load(&config.tls).unwrap().posing_as_previous_release();
        let connection = Endpoint::client(&Network::Udp, &tls)?.connect(&target).await?;
        assert_eq!(connection.release(), Release::Previous);
        dfs_rpc::call_namenode(&connection, request, Duration::from_secs(30)).await
    })
}

/// The keys below `/folder`, as the S3 gateway lists them.
fn keys(cluster: &Cluster) -> Vec<String> {
    let (range, xattr) = (KeyRange::default(), XattrName::new("user.unset").unwrap());
    let listing = KeyListing { range, cursor: vec![], limit: 1000, xattr, listed_mark: vec![], unlisted_mark: vec![] };
    Runtime::new().unwrap().block_on(async {
        let dfs = Dfs::connect(&ClusterConfig::load(&cluster.config()).unwrap(), Options::default()).await.unwrap();
        let start = (dfs.resolve(&Caller::ROOT, "/folder").await.unwrap(), None);
        let page = dfs.list_object_keys(&Caller::ROOT, &start, &listing).await.unwrap();
        dfs.shutdown().await.unwrap();
        page.items.into_iter().map(|(key, _)| key).collect()
    })
}

/// Treats `/folder` as an S3 bucket.
fn enable_versioning(cluster: &Cluster) -> anyhow::Result<()> {
    Runtime::new()?.block_on(async {
        let dfs = Dfs::connect(&ClusterConfig::load(&cluster.config())?, Options::default()).await?;
        let enabled = Bucket::new(dfs.clone(), Vec::new(), "folder", Caller::ROOT).set_versioning(true).await;
        dfs.shutdown().await?;
        Ok(enabled?)
    })
}

/// This needs rules 9.
fn create_key_with_groups(cluster: &Cluster) {
    cluster.run(["cluster", "key", "member", "--user", "1001:1001", "--groups", "2001"]).unwrap();
    let keys = cluster.run(["cluster", "keys"]).unwrap();
    assert!(keys.contains("groups 2001"), "{keys}");
}

fn expect_error(result: anyhow::Result<impl std::fmt::Debug>, text: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

fn open_fixture(state_version: u32, dir: &TempDir) -> Cluster {
    let suffix = format!("-state-{state_version}");
    let fixture = Fixture::all().unwrap().into_iter().find(|fixture| fixture.name().ends_with(&suffix)).unwrap();
    fixture.open(&program(), &dir.path().join("data"), &[dir.path().join("mnt")], &[]).unwrap()
}

#[test]
fn an_older_cluster_gets_the_features_of_the_previous_release_at_its_first_start() {
    // The previous release may be running on the first of these, because it keeps that version until it is finalized.
    for (state_version, is_finalized) in [(PREVIOUS_STATE_VERSION - 1, false), (PREVIOUS_STATE_VERSION - 2, true)] {
        let dir = TempDir::new().unwrap();
        let cluster = open_fixture(state_version, &dir);
        cluster.run(["limit", "set", "--user", "1001", "--ops", "500"]).unwrap();
        create_key_with_groups(&cluster);
        assert_eq!(cluster.status().unwrap()["upgrade"]["finalized"], is_finalized);
        assert_eq!(ask_as_previous(&cluster, &calls::DiskSpace).is_err(), is_finalized);
    }
}

#[test]
fn an_upgrade_is_finalized_only_on_request_and_without_the_previous_release() {
    let dir = TempDir::new().unwrap();
    let cluster = open_fixture(PREVIOUS_STATE_VERSION, &dir);
    let backup_version = || {
        let path = cluster.run(["backup", "create", dir.path().join("backups").to_str().unwrap()]).unwrap();
        u32::from_le_bytes(std::fs::read(path.trim()).unwrap()[12..16].try_into().unwrap())
    };
    assert!(cluster.run(["status"]).unwrap().contains("not finalized"));
    assert_eq!(backup_version(), PREVIOUS_STATE_VERSION);

    expect_error(cluster.run(["group", "add"]), "dfs upgrade finalize");
    // The features of the previous release stay on, also in its own clients, which ask for the status to decide that.
    let status = MetaRequest::Admin(AdminRequest::Upgrade(UpgradeRequest::Status));
    let Ok(MetaReply::Admin(reply)) = ask_as_previous(&cluster, &status) else { panic!("no status") };
    assert!(matches!(&*reply, AdminReply::Upgrade(status) if status.finalized), "{reply:?}");
    ask_as_previous(&cluster, &calls::DiskSpace).unwrap();
    create_key_with_groups(&cluster);
    cluster.run(["limit", "set", "--user", "1001", "--ops", "500"]).unwrap();
    cluster.run(["locks"]).unwrap();
    cluster.run(["cluster", "confirm", "--all"]).unwrap();
    cluster.run(["config", "set", "compress-after", "1h"]).unwrap();
    cluster.run(["retain", "hold", "audit", "/one-byte"]).unwrap();
    cluster.run(["fsck", "--accept-loss"]).unwrap();
    enable_versioning(&cluster).unwrap();
    cluster.run(["config", "set", "repair-copies", "3"]).unwrap();
    cluster.run(["config", "set", "user-snapshots", "off"]).unwrap();
    let turn_off = MetaRequest::Admin(AdminRequest::SetSetting { setting: Setting::S3PrivateBuckets, value: 0 });
    assert_eq!(ask_as_previous(&cluster, &turn_off).unwrap_err().kind(), ErrorKind::InvalidArgument);
    cluster.run(["quota", "set", "/folder", "--bytes", "1G"]).unwrap();
    cluster.run(["mkdir", "-p", "/folder/nested/empty"]).unwrap();
    cluster.run(["snapshot", "create", "early", "--dir", "/folder"]).unwrap();
    cluster.run(["snapshot", "create", "old"]).unwrap();
    cluster.run(["mv", "/folder/nested", "/folder/moved"]).unwrap();
    cluster.run(["snapshot", "create", "moved"]).unwrap();
    cluster.run(["mv", "/folder/moved", "/folder/nested"]).unwrap();
    let old_diff = || cluster.run(["snapshot", "diff", "old", "moved"]).unwrap();
    assert_eq!(old_diff().trim(), "renamed  /folder/nested/ -> /folder/moved/");
    let listed_before = keys(&cluster);
    assert!(listed_before.contains(&"nested/empty/".to_owned()), "{listed_before:?}");
    let finalize = MetaRequest::Admin(AdminRequest::Upgrade(UpgradeRequest::Finalize));
    let refusal = ask_as_previous(&cluster, &finalize).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::NotSupported);
    assert!(refusal.to_string().contains("can finalize the upgrade"), "{refusal}");

    let open = MetaRequest::OpenSession { description: "an old mount".into() };
    let Ok(MetaReply::SessionWithDomains(grant)) = ask_as_previous(&cluster, &open) else { panic!("no session") };
    expect_error(cluster.run(["upgrade", "finalize"]), "(an old mount) runs the previous release");
    let id = RequestId { session: grant.session, number: 1 };
    let close = MetaRequest::Mutate {
        id,
        acked_below: 0,
        caller: Caller::ROOT,
        op: Op::CloseSession,
        cache_stream: None,
        hadoop: None,
    };
    ask_as_previous(&cluster, &close).unwrap();
    assert_eq!(cluster.status().unwrap()["upgrade"]["finalized"], false);

    for _ in 0..2 {
        cluster.run(["upgrade", "finalize", "--timeout", "1m"]).unwrap();
    }
    assert_eq!(cluster.status().unwrap()["upgrade"]["finalized"], true);
    assert_eq!(backup_version(), STATE_VERSION);
    assert_eq!(cluster.run(["config", "get", "compress-after"]).unwrap().trim(), "1h");
    assert_eq!(keys(&cluster), listed_before);
    assert_eq!(cluster.run(["config", "get", "user-snapshots"]).unwrap().trim(), "off");
    let added = ask_as_previous(&cluster, &calls::UnsettledMounts).unwrap_err();
    for refusal in [ask_as_previous(&cluster, &open).unwrap_err(), added] {
        assert!(refusal.to_string().contains("too old for the cluster"), "{refusal}");
    }
    assert_eq!(old_diff().trim(), "renamed  /folder/nested/ -> /folder/moved/");
    cluster.run(["snapshot", "restore", "moved", "/folder"]).unwrap();
    assert_eq!(cluster.run(["snapshot", "diff", "moved", ".", "/folder"]).unwrap().trim(), "");
    cluster.run(["fsck"]).unwrap();
    cluster.run(["namenode", "hash"]).unwrap();
}
