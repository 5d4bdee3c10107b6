//! The certificates, quotas and backups of the cluster, for the metrics and the console.

use std::collections::BTreeMap;

use dfs_console::Certificate;
use dfs_meta::inspect::query::fullest;
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_metrics::Sample;
use dfs_proto::msg::backup::BackupInfo;
use dfs_proto::msg::keys::{Expiring, KeyInfo};
use dfs_proto::{NodeId, Role};
use tokio::time::Instant;

use crate::namenode::Namenode;

/// Directories whose quotas are exported and shown. Each has up to four series.
pub const QUOTAS_MAX: usize = 100;

/// Key records that one scrape reads.
const KEYS_MAX: usize = 65_536;

/// The certificates with an end that this namenode knows: its own, the recorded keys, and on the leader those that
/// running datanodes and clients report.
pub fn certificates(namenode: &Namenode, view: &dyn View) -> Result<Vec<Certificate>, Fault> {
    let credentials = &namenode.process.credentials;
    let mut reports = if namenode.leading().is_ok() { credentials.reports(Instant::now()) } else { Vec::new() };
    let own = credentials.tls.identity();
    reports.extend(credentials.tls.stored_expiry().map(|expires| Expiring { id: own.id, role: own.role, expires }));
    Ok(merge(rows::key_infos(view, NodeId(0), KEYS_MAX)?, &reports, &rows::revoked(view)?))
}

/// A record has the end of the newest certificate, but the one that the holder reports is in use. `revoked` is sorted.
fn merge(keys: Vec<KeyInfo>, reports: &[Expiring], revoked: &[NodeId]) -> Vec<Certificate> {
    let recorded = |KeyInfo { id, role, name, expires, temporary, .. }| {
        Some((id, Certificate { id, role, name: Some(name), expires: expires?, temporary, outdated: false }))
    };
    let mut all: BTreeMap<_, _> = keys.into_iter().filter_map(recorded).collect();
    for &Expiring { id, role, expires } in reports {
        let unrecorded = Certificate { id, role, name: None, expires, temporary: false, outdated: false };
        let known = all.entry(id).or_insert(unrecorded);
        (known.outdated, known.expires) = (expires < known.expires, expires);
        // An administrator who renews a temporary key wants it to go on working.
        known.temporary &= !known.outdated;
    }
    all.into_values().filter(|one| revoked.binary_search(&one.id).is_err()).collect()
}

/// Oldest first. Unlike `dfs backup list`, this reads no chunks.
pub fn backups(view: &dyn View) -> Result<Vec<BackupInfo>, Fault> {
    let info = |pin: rows::Pin| BackupInfo {
        complete: pin.is_complete(),
        name: pin.name,
        location: pin.location,
        taken: pin.taken,
    };
    Ok(rows::backups(view)?.pins.into_iter().map(info).collect())
}

/// The leader's metrics. Can block on the disk.
pub fn sample(namenode: &Namenode, view: &dyn View, sample: &Sample) -> Result<(), Fault> {
    sample_backups(&backups(view)?, namenode.consensus.now().secs, sample);
    let newest_full = dfs_meta::machine::backup::full::runs(view)?.into_iter().rfind(|run| run.complete);
    let age_s = newest_full.map_or(0, |run| namenode.consensus.now().secs.saturating_sub(run.taken.secs).max(1) as u64);
    sample.level("dfs_cluster_full_backup_age_seconds", "Age of the newest full backup; 0 without one.", age_s);
    let in_safe_mode = rows::safe_mode(view)?.is_some();
    sample.level("dfs_cluster_safe_mode", "1 while the cluster is read-only after a restore.", in_safe_mode.into());

    let certificates = certificates(namenode, view)?;
    for role in [Role::Datanode, Role::Client, Role::Admin] {
        let ends = certificates.iter().filter(|one| one.role == role && !one.temporary).map(|one| one.expires.secs);
        sample.gauge(
            "dfs_cluster_certificate_expiry_timestamp_seconds",
            "When the first certificate of the role expires, in Unix time; 0 if none does.",
            &[("role", role.as_str())],
            ends.min().unwrap_or(0) as f64,
        );
    }
    sample_quotas(view, sample)
}

fn sample_backups(list: &[BackupInfo], now_s: i64, sample: &Sample) {
    let ages_s = || {
        let complete = list.iter().filter(|backup| backup.complete);
        complete.map(|backup| now_s.saturating_sub(backup.taken.secs).max(0) as u64)
    };
    for (name, help, value) in [
        ("dfs_cluster_backups", "Complete metadata backups.", Some(ages_s().count() as u64)),
        ("dfs_cluster_newest_backup_age_seconds", "Age of the newest backup; 0 without one.", ages_s().min()),
        ("dfs_cluster_oldest_backup_age_seconds", "Age of the oldest backup; 0 without one.", ages_s().max()),
    ] {
        sample.level(name, help, value.unwrap_or(0));
    }
}

/// The label is the directory's inode number, because the endpoint needs no login.
fn sample_quotas(view: &dyn View, sample: &Sample) -> Result<(), Fault> {
    let (total, fullest) = fullest::fullest_quotas(view, QUOTAS_MAX)?;
    sample.level("dfs_cluster_quotas", "Directories with a quota.", total);
    for one in fullest {
        let inode = one.directory.to_string();
        for (name, help, value) in [
            ("dfs_quota_used_bytes", "File data below the directory, before replication.", Some(one.usage.bytes)),
            ("dfs_quota_limit_bytes", "The directory's limit on file data.", one.quota.bytes),
            ("dfs_quota_used_files", "Inodes below the directory, itself included.", Some(one.usage.files)),
            ("dfs_quota_limit_files", "The directory's limit on inodes.", one.quota.files),
        ] {
            if let Some(value) = value {
                sample.gauge(name, help, &[("inode", &inode)], value as f64);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::Timestamp;
    use dfs_proto::msg::keys::Scope;

    use super::*;

    #[test]
    fn a_renewal_counts_only_when_a_running_holder_has_installed_it() {
        let (at, role) = (|secs| Timestamp { secs, nanos: 0 }, Role::Client);
        let key = |id, expires| KeyInfo {
            id: NodeId(id),
            name: String::new(),
            role,
            scope: Scope::default(),
            subtree_path: String::new(),
            expires,
            temporary: false,
        };
        let keys = vec![key(1, Some(at(900))), key(2, Some(at(900))), key(3, None), key(4, Some(at(1)))];
        let reports = [1, 5].map(|id| Expiring { id: NodeId(id), role, expires: at(100) });
        let merged = merge(keys, &reports, &[NodeId(4)]);
        let merged: Vec<_> = merged.iter().map(|one| (one.id.0, one.expires.secs, one.outdated)).collect();
        assert_eq!(merged, [(1, 100, true), (2, 900, false), (5, 100, false)]);
    }
}
