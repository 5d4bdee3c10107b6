//! The only HTTP client that `object_store` has. It reaches the configured endpoint and nothing else: no metadata service,
//! no proxy and no target of a redirect.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_client::Result;
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, SendBody};

use super::refusal::{Cause, Refusal};
use super::{DELETIONS, Throttle};
use crate::config::S3;
use crate::format::OBJECT_BYTES_MAX;
use crate::invalid;

const CONNECT: Duration = Duration::from_secs(15);
const SILENCE: Duration = Duration::from_secs(60);
/// Enough for the pieces in flight at 5 KiB/s.
const REQUEST: Duration = Duration::from_secs(3 * 3600);
/// An endpoint that has never answered is probably mistyped, so the operator need not wait for the deadline.
const FIRST_CONTACT_ATTEMPTS: usize = 8;
/// Under a bandwidth limit.
const STEP_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub struct Transport {
    agent: Agent,
    endpoint: Uri,
    throttle: Option<Throttle>,
    contact: Arc<Contact>,
}

#[derive(Default)]
struct Contact {
    has_answered: AtomicBool,
    /// Requests that got no complete response.
    failures: AtomicUsize,
}

impl Transport {
    pub fn new(s3: &S3, throttle: Option<Throttle>) -> Result<Transport> {
        let endpoint = s3.endpoint()?;
        let roots = if endpoint.scheme_str() == Some("https") { roots(s3)? } else { Vec::new() };
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(dfs_rpc::crypto_provider())
            .root_certs(RootCerts::new_with_certs(&roots));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .max_idle_connections(DELETIONS)
            .max_idle_connections_per_host(DELETIONS)
            .timeout_resolve(Some(CONNECT))
            .timeout_connect(Some(CONNECT))
            .timeout_per_read(Some(SILENCE))
            .timeout_per_write(Some(SILENCE))
            .timeout_global(Some(REQUEST));
        Ok(Transport { agent: config.build().new_agent(), endpoint, throttle, contact: Arc::default() })
    }

    fn send(
        &self,
        mut head: http::request::Parts,
        body: &Bytes,
    ) -> std::result::Result<Response<Vec<u8>>, ureq::Error> {
        let reader = Paced(io::Cursor::new(body.clone()), self.throttle.clone());
        let has_body = head.method == Method::PUT;
        if has_body {
            head.headers.insert(header::CONTENT_LENGTH, body.len().into());
        }
        // A server may refuse an upload and close the connection. The client sees why only if it has not sent the body.
        if body.len() > STEP_BYTES && self.contact.failures.load(Ordering::Relaxed) > 0 {
            head.headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        }
        let body = if has_body { SendBody::from_owned_reader(reader) } else { SendBody::none() };
        let (head, body) = self.agent.run(Request::from_parts(head, body))?.into_parts();
        self.contact.has_answered.store(true, Ordering::Relaxed);
        let mut bytes = Vec::with_capacity(body.content_length().unwrap_or(0).min(OBJECT_BYTES_MAX) as usize);
        Paced(body.into_with_config().limit(OBJECT_BYTES_MAX + 1).reader(), self.throttle.clone())
            .read_to_end(&mut bytes)?;
        Ok(Response::from_parts(head, bytes))
    }

    /// Every request of a backup is idempotent, so it can be repeated after any failure of the connection.
    fn attempt(&self, head: http::request::Parts, body: &Bytes) -> std::result::Result<HttpResponse, HttpError> {
        let is_upload = head.method == Method::PUT;
        let response = self.send(head, body).map_err(|error| {
            let failures = self.contact.failures.fetch_add(1, Ordering::Relaxed) + 1;
            let may_exist = self.contact.has_answered.load(Ordering::Relaxed) || failures < FIRST_CONTACT_ATTEMPTS;
            http_error(may_exist && !is_tls(&error), error)
        })?;
        match Refusal::of(is_upload, response.status(), response.body()) {
            Some(refusal) => Err(http_error(refusal.cause == Cause::Temporary, refusal)),
            None => Ok(response.map(Into::into)),
        }
    }
}

fn roots(s3: &S3) -> Result<Vec<Certificate<'static>>> {
    let found = match &s3.ca_file {
        Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
        None => rustls_native_certs::load_native_certs(),
    };
    if found.certs.is_empty() {
        let reason = found.errors.first().map_or(String::new(), |error| format!(": {error}"));
        return Err(invalid(format!("there are no CA certificates for the endpoint{reason}"))
            .with_hint("set `ca_file` to a PEM file, or install the system's CA certificates"));
    }
    Ok(found.certs.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}

fn origin(uri: &Uri) -> (Option<&str>, Option<String>, u16) {
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
    (uri.scheme_str(), uri.host().map(str::to_ascii_lowercase), port)
}

fn is_tls(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::Io(error) => error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()),
        error => matches!(error, ureq::Error::Rustls(_) | ureq::Error::Tls(_)),
    }
}

/// The kind of the error tells `object_store` whether to repeat the request.
fn http_error(is_temporary: bool, error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    if is_temporary {
        tracing::warn!(error = ?error.to_string(), "a request to the repository failed; retrying");
    }
    HttpError::new(if is_temporary { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, error)
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        if origin(request.uri()) != origin(&self.endpoint) {
            let refusal = io::Error::other("the request is not for the configured endpoint");
            return Err(HttpError::new(HttpErrorKind::InvalidRequest, refusal));
        }
        let ((head, body), this) = (request.into_parts(), self.clone());
        let body = body.collect().await?.to_bytes();
        let sent = tokio::task::spawn_blocking(move || this.attempt(head, &body)).await;
        sent.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transport({})", self.endpoint)
    }
}

