//! Which bucket a request addresses: the one in its host name, or the first component of its path.

use std::net::Ipv4Addr;
use std::sync::Once;

use dfs_client::admin::Setting;
use http::Uri;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use s3s::path::{ParseS3PathError, S3Path, check_bucket_name, parse_path_style};
use tracing::warn;

use crate::error::Result;
use crate::query::{Query, header};
use crate::store::Store;

/// The most labels of an unknown host name that are tried as a bucket's name. Each costs a lookup.
const BUCKET_LABELS_MAX: usize = 8;

pub struct Address {
    /// The encoded path that the request would have in path style.
    pub path: String,
    pub target: S3Path,
}

/// The gateway's own host names.
#[derive(Clone)]
pub struct Domains {
    names: Vec<String>,
    /// The operator has listed the names, so any other is an error.
    is_complete: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Style<'a> {
    Path,
    Hosted(&'a str),
    Unknown,
}

impl Domains {
    pub fn new(configured: &[String]) -> Domains {
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let names = configured.iter().map(String::as_str).chain(["localhost", &machine]).map(host_name).collect();
        Domains { names, is_complete: !configured.is_empty() }
    }

    /// `host` comes from [`host_name`].
    pub fn style<'a>(&self, host: &'a str) -> Style<'a> {
        let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
        if is_address || !host.contains('.') || self.names.iter().any(|name| name == host) {
            return Style::Path;
        }
        let buckets = self.names.iter().filter_map(|name| host.strip_suffix(name)?.strip_suffix('.'));
        buckets
            .min_by_key(|bucket| bucket.len())
            .filter(|bucket| check_bucket_name(bucket))
            .map_or(Style::Unknown, Style::Hosted)
    }

    pub async fn address(&self, store: &Store, head: &Parts) -> Result<Address> {
        let host = host_name(header(&head.headers, "host").unwrap_or_default());
        let path = match self.style(&host) {
            Style::Hosted(bucket) => format!("/{bucket}{}", head.uri.path()),
            Style::Unknown
                if self.is_complete
                    || lacks_bucket(&head.uri)
                    || is_strict(store).await?
                    || begins_with_bucket(store, &host).await? =>
            {
                return Err(refuse!(
                    InvalidRequest,
                    "The gateway cannot tell whether the host name {host:?} names a bucket. Use its IP address, or \
                     start it with --s3-domain and its own name."
                ));
            }
            Style::Unknown => {
                static WARNED: Once = Once::new();
                WARNED.call_once(|| {
                    warn!(?host, "assuming that this host name has no bucket in it; set --s3-domain to be sure")
                });
                head.uri.path().to_owned()
            }
            Style::Path => head.uri.path().to_owned(),
        };
        let decoded =
            percent_decode_str(&path).decode_utf8().map_err(|_| refuse!(InvalidURI, "The path is not UTF-8."))?;
        let target = parse_path_style(&decoded).map_err(|error| match error {
            ParseS3PathError::InvalidPath => refuse!(InvalidURI, "The path does not begin with a slash."),
            ParseS3PathError::InvalidBucketName => refuse!(InvalidBucketName, "The bucket name is not valid."),
            ParseS3PathError::KeyTooLong => refuse!(KeyTooLongError, "The key is longer than 1024 bytes."),
        })?;
        Ok(Address { path, target })
    }
}

/// A `Host` header in lower case, without its port and its final dot.
pub fn host_name(host: &str) -> String {
    host.split(':').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// Whether the parameters belong to an operation that needs a longer path, so that the bucket must be in the host name.
fn lacks_bucket(uri: &Uri) -> bool {
    let (path, query) = (uri.path().trim_matches('/'), Query::of(uri));
    let has = |names: &[&str]| names.iter().any(|name| query.get(name).is_some());
    if path.is_empty() {
        return has(&["delete", "encoding-type", "list-type", "location", "uploads", "versions"]);
    }
    // The AWS SDKs name some operations in `x-id`.
    !path.contains('/')
        && (has(&["partNumber", "uploadId", "versionId"])
            || query.get("x-id").is_some_and(|name| name.ends_with("Object")))
}

/// A misspelt bucket in an unknown host name looks like a request for another bucket, so only a refusal is safe.
async fn is_strict(store: &Store) -> Result<bool> {
    let setting = Setting::S3StrictHosts;
    Ok(store.switches.get(setting.key(), store.is_on(setting)).await?)
}

async fn begins_with_bucket(store: &Store, host: &str) -> Result<bool> {
    for (at, _) in host.match_indices('.').take(BUCKET_LABELS_MAX) {
        if check_bucket_name(&host[..at]) && store.recent_settings(&host[..at]).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_matching_domain_decides() {
        let domains = Domains::new(&["example.com".into(), "Files.example.com".into()]);
        for (host, style) in [
            ("127.0.0.1:9000", Style::Path),
            ("[::ffff:127.0.0.1]:9000", Style::Path),
            ("gateway", Style::Path),
            ("files.example.com.:443", Style::Path),
            ("my.photos.FILES.example.com", Style::Hosted("my.photos")),
            ("photos.localhost:9000", Style::Hosted("photos")),
            ("photos/x.example.com", Style::Unknown),
            ("photos.notexample.com", Style::Unknown),
        ] {
            assert_eq!(domains.style(&host_name(host)), style, "{host}");
        }
    }
}
