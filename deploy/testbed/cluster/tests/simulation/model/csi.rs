//! The CSI controller's volumes go through a cycle of steps. As in Kubernetes, each call is repeated until it succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::history::Snapshot;
use dfs_client::{Dfs, InodeId};
use dfs_csi::{
    CapacityRange, ContentSource, Controller, CreateSnapshot, CreateVolume, Enumerated, ExpandVolume, Id,
    VolumeCapability,
};

use super::ROOT;
use super::checks::contents::read_all;
use super::layout::files_below;
use super::plan::Feature;
use super::state::content;
use super::user::{Excuse, User};
use crate::history::replica::list;

pub const HOME: &str = "/csi-volumes";
const SNAPSHOT: &str = "saved";
/// Each volume loses a file whose name is this and the volume's.
const REMOVED: &str = "removed-from-";
const WITHOUT_TRASH: &str = "clone";
const MANY_WRITERS: i32 = 5;

#[derive(Clone, Default)]
pub struct Volumes {
    step: usize,
    live: BTreeMap<&'static str, Volume>,
    snapshot: Option<Volume>,
}

#[derive(Clone)]
struct Volume {
    size_bytes: i64,
    /// By their paths in the outer directory.
    files: BTreeMap<String, Bytes>,
}

pub fn is_of_volume(snapshot: &Snapshot) -> bool {
    snapshot.path.starts_with(HOME.as_bytes())
}

impl User {
    pub async fn change_volumes(&mut self, len: u64) -> Result<()> {
        let Volumes { step, live, snapshot } = self.state.volumes.clone();
        self.state.volumes.step += 1;
        match (step, snapshot) {
            (0, _) => self.create_volume("first", None, Volume { size_bytes: 4 << 20, files: BTreeMap::new() }).await?,
            (1, _) => self.expand_and_snapshot("first").await?,
            (2, _) => {
                let source = ContentSource { snapshot: None, volume: Some(id("first")) };
                self.create_volume("clone", Some(source), live["first"].clone()).await?;
            }
            (3, Some(saved)) => {
                self.delete_volume("first").await?;
                let source = ContentSource { snapshot: Some(id(SNAPSHOT)), volume: None };
                self.create_volume("restored", Some(source), saved).await?;
            }
            _ => self.delete_volumes().await?,
        }
        self.exercised.push(Feature::CsiVolumes);
        if self.excuse != Excuse::None {
            return Ok(());
        }
        self.state.volumes.compare(&self.admin).await.map_err(|error| error.context("check `volumes`"))?;
        for (key, (name, volume)) in (self.number << 8..).zip(&mut self.state.volumes.live) {
            for file in ["data/rewritten".to_owned(), format!("data/from-step-{step}")] {
                let bytes = content(key, len as usize);
                self.admin.write_file(&ROOT, format!("{HOME}/{name}/{file}"), bytes.clone()).await?;
                volume.files.insert(file, bytes);
            }
            let path = format!("{HOME}/{name}/data/{REMOVED}{name}");
            self.admin.write_file(&ROOT, &path, Bytes::new()).await?;
            let (data, removed) = self.admin.parent_and_name(&ROOT, &path).await?;
            self.admin.unlink(&ROOT, data, &removed).await?;
        }
        Ok(())
    }

    pub async fn delete_volumes(&mut self) -> Result<()> {
        let Volumes { live, snapshot, .. } = std::mem::take(&mut self.state.volumes);
        if snapshot.is_some() {
            self.call_twice(async |controller| Ok(controller.delete_snapshot(id(SNAPSHOT)).await?)).await?;
        }
        for name in live.keys() {
            self.delete_volume(name).await?;
        }
        Ok(())
    }