struct Paced<R>(R, Option<Throttle>);

impl<R: Read> Read for Paced<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(throttle) = &self.1 else { return self.0.read(buffer) };
        let step = buffer.len().min(STEP_BYTES);
        let len = self.0.read(&mut buffer[..step])?;
        std::thread::sleep(throttle(len).saturating_duration_since(Instant::now()));
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::config::Location;
    use crate::store::Store;

    /// A server that gives these answers in turn.
    fn serve(answers: Vec<String>) -> S3 {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", server.local_addr().unwrap());
        std::thread::spawn(move || {
            for answer in answers {
                let (mut stream, _) = server.accept().unwrap();
                BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
                write!(stream, "HTTP/1.1 {answer}").unwrap();
            }
        });
        S3 {
            endpoint,
            region: None,
            access_key_id: "a".into(),
            secret_access_key: "s".into(),
            session_token: None,
            ca_file: None,
        }
    }

    fn bucket(s3: S3) -> Location {
        Location::Bucket { name: "b".into(), prefix: String::new(), s3: Box::new(s3) }
    }

    #[tokio::test]
    async fn no_request_or_redirect_leaves_the_endpoint() {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        other.set_nonblocking(true).unwrap();
        let url = format!("http://{}/", other.local_addr().unwrap());
        let s3 = serve(vec![format!("307 Moved\r\nlocation: {url}\r\ncontent-length: 0\r\n\r\n")]);
        let request = Request::get(url).body(Bytes::new().into()).unwrap();
        assert_eq!(
            Transport::new(&s3, None).unwrap().call(request).await.unwrap_err().kind(),
            HttpErrorKind::InvalidRequest
        );
        assert!(Store::open(&bucket(s3), None).unwrap().get("key").await.unwrap_err().message.contains("307"));
        assert_eq!(other.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    /// Uploads an object to a server whose self-signed certificate is the `ca_file`.
    async fn put_over_tls(is_ca: rcgen::IsCa) -> Result<()> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = is_ca;
        let (certificate, ca_file) = (params.self_signed(&key).unwrap(), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(ca_file.path(), certificate.pem()).unwrap();
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
        let config = rustls::ServerConfig::builder_with_provider(dfs_rpc::crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.into())
            .unwrap();
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("https://{}", server.local_addr().unwrap());
        std::thread::spawn(move || {
            let connection = rustls::ServerConnection::new(Arc::new(config)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, server.accept().unwrap().0);
            if BufReader::new(&mut stream).lines().map_while(io::Result::ok).any(|line| line.is_empty()) {
                stream.write_all(b"HTTP/1.1 200 OK\r\netag: \"e\"\r\ncontent-length: 0\r\n\r\n").unwrap();
                stream.flush().unwrap();
            }
        });
        let s3 = S3 { endpoint, ca_file: Some(ca_file.path().to_owned()), ..serve(Vec::new()) };
        Store::open(&bucket(s3), None)?.put("key", Bytes::new()).await
    }

    #[tokio::test]
    async fn a_refused_self_signed_certificate_gets_advice_that_works() {
        let error = put_over_tls(rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained)).await.unwrap_err();
        assert!(error.hint().is_some_and(|hint| hint.contains("CA:FALSE")), "{error}");
        put_over_tls(rcgen::IsCa::ExplicitNoCa).await.unwrap();
    }

    fn refusal(status: u16, code: &str) -> String {
        format!("{status} No\r\nconnection: close\r\n\r\n<Error><Code>{code}</Code></Error>")
    }

    async fn put_after(mut answers: Vec<String>) -> Result<()> {
        answers.push("200 OK\r\netag: \"e\"\r\ncontent-length: 0\r\n\r\n".into());
        Store::open(&bucket(serve(answers)), None)?.put("key", Bytes::new()).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_outlasts_many_temporary_errors() {
        for (status, code) in [(503, "SlowDown"), (400, "RequestTimeout"), (409, "OperationAborted"), (502, "")] {
            put_after(vec![refusal(status, code); 30]).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_errors_end_an_upload() {
        use dfs_client::ErrorKind::{AccessDenied, NoSpace, Unavailable};
        for (status, code, attempts, kind) in [
            (403, "AccessDenied", 1, AccessDenied),
            (403, "QuotaExceeded", 1, NoSpace),
            (507, "", 1, NoSpace),
            // The second attempt has no checksum.
            (400, "ExpiredToken", 2, Unavailable),
            (501, "NotImplemented", 2, Unavailable),
        ] {
            assert_eq!(put_after(vec![refusal(status, code); attempts]).await.unwrap_err().kind, kind, "{code}");
        }
        assert!(put_after(vec![String::new(); FIRST_CONTACT_ATTEMPTS]).await.is_err());
    }

    #[tokio::test]
    async fn a_truncated_answer_is_retried_and_counts_against_the_limit() {
        let answer = |body| format!("200 OK\r\netag: \"e\"\r\ncontent-length: 5\r\nconnection: close\r\n\r\n{body}");
        static PACED: AtomicUsize = AtomicUsize::new(0);
        let throttle = Arc::new(|bytes| {
            PACED.fetch_add(bytes, Ordering::Relaxed);
            Instant::now()
        });
        let store = Store::open(&bucket(serve(vec![answer("wh"), answer("whole")])), Some(throttle)).unwrap();
        assert_eq!(store.get("key").await.unwrap().unwrap(), "whole");
        assert_eq!(PACED.load(Ordering::Relaxed), 7);
    }
}
