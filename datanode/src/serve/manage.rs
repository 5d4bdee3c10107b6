//! Serves the requests that administrators send directly to this datanode.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::{PATH_MAX, SHARD_PAGE_MAX};
use dfs_proto::msg::data::{Manage, ManageReply};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{ErrorKind, Role, WireError, refusals};
use dfs_rpc::{Connection, DataDirError, SendStream, probe};
use tracing::info;

use crate::node::Node;
use crate::store::VolumeError;

const SEND_DEADLINE: Duration = Duration::from_secs(5);

pub async fn serve(node: &Arc<Node>, connection: &Connection, request: Manage, mut send: SendStream) {
    let reply = answer(node, connection, request).await;
    if let Err(error) = &reply {
        info!(kind = ?error.kind, error = error.message, "request refused");
    }
    let _ = tokio::time::timeout(SEND_DEADLINE, send.send(&reply)).await;
    send.finish();
}

async fn answer(node: &Arc<Node>, connection: &Connection, request: Manage) -> Result<ManageReply, WireError> {
    let peer = connection.peer();
    node.revocations.check(peer.id)?;
    if is_restricted(peer.id) {
        return Err(refusals::restricted_key());
    }
    let (allowed, path) = match &request {
        Manage::AddVolume { path }
        | Manage::DrainVolume { path }
        | Manage::ReplaceVolume { path }
        | Manage::LabelVolume { path, .. }
        | Manage::SameFileSystem { path } => (peer.role == Role::Admin, path.as_str()),
        Manage::EmptyTrash | Manage::Probe { disks: true } => (peer.role == Role::Admin, ""),
        Manage::Replicas { .. } | Manage::Probe { disks: false } | Manage::Encryption => {
            (matches!(peer.role, Role::Admin | Role::Client), "")
        }
    };
    if !allowed {
        return Err(refusals::wrong_role(peer.role, "this request"));
    }
    if !matches!(request, Manage::Replicas { .. } | Manage::Probe { .. } | Manage::Encryption) {
        Box::pin(crate::confirmation::require(node, peer.id)).await?;
    }
    if path.len() > PATH_MAX {
        return Err(WireError::new(ErrorKind::NameTooLong, "the directory path is too long"));
    }
    match request {
        Manage::Replicas { chunks } => {
            if chunks.len() > SHARD_PAGE_MAX {
                return Err(WireError::new(ErrorKind::InvalidArgument, "too many replicas in one request"));
            }
            Ok(ManageReply::Replicas(node.store.describe(&chunks)))
        }
        Manage::EmptyTrash => {
            let freed_bytes = node.store.blocking(|store| store.empty_trash()).await??;
            info!(target: "audit", %peer, freed_bytes, "trash emptied");
            Ok(ManageReply::TrashEmptied { freed_bytes })
        }
        Manage::Probe { disks } => {
            let directories = if disks { node.store.scratch_directories() } else { Vec::new() };
            let (volumes, directories): (Vec<_>, _) = directories.into_iter().unzip();
            let mut probe = probe::machine(connection.peer_ip(), directories).await;
            // Administrators know a volume by its own path.
            probe.disks.iter_mut().zip(volumes).for_each(|(disk, volume)| disk.path = volume.display().to_string());
            Ok(ManageReply::Probe(probe))
        }
        Manage::Encryption => Ok(ManageReply::Encryption(node.store.blocking(|store| store.protections()).await?)),
        Manage::SameFileSystem { path } => {
            let others = node.store.blocking(move |store| store.on_same_file_system(&PathBuf::from(path))).await?;
            Ok(ManageReply::Volumes(others))
        }
        Manage::AddVolume { path } => {
            info!(target: "audit", %peer, path, "adding a volume");
            added(node, PathBuf::from(path), false).await
        }
        Manage::LabelVolume { path, class } => {
            if class.as_ref().is_some_and(|class| !class.is_valid()) {
                return Err(WireError::new(ErrorKind::InvalidArgument, "the storage class is invalid"));
            }
            info!(target: "audit", %peer, path, class = class.as_ref().map(|class| class.as_str()), "setting the class of a volume");
            let labelled = node.store.blocking(move |store| store.label_volume(&PathBuf::from(path), class));
            labelled.await?.map_err(refusal)?;
            Ok(ManageReply::Done)
        }
        Manage::ReplaceVolume { path } => {
            info!(target: "audit", %peer, path, "replacing a volume");
            added(node, PathBuf::from(path), true).await
        }
        Manage::DrainVolume { path } => {
            info!(target: "audit", %peer, path, "draining a volume");
            node.store.blocking(move |store| store.drain_volume(&PathBuf::from(path))).await?.map_err(refusal)?;
            Ok(ManageReply::Done)
        }
    }
}

async fn added(node: &Arc<Node>, dir: PathBuf, replaces: bool) -> Result<ManageReply, WireError> {
    let config = node.config.clone();
    let opened = node.store.blocking(move |store| match replaces {
        true => store.replace_volume(&config, &dir),
        false => store.add_volume(&config, &dir),
    });
    let number = opened.await?.map_err(refusal)?;
    // The volume's replicas appear in the digests as the scan finds them.
    if let Some(number) = number {
        let store = node.store.clone();
        tokio::task::spawn_blocking(move || store.scan_added(number));
    }
    Ok(ManageReply::Done)
}

fn refusal(error: VolumeError) -> WireError {
    let kind = match &error {
        VolumeError::Relative(_) | VolumeError::ClassConfigured(..) => ErrorKind::InvalidArgument,
        VolumeError::Unknown(_) | VolumeError::Missing(_) => ErrorKind::NotFound,
        VolumeError::InUse(_) => ErrorKind::Exists,
        VolumeError::Working(_)
        | VolumeError::SameDisk(_)
        | VolumeError::OtherDisk(_)
        | VolumeError::NoChunks(_)
        | VolumeError::OtherForming(_) => ErrorKind::NotEmpty,
        VolumeError::Encryption(_) | VolumeError::NotJoined | VolumeError::Unresponsive(_) => ErrorKind::Unavailable,
        VolumeError::Only(_) | VolumeError::NotMounted(_) => ErrorKind::NotSupported,
        VolumeError::DataDir(DataDirError::NotOurs(_) | DataDirError::Foreign { .. } | DataDirError::InUse(_)) => {
            ErrorKind::NotEmpty
        }
        VolumeError::DataDir(DataDirError::Io { source, .. })
            if source.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            ErrorKind::AccessDenied
        }
        VolumeError::DataDir(_) | VolumeError::Open(_) | VolumeError::Register(_) => ErrorKind::Internal,
    };
    WireError::new(kind, error.to_string())
}
