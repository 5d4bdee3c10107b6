//! The requests of a full backup. They need an administrator's certificate and the backup's pin.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::backup::{BackupReply, BackupRequest};
use dfs_proto::{ChunkId, ErrorKind, Extent};
use futures::future::BoxFuture;

use super::backup::QUICK;
use crate::api::admin::Admin;
use crate::deadline::Deadline;
use crate::error::{Error, Result, expect_reply, unexpected_answer};

/// Datanodes read this much without filling their page cache.
const READ_BYTES: u32 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(500);
/// One round can find all replicas bad because they have just moved.
const BAD_ROUNDS: u32 = 3;

impl<'a> Admin<'a> {
    /// Records a run in the cluster, and returns the names of all recorded runs.
    pub async fn record_backup_run(self, name: &str, complete: bool) -> Result<Vec<String>> {
        let reply = self.backup(BackupRequest::RecordRun { name: name.to_owned(), complete }, QUICK).await?;
        expect_reply!(reply, BackupReply::Runs(runs) => runs, "the record of a backup")
    }

    /// Reads and verifies a range of a chunk, from its replicas or its stripe.
    pub fn read_backup_chunk(
        self,
        backup: &'a str,
        chunk: ChunkId,
        mut left: Range<u32>,
    ) -> BoxFuture<'a, Result<Vec<Bytes>>> {
        Box::pin(async move {
            let (reader, mut parts) = (&self.dfs.client.reads.reader, Vec::new());
            let (mut deadline, mut bad_rounds) = (Deadline::of(&self.dfs.client.options), 0);
            loop {
                let request = BackupRequest::Locate { name: backup.to_owned(), chunk };
                let BackupReply::Located(location) = self.backup(request, QUICK).await? else {
                    return Err(unexpected_answer("the location of a chunk"));
                };
                if location.len < left.end {
                    return Err(Error::new(
                        ErrorKind::Corrupt,
                        format!("the end of chunk {chunk} was lost during the backup"),
                    ));
                }
                let round = loop {
                    if left.is_empty() {
                        return Ok(parts);
                    }
                    let len = READ_BYTES.min(left.end - left.start);
                    let extent = Extent { file_offset: 0, chunk, chunk_offset: left.start, len };
                    let read = reader.fetch_or_decode(&location, &extent, deadline, None, true).await;
                    let bytes = match read.inspect_err(|round| reader.report(&location, round)) {
                        Ok(bytes) => bytes,
                        Err(round) if round.front.is_empty() => break round,
                        // Another replica may have the rest.
                        Err(round) => round.front,
                    };
                    left.start += bytes.len() as u32;
                    parts.push(bytes);
                    (deadline, bad_rounds) = (deadline.renewed(), 0);
                };
                bad_rounds = if round.all_bad { bad_rounds + 1 } else { 0 };
                if deadline.passed() || bad_rounds == BAD_ROUNDS {
                    let kind = if round.all_bad { ErrorKind::Corrupt } else { ErrorKind::Timeout };
                    return Err(Error::new(kind, format!("cannot read chunk {chunk}: {}", round.last)).with_hint(
                        "`dfs status` shows which datanodes are down, and `dfs fsck` which files are damaged; \
                             `dfs doctor` finds blocked UDP ports",
                    ));
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }
}
