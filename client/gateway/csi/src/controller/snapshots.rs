//! Creates, lists and deletes the snapshots of volumes.

use std::sync::Arc;

use dfs_client::Caller;
use dfs_client::history::Snapshot;
use tonic::Status;

use super::Controller;
use crate::messages::{self as m, CreateSnapshot, Empty, Id, ListSnapshots, SnapshotEntry, Snapshots, signed};
use crate::notes;
use crate::parameters::RESERVED;
use crate::status::{Result, missing, of_cluster, unless_missing};
use crate::volume::{HOME, VolumeId, id_of, name};

/// In the cluster, a snapshot's name is this prefix followed by its ID.
pub const PREFIX: &str = "csi-";

/// Precedes the name of a snapshot until the controller knows that every mount has flushed for it.
const UNCHECKED: &str = "unchecked-";

/// Each attempt waits ten seconds for a late mount, so the lease of a dead one ends before the last.
const ATTEMPTS: usize = 3;

impl Controller {
    pub async fn create_snapshot(self: Arc<Self>, request: CreateSnapshot) -> Result<SnapshotEntry> {
        let label = format!("{PREFIX}{}", id_of(&request.name)?);
        let volume = VolumeId::parse(&request.source_volume_id)?;
        if let Some(key) = request.parameters.keys().find(|key| !key.starts_with(RESERVED)) {
            return Err(Status::invalid_argument(format!("unknown parameter {key:?}; snapshots have no parameters")));
        }
        let _lock = self.locks.lock(&format!("snapshot {label}")).await?;
        self.describe(&self.ensure_snapshot(&volume, &label).await?).await
    }

    pub async fn delete_snapshot(self: Arc<Self>, Id { id }: Id) -> Result<Empty> {
        if id.is_empty() {
            return Err(missing("snapshot ID"));
        }
        let label = format!("{PREFIX}{id}");
        let _lock = self.locks.lock(&format!("snapshot {label}")).await?;
        self.remove_snapshot(&label).await.map(|()| Empty {})
    }

    /// A token is the number of the next snapshot, so it stays valid when snapshots come and go.
    pub(super) async fn list_snapshots(self: Arc<Self>, request: ListSnapshots) -> Result<Snapshots> {
        let limit =
            usize::try_from(request.max_entries).map_err(|_| Status::invalid_argument("max_entries is negative"))?;
        let first: u64 = match request.starting_token.as_str() {
            "" => 0,
            token => token.parse().map_err(|_| Status::aborted("the starting token is not from this driver"))?,
        };
        let matches =
            |wanted: &str, found: Option<&str>| found.is_some_and(|found| wanted.is_empty() || wanted == found);
        // Each metadata group numbers its own snapshots.
        let position = |it: &Snapshot| self.group_parameter(it.directory).counter_base() + it.id.0;
        let mut all = self.dfs.list_snapshots(&Caller::ROOT, None).await.map_err(of_cluster)?;
        all.retain(|it| {
            position(it) >= first
                && matches(&request.snapshot_id, snapshot_id(it))
                && matches(&request.source_volume_id, volume_id(it))
        });
        all.sort_by_key(position);
        let mut page = Snapshots::default();
        for snapshot in all {
            if limit > 0 && page.entries.len() == limit {
                page.next_token = position(&snapshot).to_string();
                break;
            }
            page.entries.extend(unless_missing(self.describe(&snapshot).await)?);
        }
        Ok(page)
    }

