//! Finds a file's extents and chunk locations, in the cache or from the leader.

use std::sync::Arc;

use dfs_proto::msg::meta::{Answer, ChunkLocation, FileMap, LocateLen, Query};
use dfs_proto::{Caller, ChunkId, ErrorKind, Extent, Grant};

use crate::deadline::{Deadline, timed_out};
use crate::engine::client::Client;
use crate::error::{Result, expect_reply, unexpected_answer};
use crate::inode::state::FileState;

/// The bytes of a file that one request locates, unless the read needs more: four chunks.
const LOCATE_BYTES: u64 = 256 << 20;

/// Bytes of the file whose capabilities a restricted key renews with one request.
const RENEW_BYTES: u32 = 4 << 20;

impl Client {
    /// The extents in `[start, end)`, clipped to that range.
    pub async fn extents(self: &Arc<Self>, file: &Arc<FileState>, start: u64, end: u64) -> Result<Vec<Extent>> {
        if let Some(extents) = file.inner.lock().map.get(start, end) {
            return Ok(extents);
        }
        let deadline = self.deadline();
        // Prefetches reach the end of the known map together, and one answer serves them all.
        let _one = deadline.bound("locating the file's data", file.locating.lock()).await?;
        loop {
            let from = {
                let inner = file.inner.lock();
                match inner.map.get(start, end) {
                    Some(extents) => return Ok(extents),
                    None => inner.map.known_to(start),
                }
            };
            let len = (end - from).max(LOCATE_BYTES);
            let map = self.locate(file, from, LocateLen::Bytes(len)).await?;
            self.learn(file, from, from.saturating_add(len), map);
            if deadline.passed() {
                return Err(timed_out("locating the file's data"));
            }
        }
    }

    /// As `relocate`, but the file's readers ask one at a time, and take an answer that another has just received if it
    /// differs from the location that `failed`. The flag says whether this call asked the leader.
    pub(super) async fn relocate_together(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        extent: &Extent,
        failed: Option<&ChunkLocation>,
        deadline: Deadline,
    ) -> Result<Option<(ChunkLocation, bool)>> {
        let _one = deadline.bound("locating the file's data", file.locating.lock()).await?;
        match self.reads.location_of(extent).filter(|known| Some(known) != failed) {
            Some(known) => Ok(Some((known, false))),
            None => Ok(self.relocate(file, extent, RENEW_BYTES).await?.map(|location| (location, true))),
        }
    }

    /// The current location of the extent's chunk. `None` if the file no longer has data in it.
    pub(super) async fn relocate(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        extent: &Extent,
        renew_bytes: u32,
    ) -> Result<Option<ChunkLocation>> {
        let (inode, &Extent { file_offset, chunk, chunk_offset, len }) = (file.inode, extent);
        let renewed = LocateLen::Bytes(len.max(renew_bytes).into());
        // A restricted key gets capabilities only for the bytes of a range of the file.
        let ask = |grant| match self.key.is_restricted() {
            true => Query::Locate { inode, grant, offset: file_offset, len: renewed },
            false => Query::LocateChunks { inode, grant, chunks: vec![chunk] },
        };
        match self.ask_about(file, ask).await {
            Ok(Answer::Chunks(locations) | Answer::Map(FileMap { chunks: locations, .. })) => {
                let fits = |location: &&ChunkLocation| location.chunk == chunk && location.covers(chunk_offset, len);
                let location = locations.iter().find(fits).cloned();
                locations.into_iter().for_each(|location| self.reads.remember(location));
                Ok(location)
            }
            Ok(_) => Err(unexpected_answer("LocateChunks")),
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Asks the leader for the extents in `len` bytes at `offset`.
    pub(super) async fn locate(self: &Arc<Self>, file: &FileState, offset: u64, len: LocateLen) -> Result<FileMap> {
        let reply = self.ask_about(file, |grant| Query::Locate { inode: file.inode, grant, offset, len }).await?;
        expect_reply!(reply, Answer::Map(map) => map, "Locate")
    }

    /// Sends a query with the file's read grant. After the session has expired, it retries with a new grant.
    async fn ask_about(self: &Arc<Self>, file: &FileState, query: impl Fn(Grant) -> Query) -> Result<Answer> {
        let deadline = self.deadline();
        loop {
            let grant = self.grant(file, false).await?;
            let session = self.session(deadline).await?;
            if grant.session != session.id() {
                continue;
            }
            match self.query_in(&session, &Caller::ROOT, query(grant), deadline).await {
                Err(error) if error.kind == ErrorKind::SessionExpired => self.session_expired(session.id()),
                Err(error) if error.kind == ErrorKind::CapabilityExpired && !deadline.passed() => {
                    file.inner.lock().drop_grants();
                    self.drop_cached_opens();
                }
                other => return other,
            }
        }
    }

    /// Fails with `Stale` if the snapshot of an open file is gone, even if a later one has its inode numbers.
    pub async fn require_same_snapshot(self: &Arc<Self>, file: &FileState) -> Result<()> {
        let map = self.locate(file, 0, LocateLen::Bytes(1)).await?;
        let mut inner = file.inner.lock();
        let differs = map.version != inner.attr.version;
        inner.record_superseded(differs);
        inner.require_not_superseded()
    }

    /// Caches the file's first extents, which came with an open.
    pub fn learn_front(&self, file: &FileState, front: Option<Box<FileMap>>) {
        if let Some(front) = front {
            self.learn(file, 0, u64::MAX, *front);
        }
    }

    pub(super) fn learn(&self, file: &FileState, start: u64, end: u64, map: FileMap) {
        let mut inner = file.inner.lock();
        let differs = map.version != inner.attr.version;
        if inner.record_superseded(differs) {
            return;
        }
        // The answer predates this client's own commit, so the caller must ask again.
        if map.version < inner.attr.version {
            return;
        }
        if map.version > inner.attr.version {
            // This may be the client's own commit, whose reply is still in flight. Valid pages are then dropped
            // needlessly.
            inner.foreign_changes += 1;
            let old_size = inner.attr.size_bytes;
            inner.truncations.note(old_size, map.size_bytes);
            inner.map.clear();
            inner.blocks.clear();
            inner.attr.version = map.version;
            inner.attr.size_bytes = map.size_bytes;
        }
        inner.map.learn(start, end, &map);
        drop(inner);
        self.learn_chunks(&map.extents, map.chunks);
    }

    /// Caches the locations that came with these extents.
    pub(crate) fn learn_chunks(&self, extents: &[Extent], locations: Vec<ChunkLocation>) {
        let mut behind: Vec<(ChunkId, u32)> = extents.iter().map(|extent| (extent.chunk, extent.chunk_end())).collect();
        behind.sort_unstable();
        for location in locations {
            // The answer is consistent, so an extent that reaches beyond its chunk refers to lost data.
            let last =
                behind.partition_point(|(chunk, _)| *chunk <= location.chunk).checked_sub(1).map(|at| behind[at]);
            if last.is_some_and(|(chunk, end)| chunk == location.chunk && end > location.len) {
                self.reads.ends_at(location.chunk, location.len);
            }
            self.reads.remember(location);
        }
    }
}
