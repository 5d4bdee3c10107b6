//! Reads many ranges of several chunks with one request per datanode.
//!
//! There is one attempt. The caller reads what is still missing one range at a time, which retries, hedges and reports
//! bad replicas.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfs_proto::ChunkId;
use dfs_proto::frame_slice::FrameSlice;
use dfs_proto::msg::data::{ChunkRanges, DataRequest};
use dfs_proto::msg::meta::{ChunkLocation, ReplicaAt};
use dfs_rpc::RecvStream;
use futures::future::join_all;
use tracing::debug;

use super::{Miss, PROGRESS, Reader, receive_header};
use crate::boxed::Boxed;
use crate::deadline::within;

/// Ranges at most this far apart are read as one: the bytes between them cost less than a second look-up and hash.
const GAP_MAX: u32 = 16 << 10;

/// The client gives up on a datanode that sends nothing for this long, unless other reads are slow too.
const STALL: Duration = Duration::from_secs(1);

/// The ranges to read from one chunk, and those that have arrived.
pub(crate) struct ChunkRead {
    location: ChunkLocation,
    /// Offset and length, in order.
    ranges: Vec<(u32, u32)>,
    /// The verified bytes of the first ranges.
    received: Vec<Bytes>,
}

impl ChunkRead {
    /// `wanted` holds offsets and lengths in any order, and must not be empty.
    pub fn new(location: ChunkLocation, wanted: Vec<(u32, u32)>) -> ChunkRead {
        ChunkRead { location, ranges: merged(wanted), received: Vec::new() }
    }

    pub fn chunk(&self) -> ChunkId {
        self.location.chunk
    }

    /// The bytes of one wanted range, if they have arrived.
    pub fn get(&self, offset: u32, len: u32) -> Option<&[u8]> {
        let index = self.ranges.partition_point(|(start, _)| *start <= offset).checked_sub(1)?;
        self.received.get(index)?.get((offset - self.ranges[index].0) as usize..)?.get(..len as usize)
    }
}

fn merged(mut ranges: Vec<(u32, u32)>) -> Vec<(u32, u32)> {
    ranges.sort_unstable();
    ranges.dedup_by(|(offset, len), (start, total)| {
        let joins = *offset <= *start + *total + GAP_MAX;
        if joins {
            *total = (*total).max(*offset + *len - *start);
        }
        joins
    });
    ranges
}

impl Reader {
    /// Reads as much as one attempt delivers. There may be at most `READ_RANGES_MAX` ranges in all.
    pub fn fetch_ranges<'a>(&'a self, reads: &'a mut [ChunkRead]) -> Boxed<'a, ()> {
        Box::pin(async move {
            let mut requests: Vec<(ReplicaAt, Vec<&mut ChunkRead>)> = Vec::new();
            for read in reads {
                let mut order = self.datanodes.read_order(read.chunk(), read.ranges[0].0, &read.location.replicas);
                let Some(&best) = order.first() else { continue };
                if !read.location.is_partial() && self.read_locally(&best, read).await {
                    continue;
                }
                order.retain(|replica| *replica == best || !self.datanodes.health.is_suspect(replica.node));
                match requests.iter_mut().find(|(replica, _)| order.contains(replica)) {
                    Some((_, reads)) => reads.push(read),
                    None => requests.push((best, vec![read])),
                }
            }
            let mut running = Vec::new();
            for (replica, reads) in requests {
                running.push(self.read_remotely(replica, reads));
            }
            join_all(running).await;
        })
    }

    /// Reads from the replica's file. `false` if this machine does not have it.
    async fn read_locally(&self, replica: &ReplicaAt, read: &mut ChunkRead) -> bool {
        let (Some(capability), Some(&(offset, len))) = (&read.location.capability, read.ranges.last()) else {
            return false;
        };
        let Some(file) = self.local.file(&self.datanodes, replica, read.chunk(), offset + len, capability).await else {
            return false;
        };
        let ranges = read.ranges.clone();
        let work = move || ranges.into_iter().map_while(|(offset, len)| file.read(offset, len, None).ok()).collect();
        if let Ok(Ok(received)) = tokio::time::timeout(PROGRESS, tokio::task::spawn_blocking(work)).await {
            read.received = received;
            self.local.count_read(replica.node, read.received.iter().map(|bytes| bytes.len() as u32).sum());
        }
        true
    }

