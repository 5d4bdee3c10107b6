//! The chunks and stripes of the model's files and objects, including those in the trash, as the leader reports them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use dfs_client::admin::{ChunkInfo, Policy, StripeInfo, StripeState};
use dfs_client::{Attr, ChunkId, Dfs, ErrorKind, Extent, FileKind, NodeId};

use super::ROOT;
use super::state::{DIRECTORIES, FileId, bucket, file_of, file_of_object, top};

#[derive(Debug)]
pub struct Use {
    pub file: FileId,
    /// `None` in the trash.
    pub directory: Option<usize>,
    /// A file in the trash keeps the policy that had reached it when it was removed.
    pub kept_policy: Option<Policy>,
    pub replication: u8,
    pub extent: Extent,
}

#[derive(Debug)]
pub struct Chunk {
    pub info: ChunkInfo,
    pub uses: Vec<Use>,
    /// Its stripe, once that has parity.
    pub stripe: Option<StripeInfo>,
}

pub struct Layout(pub BTreeMap<ChunkId, Chunk>);

impl Layout {
    pub async fn read(admin: &Dfs) -> Result<Layout> {
        let mut chunks = BTreeMap::new();
        for directory in (0..DIRECTORIES).map(Some).chain([None]) {
            for (path, attr) in files_below(admin, &directory.map_or("/.trash".into(), top)).await? {
                let is_object = directory.is_some_and(|directory| path.starts_with(&bucket(directory)));
                let file = if is_object { Some(file_of_object(attr.size_bytes)) } else { file_of(&path) };
                let Some(file) = file else { continue };
                let found = admin.admin().file_info(attr.inode).await?;
                let kept_policy = match directory {
                    Some(_) => None,
                    None => Some(admin.effective_policy(attr.inode).await?.policy),
                };
                for info in found.chunks {
                    let id = info.chunk;
                    let chunk = chunks.entry(id).or_insert(Chunk { info, uses: Vec::new(), stripe: None });
                    if chunk.uses.is_empty() {
                        let stripe = admin.admin().stripes_of(attr.inode, &[id]).await?.pop();
                        chunk.stripe = stripe.filter(|stripe| stripe.state != StripeState::Encoding);
                    }
                    let extents = found.extents.iter().copied().filter(|extent| extent.chunk == id);
                    chunk.uses.extend(extents.map(|extent| Use {
                        file,
                        directory,
                        kept_policy: kept_policy.clone(),
                        replication: attr.replication,
                        extent,
                    }));
                }
            }
        }
        Ok(Layout(chunks))
    }

    pub fn stripes(&self) -> BTreeMap<ChunkId, &StripeInfo> {
        self.0.values().flat_map(|chunk| &chunk.stripe).map(|stripe| (stripe.stripe, stripe)).collect()
    }

    pub fn chunks_and_members(&self) -> BTreeSet<ChunkId> {
        self.0.values().flat_map(Chunk::members).map(|member| member.chunk).collect()
    }

    /// The files that lose data with these datanodes.
    pub fn lost_files(&self, failed: &[NodeId]) -> Vec<FileId> {
        let uses = self.0.values().filter(|chunk| !chunk.survives(failed)).flat_map(|chunk| &chunk.uses);
        uses.map(|used| used.file).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Counts the chunks of intact files that are left with one replica, in stripes that lose data with these datanodes.
    pub fn exposed_survivors(&self, failed: &[NodeId]) -> usize {
        let lost = self.lost_files(failed);
        let is_lost = |member: &ChunkInfo| self.0.get(&member.chunk).is_some_and(|chunk| !chunk.survives(failed));
        let is_exposed = |chunk: &&Chunk| {
            chunk.info.replicas.len() == 1
                && chunk.members().iter().any(is_lost)
                && chunk.uses.iter().any(|used| used.directory.is_some() && !lost.contains(&used.file))
        };
        self.0.values().filter(is_exposed).count()
    }

    pub fn chunks_by_file(&self) -> BTreeMap<FileId, BTreeSet<ChunkId>> {
        let mut files = BTreeMap::<_, BTreeSet<_>>::new();
        for used in self.0.values().flat_map(|chunk| &chunk.uses) {
            files.entry(used.file).or_default().insert(used.extent.chunk);
        }
        files
    }
}

impl Chunk {
    /// The members of its stripe, or else the chunk alone.
    pub fn members(&self) -> &[ChunkInfo] {
        self.stripe.as_ref().map_or(std::slice::from_ref(&self.info), |stripe| &stripe.members)
    }

    /// Whether its files use less than half of it. Bytes that clones share count once.
    pub fn is_mostly_dead(&self) -> bool {
        let ranges = || self.uses.iter().map(|used| used.extent.chunk_offset..used.extent.chunk_end());
        let edges: BTreeSet<_> = ranges().flat_map(|range| [range.start, range.end]).collect();
        let used = edges.iter().zip(edges.iter().skip(1)).filter(|(at, _)| ranges().any(|range| range.contains(*at)));
        used.map(|(start, end)| end - start).sum::<u32>() * 2 < self.info.len
    }

    /// Whether it can be read or decoded without these datanodes.
    pub fn survives(&self, failed: &[NodeId]) -> bool {
        let is_lost = |info: &ChunkInfo| info.replicas.iter().all(|(node, _)| failed.contains(node));
        let parity = self.stripe.as_ref().map_or(0, |stripe| stripe.scheme.parity);
        !is_lost(&self.info) || self.members().iter().filter(|member| is_lost(member)).count() <= usize::from(parity)
    }
}

/// The regular files of a tree by their paths. A missing tree has none.
pub async fn files_below(dfs: &Dfs, top: &str) -> Result<BTreeMap<String, Attr>> {
    let mut files = BTreeMap::new();
    let mut walk = match dfs.resolve(&ROOT, top).await {
        Err(error) if error.kind == ErrorKind::NotFound => return Ok(files),
        start => dfs.walk(&ROOT, &start?),
    };
    while let Some(entry) = walk.next().await? {
        if entry.attr.kind == FileKind::File {
            files.insert(format!("{top}/{}", String::from_utf8_lossy(&entry.path)), entry.attr);
        }
    }
    Ok(files)
}
