//! WebHDFS: HTTP connections, and the form of responses.
//!
//! Each request runs in its own task, so an upload releases its lease even if the connection breaks. An error during a
//! download breaks the connection, so that the client cannot take a part for the whole.

pub mod auth;
mod browsers;
mod json;
mod operations;
pub mod request;
mod snapshots;
mod transfer;

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_client::HadoopCall;
use futures::{Stream, TryStreamExt};
use http::header::{CONTENT_TYPE, HOST, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use self::operations::Call;
use self::request::Request;
use crate::exception::{Class, Exception, Result};
use crate::metrics;
use crate::server::{Peer, STREAM_DEADLINE, Shared, within};

/// The request line and the headers. An escaped path alone can have 12 KiB.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// For a request's head. An idle connection is closed after as long.
const HEAD_DEADLINE: Duration = Duration::from_secs(30);
const JSON: &str = "application/json";
const BINARY: &str = "application/octet-stream";

type Body = UnsyncBoxBody<Bytes, io::Error>;
type Response = http::Response<Body>;

/// A connection with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

pub async fn serve(shared: Arc<Shared>, stream: TcpStream, peer: Peer) -> io::Result<()> {
    // Ends a connection whose client has stopped reading, for which hyper has no deadline.
    rustix::net::sockopt::set_tcp_user_timeout(&stream, STREAM_DEADLINE.as_millis() as u32)?;
    let stop = shared.stop.clone();
    let stream: Box<dyn Transport> = match &shared.fs.config.web_tls {
        Some(tls) => match stop.run_until_cancelled(within(HEAD_DEADLINE, tls.accept(stream))).await {
            Some(accepted) => Box::new(accepted?),
            None => return Ok(()),
        },
        None => Box::new(stream),
    };
    let service = service_fn(move |request| {
        // In its own task, so that an upload releases its lease although the connection breaks.
        let task = shared.spawn(Box::pin(answer(shared.clone(), peer.clone(), request)));
        async move {
            let stopped = || failure(&Class::Io.with("the gateway stopped before it had served the request"));
            Ok::<_, Infallible>(task.await.ok().flatten().unwrap_or_else(stopped))
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_DEADLINE).half_close(true);
    http.max_header_size(HEAD_BYTES_MAX).max_buf_size(2 * HEAD_BYTES_MAX);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    if let Some(served) = stop.run_until_cancelled(connection.as_mut()).await {
        return served.map_err(io::Error::other);
    }
    connection.as_mut().graceful_shutdown();
    connection.await.map_err(io::Error::other)
}

async fn answer(shared: Arc<Shared>, peer: Peer, request: http::Request<Incoming>) -> Response {
    let (start, mut proof) = (Instant::now(), None);
    let (name, result) = match execute(&shared, &peer, request, &mut proof).await {
        Ok(served) => served,
        Err(exception) => (metrics::UNKNOWN.to_owned(), Err(exception)),
    };
    metrics::record(&name, start, result.as_ref().err());
    let mut response = result.unwrap_or_else(|exception| failure(&exception));
    let challenge = (response.status() == StatusCode::UNAUTHORIZED).then(|| HeaderValue::from_static(auth::NEGOTIATE));
    response.headers_mut().extend(challenge.or(proof).map(|value| (WWW_AUTHENTICATE, value)));
    response
}

/// Returns the operation's name with its result, or the reason why no operation ran.
async fn execute(
    shared: &Arc<Shared>,
    peer: &Peer,
    request: http::Request<Incoming>,
    proof: &mut Option<HeaderValue>,
) -> Result<(String, Result<Response>)> {
    let (head, body) = request.into_parts();
    browsers::admit(&shared.fs.config, &head.headers, shared.fs.config.kerberos.is_some())?;
    let request = Request::parse(head.uri.path(), head.uri.query().unwrap_or_default())?;
    let login = auth::log_in(shared, &request, &head.headers, proof).await?;
    shared.contact.require()?;
    let identity = login.identify(shared, peer.client).await?;
    if head.method != Method::GET {
        identity.require_may_change()?;
    }
    shared.fs.dfs.charge_request(identity.caller.uid).await;
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let (user, caller, path) = (identity.name.as_str(), &identity.caller, &request.path);
    let call = Call { shared, fs: &shared.fs, peer, login: &login, user, caller, path, request: &request, host };
    let running = HadoopCall::default().scope(call.run(head.method.as_str(), body)?);
    let result = match head.method {
        Method::GET => shared.contact.guard(running).await.and_then(|result| result),
        // WebHDFS has no call IDs by which another gateway could recognise a retry.
        _ => running.await.map_err(Exception::without_failover),
    };
    Ok((request.op.clone(), result.map_err(|exception| identity.explain(exception))))
}

fn failure(exception: &Exception) -> Response {
    let (status, class) = match exception.class {
        Class::FileNotFound => (StatusCode::NOT_FOUND, exception.class.java_name()),
        Class::Sasl => (StatusCode::UNAUTHORIZED, exception.class.java_name()),
        Class::IllegalArgument => (StatusCode::BAD_REQUEST, "java.lang.IllegalArgumentException"),
        Class::InvalidPath | Class::Unsupported => (StatusCode::BAD_REQUEST, exception.class.java_name()),
        _ => (StatusCode::FORBIDDEN, exception.class.java_name()),
    };
    let short = class.rsplit(['.', '$']).next();
    let remote = json!({"exception": short, "javaClassName": class, "message": exception.message});
    let mut response = with_json(&json!({"RemoteException": remote}));
    *response.status_mut() = status;
    response
}

fn with_json(value: &Value) -> Response {
    response(JSON, Full::new(Bytes::from(value.to_string())).map_err(|never| match never {}).boxed_unsync())
}

fn empty(status: StatusCode) -> Response {
    let mut response = response(BINARY, Body::default());
    *response.status_mut() = status;
    response
}

/// An error in the stream breaks the connection, so that the client cannot take a part for the whole.
fn streamed(content_type: &'static str, pieces: impl Stream<Item = Result<Bytes>> + Send + 'static) -> Response {
    let frames = pieces.map_ok(Frame::data).map_err(io::Error::from);
    response(content_type, Body::new(StreamBody::new(frames)))
}

fn response(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
