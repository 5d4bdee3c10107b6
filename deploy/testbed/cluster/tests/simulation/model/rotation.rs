//! Rotates the certificate authority, one step before the events of each round. The step thus spreads during faults, and
//! restored backups can be older than it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use dfs_proto::msg::keys::Renewal;
use dfs_proto::msg::rotation::Generations;
use dfs_rpc::pki::rotation::Rotation;
use dfs_rpc::pki::{Authority, Described, describe, replace_certificate};
use tracing::info;

use super::World;
use super::checks::eventually;
use super::plan::Feature;

/// The client of the checks, which does not run between them. The operator copies its files.
const OFFLINE: &str = "client-299.pem";

impl World {
    pub async fn rotate(&mut self) -> Result<()> {
        if !self.features.contains(&Feature::Rotation) {
            return Ok(());
        }
        let (rotation, admin) = (self.rotation(), &self.bed.observer);
        let (Generations { roots: (old, new), issuer }, offline) = (rotation.target()?, rotation.dir.join(OFFLINE));
        if issuer < new {
            let authority = rotation.switch()?;
            for (path, pem, Described { identity, expires }) in self.certificates()? {
                let pem = authority.reissue(&pem)?.context("the certificate is not trusted")?;
                if path == offline {
                    replace_certificate(&path, &pem)?;
                }
                admin
                    .admin()
                    .publish_certificate(Renewal { id: identity.id, expires: expires.unwrap_or_default(), pem })
                    .await?;
            }
        } else {
            let bundle = if old == new { rotation.begin()? } else { rotation.finish()? };
            rotation.save(&bundle.pem)?;
            fs::write(offline.with_extension("ca"), &bundle.pem)?;
            admin.admin().publish_roots(bundle).await?;
        }
        info!("rotating to {:?}", rotation.target()?);
        self.bed.authority = Authority::load(&rotation.dir)?;
        self.user.exercised.push(Feature::Rotation);
        Ok(())
    }

    pub async fn check_authorities(&self) -> Result<()> {
        let target = self.rotation().target()?;
        let have_followed = async || {
            let (mut reports, _) = self.bed.observer.admin().rotation_progress().await?;
            reports.retain(|_, report| report.is_running);
            let others = self.bed.groups.iter().flat_map(|group| &group.nodes);
            let has_all = self.bed.nodes.iter().chain(others).all(|node| reports.contains_key(&node.id));
            ensure!(has_all && reports.values().all(|report| report.generations == target), "{target:?}: {reports:?}");
            Ok(())
        };
        if target == Generations::FIRST { Ok(()) } else { eventually(have_followed).await }
    }

    fn rotation(&self) -> Rotation {
        Rotation { dir: self.bed.keys_directory().to_owned(), cluster: self.bed.authority.cluster() }
    }

    fn certificates(&self) -> Result<Vec<(PathBuf, String, Described)>> {
        let paths = fs::read_dir(self.bed.keys_directory())?.flatten().map(|entry| entry.path());
        let read = |path: PathBuf| {
            let pem = fs::read_to_string(&path).ok()?;
            describe(&pem).map(|certificate| (path, pem, certificate))
        };
        Ok(paths.filter_map(read).collect())
    }
}
