//! Hadoop's RPC, version 9: the handshake, frames, and calls that overlap on one connection.
//!
//! Each call runs in its own task, so a change completes even if its connection breaks. All running calls share one
//! memory budget, and the gateway reads no connection while that is used up.

mod calls;
mod convert;
pub mod direct;
pub mod frame;
mod retries;
mod sasl;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_client::{HadoopCall, Sent};
use futures::future::BoxFuture;
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use self::calls::Call;
use self::calls::pipeline::Pipelines;
use self::frame::{Body, Fatal, SaslState};
use self::retries::Retries;
use self::sasl::Handshake;
use crate::auth::layer::{self, Reader, Writer};
use crate::auth::login::{Login, Method};
use crate::exception::{Class, Exception, Result};
use crate::messages::{MethodHeader, RequestHeader, UserInformation};
use crate::metrics;
use crate::server::{Peer, REQUEST_DEADLINE, Shared, within};

const PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";
/// Holds the largest extended attribute, or a thousand paths to concatenate.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// What a small call is charged, for its state and its reply.
const CALL_BYTES_MIN: u32 = 64 << 10;
/// For all running calls, so at most 512. Connections are not read while it is used up.
const CALLS_BYTES_MAX: usize = 32 << 20;
/// So that one client that reads no replies cannot use up that budget.
const CONNECTION_CALLS_MAX: usize = 64;
/// Some clients keep one connection and treat its end as a failure of the server.
const IDLE_DEADLINE: Duration = Duration::from_secs(3600);
const REPLY_DEADLINE: Duration = Duration::from_secs(30);
/// For the client to read a fatal error. Closing with unread calls could discard it.
const LINGER_DEADLINE: Duration = Duration::from_secs(1);

/// What the connections of the RPC port share.
pub struct State {
    budget: Arc<Semaphore>,
    retries: Retries,
    pub pipelines: Pipelines,
}

impl Default for State {
    fn default() -> State {
        State {
            budget: Arc::new(Semaphore::new(CALLS_BYTES_MAX)),
            retries: Retries::default(),
            pipelines: Pipelines::default(),
        }
    }
}

struct Connection {
    shared: Arc<Shared>,
    peer: Peer,
    writer: Mutex<Writer>,
    /// Cancelled when a call gets no complete reply, or the gateway stops. No further call is read.
    closing: CancellationToken,
}

pub async fn serve(shared: Arc<Shared>, stream: TcpStream, peer: Peer) -> io::Result<()> {
    let (mut reader, writer) = layer::split(stream);
    let closing = shared.stop.child_token();
    let connection = Arc::new(Connection { shared, peer, writer: Mutex::new(writer), closing: closing.clone() });
    match closing.run_until_cancelled(read_calls(&connection, &mut reader)).await.transpose()?.flatten() {
        Some(fatal) => {
            connection.send(&fatal.encode()).await;
            connection.close(&mut *connection.writer.lock().await).await;
            _ = within(LINGER_DEADLINE, tokio::io::copy_buf(&mut reader, &mut tokio::io::sink())).await;
            Err(fatal.exception.into())
        }
        None => Ok(()),
    }
}

/// Returns when the client closes the connection or breaks the protocol.
async fn read_calls(connection: &Arc<Connection>, reader: &mut Reader) -> io::Result<Option<Fatal>> {
    let mut greeting = [0; 7];
    within(REQUEST_DEADLINE, reader.read_exact(&mut greeting)).await?;
    let mut proven = match connection.authenticate(greeting, reader).await {
        Ok(proven) => proven,
        Err(fatal) => return Ok(Some(fatal)),
    };
    let slots = Arc::new(Semaphore::new(CONNECTION_CALLS_MAX));
    let mut user: Option<Arc<Login>> = None;
    loop {
        let slot = slots.clone().acquire_owned().await.map_err(io::Error::other)?;
        if within(if user.is_some() { IDLE_DEADLINE } else { REQUEST_DEADLINE }, reader.fill_buf()).await?.is_empty() {
            return Ok(None);
        }
        let len = within(REQUEST_DEADLINE, reader.read_u32()).await?;
        if len > FRAME_BYTES_MAX {
            return Ok(Some(Fatal::malformed(format!(
                "a frame of {len} bytes exceeds the limit of {FRAME_BYTES_MAX}"
            ))));
        }
        let budget = connection.shared.rpc.budget.clone().acquire_many_owned(len.max(CALL_BYTES_MIN));
        let permits = [slot, budget.await.map_err(io::Error::other)?];
        let mut bytes = vec![0; len as usize];
        within(REQUEST_DEADLINE, reader.read_exact(&mut bytes)).await?;
        let (header, body) = match frame::parse(bytes.into()) {
            Ok(parsed) => parsed,
            Err(fatal) => return Ok(Some(fatal)),
        };
        match (body, user.clone()) {
            (Body::Ping, _) => {}
            // An immediate success tells the client to go on with SIMPLE authentication.
            (Body::Sasl(_), None) if proven.is_none() => {
                connection.send(&frame::reply(&header, &Ok(SaslState::Success.with(None).encode_to_vec()))).await;
            }
            (Body::Context(named), None) => match connection.log_in(proven.take(), named) {
                Ok(login) => user = Some(Arc::new(login)),
                Err(exception) => return Ok(Some(Fatal::unauthorized(exception))),
            },
            (Body::Call(method, argument), Some(user)) => {
                let answered = answer(connection.clone(), user, header, method, argument, permits);
                connection.shared.spawn(Box::pin(answered));
            }
            _ => return Ok(Some(Fatal::malformed("one connection context must come before the first call"))),
        }
    }
}

