//! Serves unary gRPC calls on a Unix socket.
//!
//! Each call runs in its own task, so it finishes even if its caller stops waiting. The size of a request and the
//! number of running calls are limited.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::server::{Grpc, UnaryService};
use tonic_prost::ProstCodec;

use crate::socket::Listener;
use crate::status::Result;

/// CSI limits each map and list of a request to 4 KiB.
const REQUEST_MAX_BYTES: usize = 256 << 10;

/// Calls in progress, including those whose callers have given up. The provisioner makes 100 at a time.
const CALLS_MAX: usize = 512;

/// How long a process that stops waits for its calls. Kubernetes repeats the others.
const DRAIN: Duration = Duration::from_secs(10);

type Request = hyper::Request<Incoming>;
type Response = hyper::Response<tonic::body::Body>;
type Route = Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

#[derive(Default)]
pub struct Server {
    routes: HashMap<&'static str, Route>,
    calls: TaskTracker,
}

impl Server {
    /// `method` is `SERVICE/METHOD`.
    pub fn route<S, Q, R, F>(&mut self, method: &'static str, service: &Arc<S>, handle: fn(Arc<S>, Q) -> F)
    where
        S: Send + Sync + 'static,
        Q: Message + Default + Debug + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let service = service.clone();
        let route: Route = Box::new(move |request| {
            let call = Call { method, service: service.clone(), handle };
            let mut grpc = Grpc::new(ProstCodec::<R, Q>::default()).max_decoding_message_size(REQUEST_MAX_BYTES);
            Box::pin(async move { grpc.unary(call, request).await })
        });
        self.routes.insert(method, route);
    }

    /// A method whose reply never changes.
    pub fn constant<R: Message + Clone + 'static>(&mut self, method: &'static str, reply: R) {
        self.route(method, &Arc::new(reply), |reply, (): ()| std::future::ready(Ok(R::clone(&reply))));
    }

    pub async fn serve(self, listener: Listener, stop: &CancellationToken) {
        let server = Arc::new(self);
        while let Some((stream, slot)) = stop.run_until_cancelled(listener.accept()).await {
            let server = server.clone();
            let service = service_fn(move |request| server.clone().answer(request));
            let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "a connection failed");
                }
                drop(slot);
            });
        }
        drop(listener);
        server.calls.close();
        let _ = tokio::time::timeout(DRAIN, server.calls.wait()).await;
    }

    async fn answer(self: Arc<Self>, request: Request) -> std::result::Result<Response, Infallible> {
        let path = request.uri().path();
        let response = match path.strip_prefix("/csi.v1.").and_then(|method| self.routes.get(method)) {
            None => Err(Status::unimplemented(format!("this process does not serve {path}"))),
            Some(_) if self.calls.is_closed() => Err(Status::unavailable("the driver is stopping")),
            Some(_) if self.calls.len() >= CALLS_MAX => Err(Status::unavailable("too many calls are in progress")),
            // In its own task, so that a call which takes longer than its caller waits still finishes.
            Some(route) => self.calls.spawn(route(request)).await.map_err(|error| Status::internal(error.to_string())),
        };
        Ok(response.unwrap_or_else(Status::into_http))
    }
}

struct Call<S, Q, F> {
    method: &'static str,
    service: Arc<S>,
    handle: fn(Arc<S>, Q) -> F,
}

impl<S, Q: Debug, R: 'static, F: Future<Output = Result<R>> + Send + 'static> UnaryService<Q> for Call<S, Q, F> {
    type Response = R;
    type Future = BoxFuture<'static, Result<tonic::Response<R>>>;

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let (method, shown) = (self.method, format!("{:?}", request.get_ref()));
        let reply = (self.handle)(self.service.clone(), request.into_inner());
        Box::pin(async move {
            reply.await.map(tonic::Response::new).inspect_err(|status| {
                tracing::warn!(method, code = ?status.code(), error = status.message(), request = %shown, "a call failed");
            })
        })
    }
}
