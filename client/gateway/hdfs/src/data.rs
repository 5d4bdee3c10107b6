//! The data transfer protocol: reading, writing and summing blocks.
//!
//! A connection carries one operation at a time. The block token alone decides which file is meant, and whether it may
//! be read or written.

pub mod credentials;
pub mod packet;
pub mod probe;
mod read;
mod sasl;
mod write;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dfs_client::File;
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::auth::layer::{self, Reader, Writer};
use crate::auth::login::Method;
use crate::exception::{Class, Exception};
use crate::messages::{BlockHeader, BlockResponse};
use crate::metrics;
use crate::server::{Peer, REQUEST_DEADLINE, Shared, within};
use crate::token::Claims;

const VERSION: u16 = 28;
const WRITE_BLOCK: u8 = 80;
const READ_BLOCK: u8 = 81;
const BLOCK_CHECKSUM: u8 = 85;
const TRANSFER_BLOCK: u8 = 86;
/// A request has a few hundred bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Clients keep a connection for reuse for three seconds.
const IDLE_DEADLINE: Duration = Duration::from_secs(30);
/// How long an idle connection keeps its file open. A deleted file counts against its quota until then.
const OPEN_FILE_TIME: Duration = Duration::from_millis(500);
/// For a stream beyond the limit. Short reads free their places within this time.
const ADMISSION_DEADLINE: Duration = Duration::from_secs(1);
/// For all packets above the usual size that are being received.
const LARGE_PACKETS_BYTES_MAX: usize = 64 << 20;

/// The discriminants are those of the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Success = 0,
    Error = 1,
    BadChecksum = 2,
    BadToken = 5,
    Unsupported = 7,
    Restarting = 8,
}

/// What the connections of the data port share.
pub struct State {
    large_packets: Semaphore,
    /// Separate, so that streams that stay open for writing cannot keep readers out.
    readers: Semaphore,
    writers: Semaphore,
}

impl State {
    pub fn new(streams_max: usize) -> State {
        let (readers, writers) = (Semaphore::new(streams_max), Semaphore::new(streams_max));
        State { large_packets: Semaphore::new(LARGE_PACKETS_BYTES_MAX), readers, writers }
    }
}

/// Waits only briefly, because an open stream may never end, and a refused client tries another gateway.
async fn admit(streams: &Semaphore) -> Result<SemaphorePermit<'_>, Exception> {
    let permit = tokio::time::timeout(ADMISSION_DEADLINE, streams.acquire()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| Class::Io.with("the gateway has too many open streams; raise --hdfs-streams"))
}

/// Why an operation ended early. Either way the connection is closed.
enum Failure {
    /// The client still waits for the response to its request.
    Refused(Status, Exception),
    /// The gateway failed after it had responded.
    Aborted(Exception),
    /// The client went away, which is how a reader seeks, or sent something malformed.
    Connection(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Connection(error)
    }
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Failure {
        Failure::Refused(Status::Error, exception)
    }
}

struct Connection {
    shared: Arc<Shared>,
    peer: Peer,
    reader: Reader,
    writer: Writer,
    /// The file that was read last. Columnar formats read many short ranges of one file.
    open: Option<File>,
}

