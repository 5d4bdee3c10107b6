//! Reports the bytes read to the leader, for `dfs top`. A report that does not arrive is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::msg::activity::{READ_REPORT_MAX, ReadReport};
use dfs_proto::msg::requests::MetaRequest;
use tracing::debug;

use crate::deadline::Deadline;
use crate::engine::client::Client;

/// From the first unreported read to its report. Also the time that sending may take.
const DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Unreported {
    files: BTreeMap<InodeId, u64>,
}

impl Unreported {
    /// Returns whether this is the first read since the last report.
    fn add(&mut self, inode: InodeId, bytes: u64) -> bool {
        let is_first = self.files.is_empty();
        let fits = self.files.len() < READ_REPORT_MAX - 1 || self.files.contains_key(&inode);
        *self.files.entry(if fits { inode } else { InodeId(0) }).or_default() += bytes;
        is_first
    }
}

impl Client {
    /// Counts bytes of a file that came from a datanode.
    pub(super) fn count_read(self: &Arc<Self>, inode: InodeId, bytes: usize) {
        if self.reads.unreported.lock().add(inode, bytes as u64) {
            let client = Arc::downgrade(self);
            tokio::spawn(async move {
                tokio::time::sleep(DELAY).await;
                if let Some(client) = client.upgrade() {
                    client.report_reads().await;
                }
            });
        }
    }

    pub(crate) async fn report_reads(&self) {
        let Unreported { files } = std::mem::take(&mut *self.reads.unreported.lock());
        let Some(session) = self.sessions.current().filter(|_| !files.is_empty()) else { return };
        let report = ReadReport { files: files.into_iter().collect(), local: self.reads.reader.local.take_counts() };
        let request = MetaRequest::ReportReads { session: session.id(), report };
        if let Err(failed) = Box::pin(self.group.call(&request, DELAY, Deadline::after(DELAY))).await {
            debug!(error = %failed.error, "the read report was not accepted");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_many_files_stays_within_its_limit_and_loses_no_byte() {
        let mut unreported = Unreported::default();
        let firsts = (1..=10_000).filter(|inode| unreported.add(InodeId(*inode), 3)).count();
        assert_eq!((firsts, unreported.files.len()), (1, READ_REPORT_MAX));
        assert_eq!(unreported.files.values().sum::<u64>(), 30_000);
    }
}
