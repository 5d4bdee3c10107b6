//! Storage classes, and the reasons for the placement of chunks.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::placement::{
    ChunkPlacement, ClassStatus, EXPLAINED_MAX, PlacementReply, PlacementRequest, VolumeLabel,
};
use dfs_proto::{ChunkId, NodeId};

use crate::api::admin::Admin;
use crate::error::{Result, all_pages, expect_reply, unexpected_answer};

const ATTEMPT: Duration = Duration::from_secs(5);

impl Admin<'_> {
    /// Returns the space and the chunks of every storage class.
    pub async fn storage_classes(self) -> Result<Vec<ClassStatus>> {
        let reply = self.ask_placement(PlacementRequest::Classes).await?;
        expect_reply!(reply, PlacementReply::Classes(classes) => classes, "Classes")
    }

    /// Returns the volumes that have a storage class, by datanode.
    ///
    /// # Errors
    /// As [`Admin::storage_classes`].
    pub async fn volume_labels(self) -> Result<BTreeMap<NodeId, Vec<VolumeLabel>>> {
        let page = |from| async move {
            let reply = self.ask_placement(PlacementRequest::Labels { from }).await?;
            expect_reply!(reply, PlacementReply::Labels { nodes, next } => (nodes, next), "Labels")
        };
        all_pages(NodeId(0), "Labels", page).await.map(BTreeMap::from_iter)
    }

    /// Returns why these chunks are where they are, leaving out those that do not exist.
    ///
    /// # Errors
    /// As [`Admin::storage_classes`], and `Forbidden` for a restricted key.
    pub async fn chunk_placement(self, chunks: &[ChunkId]) -> Result<Vec<ChunkPlacement>> {
        let mut found = Vec::new();
        let runs = chunks.chunk_by(|a, b| GroupId::of_chunk(*a) == GroupId::of_chunk(*b));
        let pages: Vec<_> = runs.flat_map(|run| run.chunks(EXPLAINED_MAX)).collect();
        for page in pages {
            let dfs = self.dfs.in_group(GroupId::of_chunk(page[0])).await?;
            match dfs.admin().ask_placement(PlacementRequest::Chunks(page.to_vec())).await? {
                PlacementReply::Chunks(chunks) => found.extend(chunks),
                _ => return Err(unexpected_answer("Chunks")),
            }
        }
        Ok(found)
    }

    async fn ask_placement(self, request: PlacementRequest) -> Result<PlacementReply> {
        let reply = self.ask(AdminRequest::Placement(request), ATTEMPT).await?;
        expect_reply!(reply, AdminReply::Placement(reply) => reply, "Placement")
    }
}