    async fn read_remotely(&self, replica: ReplicaAt, mut reads: Vec<&mut ChunkRead>) {
        let _reading = self.datanodes.health.reading(replica.node);
        reads.retain(|read| read.location.capability.is_some());
        let flows = AtomicBool::new(false);
        let stall = STALL.max(self.datanodes.health.overdue());
        let stalled = async {
            tokio::time::sleep(stall).await;
            while flows.swap(false, Ordering::Relaxed) {
                tokio::time::sleep(stall).await;
            }
            Err(Miss::Away("the datanode stopped sending".into()))
        };
        let outcome = tokio::select! {
            outcome = self.request_ranges(&replica, reads, &flows) => outcome,
            outcome = stalled => outcome,
        };
        if let Err(miss) = outcome {
            debug!(node = %self.datanodes.name(replica.node), ?miss, "failed to read several ranges at once");
            if matches!(miss, Miss::Away(_)) {
                self.datanodes.health.suspect(replica.node);
            }
        }
    }

    async fn request_ranges(
        &self,
        replica: &ReplicaAt,
        reads: Vec<&mut ChunkRead>,
        flows: &AtomicBool,
    ) -> Result<(), Miss> {
        let (mut chunks, mut total) = (Vec::new(), 0u32);
        for read in &reads {
            let (chunk, ranges) = (read.chunk(), read.ranges.clone());
            total = ranges.iter().fold(total, |total, (_, len)| total.saturating_add(*len));
            chunks.extend(read.location.capability.clone().map(|capability| ChunkRanges { chunk, capability, ranges }));
        }
        if chunks.is_empty() {
            return Ok(());
        }
        let asked = tokio::time::Instant::now();
        let mut stream = self.request(replica, DataRequest::ReadRanges(chunks), total).await?;
        for (number, ChunkRead { location, ranges, received }) in reads.into_iter().enumerate() {
            if number > 0 {
                stream.receive_reply().await?;
            }
            for &(offset, len) in ranges.iter() {
                received.push(
                    receive(&mut stream.recv, location.chunk, offset, len, flows).await.map_err(|(_, miss)| miss)?,
                );
            }
        }
        self.datanodes.health.delivered(replica.node, total, asked.elapsed());
        self.streams.keep(stream);
        Ok(())
    }
}

/// Receives and verifies the frame slices of one range. The error has the bytes before the failure.
pub(super) async fn receive(
    recv: &mut RecvStream,
    chunk: ChunkId,
    offset: u32,
    len: u32,
    flows: &AtomicBool,
) -> Result<Bytes, (Bytes, Miss)> {
    let (mut bytes, mut encoded) = (BytesMut::with_capacity(len as usize), Vec::new());
    let (end, mut reached) = (offset + len, None);
    let received = async {
        while reached.is_none_or(|reached| reached < end) {
            let short = || Miss::Missing(format!("the replica ends before offset {end}"));
            let header = receive_header(recv, offset, reached).await?.ok_or_else(short)?;
            let damaged = || Miss::Bad(format!("checksum mismatch in the frame at offset {}", header.offset));
            let slice = FrameSlice::new(chunk, &header, offset, end).ok_or_else(damaged)?;
            encoded.resize(slice.encoded_len(), 0);
            within(PROGRESS, recv.read_exact(&mut encoded)).await?;
            bytes.extend_from_slice(slice.verify(&encoded).ok_or_else(damaged)?);
            reached = Some(header.end());
            flows.store(true, Ordering::Relaxed);
        }
        Ok::<_, Miss>(())
    };
    match received.await {
        Ok(()) => Ok(bytes.freeze()),
        Err(miss) => Err((bytes.freeze(), miss)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_and_overlapping_ranges_are_merged_and_distant_ones_are_not() {
        let far = 110 + GAP_MAX + 1;
        assert_eq!(merged(vec![(far, 5), (100, 10), (0, 50), (10, 5)]), [(0, 110), (far, 5)]);
        assert_eq!(merged(vec![(0, 10), (10 + GAP_MAX, 1)]), [(0, 11 + GAP_MAX)]);
    }
}