    /// Takes the snapshot unless it exists.
    pub(super) async fn ensure_snapshot(&self, volume: &VolumeId, label: &str) -> Result<Snapshot> {
        // The snapshot belongs to the volume's group, so no other group has to respond.
        let (earlier, _) = self.labelled(label).await?;
        match earlier.iter().find(|it| it.name.as_bytes() == label.as_bytes()).cloned() {
            Some(found) if volume_id(&found) == Some(volume.as_str()) => return Ok(found),
            Some(_) => return Err(Status::already_exists("another volume has a snapshot of this name")),
            None => {}
        }
        let (outer, quota, _) = self.existing(volume).await?;
        notes::write(&self.dfs, outer, notes::SIZE, quota.bytes.unwrap_or(0).to_string()).await?;
        let unchecked = format!("{UNCHECKED}{label}");
        // An interrupted call may have left one.
        self.remove_all(label, &earlier).await?;
        for _ in 0..ATTEMPTS {
            let taken =
                self.dfs.snapshot_directory(&Caller::ROOT, outer, &name(&unchecked)?).await.map_err(of_cluster)?;
            if taken.late == 0 {
                self.dfs.rename_snapshot(&Caller::ROOT, &taken, &name(label)?).await.map_err(of_cluster)?;
                let unsettled_mounts = self.dfs.admin().unsettled_mounts().await.ok();
                tracing::info!(volume = volume.as_str(), snapshot = label, unsettled_mounts, "took a snapshot");
                return self.find_snapshot(label).await?.ok_or_else(|| Status::aborted("the snapshot was removed"));
            }
            tracing::warn!(
                volume = volume.as_str(),
                snapshot = label,
                timed_out_clients = taken.late,
                "discarding a snapshot"
            );
            self.dfs.delete_snapshot(&Caller::ROOT, &taken).await.map_err(of_cluster)?;
        }
        Err(Status::unavailable("some mounts did not flush in time for a complete snapshot; see `dfs clients`"))
    }

    pub(super) async fn remove_snapshot(&self, label: &str) -> Result {
        let (found, silence) = self.labelled(label).await?;
        if found.is_empty() { silence } else { self.remove_all(label, &found).await }
    }

    /// Returns the checked and unchecked snapshots with this label, and the error of any unresponsive group that may
    /// have one.
    async fn labelled(&self, label: &str) -> Result<(Vec<Snapshot>, Result)> {
        let (mut all, silence) = Box::pin(self.dfs.available_snapshots()).await.map_err(of_cluster)?;
        all.retain(|snapshot| {
            let name = snapshot.name.as_bytes();
            volume_id(snapshot).is_some() && name.strip_prefix(UNCHECKED.as_bytes()).unwrap_or(name) == label.as_bytes()
        });
        Ok((all, silence.map_err(of_cluster)))
    }

    async fn remove_all(&self, label: &str, snapshots: &[Snapshot]) -> Result {
        for snapshot in snapshots {
            self.dfs.delete_snapshot(&Caller::ROOT, snapshot).await.map_err(of_cluster)?;
            Box::pin(self.release_junction(&snapshot.path, snapshot.directory)).await?;
            tracing::info!(snapshot = label, "deleted a snapshot");
        }
        Ok(())
    }

    pub(super) async fn find_snapshot(&self, label: &str) -> Result<Option<Snapshot>> {
        let (all, silence) = self.labelled(label).await?;
        let found = all.into_iter().find(|snapshot| snapshot.name.as_bytes() == label.as_bytes());
        if found.is_some() { Ok(found) } else { silence.map(|()| None) }
    }

    /// The size that the snapshot's volume had, if it had a limit.
    pub(super) async fn size_in(&self, snapshot: &Snapshot) -> Result<Option<u64>> {
        let text = notes::read(&self.dfs, snapshot.root(), notes::SIZE).await?;
        Ok(text.and_then(|text| text.parse().ok()).filter(|bytes| *bytes > 0))
    }

    async fn describe(&self, snapshot: &Snapshot) -> Result<SnapshotEntry> {
        let described = m::Snapshot {
            size_bytes: self.size_in(snapshot).await?.map_or(0, signed),
            snapshot_id: snapshot_id(snapshot).unwrap_or_default().to_owned(),
            source_volume_id: volume_id(snapshot).unwrap_or_default().to_owned(),
            creation_time: Some(m::Timestamp { seconds: snapshot.taken.secs, nanos: snapshot.taken.nanos }),
            ready_to_use: true,
        };
        Ok(SnapshotEntry { snapshot: Some(described) })
    }
}

fn snapshot_id(snapshot: &Snapshot) -> Option<&str> {
    str::from_utf8(snapshot.name.as_bytes()).ok()?.strip_prefix(PREFIX)
}

fn volume_id(snapshot: &Snapshot) -> Option<&str> {
    str::from_utf8(&snapshot.path).ok()?.strip_prefix(HOME)?.strip_prefix('/').filter(|id| !id.contains('/'))
}
