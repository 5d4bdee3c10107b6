//! The chunk files on the datanodes' disks.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use dfs_client::{ChunkId, NodeId};

use super::form;
use crate::bed::Bed;
use crate::model::layout::Layout;
use crate::model::state::{Backup, State};

#[derive(Debug)]
pub struct Replica {
    pub chunk: ChunkId,
    pub node: NodeId,
    pub path: PathBuf,
    class: &'static str,
}

pub struct Replicas(pub Vec<Replica>);

impl Replicas {
    pub fn list(bed: &Bed) -> Result<Replicas> {
        let mut all = Vec::new();
        for node in &bed.nodes {
            for disk in &node.disks {
                let replica = |(chunk, path)| Replica { chunk, node: node.id, path, class: disk.class };
                all.extend(disk.replicas()?.into_iter().map(replica));
            }
        }
        Ok(Replicas(all))
    }

    pub fn of(&self, chunk: ChunkId) -> impl Iterator<Item = &Replica> {
        self.0.iter().filter(move |replica| replica.chunk == chunk)
    }

    /// Each chunk is on the datanodes that the leader names and on no others, and on its class.
    pub fn match_layout(&self, layout: &Layout, state: &State) -> Result<()> {
        for (id, chunk) in &layout.0 {
            for member in chunk.members() {
                let named: BTreeSet<_> = member.replicas.iter().map(|(node, _)| *node).collect();
                let found: Vec<_> = self.of(member.chunk).map(|replica| replica.node).collect();
                ensure!(found.iter().eq(&named), "{member:?} is on the disks of {found:?}");
            }
            let classes = form::classes(chunk, state);
            let is_placed = classes.iter().any(|class| self.of(*id).all(|replica| replica.class == class));
            let found: Vec<_> = self.of(*id).collect();
            ensure!(classes.is_empty() || is_placed, "{chunk:?} belongs on {classes:?}, but is at {found:?}");
        }
        Ok(())
    }

    pub fn serve_backups(&self, backups: &[Backup]) -> Result<()> {
        for backup in backups {
            let gone: Vec<_> = backup.chunks.iter().filter(|chunk| self.of(**chunk).next().is_none()).collect();
            ensure!(gone.is_empty(), "backup {} needs {gone:?}, which no disk has", backup.name);
        }
        Ok(())
    }

    pub fn verify(&self) -> Result<()> {
        for replica in &self.0 {
            let problems = dfs_datanode::verify_file(&replica.path)?.problems;
            ensure!(problems.is_empty(), "{replica:?}: {problems:?}");
        }
        Ok(())
    }
}
