//! Collects access times and sends them to the leader in batches.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::attr::ATIME_SECS;
use dfs_proto::limits::READS_MAX;
use dfs_proto::msg::meta::{FileRead, Op};
use dfs_proto::{Caller, InodeId};
use tracing::debug;

use crate::clock::now;
use crate::engine::client::Client;
use crate::inode::state::{FileState, ReadNote};

/// The most files with an unreported read. The atimes of further files are not worth the memory.
const NOTED_MAX: usize = 4 * READS_MAX;

/// The client drops a read that it cannot report for this long because the namenode does not know of the open.
const UNPROVEN_SECS: i64 = 10;

impl Client {
    pub(super) fn note_read(&self, file: &Arc<FileState>) {
        if !self.options.atime || file.inode.snapshot().is_some() || self.key.known_scope().read_only {
            return;
        }
        let at = now();
        let mut inner = file.inner.lock();
        let attr = inner.merged_attr();
        // The cluster's clock may be ahead of this machine's. A ctime from the future must not cause a report at every
        // read.
        let noted_since = inner.read_at().is_some_and(|read| read > attr.mtime && at.secs - read.secs < ATIME_SECS);
        if noted_since || !attr.wants_atime(at) {
            return;
        }
        let mut noted = self.reads.noted.lock();
        if noted.len() < NOTED_MAX || noted.contains_key(&file.inode) {
            inner.read_note = Some(ReadNote { seen_ctime: inner.attr.ctime, at });
            noted.insert(file.inode, file.clone());
        }
    }

    /// Reports the recorded reads, unless a report is in flight. It does not retry, because the next read updates the
    /// atime soon enough.
    pub async fn report_access_times(self: &Arc<Self>) {
        let noted: HashMap<InodeId, Arc<FileState>> = {
            let mut noted = self.reads.noted.lock();
            if noted.is_empty() || self.reads.reporting.swap(true, Ordering::Relaxed) {
                return;
            }
            std::mem::take(&mut *noted)
        };
        let files: Vec<_> = noted.into_values().collect();
        for files in files.chunks(READS_MAX) {
            let Some(session) = self.sessions.current() else { break };
            let mut reads = Vec::new();
            for file in files {
                let (note, grant) = {
                    let inner = file.inner.lock();
                    (inner.read_note, inner.grant(false, session.id()))
                };
                match (note, grant) {
                    (Some(note), Some(grant)) => {
                        reads.push(FileRead { inode: file.inode, grant, seen_ctime: note.seen_ctime, at: note.at });
                    }
                    // The namenode does not know of the open yet, so report the read once it does.
                    (Some(note), None) if now().secs - note.at.secs < UNPROVEN_SECS => {
                        self.delegated.prove(file.inode, &self.files);
                        self.reads.noted.lock().insert(file.inode, file.clone());
                    }
                    _ => {}
                }
            }
            if reads.is_empty() {
                continue;
            }
            if let Err(error) = self.mutate(&Caller::ROOT, Op::RecordReads { reads }).await {
                debug!(%error, "failed to update access times");
            }
        }
        self.reads.reporting.store(false, Ordering::Relaxed);
    }
}
