//! The Controller service: creates, expands and deletes dynamic volumes.
//!
//! It needs an administrator's key. Kubernetes repeats calls that may still take effect, so a request can find the work
//! of an interrupted one.

mod copies;
mod junctions;
mod snapshots;
mod trash;

use std::path::PathBuf;
use std::sync::Arc;

use dfs_client::admin::{Policy, Quota};
use dfs_client::{Caller, Dfs, InodeId, RemoveOptions};
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use self::copies::{COPIES_MAX, Source};
use crate::capability::{Access, OptionCheck};
use crate::identity::{self, DriverName};
use crate::locks::Locks;
use crate::messages::{
    Capabilities, Confirmed, CreateVolume, Created, Empty, ExpandVolume, Expanded, Id, ValidateVolume, Validated,
    Volume, VolumeCapability, signed,
};
use crate::notes;
use crate::parameters::{self, Parameters, Sizes};
use crate::socket::Listener;
use crate::status::{Result, missing, of_cluster, unless_missing};
use crate::volume::{VolumeId, directory};

const CREATE_DELETE_VOLUME: i32 = 1;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const LIST_SNAPSHOTS: i32 = 6;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;

/// Serves until `stop` is cancelled. `dfs` needs an administrator's key.
pub fn run(
    dfs: Dfs,
    name: DriverName,
    socket: PathBuf,
    check_options: OptionCheck,
    stop: CancellationToken,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let controller = Controller::with_check(dfs, check_options);
        let services = [CREATE_DELETE_VOLUME, CREATE_DELETE_SNAPSHOT, LIST_SNAPSHOTS, CLONE_VOLUME, EXPAND_VOLUME];
        let mut server = identity::server(&name);
        server.constant("Controller/ControllerGetCapabilities", Capabilities::of(&services));
        server.route("Controller/CreateVolume", &controller, Controller::create);
        server.route("Controller/DeleteVolume", &controller, Controller::delete);
        server.route("Controller/ControllerExpandVolume", &controller, Controller::expand);
        server.route("Controller/ValidateVolumeCapabilities", &controller, Controller::validate);
        server.route("Controller/CreateSnapshot", &controller, Controller::create_snapshot);
        server.route("Controller/DeleteSnapshot", &controller, Controller::delete_snapshot);
        server.route("Controller/ListSnapshots", &controller, Controller::list_snapshots);
        server.serve(Listener::bind(&socket).await?, &stop).await;
        Ok(())
    })
}

pub struct Controller {
    dfs: Dfs,
    locks: Locks,
    copies: Semaphore,
    check_options: OptionCheck,
}

impl Controller {
    /// A controller that checks only the names of mount options.
    pub fn new(dfs: Dfs) -> Arc<Controller> {
        Controller::with_check(dfs, |_| Ok(()))
    }

    fn with_check(dfs: Dfs, check_options: OptionCheck) -> Arc<Controller> {
        Arc::new(Controller { dfs, locks: Locks::default(), copies: Semaphore::new(COPIES_MAX), check_options })
    }

