//! The datanode's protections also hold under a leader of the previous release.

use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::data::Manage;
use dfs_proto::msg::keys::RESTRICTED_IDS;
use dfs_proto::{Access, Capability, NodeId, Role, Timestamp};

use super::rig::{NOT_VERIFIED, Rig, frames};
use super::{CHUNK, FIRST};
use crate::confirmation::save_confirmed_keys;

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_verifies_the_capabilities_of_restricted_keys() {
    let rig = Rig::start_under_previous_release().await;
    rig.write_chunk(CHUNK, &[1], &frames(CHUNK, &[100])).await;
    // Any datanode could make this signature.
    let (holder, expires) = (NodeId(RESTRICTED_IDS.start), Timestamp { secs: i64::MAX, nanos: 0 });
    let capability = Capability::sign(&rig.key(), CHUNK, Access::Read, holder, expires);
    let refusal = rig.read_with(1, CHUNK, FIRST, 0, 100, capability).await.unwrap_err();
    assert!(refusal.to_string().contains(NOT_VERIFIED), "{refusal}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_keys_are_reported_and_stay_disabled() {
    let mut rig = Rig::start_under_previous_release().await;
    rig.manage(Role::Admin, 1, Manage::EmptyTrash).await.unwrap();
    rig.stop_node(1).await;
    let keys = ConfirmedKeys::only([]);
    save_confirmed_keys(&rig.data_dir(1), &keys).await.unwrap();
    rig.set_confirmed(keys.clone());
    rig.start_node(1).await;
    assert_eq!(rig.known_confirmations(), Some(keys));
    let refusal = rig.manage(Role::Admin, 1, Manage::EmptyTrash).await.unwrap_err();
    assert!(refusal.to_string().contains("has disabled this key"), "{refusal}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn path_checks_are_reported() {
    let rig = Rig::start_under_previous_release().await;
    assert!(rig.has_path_report());
    rig.stop().await;
}
