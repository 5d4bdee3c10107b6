//! Which bucket a request addresses: the one in its host name, or the first component of its path.

use std::net::Ipv4Addr;

use http::request::Parts;
use percent_encoding::percent_decode_str;
use s3s::path::{ParseS3PathError, S3Path, check_bucket_name, parse_path_style};

use crate::error::Result;
use crate::query::header;

pub struct Address {
    /// The encoded path that the request would have in path style.
    pub path: String,
    pub target: S3Path,
}

/// The gateway's own host names.
#[derive(Clone)]
pub struct Domains {
    names: Vec<String>,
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
        Domains { names }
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

    pub fn address(&self, head: &Parts) -> Result<Address> {
        let host = host_name(header(&head.headers, "host").unwrap_or_default());
        let path = match self.style(&host) {
            Style::Hosted(bucket) => format!("/{bucket}{}", head.uri.path()),
            // A misspelt bucket in an unknown host name looks like a request for another bucket.
            Style::Unknown => {
                return Err(refuse!(
                    InvalidRequest,
                    "The gateway cannot tell whether the host name {host:?} names a bucket. Use its IP address, or \
                     start it with --s3-domain and its own name."
                ));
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
