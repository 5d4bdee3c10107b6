//! Objects in a bucket or a folder. Only this module uses `object_store`.

mod refusal;
mod transport;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use dfs_client::{Error, ErrorKind, Result};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AwsCredential, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, ObjectStoreExt, RetryConfig, StaticCredentialProvider};

use crate::config::Location;
use crate::format::{Key, OBJECT_BYTES_MAX};
use crate::{blocking, damaged, failed, invalid};
use refusal::{Cause, Refusal};
use transport::Transport;

/// Eight times the pieces of a full group.
const LISTED_MAX: usize = 1 << 18;
const DELETIONS: usize = 16;
/// Each pause is drawn between the first one and `base` times the last one. With a base of 2, pauses would hardly grow.
const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_millis(500), max_backoff: Duration::from_secs(15), base: 4.0 };
/// As many as fit before the deadline.
const RETRIES: usize = (RETRY_DEADLINE.as_millis() / BACKOFF.init_backoff.as_millis()) as usize;
/// A retry has the first attempt's signature, which S3 accepts for 15 minutes.
const RETRY_DEADLINE: Duration = Duration::from_secs(600);
/// A server's error page can be long.
const MESSAGE_CHARS: usize = 800;

/// A bandwidth limit: returns when this many more bytes may be transferred.
pub type Throttle = Arc<dyn Fn(usize) -> Instant + Send + Sync>;

/// The sizes of objects, by key.
pub type Listing = BTreeMap<String, u64>;

#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The same bucket with a checksum on each upload, which Object Lock requires and some servers refuse.
    checksummed: Option<Arc<dyn ObjectStore>>,
    refuses_checksums: Arc<AtomicBool>,
    folder: Option<PathBuf>,
    /// Only for a folder. The transport limits a bucket in smaller steps.
    throttle: Option<Throttle>,
}

impl Store {
    pub fn open(location: &Location, throttle: Option<Throttle>) -> Result<Store> {
        let refuses_checksums = Arc::default();
        match location {
            Location::Folder(dir) => {
                let objects = LocalFileSystem::new_with_prefix(dir).map_err(failed)?.with_fsync(true);
                Ok(Store {
                    objects: Arc::new(objects),
                    checksummed: None,
                    refuses_checksums,
                    folder: Some(dir.clone()),
                    throttle,
                })
            }
            Location::Bucket { name, prefix, s3 } => {
                let credential = AwsCredential {
                    key_id: s3.access_key_id.clone(),
                    secret_key: s3.secret_access_key.clone(),
                    token: s3.session_token.clone(),
                };
                let bucket = AmazonS3Builder::new()
                    .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
                    .with_http_connector(Transport::new(s3, throttle)?)
                    .with_endpoint(&s3.endpoint)
                    .with_allow_http(true)
                    .with_region(s3.region.as_deref().unwrap_or("us-east-1"))
                    .with_bucket_name(name)
                    // Not every server has it.
                    .with_disable_bulk_delete(true)
                    .with_retry(RetryConfig { backoff: BACKOFF, max_retries: RETRIES, retry_timeout: RETRY_DEADLINE });
                let build = |bucket: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>> {
                    Ok(Arc::new(PrefixStore::new(bucket.build().map_err(failed)?, path(prefix)?)))
                };
                let checksummed = Some(build(bucket.clone().with_checksum_algorithm(Checksum::SHA256))?);
                Ok(Store { objects: build(bucket)?, checksummed, refuses_checksums, folder: None, throttle: None })
            }
        }
    }

