//! The file that describes a repository. Nothing else supplies its address or its credentials.
//!
//! The file can hold a secret, so parse errors do not quote its lines.

use std::fmt;
use std::path::{Path, PathBuf};

use dfs_client::Result;
use http::Uri;
use serde::Deserialize;

use crate::invalid;

/// The store can test guesses against the fingerprint.
const SECRET_BYTES_MIN: usize = 32;

pub struct Config {
    pub location: Location,
    /// The public keys that can decrypt the backups. Commands that write need them, and the others check
    /// signatures with them.
    pub recipients: Vec<String>,
    pub secret: Option<SigningSecret>,
}

/// The file's `signing_secret`.
pub struct SigningSecret(pub String);

impl SigningSecret {
    pub fn generate() -> SigningSecret {
        SigningSecret(format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()))
    }
}

pub enum Location {
    Folder(PathBuf),
    Bucket { name: String, prefix: String, s3: Box<S3> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3 {
    pub endpoint: String,
    pub region: Option<String>,
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: Option<String>,
    pub ca_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    location: String,
    #[serde(default)]
    recipients: Vec<String>,
    signing_secret: Option<String>,
    s3: Option<S3>,
}

impl Config {
    pub fn load(path: &Path) -> Result<Config> {
        let dir = path.parent().unwrap_or(Path::new(""));
        Config::parse(&read_text(path)?, dir).map_err(|error| error.context(path.display()))
    }

    /// Relative paths begin at `dir`.
    pub fn parse(text: &str, dir: &Path) -> Result<Config> {
        // The full error would quote the line, which can hold the secret.
        let File { location, recipients, signing_secret, s3 } = toml::from_str(text).map_err(|error| {
            let line =
                text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count();
            invalid(format!("line {}: {}", line + 1, error.message()))
        })?;
        let location = match (location.strip_prefix("s3://"), s3) {
            (Some(rest), Some(mut s3)) => {
                let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
                if name.is_empty() || !name.bytes().all(is_name) {
                    return Err(invalid(format!("{name:?} is not a bucket name")));
                }
                s3.check()?;
                s3.ca_file = s3.ca_file.map(|file| dir.join(file));
                Location::Bucket { name: name.into(), prefix: prefix.trim_end_matches('/').into(), s3: Box::new(s3) }
            }
            (Some(_), None) => {
                return Err(invalid("a bucket needs a table [s3] with endpoint, access_key_id and secret_access_key"));
            }
            (None, Some(_)) => return Err(invalid("with a table [s3], `location` must be s3://BUCKET/PREFIX")),
            (None, None) if location.is_empty() || location.contains(":/") => {
                return Err(invalid("`location` must be a local folder or s3://BUCKET/PREFIX"));
            }
            (None, None) => Location::Folder(dir.join(location)),
        };
        if signing_secret.as_ref().is_some_and(|secret| secret.len() < SECRET_BYTES_MIN) {
            return Err(invalid(format!("`signing_secret` needs at least {SECRET_BYTES_MIN} random characters")));
        }
        Ok(Config { location, recipients, secret: signing_secret.map(SigningSecret) })
    }
}

impl S3 {
    pub(crate) fn endpoint(&self) -> Result<Uri> {
        let is_plain = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.path() == "/"
                && !self.endpoint.contains(['@', '?', '#'])
        };
        self.endpoint
            .parse()
            .ok()
            .filter(is_plain)
            .ok_or_else(|| invalid("`endpoint` must be https://HOST[:PORT] or http://HOST[:PORT]"))
    }

    fn check(&self) -> Result<()> {
        for (key, value) in [
            ("access_key_id", Some(&self.access_key_id)),
            ("secret_access_key", Some(&self.secret_access_key)),
            ("session_token", self.session_token.as_ref()),
            ("region", self.region.as_ref()),
        ] {
            if value.is_some_and(|value| value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic())) {
                return Err(invalid(format!("`{key}` is empty, or has spaces or non-ASCII characters")));
            }
        }
        self.endpoint().map(drop)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Folder(dir) => write!(f, "{}", dir.display()),
            Location::Bucket { name, prefix, .. } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

pub fn read_text(path: &Path) -> Result<String> {
    dfs_rpc::config_file::read(path).map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))
}
