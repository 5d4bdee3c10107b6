//! Stores the metadata of one metadata group, and combines the groups in a manifest.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::{Dfs, Error, ErrorKind, Result};
use dfs_namenode::backup::{Census, Export};
use dfs_proto::msg::backup::{BackupCursor, BackupManifest};
use dfs_proto::msg::groups::GroupId;

use crate::chunk_list::ChunkList;
use crate::failed;
use crate::format::{METADATA, Manifest, OtherGroup, PIECE_BYTES};
use crate::repository::Repository;

pub struct Exported {
    pub group: GroupId,
    pub chunks: ChunkList,
    /// The store's refusal, if it had no space for all parts.
    pub full: Option<Error>,
    parts: Vec<String>,
    begun: BackupManifest,
    census: Census,
}

/// Uploads the rows of a backup that has begun, and completes its pin. `dfs` is the group's handle.
pub async fn store(repository: &Repository, group: GroupId, dfs: &Dfs, begun: BackupManifest) -> Result<Exported> {
    let version = dfs.admin().state_version().await?;
    let (name, mut export) = (&begun.name, Export::new(&begun, version).map_err(failed)?);
    let (mut parts, mut chunks, mut full) = (Vec::new(), ChunkList::new()?, None);
    let suffix = if group.is_first() { String::new() } else { format!("-g{group}") };
    // With a full store the run still reads all rows, because they show which leftovers it can delete.
    let mut store = async |part: Vec<u8>| {
        if full.is_none() {
            let stem = format!("{name}_{}{suffix}", parts.len());
            match repository.write_encrypted(METADATA, &stem, vec![part.into()]).await {
                Ok(key) => parts.push(repository.read(&key).await.map(|_| key)?),
                Err(error) if error.kind == ErrorKind::NoSpace => full = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    };
    let mut next = Some(BackupCursor::default());
    while let Some(from) = next {
        let page;
        (page, next) = dfs.admin().backup_page(name, &from).await?;
        chunks.append(&export.add(&page).map_err(failed)?)?;
        if let Some(part) = export.take(PIECE_BYTES as usize) {
            store(part).await?;
        }
    }
    let (rest, census) = export.finish().map_err(failed)?;
    store(rest).await?;
    dfs.admin().finish_backup(name).await?;
    Ok(Exported { group, chunks, full, parts, begun, census })
}

/// A manifest without data. The groups ascend from group 0.
pub fn manifest(groups: &[Exported]) -> Manifest {
    let Exported { begun, census, parts, .. } = &groups[0];
    let (mut metadata, mut other_groups, mut epoch) = (parts.clone(), BTreeMap::new(), census.epoch(begun.taken));
    for other in &groups[1..] {
        other_groups.insert(other.group.index(), OtherGroup { first_part: metadata.len(), runs: BTreeSet::new() });
        metadata.extend_from_slice(&other.parts);
        epoch = epoch.max(other.census.epoch(other.begun.taken));
    }
    let sum = |count: fn(&Exported) -> u64| groups.iter().map(count).sum::<u64>();
    let datanodes: BTreeSet<_> = groups.iter().flat_map(|it| &it.census.datanodes).copied().collect();
    Manifest {
        name: begun.name.clone(),
        cluster: begun.cluster.to_string(),
        taken: begun.taken,
        files: sum(|it| it.begun.files),
        directories: sum(|it| it.begun.directories),
        chunks: sum(|it| it.census.chunks),
        bytes: sum(|it| it.census.bytes),
        late: groups.iter().map(|it| it.begun.late).sum(),
        lost_chunks: sum(|it| it.census.lost_chunks),
        datanodes: datanodes.into_iter().filter(|node| !census.revoked.contains(node)).collect(),
        epoch,
        metadata,
        indexes: BTreeMap::new(),
        runs: BTreeSet::new(),
        ordered: true,
        other_groups,
        namenodes: groups.iter().flat_map(|it| &it.begun.namenodes).map(|member| member.node).collect(),
        authority: None,
        disks: BTreeMap::new(),
    }
}
