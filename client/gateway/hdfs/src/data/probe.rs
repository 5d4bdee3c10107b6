//! An operation that HDFS does not have: one gateway asks whether another reaches the leader. The request has no message,
//! and the response is that of a block operation.

use std::io;
use std::net::SocketAddr;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{Connection, Failure, Status, VERSION, read_delimited};
use crate::contact::{PROBE_INTERVAL, reach_leader};
use crate::messages::BlockResponse;
use crate::server::within;

/// Hadoop's operations end at 127.
pub const PROBE: u8 = 200;

/// Succeeds if the gateway with this data port has just had an answer from the leader.
pub async fn ask(gateway: SocketAddr) -> io::Result<()> {
    let (mut stream, [high, low]) = (TcpStream::connect(gateway).await?, VERSION.to_be_bytes());
    stream.write_all(&[high, low, PROBE]).await?;
    let response: BlockResponse = read_delimited(&mut stream).await?;
    if response.status == Status::Success as u32 { Ok(()) } else { Err(io::Error::other("the peer refused the probe")) }
}

impl Connection {
    pub(super) async fn answer_probe(&mut self) -> Result<(), Failure> {
        within(PROBE_INTERVAL, async { Ok(reach_leader(&self.shared.fs.dfs).await?) }).await?;
        Ok(self.respond(BlockResponse::default()).await?)
    }
}
