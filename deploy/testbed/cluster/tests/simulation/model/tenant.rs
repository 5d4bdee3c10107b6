//! A mount with a subtree key works in delegated directories, which then leave its scope.

use anyhow::{Result, ensure};
use dfs_client::{ErrorKind, InodeId, OpenMode};

use super::groups::JUNCTION;
use super::plan::Feature;
use super::{ROOT, World, name};
use crate::commits::mkdir;
use crate::commits::teams::{MOVED_OUT, move_out_of_scope, subtree_mount};
use crate::groups::until;

const MACHINE: u64 = 92;

impl World {
    pub async fn serve_tenant(&mut self) -> Result<()> {
        let admin = self.user.admin.clone();
        let top = mkdir(&admin, InodeId::ROOT, "tenant").await?;
        let mount = subtree_mount(&self.bed, MACHINE, top, "/tenant").await?;
        for file in self.user.state.tree.files.keys() {
            let (path, _) = self.user.current(*file);
            let opened = mount.open(&ROOT, admin.resolve(&ROOT, &path).await?.inode, OpenMode::READ).await;
            ensure!(opened.is_err_and(|error| error.kind == ErrorKind::AccessDenied), "{path} is not refused");
        }
        if self.junction.is_some() {
            let junction = admin.lookup(&ROOT, InodeId::ROOT, &name(JUNCTION)).await?.inode;
            let team = subtree_mount(&self.bed, MACHINE, junction, JUNCTION).await?;
            until("group 1 has the key", async || Ok(team.getattr(&ROOT, junction).await.map(|_| true)?)).await?;
            for (dfs, outside) in [(&mount, junction), (&team, top)] {
                let listed = dfs.read_dir(&ROOT, outside, 0, 1, false).await;
                ensure!(listed.is_err_and(|error| error.kind == ErrorKind::AccessDenied), "{outside} is not refused");
            }
            team.shutdown().await?;
        }
        move_out_of_scope(&admin, &mount, top).await?;
        mount.shutdown().await?;
        self.user.exercised.push(Feature::RestrictedKeys);
        self.user.delete_in(InodeId::ROOT, |name| name == "tenant" || MOVED_OUT.contains(&name)).await
    }
}
