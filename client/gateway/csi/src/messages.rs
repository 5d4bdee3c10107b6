//! The protobuf messages of `csi.v1`, with only the fields that the driver uses. Secrets are not among them, so a request
//! can be logged. Enumerations are plain numbers, and calls whose messages have the same fields share one type.

use std::collections::BTreeMap;

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct Empty {}

#[derive(Clone, PartialEq, Message)]
pub struct PluginInfo {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub vendor_version: String,
}

/// A message whose only field is an enumeration.
#[derive(Clone, PartialEq, Message)]
pub struct Enumerated {
    #[prost(int32, tag = 1)]
    pub value: i32,
}

/// Of the plugin, the controller or the node. Only the plugin has `expansion`.
#[derive(Clone, PartialEq, Message)]
pub struct Capability {
    #[prost(message, optional, tag = 1)]
    pub service: Option<Enumerated>,
    #[prost(message, optional, tag = 2)]
    pub expansion: Option<Enumerated>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Capabilities {
    #[prost(message, repeated, tag = 1)]
    pub capabilities: Vec<Capability>,
}

/// Zero means no bound.
#[derive(Clone, PartialEq, Message)]
pub struct CapacityRange {
    #[prost(int64, tag = 1)]
    pub required_bytes: i64,
    #[prost(int64, tag = 2)]
    pub limit_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct MountVolume {
    #[prost(string, tag = 1)]
    pub fs_type: String,
    #[prost(string, repeated, tag = 2)]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = 3)]
    pub volume_mount_group: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct VolumeCapability {
    #[prost(message, optional, tag = 2)]
    pub mount: Option<MountVolume>,
    #[prost(message, optional, tag = 3)]
    pub access_mode: Option<Enumerated>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreateVolume {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, optional, tag = 2)]
    pub capacity_range: Option<CapacityRange>,
    #[prost(message, repeated, tag = 3)]
    pub volume_capabilities: Vec<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = 4)]
    pub parameters: BTreeMap<String, String>,
    #[prost(message, optional, tag = 6)]
    pub volume_content_source: Option<ContentSource>,
    #[prost(btree_map = "string, string", tag = 8)]
    pub mutable_parameters: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Volume {
    #[prost(int64, tag = 1)]
    pub capacity_bytes: i64,
    #[prost(string, tag = 2)]
    pub volume_id: String,
    #[prost(message, optional, tag = 4)]
    pub content_source: Option<ContentSource>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Created {
    #[prost(message, optional, tag = 1)]
    pub volume: Option<Volume>,
}

/// A message whose only field is the ID of a volume or a snapshot.
#[derive(Clone, PartialEq, Message)]
pub struct Id {
    #[prost(string, tag = 1)]
    pub id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContentSource {
    #[prost(message, optional, tag = 1)]
    pub snapshot: Option<Id>,
    #[prost(message, optional, tag = 2)]
    pub volume: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreateSnapshot {
    #[prost(string, tag = 1)]
    pub source_volume_id: String,
    #[prost(string, tag = 2)]
    pub name: String,
    #[prost(btree_map = "string, string", tag = 4)]
    pub parameters: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Timestamp {
    #[prost(int64, tag = 1)]
    pub seconds: i64,
    #[prost(uint32, tag = 2)]
    pub nanos: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Snapshot {
    #[prost(int64, tag = 1)]
    pub size_bytes: i64,
    #[prost(string, tag = 2)]
    pub snapshot_id: String,
    #[prost(string, tag = 3)]
    pub source_volume_id: String,
    #[prost(message, optional, tag = 4)]
    pub creation_time: Option<Timestamp>,
    #[prost(bool, tag = 5)]
    pub ready_to_use: bool,
}

/// Also the reply to `CreateSnapshot`.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotEntry {
    #[prost(message, optional, tag = 1)]
    pub snapshot: Option<Snapshot>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListSnapshots {
    #[prost(int32, tag = 1)]
    pub max_entries: i32,
    #[prost(string, tag = 2)]
    pub starting_token: String,
    #[prost(string, tag = 3)]
    pub source_volume_id: String,
    #[prost(string, tag = 4)]
    pub snapshot_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Snapshots {
    #[prost(message, repeated, tag = 1)]
    pub entries: Vec<SnapshotEntry>,
    #[prost(string, tag = 2)]
    pub next_token: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ValidateVolume {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(message, repeated, tag = 3)]
    pub volume_capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Confirmed {
    #[prost(message, repeated, tag = 2)]
    pub volume_capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Validated {
    #[prost(message, optional, tag = 1)]
    pub confirmed: Option<Confirmed>,
    #[prost(string, tag = 2)]
    pub message: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ExpandVolume {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(message, optional, tag = 2)]
    pub capacity_range: Option<CapacityRange>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Expanded {
    #[prost(int64, tag = 1)]
    pub capacity_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct StageVolume {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 3)]
    pub staging_target_path: String,
    #[prost(message, optional, tag = 4)]
    pub volume_capability: Option<VolumeCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PublishVolume {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 3)]
    pub staging_target_path: String,
    #[prost(string, tag = 4)]
    pub target_path: String,
    #[prost(message, optional, tag = 5)]
    pub volume_capability: Option<VolumeCapability>,
    #[prost(bool, tag = 6)]
    pub readonly: bool,
}

/// The request of `NodeUnstageVolume`, `NodeUnpublishVolume` and `NodeGetVolumeStats`.
#[derive(Clone, PartialEq, Message)]
pub struct VolumeAtPath {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 2)]
    pub path: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Usage {
    #[prost(int64, tag = 1)]
    pub available: i64,
    #[prost(int64, tag = 2)]
    pub total: i64,
    #[prost(int64, tag = 3)]
    pub used: i64,
    #[prost(int32, tag = 4)]
    pub unit: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct VolumeStats {
    #[prost(message, repeated, tag = 1)]
    pub usage: Vec<Usage>,
}

#[derive(Clone, PartialEq, Message)]
pub struct NodeInfo {
    #[prost(string, tag = 1)]
    pub node_id: String,
}

impl Capabilities {
    pub fn of(services: &[i32]) -> Capabilities {
        let capability = |&value| Capability { service: Some(Enumerated { value }), expansion: None };
        Capabilities { capabilities: services.iter().map(capability).collect() }
    }
}

/// A count as CSI sends it.
pub fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
