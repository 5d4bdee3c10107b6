//! The Controller service: creates, expands and deletes dynamic volumes.

use std::path::PathBuf;
use std::sync::Arc;

use dfs_client::admin::{Policy, Quota};
use dfs_client::{Caller, Dfs, InodeId, RemoveOptions};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::capability::Access;
use crate::identity::{self, DriverName};
use crate::locks::Locks;
use crate::messages::{
    Capabilities, Confirmed, CreateVolume, Created, DeleteVolume, Empty, ExpandVolume, Expanded, ValidateVolume,
    Validated, Volume, VolumeCapability, signed,
};
use crate::parameters::{Parameters, Sizes};
use crate::socket::Listener;
use crate::status::{Result, missing, of_cluster};
use crate::volume::{VolumeId, directory};

const CREATE_DELETE_VOLUME: i32 = 1;
const EXPAND_VOLUME: i32 = 9;

/// Serves until `stop` is cancelled. `dfs` needs an administrator's key.
pub fn run(
    dfs: Dfs,
    name: DriverName,
    socket: PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let controller = Arc::new(Controller { dfs, locks: Locks::default() });
        let mut server = identity::server(&name);
        server
            .constant("Controller/ControllerGetCapabilities", Capabilities::of(&[CREATE_DELETE_VOLUME, EXPAND_VOLUME]));
        server.route("Controller/CreateVolume", &controller, Controller::create);
        server.route("Controller/DeleteVolume", &controller, Controller::delete);
        server.route("Controller/ControllerExpandVolume", &controller, Controller::expand);
        server.route("Controller/ValidateVolumeCapabilities", &controller, Controller::validate);
        server.serve(Listener::bind(&socket).await?, &stop).await;
        Ok(())
    })
}

struct Controller {
    dfs: Dfs,
    locks: Locks,
}

impl Controller {
    async fn create(self: Arc<Self>, request: CreateVolume) -> Result<Created> {
        let id = VolumeId::of_name(&request.name)?;
        check_all(&request.volume_capabilities)?;
        if request.volume_content_source.is_some() {
            return Err(Status::invalid_argument("the driver cannot create a volume from a snapshot or a volume"));
        }
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument("the driver has no mutable parameters"));
        }
        let sizes = Sizes::of(&request.capacity_range.unwrap_or_default())?;
        let wanted = Parameters::parse(&request.parameters).map_err(Status::invalid_argument)?;
        let _lock = self.locks.lock(id.as_str()).await?;
        let size = match self.existing(&id).await {
            Ok((_, quota, policy)) => {
                if !sizes.accepts(quota.bytes) || wanted != (Parameters { policy, quota_files: quota.files }) {
                    return Err(Status::already_exists("the volume exists with another size or other parameters"));
                }
                quota.bytes
            }
            Err(status) if status.code() == Code::NotFound => {
                let quota = Quota { bytes: sizes.of_new_volume(), files: wanted.quota_files };
                self.make(&id, quota, wanted.policy).await?;
                quota.bytes
            }
            Err(status) => return Err(status),
        };
        let volume = Volume { capacity_bytes: size.map_or(0, signed), volume_id: id.as_str().to_owned() };
        Ok(Created { volume: Some(volume) })
    }

    async fn make(&self, id: &VolumeId, quota: Quota, policy: Policy) -> Result {
        let (dfs, outer) = (&self.dfs, id.outer_path()?);
        let inode = dfs.mkdir_all(&Caller::ROOT, &outer, 0o700).await.map_err(of_cluster)?.inode;
        let complete = async {
            dfs.set_policy(inode, policy).await?;
            dfs.set_quota(inode, quota).await?;
            // Pods run as any user. The parents keep the cluster's other users out.
            dfs.mkdir_all(&Caller::ROOT, id.path(), 0o777).await
        };
        if let Err(error) = complete.await {
            // Kubernetes does not delete a volume whose creation was refused.
            if let Ok((home, name)) = dfs.parent_and_name(&Caller::ROOT, &outer).await {
                let _ = dfs.rmdir(&Caller::ROOT, home, &name).await;
            }
            return Err(of_cluster(error));
        }
        tracing::info!(volume = id.as_str(), bytes = quota.bytes, "created a volume");
        Ok(())
    }

    /// The outer directory of a complete volume, with its own quota and policy.
    async fn existing(&self, id: &VolumeId) -> Result<(InodeId, Quota, Policy)> {
        let inode = directory(&self.dfs, &id.outer_path()?).await?.inode;
        directory(&self.dfs, &id.path()).await?;
        let governance = self.dfs.governance(inode).await.map_err(of_cluster)?;
        let (quota, policy) = governance.own(inode).map(|own| (own.quota, own.policy.clone())).unwrap_or_default();
        Ok((inode, quota, policy))
    }

    async fn delete(self: Arc<Self>, request: DeleteVolume) -> Result<Empty> {
        match self.remove(&request.volume_id).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(Empty {}),
        }
    }

    async fn remove(&self, id: &str) -> Result {
        let outer = VolumeId::parse(id)?.outer_path()?;
        let _lock = self.locks.lock(id).await?;
        directory(&self.dfs, &outer).await?;
        let (home, name) = self.dfs.parent_and_name(&Caller::ROOT, &outer).await.map_err(of_cluster)?;
        let options = RemoveOptions { skip_trash: true, wait: false };
        self.dfs.remove_tree_with(&Caller::ROOT, home, &name, options).await.map_err(of_cluster)?;
        tracing::info!(volume = id, "deleted a volume");
        Ok(())
    }

    async fn expand(self: Arc<Self>, request: ExpandVolume) -> Result<Expanded> {
        let id = VolumeId::parse(&request.volume_id)?;
        let range = request.capacity_range.ok_or_else(|| missing("capacity range"))?;
        let sizes = Sizes::of(&range)?;
        let _lock = self.locks.lock(id.as_str()).await?;
        let (inode, quota, _) = self.existing(&id).await?;
        let bytes = sizes.expand(quota.bytes)?;
        if bytes != quota.bytes {
            self.dfs.set_quota(inode, Quota { bytes, ..quota }).await.map_err(of_cluster)?;
            tracing::info!(volume = id.as_str(), bytes, "expanded a volume");
        }
        Ok(Expanded { capacity_bytes: bytes.map_or(range.required_bytes, signed) })
    }

    async fn validate(self: Arc<Self>, request: ValidateVolume) -> Result<Validated> {
        let ValidateVolume { volume_id, volume_capabilities } = request;
        if volume_capabilities.is_empty() {
            return Err(missing("volume capability"));
        }
        directory(&self.dfs, &VolumeId::parse(&volume_id)?.path()).await?;
        Ok(match check_all(&volume_capabilities) {
            Ok(()) => Validated { confirmed: Some(Confirmed { volume_capabilities }), message: String::new() },
            Err(status) => Validated { confirmed: None, message: status.message().to_owned() },
        })
    }
}

fn check_all(capabilities: &[VolumeCapability]) -> Result {
    if capabilities.is_empty() {
        return Err(missing("volume capability"));
    }
    capabilities.iter().try_for_each(|capability| Access::of(Some(capability)).map(drop))
}