    async fn create_volume(&mut self, name: &'static str, source: Option<ContentSource>, volume: Volume) -> Result<()> {
        let access_mode = Some(Enumerated { value: MANY_WRITERS });
        let request = CreateVolume {
            name: name.to_owned(),
            capacity_range: Some(volume.range()),
            volume_capabilities: vec![VolumeCapability { mount: Some(Default::default()), access_mode }],
            volume_content_source: source,
            parameters: [("trash".to_owned(), (name != WITHOUT_TRASH).to_string())].into(),
            ..CreateVolume::default()
        };
        self.state.volumes.live.insert(name, volume);
        self.call_twice(async |controller| Ok(controller.create(request.clone()).await?)).await
    }

    async fn expand_and_snapshot(&mut self, name: &'static str) -> Result<()> {
        let volume = Volume { size_bytes: 8 << 20, ..self.state.volumes.live[name].clone() };
        let request = ExpandVolume { volume_id: name.to_owned(), capacity_range: Some(volume.range()) };
        self.call_twice(async |controller| Ok(controller.expand(request.clone()).await?)).await?;
        self.state.volumes.live.insert(name, volume.clone());
        self.state.volumes.snapshot = Some(volume);
        let request =
            CreateSnapshot { source_volume_id: name.to_owned(), name: SNAPSHOT.to_owned(), ..Default::default() };
        self.call_twice(async |controller| Ok(controller.create_snapshot(request.clone()).await?)).await
    }

    async fn delete_volume(&mut self, name: &str) -> Result<()> {
        self.state.volumes.live.remove(name);
        self.call_twice(async |controller| Ok(controller.delete(id(name)).await?)).await
    }

    /// Each attempt goes to a new controller.
    async fn call_twice<T: PartialEq>(&self, call: impl AsyncFn(Arc<Controller>) -> Result<T>) -> Result<()> {
        let attempt = async || Box::pin(call(Controller::new(self.admin.clone()))).await;
        let first = self.retry(&attempt).await?;
        ensure!(self.retry(&attempt).await? == first, "check `volumes`: a repeated call got another reply");
        Ok(())
    }
}

impl Volumes {
    pub async fn compare(&self, dfs: &Dfs) -> Result<()> {
        let files = files_below(dfs, HOME).await?;
        let expected: usize = self.live.values().map(|volume| volume.files.len()).sum();
        ensure!(files.len() == expected, "the files are {:?}", files.keys());
        for (name, volume) in &self.live {
            let outer = dfs.resolve(&ROOT, format!("{HOME}/{name}")).await?.inode;
            let quota = dfs.effective_policy(outer).await?.own(outer).and_then(|own| own.quota.bytes);
            ensure!(quota == Some(volume.size_bytes as u64), "volume {name} has the quota {quota:?}");
            volume.compare(dfs, outer, name).await?;
        }
        for path in files_below(dfs, "/.trash").await?.keys() {
            let may_stay = |(_, name): (&str, &str)| name != WITHOUT_TRASH && self.live.contains_key(name);
            ensure!(path.split_once(REMOVED).is_none_or(may_stay), "the trash has {path}");
        }
        let snapshots: Vec<_> = dfs.list_snapshots(&ROOT, None).await?.into_iter().filter(is_of_volume).collect();
        match (&snapshots[..], &self.snapshot) {
            ([], None) => Ok(()),
            ([found], Some(saved)) => saved.compare(dfs, found.root(), SNAPSHOT).await,
            _ => anyhow::bail!("the snapshots are {snapshots:?}"),
        }
    }
}

impl Volume {
    fn range(&self) -> CapacityRange {
        CapacityRange { required_bytes: self.size_bytes, limit_bytes: 0 }
    }

    async fn compare(&self, dfs: &Dfs, outer: InodeId, name: &str) -> Result<()> {
        let mut found = list(dfs, outer).await?;
        found.retain(|path, _| !["", "data"].contains(&path.as_str()));
        ensure!(found.keys().eq(self.files.keys()), "{name} has {:?}", found.keys());
        for (read, (path, bytes)) in read_all(dfs, found.values()).await.into_iter().zip(&self.files) {
            ensure!(read? == *bytes, "{path} of {name} differs from the model");
        }
        Ok(())
    }
}

fn id(name: &str) -> Id {
    Id { id: name.to_owned() }
}