    /// The object is durable when this returns.
    pub async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        if bytes.len() as u64 > OBJECT_BYTES_MAX {
            return Err(Error::new(ErrorKind::TooBig, format!("{key} exceeds {OBJECT_BYTES_MAX} bytes")));
        }
        self.pace(key, bytes.len()).await;
        let (path, mut refused) = (path(key)?, None);
        if let Some(bucket) = self.checksummed.as_ref().filter(|_| !self.refuses_checksums.load(Ordering::Relaxed)) {
            match bucket.put(&path, bytes.clone().into()).await {
                Err(error) if cause_of(&error) == Some(Cause::Invalid) => refused = Some(error),
                written => return written.map(drop).map_err(|error| self.error("write to", &error)),
            }
        }
        self.objects.put(&path, bytes.into()).await.map_err(|error| {
            let first = refused.filter(|_| cause_of(&error) == Some(Cause::Invalid));
            self.error("write to", &first.unwrap_or(error))
        })?;
        self.refuses_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        let found = match self.objects.get(&path(key)?).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(|error| self.error("read", &error))?,
        };
        if found.meta.size > OBJECT_BYTES_MAX {
            return Err(damaged(format!("an object is too large: {key}")));
        }
        self.pace(key, found.meta.size as usize).await;
        found.bytes().await.map(Some).map_err(|error| self.error("read", &error))
    }

    pub async fn list(&self, dir: &str) -> Result<Listing> {
        let objects = self.objects.list(Some(&path(dir)?)).map_ok(|object| (object.location.to_string(), object.size));
        let listed: Vec<_> =
            objects.take(LISTED_MAX).try_collect().await.map_err(|error| self.error("list", &error))?;
        if listed.len() == LISTED_MAX {
            return Err(Error::new(
                ErrorKind::TooBig,
                format!("{dir} in the repository has {LISTED_MAX} objects or more"),
            ));
        }
        Ok(listed.into_iter().filter(|(key, _)| key.rsplit_once('/').is_some_and(|(above, _)| above == dir)).collect())
    }

    /// The names of the objects and directories in `dir`.
    pub async fn children(&self, dir: &str) -> Result<Vec<String>> {
        let found =
            self.objects.list_with_delimiter(Some(&path(dir)?)).await.map_err(|error| self.error("list", &error))?;
        let paths = found.common_prefixes.iter().chain(found.objects.iter().map(|object| &object.location));
        Ok(paths.filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// A missing object counts as deleted.
    pub async fn delete(&self, keys: &[String]) -> Result<()> {
        let delete = async |key: &String| match self.objects.delete(&path(key)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.error("delete from", &error)),
        };
        stream::iter(keys).map(delete).buffer_unordered(DELETIONS).try_collect().await
    }

    /// In a folder, removes the partial files of killed writers, which listings hide, and makes deletions durable.
    pub async fn tidy(&self, dir: &str) -> Result<()> {
        let Some(dir) = self.folder.as_ref().map(|root| root.join(dir)).filter(|dir| dir.is_dir()) else {
            return Ok(());
        };
        let tidy = move || -> io::Result<()> {
            for entry in fs::read_dir(&dir)? {
                let entry = entry?;
                let key = format!("/{}", entry.file_name().display());
                if key.split_once('#').is_some_and(|(key, _)| Key::parse(key).is_some()) {
                    fs::remove_file(entry.path())?;
                }
            }
            fs::File::open(&dir)?.sync_all()?;
            // This fails unless the directory is empty.
            let _ = fs::remove_dir(&dir);
            Ok(())
        };
        blocking(move || tidy().map_err(|error| failed(format!("cannot delete from the repository: {error}")))).await
    }

    /// A heartbeat must not wait behind the data.
    async fn pace(&self, key: &str, bytes: usize) {
        if let Some(throttle) = self.throttle.as_ref().filter(|_| Key::parse(key).is_some()) {
            tokio::time::sleep_until(throttle(bytes).into()).await;
        }
    }

    fn error(&self, verb: &str, error: &object_store::Error) -> Error {
        let kind = match error {
            _ if cause_of(error) == Some(Cause::Full) => ErrorKind::NoSpace,
            object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
                ErrorKind::AccessDenied
            }
            object_store::Error::Generic { .. } if self.folder.is_none() => ErrorKind::Unavailable,
            _ => ErrorKind::Internal,
        };
        let text = error.to_string();
        let reason: String = text.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS).collect();
        Error::new(kind, format!("cannot {verb} the repository: {reason}")).with_hint(match kind {
            ErrorKind::NoSpace => {
                "the repository is full; add space, or free it with `dfs backup full prune` or `dfs backup full remove`"
            }
            // `openssl req -x509` makes such a certificate by default. rustls has no variant of its own for this error.
            _ if text.contains("CaUsedAsEndEntity") => {
                "the server's certificate is marked as that of a certificate authority; make a new one with \
                 `openssl req -x509 -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:HOST ...`"
            }
            _ => "check the repository's file and its storage, then run the command again",
        })
    }
}

fn cause_of(error: &object_store::Error) -> Option<Cause> {
    let is_full =
        |error: &&io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    std::iter::successors(std::error::Error::source(error), |&layer| layer.source()).find_map(|layer| {
        let of_disk = layer.downcast_ref::<io::Error>().filter(is_full).map(|_| Cause::Full);
        layer.downcast_ref::<Refusal>().map(|refusal| refusal.cause).or(of_disk)
    })
}

fn path(key: &str) -> Result<Path> {
    Path::parse(key).map_err(|error| invalid(error.to_string()))
}
