//! The HTTP server of every role.
//!
//! It has its own thread and runtime, so no request can delay Raft or a heartbeat. The number of connections is
//! bounded, and reads, handlers and writes have deadlines.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow};
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{ConnectInfo, Request};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info};

use crate::settings::{Listen, Settings, fallback_addr};

/// Open connections. One more closes the oldest, so idle or slow clients cannot keep a scrape out.
const CONNECTIONS_MAX: usize = 256;
/// The request line and the headers together.
const HEAD_BYTES_MAX: usize = 16 << 10;
const BODY_BYTES_MAX: usize = 16 << 10;
/// For each of the TLS handshake, the request head and the body. An idle connection is closed after as long.
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// For a handler to begin its response. A streamed response may go on for longer.
const HANDLER_DEADLINE: Duration = Duration::from_secs(10);
/// For the client to accept more of a response.
const WRITE_DEADLINE_MS: u32 = 30_000;
/// Threads for handlers that read a store.
const BLOCKING_THREADS_MAX: usize = 4;
/// For those threads to finish when the server stops.
const STOP_DEADLINE: Duration = Duration::from_secs(3);
/// After `accept` fails, which it does again at once while the process has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// A bound port that does not answer yet.
pub struct Listener {
    socket: std::net::TcpListener,
    addr: SocketAddr,
}

/// A running server. Dropping it closes the port and every connection, and drops the routers.
pub struct Server {
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

struct Routers {
    plain: Router,
    secure: Option<(TlsAcceptor, Router)>,
}

impl Listener {
    /// Binds `addr`. The error names `option` as the way to move the port.
    pub fn bind(addr: SocketAddr, option: &str) -> anyhow::Result<Listener> {
        let socket = std::net::TcpListener::bind(addr).map_err(|error| {
            anyhow!("cannot listen for HTTP on {addr}: {error}; choose another address with {option}")
        })?;
        socket.set_nonblocking(true)?;
        Ok(Listener { addr: socket.local_addr()?, socket })
    }