pub async fn serve(shared: Arc<Shared>, stream: TcpStream, peer: Peer) -> io::Result<()> {
    let (reader, writer) = layer::split(stream);
    let stop = shared.stop.clone();
    let mut pending_handshake = shared.fs.config.kerberos.as_ref();
    let mut connection = Connection { shared: shared.clone(), peer, reader, writer, open: None };
    loop {
        if connection.open.is_some() {
            match tokio::time::timeout(OPEN_FILE_TIME, connection.reader.fill_buf()).await {
                Ok(filled) => filled.map(drop)?,
                Err(_) => connection.open = None,
            }
        }
        let waited = stop.run_until_cancelled(within(IDLE_DEADLINE, connection.reader.fill_buf())).await;
        if waited.transpose()?.is_none_or(<[u8]>::is_empty) {
            return Ok(());
        }
        let mut head = [0; 3];
        within(REQUEST_DEADLINE, connection.reader.read_exact(&mut head)).await?;
        let start = Instant::now();
        let (name, done) = match (u16::from_be_bytes([head[0], head[1]]), head[2]) {
            // A probe has its own authentication, which admits no other operation.
            (VERSION, probe::PROBE) => ("probe", Box::pin(connection.answer_probe()).await),
            _ if let Some(kerberos) = pending_handshake.take() => {
                let done =
                    tokio::time::timeout(REQUEST_DEADLINE, Box::pin(connection.authenticate(kerberos, head))).await;
                let done = done.unwrap_or_else(|elapsed| Err(Failure::Connection(elapsed.into())));
                metrics::authentication("data", done.is_ok().then_some(Method::Token));
                ("handshake", done)
            }
            (VERSION, READ_BLOCK) => ("readBlock", Box::pin(connection.read_block()).await),
            (VERSION, WRITE_BLOCK) => ("writeBlock", Box::pin(connection.write_block()).await),
            (VERSION, BLOCK_CHECKSUM) => ("blockChecksum", Box::pin(connection.block_checksum()).await),
            (VERSION, TRANSFER_BLOCK) => ("transferBlock", Box::pin(connection.transfer_block()).await),
            (VERSION, op) => (metrics::UNKNOWN, Err(unsupported(&format!("data transfer operation {op}")))),
            _ => (metrics::UNKNOWN, Err(unsupported("SASL without Kerberos, or data transfer versions other than 28"))),
        };
        let exception = match &done {
            Err(Failure::Refused(_, exception) | Failure::Aborted(exception)) => Some(exception),
            _ => None,
        };
        metrics::record(name, start, exception);
        match done {
            Ok(()) => {}
            Err(Failure::Refused(status, exception)) => {
                let message = Some(exception.message.clone());
                connection
                    .respond(BlockResponse { status: status as u32, message, ..BlockResponse::default() })
                    .await?;
                return Err(exception.into());
            }
            Err(Failure::Aborted(exception)) => return Err(exception.into()),
            Err(Failure::Connection(error)) => return Err(error),
        }
    }
}

impl Connection {
    async fn request<M: Message + Default>(&mut self) -> Result<M, Failure> {
        match within(REQUEST_DEADLINE, read_delimited(&mut self.reader)).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Class::IllegalArgument.with(format!("malformed request: {error}")).into())
            }
            request => Ok(request?),
        }
    }

    async fn respond(&mut self, response: BlockResponse) -> io::Result<()> {
        within(REQUEST_DEADLINE, self.writer.send(&response.encode_length_delimited_to_vec()[..])).await
    }

    /// The token alone decides which file is meant, and whether it may be read or written.
    async fn claims(&mut self, header: &BlockHeader, writes: bool) -> Result<Claims, Failure> {
        let claims = self.shared.contact.guard(self.shared.verify_block_token(&header.token)).await??;
        claims.filter(|claims| claims.epoch.is_some() == writes).ok_or_else(|| {
            Failure::Refused(Status::BadToken, Class::AccessControl.with("the block token is invalid or has expired"))
        })
    }
}

fn unsupported(what: &str) -> Failure {
    Failure::Refused(Status::Unsupported, Exception::unsupported(what))
}

/// Reads a message that has its length in front, as a varint.
pub async fn read_delimited<M: Message + Default>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    let mut len = 0;
    for shift in [0, 7, 14] {
        let byte = reader.read_u8().await?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 && len <= REQUEST_BYTES_MAX {
            let mut bytes = vec![0; len];
            reader.read_exact(&mut bytes).await?;
            return M::decode(&bytes[..]).map_err(invalid);
        }
    }
    Err(invalid(format!("a message is longer than {REQUEST_BYTES_MAX} bytes")))
}

fn invalid(cause: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.to_string())
}
