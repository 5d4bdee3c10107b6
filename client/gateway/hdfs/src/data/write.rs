//! Receives a block.
//!
//! `hflush` is not visible on the wire, and a client never resends an acknowledged packet. The gateway therefore syncs
//! before every acknowledgement. Packets keep arriving during a sync, and the next sync covers them all.

use std::io;
use std::pin::pin;
use std::time::Duration;

use dfs_client::{Caller, InodeId, LeasedFile, for_author};
use prost::Message;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::packet::{HEARTBEAT, Lengths};
use super::{Connection, Failure, Status, admit, unsupported};
use crate::auth::layer::{Reader, Writer};
use crate::checksum::Scheme;
use crate::config::Endpoint;
use crate::exception::{Class, Exception};
use crate::fs::{Fs, PIECE_BYTES, lease_error, write_within_quota};
use crate::messages::{Ack, BlockResponse, TransferBlock, WriteBlock};
use crate::metrics::WRITTEN_BYTES;
use crate::server::{REQUEST_DEADLINE, STREAM_DEADLINE, Shared, within};
use crate::token::Claims;

const STAGE_STREAMING_RECOVERY: u32 = 3;
const STAGE_CLOSE_RECOVERY: u32 = 5;
const STAGE_CREATE: u32 = 6;
/// The sequence number of an acknowledgement that belongs to no packet.
const OUT_OF_BAND: i64 = -2;
/// Lets a client that cannot recover its pipeline, such as the Go client, finish its block on a stopping gateway.
const HAND_OVER_DELAY: Duration = Duration::from_secs(2);
/// The client first tries to reconnect after 4 s.
const RESTART_NOTICE_DEADLINE: Duration = Duration::from_secs(1);
/// Java sends 80 packets ahead of their acknowledgements. A client that sends more than this waits.
const UNACKNOWLEDGED_MAX: usize = 1024;

/// A packet that awaits its acknowledgement.
struct Received {
    sequence: i64,
    /// Whether it added data to the file, or why it was refused.
    outcome: Result<bool, (Status, Exception)>,
}

/// A block that is being received.
struct Target {
    file: LeasedFile,
    /// The block's offset in the file.
    start: u64,
    /// The bytes of the block that another connection has acknowledged.
    acknowledged: u64,
    scheme: Scheme,
}

/// What a stopping gateway does with a block that it is receiving.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnStop {
    /// The client cannot continue elsewhere.
    Finish,
    /// Closes the connection, and the client continues on another gateway.
    HandOver,
    /// The pipeline has no other gateway, so the client should wait for this one.
    AnnounceRestart,
}

impl OnStop {
    fn of(request: &WriteBlock, gateway: &Endpoint) -> OnStop {
        if request.targets.is_empty() && request.stage == STAGE_CREATE {
            OnStop::Finish
        } else if request.targets.iter().all(|node| node.id.is(gateway)) {
            OnStop::AnnounceRestart
        } else {
            OnStop::HandOver
        }
    }

    /// Returns when the gateway should take no further packet.
    async fn due(self, stop: &CancellationToken) {
        stop.cancelled().await;
        match self {
            OnStop::Finish => std::future::pending().await,
            OnStop::HandOver => tokio::time::sleep(HAND_OVER_DELAY).await,
            OnStop::AnnounceRestart => {}
        }
    }
}

impl Connection {
    pub(super) async fn write_block(&mut self) -> Result<(), Failure> {
        let request: WriteBlock = self.request().await?;
        let claims = self.claims(&request.header.base, true).await?;
        let accepted = BlockResponse { first_bad_link: Some(String::new()), ..BlockResponse::default() };
        match request.stage {
            STAGE_CREATE | STAGE_STREAMING_RECOVERY => {}
            // Only the empty last packet was unacknowledged, and the client does not send it again.
            STAGE_CLOSE_RECOVERY => return Ok(self.respond(accepted).await?),
            _ => return Err(unsupported("reopening a block")),
        }
        let scheme = Scheme::new(request.checksum.kind, request.checksum.chunk_bytes);
        let scheme = scheme.ok_or_else(|| unsupported("this checksum"))?;
        let shared = self.shared.clone();
        let _admitted = admit(&shared.data.writers).await?;
        let target = shared.contact.guard(Box::pin(open(&shared.fs, &request, &claims, scheme))).await??;
        self.respond(accepted).await?;

        let on_stop = OnStop::of(&request, &self.peer.gateway);
        let (sender, receiver) = mpsc::channel(UNACKNOWLEDGED_MAX);
        let receiving = receive(&mut self.reader, &shared, &target, on_stop, sender);
        let written = tokio::try_join!(receiving, acknowledge(&mut self.writer, &shared, &target.file, receiver));
        if let Err(Failure::Aborted(exception)) = &written {
            // An acknowledgement has no field for the cause.
            info!(inode = claims.inode, error = ?exception.message, "refused the data of an HDFS writer");
            if exception.class == Class::NoSpace {
                shared.rpc.pipelines.record_out_of_space(target.file.epoch());
            }
        }
        if written?.0 == End::Stopping {
            if on_stop == OnStop::AnnounceRestart {
                within(RESTART_NOTICE_DEADLINE, self.announce_restart()).await?;
            }
            return Err(io::Error::other("the gateway is stopping").into());
        }
        Ok(())
    }