    pub async fn create(self: Arc<Self>, request: CreateVolume) -> Result<Created> {
        let id = VolumeId::of_name(&request.name)?;
        check_all(&request.volume_capabilities, self.check_options)?;
        let source = request.volume_content_source.as_ref().map(Source::parse).transpose()?;
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument("the driver has no mutable parameters"));
        }
        let sizes = Sizes::of(&request.capacity_range.unwrap_or_default())?;
        let wanted = Parameters::parse(&request.parameters).map_err(Status::invalid_argument)?;
        let _lock = self.locks.lock(id.as_str()).await?;
        if unless_missing(self.existing(&id).await)?.is_none() {
            Box::pin(self.make_or_discard(&id, sizes, &wanted, source.as_ref())).await?;
        }
        let (outer, quota, policy) = self.existing(&id).await?;
        let skips_trash = notes::read(&self.dfs, outer, notes::NO_TRASH).await?.is_some();
        if !sizes.accepts(quota.bytes)
            || wanted
                != (Parameters { policy, quota_files: quota.files, skips_trash, group: self.group_parameter(outer) })
            || !self.has_source(outer, source.as_ref()).await?
        {
            return Err(Status::already_exists(
                "the volume exists with another size, another source or other parameters",
            ));
        }
        self.remove_temporary_snapshots(&id, outer).await?;
        if let Some(claim) = parameters::claim(&request.parameters) {
            notes::write(&self.dfs, outer, notes::CLAIM, claim).await?;
        }
        let (capacity_bytes, content_source) = (quota.bytes.map_or(0, signed), request.volume_content_source);
        Ok(Created { volume: Some(Volume { capacity_bytes, volume_id: id.as_str().to_owned(), content_source }) })
    }

    /// Kubernetes repeats a call that may still take effect, but does not delete a volume whose creation was refused.
    async fn make_or_discard(
        &self,
        id: &VolumeId,
        sizes: Sizes,
        wanted: &Parameters,
        source: Option<&Source>,
    ) -> Result {
        let made = self.make(id, sizes, wanted, source).await;
        if made.as_ref().is_err_and(|status| !matches!(status.code(), Code::Unavailable | Code::Aborted))
            && unless_missing(directory(&self.dfs, &id.path()).await)?.is_none()
        {
            unless_missing(self.remove(id).await)?;
        }
        made
    }

    async fn make(&self, id: &VolumeId, sizes: Sizes, wanted: &Parameters, source: Option<&Source>) -> Result {
        let (dfs, path) = (&self.dfs, id.outer_path()?);
        if let Some(begun) = unless_missing(directory(dfs, &path).await)?
            && (self.group_parameter(begun.inode) != wanted.group || !self.has_source(begun.inode, source).await?)
        {
            self.remove(id).await?;
        }
        let outer = Box::pin(self.make_outer(&path, wanted.group)).await?;
        dfs.admin().set_policy(outer, wanted.policy.clone()).await.map_err(of_cluster)?;
        let bytes = match source {
            Some(source) => Box::pin(self.copy(id, outer, source, sizes, wanted.quota_files)).await?,
            None => sizes.of_new_volume(),
        };
        match wanted.skips_trash {
            true if bytes.is_none() => {
                return Err(Status::invalid_argument("the parameter trash needs a volume with a size"));
            }
            true => notes::write(dfs, outer, notes::NO_TRASH, "1".to_owned()).await?,
            // An interrupted request may have had other parameters.
            false => notes::remove(dfs, outer, notes::NO_TRASH).await?,
        }
        // After the copy, because its source may have overshot the same quota.
        dfs.admin().set_quota(outer, Quota { bytes, files: wanted.quota_files }).await.map_err(of_cluster)?;
        match source {
            Some(_) => self.publish_copy(outer).await?,
            // Pods run as any user. The parents keep the cluster's other users out.
            None => _ = dfs.mkdir_all(&Caller::ROOT, id.path(), 0o777).await.map_err(of_cluster)?,
        }
        tracing::info!(volume = id.as_str(), bytes, source = source.map(Source::text), "created a volume");
        Ok(())
    }

    /// The outer directory of a complete volume, with its own quota and policy.
    async fn existing(&self, id: &VolumeId) -> Result<(InodeId, Quota, Policy)> {
        let inode = directory(&self.dfs, &id.outer_path()?).await?.inode;
        directory(&self.dfs, &id.path()).await?;
        let effective_policy = self.dfs.effective_policy(inode).await.map_err(of_cluster)?;
        let (quota, policy) =
            effective_policy.own(inode).map(|own| (own.quota, own.policy.clone())).unwrap_or_default();
        Ok((inode, quota, policy))
    }

    pub async fn delete(self: Arc<Self>, request: Id) -> Result<Empty> {
        if let Some(id) = unless_missing(VolumeId::parse(&request.id))? {
            let _lock = self.locks.lock(id.as_str()).await?;
            unless_missing(self.remove(&id).await)?;
        }
        Ok(Empty {})
    }

    async fn remove(&self, id: &VolumeId) -> Result {
        let outer = id.outer_path()?;
        let inode = directory(&self.dfs, &outer).await?.inode;
        self.remove_temporary_snapshots(id, inode).await?;
        // First, because only the volume's quota tells which entries came from it.
        Box::pin(trash::purge(&self.dfs, inode)).await?;
        if self.group_parameter(inode).is_first() {
            let (home, name) = self.dfs.parent_and_name(&Caller::ROOT, &outer).await.map_err(of_cluster)?;
            let options = RemoveOptions { skip_trash: true, wait: false };
            self.dfs.remove_tree_with(&Caller::ROOT, home, &name, options).await.map_err(of_cluster)?;
        } else {
            Box::pin(self.empty_junction(&outer, inode)).await?;
        }
        tracing::info!(volume = id.as_str(), "deleted a volume");
        Ok(())
    }

    pub async fn expand(self: Arc<Self>, request: ExpandVolume) -> Result<Expanded> {
        let id = VolumeId::parse(&request.volume_id)?;
        let range = request.capacity_range.ok_or_else(|| missing("capacity range"))?;
        let sizes = Sizes::of(&range)?;
        let _lock = self.locks.lock(id.as_str()).await?;
        let (inode, quota, _) = self.existing(&id).await?;
        let bytes = sizes.expand(quota.bytes)?;
        if bytes != quota.bytes {
            self.dfs.admin().set_quota(inode, Quota { bytes, ..quota }).await.map_err(of_cluster)?;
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
        Ok(match check_all(&volume_capabilities, self.check_options) {
            Ok(()) => Validated { confirmed: Some(Confirmed { volume_capabilities }), message: String::new() },
            Err(status) => Validated { confirmed: None, message: status.message().to_owned() },
        })
    }
}

fn check_all(capabilities: &[VolumeCapability], check_options: OptionCheck) -> Result {
    if capabilities.is_empty() {
        return Err(missing("volume capability"));
    }
    capabilities.iter().try_for_each(|capability| {
        check_options(&Access::of(Some(capability))?.options).map_err(Status::invalid_argument)
    })
}
