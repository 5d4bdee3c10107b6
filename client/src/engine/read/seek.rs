//! Finds data and holes, from a file's extents and this client's uncommitted writes.

use std::sync::Arc;

use dfs_proto::Extent;
use dfs_proto::msg::meta::LocateLen;

use crate::deadline::timed_out;
use crate::engine::client::Client;
use crate::error::Result;
use crate::inode::state::FileState;

/// The number of extents that are examined at a time. Most seeks end at the first.
const EXTENTS_MAX: usize = 64;

impl Client {
    /// The first byte at or after `offset` that is not in a hole.
    pub async fn seek_data(self: &Arc<Self>, file: &Arc<FileState>, offset: u64) -> Result<Option<u64>> {
        let Some(view) = View::of(file, offset) else { return Ok(None) };
        // Uncommitted bytes are data in any case, so only the range before the first of them needs extents.
        let own = view.own.first().map(|&(start, _)| start);
        let until = own.unwrap_or(view.size);
        let mut at = offset;
        while at < until {
            let (extents, known_to) = self.extents_from(file, at, until).await?;
            if let Some(first) = extents.first() {
                return Ok(Some(first.file_offset));
            }
            at = known_to;
        }
        Ok(own)
    }

    /// The first byte at or after `offset` that is in a hole, or the end of the file.
    pub async fn seek_hole(self: &Arc<Self>, file: &Arc<FileState>, offset: u64) -> Result<Option<u64>> {
        let Some(view) = View::of(file, offset) else { return Ok(None) };
        let mut at = offset;
        let mut own = view.own.iter().peekable();
        while at < view.size {
            if let Some((_, end)) = own.next_if(|(start, _)| *start <= at) {
                at = at.max(*end);
                continue;
            }
            let until = own.peek().map_or(view.size, |(start, _)| *start);
            let (extents, known_to) = self.extents_from(file, at, until).await?;
            for extent in extents {
                if extent.file_offset > at {
                    return Ok(Some(at));
                }
                at = extent.file_end();
            }
            if at < known_to {
                return Ok(Some(at));
            }
        }
        Ok(Some(view.size))
    }

    /// The first extents from `at` on, clipped to `[at, until)`, and the offset beyond `at` up to which that list is
    /// complete. This lets the caller traverse a file with more extents than the cache holds.
    pub async fn extents_from(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        at: u64,
        until: u64,
    ) -> Result<(Vec<Extent>, u64)> {
        let deadline = self.deadline();
        loop {
            {
                let inner = file.inner.lock();
                let (extents, known_to) = inner.map.front(at, until, EXTENTS_MAX);
                if known_to > at {
                    return Ok((extents, known_to));
                }
            }
            if deadline.passed() {
                return Err(timed_out("locating the file's data"));
            }
            // Ask for the whole rest, because a hole may be many TiB long.
            let map = self.locate(file, at, LocateLen::Bytes(until - at)).await?;
            self.learn(file, at, until, map);
            file.inner.lock().require_not_superseded()?;
        }
    }
}

/// The file at one moment. What is committed afterwards is at least as new.
struct View {
    size: u64,
    /// The ranges of uncommitted bytes, from the offset on.
    own: Vec<(u64, u64)>,
}

impl View {
    /// `None` if the file ends at or before `offset`.
    fn of(file: &FileState, offset: u64) -> Option<View> {
        let mut inner = file.inner.lock();
        // Any program that has the file open may find its holes, even without read permission.
        inner.allow_own_reads();
        let size = inner.merged_attr().size_bytes;
        (offset < size).then(|| View { size, own: inner.writes.ranges(offset, size) })
    }
}
