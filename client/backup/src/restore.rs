//! Restores a backup into stopped, empty nodes: `FORMAT.md`, section 5.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_client::Result;
use dfs_datanode::Import;
use dfs_namenode::backup::{Homes, KeyPolicy, Reader, Restored, restore};
use dfs_proto::NodeId;
use dfs_proto::msg::group::NamenodeAddr;
use dfs_proto::msg::groups::GroupId;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use crate::crypto::Identity;
use crate::format::{Entry, Manifest};
use crate::repository::Repository;
use crate::verify::Depth;
use crate::{PARALLEL, Progress, blocking, failed, invalid, node_failed, spawned};

/// The namenode that gets the metadata of its group.
pub struct Seed {
    pub config: dfs_namenode::Config,
    pub alone: bool,
    /// With `None`, the keys are as in the backup.
    pub keys: Option<KeyPolicy>,
}

impl Manifest {
    fn homes(&self, without: &[NodeId]) -> Result<Homes> {
        without.iter().try_for_each(|node| require_among(*node, &self.datanodes, "the backup's datanodes"))?;
        let datanodes: Vec<_> = self.datanodes.iter().copied().filter(|node| !without.contains(node)).collect();
        if datanodes.is_empty() && self.chunks > 0 {
            return Err(invalid("at least one datanode must be restored"));
        }
        Ok(Homes { datanodes, epoch: self.epoch })
    }
}

fn require_among(node: NodeId, nodes: &[NodeId], what: &str) -> Result<()> {
    let ids = || nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    nodes.contains(&node).then_some(()).ok_or_else(|| invalid(format!("node {node} is not among {what} ({})", ids())))
}

impl Repository {
    /// The voting namenodes of one metadata group. The start of its metadata has them in every format.
    pub async fn namenodes(
        &self,
        manifest: &Manifest,
        group: GroupId,
        identity: &Identity,
    ) -> Result<Vec<NamenodeAddr>> {
        self.with_metadata(manifest, group, identity, |input| Ok(Reader::new(input)?.manifest.namenodes)).await
    }

    pub async fn restore_group(
        &self,
        manifest: &Manifest,
        identity: &Identity,
        without: &[NodeId],
        Seed { config, alone, keys }: Seed,
    ) -> Result<Restored> {
        self.require_cluster(&config.cluster)?;
        // The groups are restored one by one, and must agree on which keys work.
        if keys.is_some_and(|policy| !policy.may_finalize) && manifest.metadata_groups().len() > 1 {
            return Err(invalid("--no-finalize does not work for a backup of several metadata groups"));
        }
        let homes = manifest.homes(without)?;
        self.verify(manifest, &Depth::Sizes, &Progress::default()).await?;
        self.with_metadata(manifest, GroupId::of_namenode(NodeId(config.node)), identity, move |input| {
            restore(&config, input, alone, Some(&homes), keys)
        })
        .await
    }

    /// Writes the datanode's share of the chunks, or what an earlier attempt has left of it.
    pub async fn restore_datanode(
        &self,
        manifest: &Manifest,
        identity: &Identity,
        without: &[NodeId],
        config: dfs_datanode::Config,
        progress: &Progress,
    ) -> Result<()> {
        self.require_cluster(&config.cluster.to_string())?;
        let (homes, me, epoch) = (manifest.homes(without)?, config.identity().id, manifest.epoch);
        require_among(me, &homes.datanodes, "the datanodes to restore")
            .map_err(|error| error.with_hint("this datanode gets no data from the backup; start it empty, and enable its key with `dfs cluster confirm`"))?;
        let own_entries = async |group: u64, index: &str| {
            let mut entries = self.read_index(group, index).await?;
            entries.retain(|entry| homes.of(entry.piece.chunk, entry.home) == me);
            Result::Ok(entries)
        };
        for (group, index) in &manifest.indexes {
            let bytes = own_entries(*group, index).await?.iter().map(|entry| u64::from(entry.piece.len)).sum();
            progress.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let import = Arc::new(Mutex::new(blocking(move || Import::open(&config, epoch).map_err(node_failed)).await?));
        for (group, index) in &manifest.indexes {
            self.import(&import, &own_entries(*group, index).await?, identity, progress).await?;
        }
        Ok(())
    }

    async fn import(
        &self,
        import: &Arc<Mutex<Import>>,
        entries: &[Entry],
        identity: &Identity,
        progress: &Progress,
    ) -> Result<()> {
        let mut missing = Vec::new();
        for pieces in entries.chunk_by(|one, next| one.piece.chunk == next.piece.chunk) {
            let len: u32 = pieces.iter().map(|entry| entry.piece.len).sum();
            match import.lock().has(pieces[0].piece.chunk, len) {
                true => progress.advance(len, false),
                false => missing.extend(pieces.iter().map(|entry| (entry.clone(), len))),
            }
        }
        let download = |(entry, len): (Entry, u32)| {
            let (this, identity) = (self.clone(), identity.clone());
            spawned(async move { Ok((entry.piece, len, this.read_piece(&entry, &identity).await?)) })
        };
        let mut downloads = stream::iter(missing).map(download).buffered(PARALLEL);
        while let Some((piece, len, bytes)) = downloads.try_next().await? {
            let import = import.clone();
            blocking(move || import.lock().write(piece.chunk, len, piece.offset, &bytes).map_err(failed)).await?;
            progress.advance(piece.len, true);
        }
        Ok(())
    }
}
