//! Reads a file of the cluster in order, with several reads in flight.

use bytes::Bytes;
use dfs_client::File;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};

use crate::error::Result;

/// The size of one read.
pub const READ_BYTES: u64 = 1 << 20;

/// Concurrent reads of one file: enough to cover the latency of a datanode's disk and network.
const READS_IN_FLIGHT: usize = 4;

/// No piece is empty. The stream ends with the range or with the file.
pub type Pieces = BoxStream<'static, Result<Bytes>>;

/// The bytes `[start, end)` of a file in order, several reads at once, `step` bytes each.
pub fn read_ahead(file: &File, start: u64, end: u64, step: u64) -> Pieces {
    let file = file.clone();
    let starts = stream::unfold(start, move |at| async move { (at < end).then(|| (at, (at + step).min(end))) });
    let reads = starts.map(move |at| {
        let file = file.clone();
        async move { stream::iter(read_piece(&file, at, (at + step).min(end)).await) }
    });
    reads.buffered(READS_IN_FLIGHT).flatten().boxed()
}

/// The bytes `[start, end)`, followed by the error if some of them cannot be read.
async fn read_piece(file: &File, start: u64, end: u64) -> Vec<Result<Bytes>> {
    let (mut parts, mut at) = (Vec::new(), start);
    while at < end {
        match file.read_front(at, (end - at) as usize).await {
            Ok(bytes) if bytes.is_empty() => break,
            Ok(bytes) => {
                at += bytes.len() as u64;
                parts.push(Ok(bytes));
            }
            Err(error) => {
                parts.push(Err(error.into()));
                break;
            }
        }
    }
    parts
}
