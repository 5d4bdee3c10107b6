//! Reads one extent, retrying with fresh replica locations until it succeeds or the deadline passes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::{ErrorKind, Extent};
use tracing::debug;

use crate::boxed::Boxed;
use crate::chunk::read_order::Turn;
use crate::chunk::reader::Round;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::Error;
use crate::inode::readahead::Front;
use crate::inode::state::FileState;

/// The pause between two rounds in which all replicas in the namenode's latest answer were bad. The cause may be
/// temporary: the chunk is being deleted, or a replica has just been replaced.
const BAD_PAUSE: Duration = Duration::from_millis(500);

/// After this many such rounds, the missing data counts as lost.
const BAD_ROUNDS: u32 = 2;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The file has nothing in this chunk any more.
pub(crate) struct Moved;

impl Client {
    /// Reads as much of the extent as possible. It retries until the deadline, because a datanode may come back, but
    /// does not wait if all current replicas have reported that they are bad.
    pub(super) fn fetch<'a>(
        self: &'a Arc<Self>,
        file: &'a Arc<FileState>,
        extent: &'a Extent,
        deadline: Deadline,
        mut turn: Option<Turn>,
    ) -> Boxed<'a, Result<Front, Moved>> {
        Box::pin(async move {
            let chunk = extent.chunk;
            let mut left = *extent;
            let mut parts: Vec<Bytes> = Vec::new();
            // The flag says whether the location is fresh from the namenode.
            let mut known = self.reads.location_of(extent).map(|location| (location, false));
            if let Some((location, _)) = &known
                && let Some(bytes) = self.read_prefetched(file, location, extent, deadline).await
            {
                self.count_read(file.inode, bytes.len());
                return Ok(Front::all(bytes));
            }
            let mut pause = PAUSE_MIN;
            let mut bad_rounds = 0;
            // The error of the last round in which every replica answered.
            let mut verdict = None;
            // The location of the last round, and whether all its replicas were bad.
            let (mut failed, mut all_bad) = (None, false);
            let rest = loop {
                let located = match known.take() {
                    Some(known) => Ok(Some(known)),
                    // Only an answer to this reader's own request can show that data is lost.
                    None if all_bad => self.relocate(file, &left, 0).await.map(|it| it.map(|it| (it, true))),
                    None => Box::pin(self.relocate_together(file, &left, failed.as_ref(), deadline)).await,
                };
                let (location, fresh) = match located {
                    Ok(located) => located.ok_or(Moved)?,
                    Err(error) => break Some(verdict.unwrap_or(error)),
                };
                // The extent was committed before this answer, so a shorter chunk has lost its tail.
                if fresh && left.chunk_end() > location.len {
                    self.reads.ends_at(chunk, location.len);
                }
                let end = self.reads.end_of(chunk).map_or(left.len, |end| end.saturating_sub(left.chunk_offset));
                let Some(there) = left.clip(left.file_offset, left.file_offset + u64::from(end)) else {
                    break Some(lost(&left));
                };
                let round =
                    match self.reads.reader.fetch_or_decode(&location, &there, deadline, turn.take(), fresh).await {
                        Ok(bytes) => {
                            parts.push(bytes);
                            match left.clip(there.file_end(), u64::MAX) {
                                None => break None,
                                Some(behind) => break Some(lost(&behind)),
                            }
                        }
                        Err(round) => round,
                    };
                debug!(%chunk, reason = round.last, "failed to read from any replica");
                // A cached location may predate the chunk's current end or replicas, so report only with a fresh one.
                if fresh {
                    self.reads.reader.report(&location, &round);
                }
                if let Some(behind) = left.clip(left.file_offset + round.front.len() as u64, u64::MAX)
                    && !round.front.is_empty()
                {
                    // Another replica may have what is damaged in this one, so ask for the rest.
                    left = behind;
                    parts.push(round.front);
                    (known, pause, bad_rounds, verdict) = (Some((location, fresh)), PAUSE_MIN, 0, None);
                    continue;
                }
                (failed, all_bad) = (Some(location), round.all_bad);
                if verdict.is_none() || !round.cut_short {
                    verdict = Some(gave_up(&left, &round));
                }
                bad_rounds = if round.all_bad && fresh { bad_rounds + 1 } else { 0 };
                if deadline.passed() || bad_rounds == BAD_ROUNDS {
                    break verdict;
                }
                if round.all_bad {
                    let wait = if fresh { BAD_PAUSE } else { Duration::ZERO };
                    tokio::time::sleep(deadline.cap(wait)).await;
                    continue;
                }
                // The cached location may just be old.
                if !round.outdated || pause > PAUSE_MIN {
                    tokio::time::sleep(deadline.cap(pause)).await;
                }
                pause = (pause * 2).min(PAUSE_MAX);
            };
            let bytes = if parts.len() == 1 { parts.swap_remove(0) } else { Bytes::from(parts.concat()) };
            self.count_read(file.inode, bytes.len());
            Ok(Front { bytes, rest })
        })
    }
}

fn gave_up(left: &Extent, round: &Round) -> Error {
    let Extent { chunk, file_offset, .. } = left;
    if round.all_bad {
        let text =
            format!("no good replica is left of chunk {chunk}, at offset {file_offset} of the file: {}", round.last);
        Error::new(ErrorKind::Corrupt, text).with_hint(
            "run `dfs fsck` to list the affected files; a datanode that is down may still have a good replica",
        )
    } else {
        Error::new(ErrorKind::Timeout, format!("timed out reading chunk {chunk}: {}", round.last))
            .with_hint("`dfs status` shows which datanodes are down, and `dfs doctor` finds blocked UDP ports")
    }
}

/// The error for data in the lost tail of a chunk.
fn lost(left: &Extent) -> Error {
    let text = format!(
        "bytes {} to {} of the file are lost: no datanode has them after a power failure or a loss of disks",
        left.file_offset,
        left.file_end()
    );
    Error::new(ErrorKind::Corrupt, text).with_hint(
        "run `dfs fsck` to list the affected files; overwrite the range or delete the file to clear the error",
    )
}
