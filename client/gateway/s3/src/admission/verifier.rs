//! Verifies the signature of a request, and decodes its chunked body, with an s3s service that does nothing else.

use std::sync::Arc;

use async_trait::async_trait;
use http::request::Parts;
use http::{Extensions, HeaderMap, Method, Request, Response, Uri};
use s3s::auth::{S3Auth, SecretKey};
use s3s::route::S3Route;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, S3, S3Request, S3Response, S3Result, StdError, TrailingHeaders};

use super::signature::{self, Version};
use crate::address::Address;
use crate::error::Result;
use crate::query::Query;
use crate::store::Store;
use s3s::config::{S3Config, StaticConfigProvider};

/// An extension of the verifier's response, whose body is then that of the request. Any other response is an error.
#[derive(Clone)]
pub struct Verified {
    pub access_key: String,
    pub trailers: Option<TrailingHeaders>,
}

pub struct Verifier(S3Service);

impl Verifier {
    pub fn new(store: Arc<Store>) -> Verifier {
        let mut service = S3ServiceBuilder::new(Echo);
        service.set_config(s3s_config());
        service.set_auth(Secrets(store));
        service.set_route(Echo);
        service.set_validation(Echo);
        Verifier(service.build())
    }

    pub async fn verify(
        &self,
        version: Version,
        address: &Address,
        head: &Parts,
        body: Body,
    ) -> Result<Response<Body>> {
        if version == Version::V4 {
            let mut head = head.clone();
            signature::remove_repeated_parameters(&Query::of(&head.uri), &mut head.headers);
            return self.call(&head, head.uri.clone(), body).await;
        }
        // Version 2 signs the path in path style, and no body.
        let uri =
            |slash: &str| crate::query::uri(&format!("{}{slash}", address.path), head.uri.query().unwrap_or_default());
        let mut response = self.call(head, uri("")?, Body::empty()).await?;
        if !response.status().is_success() && address.target.as_bucket().is_some() && !address.path.ends_with('/') {
            // boto3 signs `/BUCKET/` and sends `/BUCKET`.
            response = self.call(head, uri("/")?, Body::empty()).await?;
        }
        Ok(if response.status().is_success() { response.map(|_| body) } else { response })
    }

    async fn call(&self, head: &Parts, uri: Uri, body: Body) -> Result<Response<Body>> {
        let mut request = Request::from_parts(head.clone(), body);
        *request.uri_mut() = uri;
        self.0.call(request).await.map_err(|error| refuse!(InternalError, "{}", StdError::from(error)))
    }
}

/// The gateway limits bodies by itself. It also decides what a request may do, so s3s must route by the same parameters.
pub fn s3s_config() -> Arc<StaticConfigProvider> {
    let mut config = S3Config::default();
    config.enable_sig_v2 = true;
    config.put_object_max_size = None;
    config.custom_route_max_body_size = None;
    config.normalize_content_length = false;
    config.operation_id_routing = false;
    Arc::new(StaticConfigProvider::new(Arc::new(config)))
}

struct Secrets(Arc<Store>);

#[async_trait]
impl S3Auth for Secrets {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.0.require_key(access_key).await?.secret.as_str().into())
    }
}

/// Takes every request that has a valid signature, and returns its body.
struct Echo;

impl S3 for Echo {}

impl NameValidation for Echo {
    /// The path of a virtual-hosted request does not begin with a bucket.
    fn validate_bucket_name(&self, _: &str) -> bool {
        true
    }
}

#[async_trait]
impl S3Route for Echo {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let credentials = request.credentials.ok_or_else(super::unsigned)?;
        let mut response = S3Response::new(request.input);
        response.extensions.insert(Verified { access_key: credentials.access_key, trailers: request.trailing_headers });
        Ok(response)
    }
}