    /// Waits until the client has closed the connection. Closing it first, with unread packets, could discard the notice.
    async fn announce_restart(&mut self) -> io::Result<()> {
        let notice = Ack { sequence: OUT_OF_BAND, status: Status::Restarting as u32 };
        self.writer.send(&notice.encode_length_delimited_to_vec()[..]).await?;
        tokio::io::copy_buf(&mut self.reader, &mut tokio::io::sink()).await.map(drop)
    }

    /// The client asks for a copy of its block on a new location. Every gateway can read the block already, so this does
    /// nothing and needs no token.
    pub(super) async fn transfer_block(&mut self) -> Result<(), Failure> {
        self.request::<TransferBlock>().await?;
        Ok(self.respond(BlockResponse::default()).await?)
    }
}

async fn open(fs: &Fs, request: &WriteBlock, claims: &Claims, scheme: Scheme) -> Result<Target, Exception> {
    let caller = Caller::new(claims.uid, claims.gid, Vec::new());
    let (inode, mut epoch, mut acknowledged) = (InodeId(claims.inode), claims.epoch.unwrap_or_default(), 0);
    if request.stage == STAGE_STREAMING_RECOVERY {
        // The previous gateway may still hold packets, and could commit them after the file has been closed.
        epoch = fs.dfs.advance_lease(&caller, inode, epoch).await.map_err(lease_error)?.epoch;
        acknowledged = request.acknowledged;
    }
    let file = fs.open_leased(&caller, inode, epoch).await?;
    let start = request.header.base.block.id;
    if start.saturating_add(acknowledged) > file.attr().size_bytes {
        return Err(Class::IllegalArgument.with("the write begins beyond the end of the file"));
    }
    if file.attr().size_bytes == 0 {
        for_author(caller.uid, scheme.record(&fs.dfs, inode)).await?;
    }
    Ok(Target { file, start, acknowledged, scheme })
}

#[derive(PartialEq, Eq)]
enum End {
    /// The last packet, or a bad one.
    Packet,
    Stopping,
}

/// Writes packets to the file.
async fn receive(
    reader: &mut Reader,
    shared: &Shared,
    Target { file, start, acknowledged, scheme }: &Target,
    on_stop: OnStop,
    acks: mpsc::Sender<Received>,
) -> Result<End, Failure> {
    let mut received = *acknowledged;
    let mut stopping = pin!(on_stop.due(&shared.stop));
    loop {
        let mut lengths = [0; 6];
        tokio::select! {
            biased;
            () = &mut stopping => return Ok(End::Stopping),
            read = within(STREAM_DEADLINE, reader.read_exact(&mut lengths)) => read?,
        };
        let lengths = Lengths::parse(lengths)?;
        let is_large = lengths.rest() > PIECE_BYTES;
        let charged = if is_large { lengths.rest() as u32 } else { 0 };
        let _budget = shared.data.large_packets.acquire_many(charged).await.map_err(io::Error::other)?;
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
                store(shared, pin!(write_within_quota(file, offset, data))).await.map(|()| true)
            }
        };
        let ends = packet.header.last || outcome.is_err();
        if acks.send(Received { sequence: packet.header.sequence, outcome }).await.is_err() || ends {
            return Ok(End::Packet);
        }
    }
}

/// Runs a write or a sync, and converts its error for an acknowledgement.
async fn store(shared: &Shared, work: impl Future<Output = dfs_client::Result<()>>) -> Result<(), (Status, Exception)> {
    let stored = shared.contact.guard(work).await.and_then(|stored| stored.map_err(lease_error));
    stored.map_err(|exception| (Status::Error, exception))
}

/// Syncs and acknowledges the received packets in groups.
async fn acknowledge(
    writer: &mut Writer,
    shared: &Shared,
    file: &LeasedFile,
    mut packets: mpsc::Receiver<Received>,
) -> Result<(), Failure> {
    let mut group = Vec::new();
    while packets.recv_many(&mut group, UNACKNOWLEDGED_MAX).await > 0 {
        let mut failure = None;
        if group.iter().any(|packet| packet.outcome == Ok(true)) {
            failure = store(shared, pin!(file.sync())).await.err();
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
        within(STREAM_DEADLINE, writer.send(&bytes[..])).await?;
        if let Some((_, exception)) = failure {
            return Err(Failure::Aborted(exception));
        }
    }
    Ok(())
}
