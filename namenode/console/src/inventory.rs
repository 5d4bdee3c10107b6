//! The JSON of the certificates, quotas, snapshots and backups. Names, paths and locations need a login.

use dfs_proto::msg::backup::{BACKUPS_MAX, BackupInfo};
use dfs_proto::msg::history::{Overview, Schedule, Snapshot};
use dfs_proto::msg::keys::{EXPIRY_WARNING_S, expires_soon};
use dfs_proto::msg::policy::Governed;
use dfs_proto::{NodeId, Role, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::source::Observation;

const CERTIFICATES_SHOWN: usize = 500;

/// A certificate that has an end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificate {
    pub id: NodeId,
    pub role: Role,
    /// The name of a recorded key.
    pub name: Option<String>,
    pub expires: Timestamp,
    /// The administrator chose its end, so it causes no warning.
    pub temporary: bool,
    /// A renewed certificate exists, but the holder still reports this one.
    pub outdated: bool,
}

pub struct Quotas {
    /// The number of directories with a quota.
    pub total: u64,
    /// The fullest of them first, with their paths.
    pub fullest: Vec<(Vec<u8>, Governed)>,
}

pub fn certificates(seen: &Observation, mut all: Vec<Certificate>, logged_in: bool) -> Value {
    let now_s = (seen.at_ms / 1000) as i64;
    all.retain(|one| !one.temporary || one.expires.secs > now_s);
    // However many temporary keys there are, they do not displace a certificate that needs attention.
    all.sort_by_key(|one| (one.temporary, one.expires, one.id));
    let state = |one: &Certificate| match () {
        () if one.temporary => "temporary",
        () if one.expires.secs <= now_s => "expired",
        () if expires_soon(one.expires, now_s) => "expiring",
        () => "valid",
    };
    let row = |one: &Certificate| {
        let name = match one.role {
            Role::Namenode | Role::Datanode => Some(seen.name(one.id)),
            Role::Client | Role::Admin => one.name.clone().filter(|_| logged_in),
        };
        json!({
            "id": one.id.to_string(), "role": one.role.as_str(), "name": name, "state": state(one),
            "expires_ms": one.expires.as_millis(), "outdated": one.outdated,
        })
    };
    json!({
        "now_ms": seen.at_ms,
        "warning_ms": EXPIRY_WARNING_S * 1000,
        "total": all.len(),
        "due": all.iter().filter(|one| matches!(state(one), "expired" | "expiring")).count(),
        "certificates": all.iter().take(CERTIFICATES_SHOWN).map(row).collect::<Vec<_>>(),
    })
}

pub fn quotas(Quotas { total, fullest }: &Quotas, logged_in: bool) -> Value {
    let row = |(path, Governed { directory, quota, usage, counting, .. }): &(Vec<u8>, Governed)| {
        json!({
            "inode": directory.to_string(), "path": logged_in.then(|| String::from_utf8_lossy(path)),
            "bytes": {"used": usage.bytes, "limit": quota.bytes}, "files": {"used": usage.files, "limit": quota.files},
            "counting": counting,
        })
    };
    json!({"total": total, "quotas": fullest.iter().map(row).collect::<Vec<_>>()})
}

pub fn snapshots(seen: &Observation, overview: &Overview, logged_in: bool) -> Value {
    let text = |bytes: &[u8]| logged_in.then(|| String::from_utf8_lossy(bytes).into_owned());
    let snapshot = |Snapshot { directory, path, name, taken, scheduled, late, directory_removed, .. }: &Snapshot| {
        json!({
            "inode": directory.to_string(), "path": text(path), "name": text(name.as_bytes()),
            "taken_ms": taken.as_millis(), "scheduled": scheduled, "late": late,
            "directory_removed": directory_removed,
        })
    };
    let schedule = |Schedule { directory, path, retention, last }: &Schedule| {
        json!({
            "inode": directory.to_string(), "path": text(path), "keeps": retention,
            "last_ms": last.map(Timestamp::as_millis),
        })
    };
    json!({
        "now_ms": seen.at_ms, "total": overview.total, "kept_bytes": overview.kept_bytes,
        "snapshots": overview.newest.iter().map(snapshot).collect::<Vec<_>>(),
        "schedules": overview.schedules.iter().map(schedule).collect::<Vec<_>>(),
    })
}

/// `list` has the oldest backup first.
pub fn backups(seen: &Observation, list: &[BackupInfo], logged_in: bool) -> Value {
    let row = |BackupInfo { name, location, taken, complete }: &BackupInfo| {
        json!({
            "name": logged_in.then_some(name), "location": logged_in.then_some(location),
            "taken_ms": taken.as_millis(), "complete": complete,
        })
    };
    json!({"now_ms": seen.at_ms, "limit": BACKUPS_MAX, "backups": list.iter().rev().map(row).collect::<Vec<_>>()})
}
