//! Receiving a block.
//!
//! `hflush` leaves no mark on the wire, and a client never sends an acknowledged packet again. So every acknowledgement
//! follows a flush. Packets go on arriving during a flush, and the next one covers them all.

use std::io;

use dfs_client::{Caller, InodeId, LeasedFile};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tracing::info;

use super::packet::{HEARTBEAT, Lengths};
use super::{Connection, Failure, Status, unsupported};
use crate::checksum::Scheme;
use crate::exception::{Class, Exception};
use crate::fs::{PIECE_BYTES, lease_error};
use crate::messages::{Ack, BlockResponse, WriteBlock};
use crate::metrics::WRITTEN_BYTES;
use crate::server::{REQUEST_DEADLINE, STREAM_DEADLINE, within};

const STAGE_CREATE: u32 = 6;
/// Java sends 80 packets ahead of their acknowledgements. A client that sends more than this waits.
const UNACKNOWLEDGED_MAX: usize = 1024;

/// A packet that awaits its acknowledgement.
struct Received {
    sequence: i64,
    /// Whether it added data to the file, or why it was refused.
    outcome: Result<bool, (Status, Exception)>,
}

impl Connection {
    pub(super) async fn write_block(&mut self) -> Result<(), Failure> {
        let request: WriteBlock = self.request().await?;
        let claims = self.claims(&request.header.base, true).await?;
        if request.stage != STAGE_CREATE || !request.targets.is_empty() {
            return Err(unsupported("reopening a block, or forwarding it to other nodes"));
        }
        let scheme = Scheme::new(request.checksum.kind, request.checksum.chunk_bytes);
        let scheme = scheme.ok_or_else(|| unsupported("this checksum"))?;
        let caller = Caller { uid: claims.uid, gid: claims.gid, groups: Vec::new() };
        let (inode, epoch) = (InodeId(claims.inode), claims.epoch.unwrap_or_default());
        let file = self.shared.fs.dfs.open_leased(&caller, inode, epoch).await.map_err(lease_error)?;
        let start = request.header.base.block.id;
        if start > file.attr().size_bytes {
            return Err(Class::IllegalArgument.with("the block begins beyond the end of the file").into());
        }
        self.respond(BlockResponse { first_bad_link: Some(String::new()), ..BlockResponse::default() }).await?;

        let (sender, receiver) = mpsc::channel(UNACKNOWLEDGED_MAX);
        let receiving = receive(&mut self.reader, &self.shared.data.large_packets, &file, start, scheme, sender);
        let written = tokio::try_join!(receiving, acknowledge(&mut self.writer, &file, receiver));
        if let Err(Failure::Aborted(exception)) = &written {
            // An acknowledgement has no room for the cause.
            info!(%inode, error = ?exception.message, "refused the data of an HDFS writer");
        }
        written.map(drop)
    }
}

/// Writes packets to the file, up to the last one or the first bad one.
async fn receive(
    reader: &mut BufReader<OwnedReadHalf>,
    large_packets: &Semaphore,
    file: &LeasedFile,
    start: u64,
    scheme: Scheme,
    acks: mpsc::Sender<Received>,
) -> Result<(), Failure> {
    let mut received = 0;
    loop {
        let mut lengths = [0; 6];
        within(STREAM_DEADLINE, reader.read_exact(&mut lengths)).await?;
        let lengths = Lengths::parse(lengths)?;
        let is_large = lengths.rest() > PIECE_BYTES;
        let charged = if is_large { lengths.rest() as u32 } else { 0 };
        let _budget = large_packets.acquire_many(charged).await.map_err(io::Error::other)?;
        let mut rest = vec![0; lengths.rest()];
        within(if is_large { REQUEST_DEADLINE } else { STREAM_DEADLINE }, reader.read_exact(&mut rest)).await?;
        let packet = lengths.split(rest.into())?;

        let refuse = |status, message: &str| Err((status, Class::IllegalArgument.with(message)));
        let outcome = match packet.new_data(received) {
            _ if packet.header.sequence == HEARTBEAT => Ok(false),
            _ if !scheme.verify(&packet.data, &packet.sums) => refuse(Status::BadChecksum, "a checksum is wrong"),
            None => refuse(Status::Error, "a packet leaves a gap in its block"),
            Some(data) if data.is_empty() => Ok(false),
            Some(data) => {
                let (offset, len) = (start + received, data.len() as u64);
                // The write buffer counts only these bytes, so they must not keep a much larger packet in memory.
                let data = if data.len() < lengths.rest() / 2 { data.to_vec().into() } else { data };
                received += len;
                WRITTEN_BYTES.increment(len);
                file.write(offset, data).await.map(|()| true).map_err(|error| (Status::Error, lease_error(error)))
            }
        };
        let ends = packet.header.last || outcome.is_err();
        if acks.send(Received { sequence: packet.header.sequence, outcome }).await.is_err() || ends {
            return Ok(());
        }
    }
}

/// Flushes and acknowledges the received packets in groups.
async fn acknowledge(
    writer: &mut OwnedWriteHalf,
    file: &LeasedFile,
    mut packets: mpsc::Receiver<Received>,
) -> Result<(), Failure> {
    let mut group = Vec::new();
    while packets.recv_many(&mut group, UNACKNOWLEDGED_MAX).await > 0 {
        let mut failure = None;
        if group.iter().any(|packet| packet.outcome == Ok(true)) {
            failure = file.flush().await.err().map(|error| (Status::Error, lease_error(error)));
        }
        let mut bytes = Vec::new();
        for Received { sequence, outcome } in group.drain(..) {
            failure = failure.or(outcome.err());
            let status = failure.as_ref().map_or(Status::Success, |(status, _)| *status);
            bytes.extend(Ack { sequence, status: status as u32 }.encode_length_delimited_to_vec());
            if failure.is_some() {
                break;
            }
        }
        within(STREAM_DEADLINE, writer.write_all(&bytes)).await?;
        if let Some((_, exception)) = failure {
            return Err(Failure::Aborted(exception));
        }
    }
    Ok(())
}
