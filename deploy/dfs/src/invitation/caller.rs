//! Sends the requests of `dfs join`, and explains refusals.

use std::io;
use std::time::Duration;

use dfs_cli::error::{Failure, Result};
use dfs_cli::units;
use dfs_proto::{ErrorKind, Timestamp, codec};
use dfs_rpc::pinned::Channel;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::messages::{Proof, Refusal, Reply, Request, Step};
use super::token::Token;

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// The server may have to wait for an election before it can record a key.
const REPLY_DEADLINE: Duration = Duration::from_secs(120);
const NEW_TOKEN: &str = "ask the administrator for a new token";

pub struct Caller {
    token: Token,
    proof: Proof,
    /// Stays open between the pieces of a backup.
    channel: Option<Channel>,
}

impl Caller {
    pub fn new(token: Token) -> Caller {
        Caller { token, proof: Proof::default(), channel: None }
    }

    pub fn prove_with(&mut self, private_keys: &[String]) {
        let material = [&self.token.secret[..], private_keys.concat().as_bytes()].concat();
        self.proof = blake3::derive_key("dfs 2026 join proof", &material);
    }

    /// Signs the claim with one of the keys given to [`Caller::prove_with`].
    pub fn sign(&self, private_key: &str) -> Result<Vec<u8>> {
        super::possession::sign(private_key, &self.token.secret, &self.proof)
    }

    pub async fn call(&mut self, step: Step) -> Result<Reply> {
        let (request, was_open) =
            (Request { secret: self.token.secret, proof: self.proof, step }, self.channel.is_some());
        let reply = match self.exchange(&request).await {
            Err(_) if was_open => self.exchange(&request).await,
            reply => reply,
        };
        match reply.map_err(|error| self.explain(&request.step, &error))? {
            Reply::Refused(refusal) => Err(self.refused(refusal)),
            reply => Ok(reply),
        }
    }

    async fn exchange(&mut self, request: &Request) -> io::Result<Reply> {
        let mut channel = match self.channel.take() {
            Some(channel) => channel,
            None => {
                let stream = timeout(CONNECT_DEADLINE, TcpStream::connect(self.token.addr)).await??;
                timeout(REPLY_DEADLINE, Channel::open(stream, self.token.roots)).await??
            }
        };
        timeout(REPLY_DEADLINE, channel.send(&codec::encode(request).map_err(io::Error::other)?)).await??;
        let reply: Reply =
            codec::decode(&timeout(REPLY_DEADLINE, channel.receive()).await??).map_err(io::Error::other)?;
        self.channel = reply.keeps_connection().then_some(channel);
        Ok(reply)
    }

    pub fn refused(&self, refusal: Refusal) -> Failure {
        let end = units::local_time(Timestamp { secs: self.token.expires_s.into(), nanos: 0 });
        let message = match refusal {
            Refusal::Unknown if !self.has_expired() => "the token was already used, withdrawn or altered".to_owned(),
            Refusal::Unknown | Refusal::Expired => format!("the token expired at {end}"),
            Refusal::Used => "the token was already used".to_owned(),
            Refusal::Failed(cause) => return Failure::failed("the administrator's command failed").cause(cause),
        };
        Failure::of(ErrorKind::AccessDenied, message).hint(NEW_TOKEN)
    }

    fn has_expired(&self) -> bool {
        dfs_rpc::since_1970().as_secs() >= u64::from(self.token.expires_s)
    }

    fn explain(&self, step: &Step, error: &io::Error) -> Failure {
        let addr = self.token.addr;
        let failure = match error.kind() {
            io::ErrorKind::InvalidData => {
                Failure::of(ErrorKind::AccessDenied, "the server does not belong to the token's cluster")
                    .hint(NEW_TOKEN)
            }
            _ if !matches!(step, Step::Describe) => Failure::temporary("the administrator's command stopped answering")
                .hint("repeat `dfs join` to continue; if that command has ended, repeat it first for a new token"),
            _ if self.has_expired() => self.refused(Refusal::Expired),
            io::ErrorKind::ConnectionRefused => {
                Failure::temporary("the token was already used, or the command that printed it was stopped")
                    .hint(format!("{NEW_TOKEN}; if that command still runs, a firewall rejects its TCP port"))
            }
            _ => Failure::temporary("cannot reach the command that printed the token")
                .hint(format!("allow TCP port {} in its firewall, or give another address with --via", addr.port())),
        };
        failure.cause(format!("{addr}: {error}"))
    }
}

pub fn unexpected() -> Failure {
    Failure::failed("the administrator's command sent an unexpected reply").hint("use the same version of dfs on both")
}