    /// Binds the port of the node whose `listen` key is `udp`. A configured port must be free. A node without
    /// `http_listen` tries a second loopback address if its default port is taken, and then runs without HTTP.
    pub fn of_node(settings: &Settings, udp: SocketAddr) -> anyhow::Result<Option<Listener>> {
        let Some(addr) = settings.addr(udp) else { return Ok(None) };
        let bind =
            |addr| Listener::bind(addr, "`http_listen` in the node's configuration file, or set that to \"off\"");
        match bind(addr) {
            Err(error) if settings.http_listen == Listen::Default => {
                let listener = fallback_addr(udp).and_then(|addr| bind(addr).ok());
                match &listener {
                    Some(listener) => info!(%error, addr = %listener.addr, "serving HTTP on another loopback address"),
                    None => info!(%error, "running without HTTP"),
                }
                Ok(listener)
            }
            bound => bound.map(Some),
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves `endpoints` and `app`. With `tls`, the port speaks both HTTPS and plain HTTP, and plain HTTP reaches only
    /// `endpoints`. Handlers can extract the client's address as `ConnectInfo<SocketAddr>`.
    pub fn serve(self, endpoints: Router, app: Router, tls: Option<Arc<ServerConfig>>) -> anyhow::Result<Server> {
        let all = app.merge(endpoints.clone());
        let routers = match tls {
            None => Routers { plain: all, secure: None },
            Some(tls) => {
                let refusal = (StatusCode::BAD_REQUEST, "This page needs HTTPS: use https:// with the same port.\n");
                let plain = endpoints.fallback(move || async move { refusal });
                Routers { plain, secure: Some((TlsAcceptor::from(tls), all)) }
            }
        };
        let stop = CancellationToken::new();
        let (stopped, Listener { socket, addr }) = (stop.clone(), self);
        let run = move || -> io::Result<()> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(BLOCKING_THREADS_MAX)
                .thread_name("http-blocking")
                .build()?;
            let ended = runtime.block_on(async {
                stopped.run_until_cancelled(accept(TcpListener::from_std(socket)?, Arc::new(routers))).await;
                Ok(())
            });
            runtime.shutdown_timeout(STOP_DEADLINE);
            ended
        };
        let thread = std::thread::Builder::new()
            .name("http".into())
            .spawn(move || run().unwrap_or_else(|error| error!(%error, "the HTTP server failed")))
            .context("cannot start the HTTP server's thread")?;
        info!(%addr, "serving HTTP");
        Ok(Server { stop, thread: Some(thread) })
    }
}

impl Server {
    /// As dropping it, without blocking the caller's runtime.
    pub async fn stop(self) {
        let _ = tokio::task::spawn_blocking(move || drop(self)).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Repeats `accept` until it succeeds. After each failure, it calls `report` and pauses.
pub async fn next_connection<T, F: Future<Output = io::Result<T>>>(
    accept: impl Fn() -> F,
    report: impl Fn(io::Error),
) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => report(error),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

async fn accept(listener: TcpListener, routers: Arc<Routers>) {
    let mut open = VecDeque::<AbortHandle>::new();
    loop {
        let report = |error: io::Error| debug!(%error, "cannot accept an HTTP connection");
        let (stream, peer) = next_connection(|| listener.accept(), report).await;
        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let routers = routers.clone();
        let served = tokio::spawn(async move {
            if let Err(error) = connection(stream, peer, &routers).await {
                debug!(%peer, %error, "HTTP connection failed");
            }
        });
        open.push_back(served.abort_handle());
        // Lets the new connection start and the aborted one close before the next is accepted.
        tokio::task::yield_now().await;
    }
}

async fn connection(stream: TcpStream, peer: SocketAddr, routers: &Routers) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    rustix::net::sockopt::set_tcp_user_timeout(&stream, WRITE_DEADLINE_MS)?;
    if let Some((acceptor, router)) = &routers.secure {
        let mut first = [0];
        timeout(READ_DEADLINE, stream.peek(&mut first)).await??;
        if first == [TLS_HANDSHAKE] {
            return requests(timeout(READ_DEADLINE, acceptor.accept(stream)).await??, peer, router).await;
        }
    }
    requests(stream, peer, &routers.plain).await
}

async fn requests(io: impl AsyncRead + AsyncWrite + Unpin, peer: SocketAddr, router: &Router) -> anyhow::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        let router = router.clone();
        async move { Ok::<_, std::convert::Infallible>(answer(request, peer, router).await) }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(READ_DEADLINE).max_header_size(HEAD_BYTES_MAX).half_close(true);
    Ok(http.serve_connection(TokioIo::new(io), service).await?)
}

async fn answer(request: Request<Incoming>, peer: SocketAddr, router: Router) -> Response {
    let refuse =
        |status: StatusCode, text: &'static str| (status, [(header::CONNECTION, "close")], text).into_response();
    let too_large = || refuse(StatusCode::PAYLOAD_TOO_LARGE, "The request body is malformed or larger than 16 KiB.\n");
    let (mut head, body) = request.into_parts();
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return too_large();
    }
    let body = match timeout(READ_DEADLINE, axum::body::to_bytes(Body::new(body), BODY_BYTES_MAX)).await {
        Ok(Ok(body)) => body,
        Ok(Err(_)) => return too_large(),
        Err(_) => return refuse(StatusCode::REQUEST_TIMEOUT, "The request body did not arrive within 5 s.\n"),
    };
    head.extensions.insert(ConnectInfo(peer));
    let handled = TowerToHyperService::new(router).call(Request::from_parts(head, Body::from(body)));
    match timeout(HANDLER_DEADLINE, handled).await {
        Ok(Ok(response)) => response,
        Err(_) => refuse(StatusCode::SERVICE_UNAVAILABLE, "The request took longer than 10 s.\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use axum::routing::get;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

    use super::*;
    use crate::{Probe, Sample, routes};

    fn bind() -> Listener {
        Listener::bind(([127, 0, 0, 1], 0).into(), "the test").unwrap()
    }

    fn fetch(mut stream: impl Read + Write, path: &str) -> String {
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn with_tls_plain_http_reaches_only_the_endpoints() {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let tls = ServerConfig::builder_with_provider(dfs_rpc::crypto_provider());
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = tls.with_single_cert(vec![issued.cert.der().clone()], key.into()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(dfs_rpc::crypto_provider());
        let client = Arc::new(
            client.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth(),
        );

        let listener = bind();
        let addr = listener.addr();
        let endpoints = Router::new().route("/metrics", get(async || "numbers"));
        let app = Router::new().route("/files", get(async || "secret"));
        let _server = listener.serve(endpoints, app, Some(Arc::new(tls))).unwrap();
        let plain = || TcpStream::connect(addr).unwrap();
        let secure = || {
            StreamOwned::new(ClientConnection::new(client.clone(), "localhost".try_into().unwrap()).unwrap(), plain())
        };
        assert!(fetch(plain(), "/metrics").ends_with("numbers") && fetch(secure(), "/metrics").ends_with("numbers"));
        assert!(fetch(secure(), "/files").ends_with("secret"));
        let refused = fetch(plain(), "/files");
        assert!(refused.starts_with("HTTP/1.0 400") && refused.contains("https://"), "{refused}");
    }

    struct Idle;

    impl Probe for Idle {
        const ROLE: &'static str = "idle";

        async fn ready(&self) -> Result<(), String> {
            Ok(())
        }

        async fn sample(&self, _: &Sample) {}
    }

    #[test]
    fn a_role_that_hangs_is_unhealthy_and_can_still_be_scraped() {
        let never_driven = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _role = never_driven.enter();
        let listener = bind();
        let addr = listener.addr();
        let _server = listener.serve(routes("one", Idle), Router::new(), None).unwrap();
        assert!(fetch(TcpStream::connect(addr).unwrap(), "/metrics").contains("role=\"idle\",name=\"one\"} 1"));
        assert!(fetch(TcpStream::connect(addr).unwrap(), "/healthz").starts_with("HTTP/1.0 503"));
    }
}