/// Runs in its own task, so that a change is completed and its reply cached although the connection breaks.
async fn answer(
    connection: Arc<Connection>,
    login: Arc<Login>,
    header: RequestHeader,
    method: MethodHeader,
    argument: Bytes,
    _permits: [OwnedSemaphorePermit; 2],
) {
    let start = Instant::now();
    let hadoop = HadoopCall::new(retries::attempt(&login.user, &header, &method.method, &argument));
    let executing = Box::pin(execute(&connection.shared, &connection.peer, &login, &hadoop, &method, argument));
    let (name, mut result) = match connection.shared.contact.guard(executing).await.and_then(|executed| executed) {
        Ok(result) if !result.as_ref().is_err_and(|refusal| refusal.class == Class::NoSuchMethod) => {
            (method.method.as_str(), result)
        }
        result => (metrics::UNKNOWN, result.and_then(|result| result)),
    };
    metrics::record(name, start, result.as_ref().err());
    let is_standby = result.as_ref().is_err_and(|exception| exception.class == Class::Standby);
    if is_standby && retries::AT_MOST_ONCE.contains(&method.method.as_str()) {
        match hadoop.sent() {
            Sent::Nothing => {}
            // To some clients, a `StandbyException` proves that nothing was done, and they send a new call.
            Sent::Recorded => return connection.close(&mut *connection.writer.lock().await).await,
            Sent::Unrecorded => result = result.map_err(Exception::without_failover),
        }
    }
    connection.send(&frame::reply(&header, &result)).await;
}

/// The outer error is a refusal that comes before the method's name is looked at.
async fn execute(
    shared: &Shared,
    peer: &Peer,
    login: &Login,
    hadoop: &HadoopCall,
    method: &MethodHeader,
    argument: Bytes,
) -> Result<Result<Vec<u8>>> {
    if method.protocol != PROTOCOL {
        return Err(Class::NoSuchProtocol.with(format!("Unknown protocol: {:.100}", method.protocol)));
    }
    let identity = login.identify(shared, peer.client).await?;
    if !calls::only_reads(&method.method) {
        identity.require_may_change()?;
    }
    if method.method != "renewLease" {
        shared.fs.dfs.charge_request(identity.caller.uid).await;
    }
    let attempt = hadoop.attempt();
    let call = Call { shared, fs: &shared.fs, peer, caller: &identity.caller, login, argument };
    let run: BoxFuture<'_, _> = match attempt.filter(|attempt| attempt.number > 0) {
        Some(retry) => Box::pin(call.retry(&method.method, retry)),
        None => call.run(&method.method),
    };
    let run = hadoop.scope(run);
    let result = match attempt {
        Some(attempt) => shared.rpc.retries.slot(attempt).get_or_try_init(|| run).await.cloned(),
        None => run.await,
    };
    Ok(result.map_err(|exception| identity.explain(exception)))
}

impl Connection {
    /// `None` if Kerberos is off.
    async fn authenticate(&self, greeting: [u8; 7], reader: &mut Reader) -> std::result::Result<Option<Login>, Fatal> {
        let wants_sasl = frame::check_greeting(greeting)?;
        let Some(kerberos) = &self.shared.fs.config.kerberos else { return Ok(None) };
        let writer = &mut *self.writer.lock().await;
        let login = Box::pin(Handshake { shared: &self.shared, kerberos, reader, writer }.run(wants_sasl)).await;
        metrics::authentication("rpc", login.as_ref().ok().map(|login| login.method));
        login.map(Some).map_err(Fatal::unauthorized)
    }

    /// Combines the result of the handshake with the users that the connection context names.
    fn log_in(&self, proven: Option<Login>, UserInformation { effective, real }: UserInformation) -> Result<Login> {
        if let Some((login, kerberos)) = proven.zip(self.shared.fs.config.kerberos.as_ref()) {
            return login.acting_for(kerberos, effective.as_deref());
        }
        let user = effective.or_else(|| real.clone()).unwrap_or_else(|| "nobody".to_owned());
        Ok(Login { method: Method::Simple, user, proxy: real })
    }

    async fn send(&self, frame: &[u8]) {
        let mut writer = self.writer.lock().await;
        if within(REPLY_DEADLINE, writer.send(frame)).await.is_err() {
            // Nothing may follow a part of a frame.
            self.close(&mut writer).await;
        }
    }

    async fn close(&self, writer: &mut Writer) {
        writer.close().await;
        self.closing.cancel();
    }
}
