//! Reads and writes files of the cluster.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dfs_client::File;
use dfs_proto::{Attr, ErrorKind, SessionId};
use futures::StreamExt;
use futures::future::BoxFuture;

use super::{ClusterTree, Reservation, failure, meta_of};
use crate::error::{Failure, Result};
use crate::remote::Remote;
use crate::transfer::engine::Bridge;
use crate::transfer::outage;
use crate::transfer::pieces::{Pieces, READ_BYTES, read_ahead};
use crate::transfer::queue::LARGE_BYTES;
use crate::transfer::tree::{Fingerprint, Meta, Node, Reader, Writer};

/// The most that one request shares, so that progress shows and an interrupt is noticed.
const SHARE_BYTES: u64 = 1 << 30;

fn transfer<T>(bridge: &Bridge, path: &Path, request: impl Future<Output = dfs_client::Result<T>>) -> Result<T> {
    bridge.transfer(request)?.map_err(|error| failure(path, error))
}

pub struct ClusterReader {
    remote: Remote,
    has_outage: Arc<AtomicBool>,
    file: File,
    path: PathBuf,
    bridge: Bridge,
    attr: Attr,
    meta: Meta,
    /// The reads in flight, and the range that they have yet to deliver.
    ahead: Option<(Range<u64>, Pieces)>,
}

impl ClusterReader {
    pub fn new(tree: &ClusterTree, file: File, path: &Path) -> ClusterReader {
        let attr = file.attr();
        ClusterReader {
            remote: tree.remote.clone(),
            has_outage: Arc::clone(&tree.has_outage),
            file,
            path: path.to_owned(),
            bridge: tree.bridge.clone(),
            meta: meta_of(&attr),
            attr,
            ahead: None,
        }
    }

    /// Completes if the rest of the file cannot be read because datanodes are down.
    async fn stalls(&self, offset: u64) {
        loop {
            tokio::time::sleep(outage::STALL).await;
            if Box::pin(outage::lacks_data(&self.file, offset)).await {
                return self.has_outage.store(true, Ordering::Relaxed);
            }
        }
    }
}

impl Reader for ClusterReader {
    fn meta(&self) -> &Meta {
        &self.meta
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        let Attr { inode, version, size_bytes, crtime, .. } = self.attr;
        let version = format!("cluster {} {version} {size_bytes} {} {}", inode.0, crtime.secs, crtime.nanos);
        Some(blake3::hash(version.as_bytes()).into())
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        let size = self.meta.size_bytes;
        if offset >= size || self.meta.data_bytes == size {
            return Ok(Some(offset..size).filter(|range| !range.is_empty()));
        }
        let Some(start) = transfer(&self.bridge, &self.path, self.file.seek_data(offset))? else { return Ok(None) };
        let end = transfer(&self.bridge, &self.path, self.file.seek_hole(start))?;
        Ok(Some(start..end.unwrap_or(start).min(size)).filter(|range| !range.is_empty()))
    }

    fn read(&mut self, range: Range<u64>) -> Result<Bytes> {
        let mut pieces = match self.ahead.take() {
            Some((left, pieces)) if left == range => pieces,
            _ => read_ahead(&self.file, range.start, range.end, READ_BYTES),
        };
        let next = async {
            tokio::select! {
                biased;
                piece = pieces.next() => piece.transpose().map_err(|error| failure(&self.path, error)),
                () = self.stalls(range.start) => Err(outage::unreachable(&self.path)),
            }
        };
        let bytes = self.bridge.transfer(next)??.unwrap_or_default();
        self.ahead = Some((range.start + bytes.len() as u64..range.end, pieces));
        Ok(bytes)
    }

    /// Stored data is never changed in place, and the client notes the version of every extent map that it reads from. So
    /// a small file needs no request. A large one gets one, because a writer may have been halfway through it at the open.
    fn has_changed(&self) -> Result<bool> {
        let Remote { dfs, caller } = &self.remote;
        let mut now = self.file.attr();
        if self.meta.size_bytes >= LARGE_BYTES {
            match self.bridge.transfer(dfs.getattr(caller, now.inode))? {
                Ok(attr) => now = attr,
                Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Stale) => {}
                Err(error) => return Err(failure(&self.path, error)),
            }
        }
        Ok((now.version, now.size_bytes) != (self.attr.version, self.attr.size_bytes))
    }

    fn cluster_file(&self) -> Option<&File> {
        Some(&self.file)
    }
}

pub struct ClusterWriter {
    pub remote: Remote,
    pub bridge: Bridge,
    pub file: File,
    pub node: Node,
    /// The session whose lock protects the temporary name.
    pub session: Option<SessionId>,
    pub _name: Reservation,
}

/// After a timeout the client would keep trying to store the data, and the end of the copy would wait for it again.
fn give_up(file: &File, path: &Path, error: dfs_client::Error) -> Failure {
    if error.kind != ErrorKind::Timeout {
        return failure(path, error);
    }
    file.discard();
    failure(path, error).hint("`dfs status` shows whether enough datanodes are live")
}

impl Writer for ClusterWriter {
    fn node(&self) -> &Node {
        &self.node
    }

    /// Commits may be out of order, so the length proves nothing. The copy resumes at the first hole that the source
    /// does not have.
    fn resume_offset(&mut self, source: &mut dyn Reader) -> Result<u64> {
        let (bridge, path) = (&self.bridge, &self.node.path);
        let mut at = 0;
        loop {
            let hole = transfer(bridge, path, self.file.seek_hole(at))?.unwrap_or(at);
            let Some(data) = source.data_from(hole)?.filter(|data| data.start > hole) else { return Ok(hole) };
            if transfer(bridge, path, self.file.seek_data(hole))? != Some(data.start) {
                return Ok(hole);
            }
            at = data.start;
        }
    }

    fn write(&mut self, offset: u64, bytes: Bytes) -> Result {
        self.bridge
            .transfer(self.file.write(offset, bytes))?
            .map_err(|error| give_up(&self.file, &self.node.path, error))
    }

    fn share(&mut self, source: &File, range: Range<u64>) -> Result<Option<u64>> {
        let len = (range.end - range.start).min(SHARE_BYTES);
        let shared = self.file.copy_from(&self.remote.caller, source, range.start, range.start, len);
        transfer(&self.bridge, &self.node.path, shared).map(Some)
    }

    fn extend(&mut self, size_bytes: u64) -> Result {
        transfer(&self.bridge, &self.node.path, self.file.set_size(size_bytes)).map(drop)
    }

    fn flush(&self) -> BoxFuture<'static, Result> {
        let (dfs, file, path, session) =
            (self.remote.dfs.clone(), self.file.clone(), self.node.path.clone(), self.session);
        Box::pin(async move {
            file.flush().await.map_err(|error| give_up(&file, &path, error))?;
            // After the session's end, the temporary name may belong to another copy.
            match session {
                Some(session) if !dfs.holds_session(session).await.map_err(|error| failure(&path, error))? => {
                    Err(failure(&path, Failure::of(ErrorKind::SessionExpired, "the session expired during the copy")))
                }
                _ => Ok(()),
            }
        })
    }
}
