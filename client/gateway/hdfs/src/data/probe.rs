//! An operation that HDFS does not have: one gateway asks whether another reaches the leader. The request has no message,
//! and the response is that of a block operation. With Kerberos, a challenge comes between them.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Connection, Failure, Status, VERSION, read_delimited};
use crate::auth::refusal;
use crate::auth::secret::{PASSWORD_BYTES, Purpose, Secret};
use crate::contact::{PROBE_INTERVAL, reach_leader};
use crate::messages::BlockResponse;
use crate::server::within;

/// Hadoop's operations end at 127.
pub const PROBE: u8 = 200;

/// Succeeds if the gateway with this data port has just had an answer from the leader.
pub async fn ask(gateway: SocketAddr, secret: Option<&Secret>) -> io::Result<()> {
    let (mut stream, [high, low]) = (TcpStream::connect(gateway).await?, VERSION.to_be_bytes());
    stream.write_all(&[high, low, PROBE]).await?;
    if let Some(secret) = secret {
        let challenge = stream.read_u128().await?.to_be_bytes();
        stream.write_all(&secret.password(Purpose::Probe, &challenge)).await?;
    }
    let response: BlockResponse = read_delimited(&mut stream).await?;
    if response.status == Status::Success as u32 { Ok(()) } else { Err(io::Error::other("the peer refused the probe")) }
}

impl Connection {
    pub(super) async fn answer_probe(&mut self) -> Result<(), Failure> {
        let shared = &self.shared;
        if let Some(kerberos) = &shared.fs.config.kerberos {
            let (challenge, mut password) = (rand::random::<[u8; 16]>(), [0; PASSWORD_BYTES]);
            within(PROBE_INTERVAL, self.writer.send(&challenge[..])).await?;
            within(PROBE_INTERVAL, self.reader.read_exact(&mut password)).await?;
            if !kerberos.secret.verify(Purpose::Probe, &challenge, &password) {
                return Err(refusal("only a gateway with the same --hdfs-secret may probe").into());
            }
        }
        within(PROBE_INTERVAL, async { Ok(reach_leader(&shared.fs.dfs).await?) }).await?;
        Ok(self.respond(BlockResponse::default()).await?)
    }
}
