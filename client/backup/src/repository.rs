//! An open repository. Everything that it returns has been verified against its key.

use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use dfs_client::{Error, ErrorKind, Result};
use dfs_proto::ClusterId;
use dfs_proto::msg::groups::GroupId;
use tokio::runtime::Handle;

use crate::config::{Config, Location, SigningSecret};
use crate::crypto::{Identity, Recipients};
use crate::format::{self, BACKUPS, Entry, FORMAT, HEADER, Header, Key, Manifest};
use crate::signature::Signer;
use crate::store::{Listing, Store, Throttle};
use crate::{blocking, damaged, failed, invalid, node_failed};

#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Store,
    pub(crate) header: Arc<Header>,
    /// From the local file. Those in the header are only compared, because the store's operator can change them.
    recipients: Arc<Recipients>,
    /// `None` in format 1, and if the local file lacks the recipients or the signing secret.
    signer: Option<Signer>,
}

impl Repository {
    /// Creates a repository in an empty folder or prefix.
    pub async fn init(config: &Config, cluster: ClusterId) -> Result<()> {
        let (location, recipients) = (&config.location, Recipients::parse(&config.recipients)?.names());
        if recipients.is_empty() {
            return Err(invalid("`recipients` is empty").with_hint("`dfs backup full keygen FILE` creates a key"));
        }
        if let Location::Folder(dir) = location {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .map_err(|error| failed(format!("cannot create {location}: {error}")))?;
        }
        let store = Store::open(location, None)?;
        if store.get(HEADER).await?.is_some() {
            return Err(Error::new(ErrorKind::Exists, format!("{location} is already a repository")));
        }
        if store.children("").await?.iter().any(|name| name != "lost+found") {
            return Err(Error::new(ErrorKind::NotEmpty, format!("{location} is not empty")));
        }
        let mut header = Header {
            format: if config.secret.is_some() { FORMAT } else { 2 },
            id: format!("{:016x}", rand::random::<u64>()),
            cluster: cluster.to_string(),
            recipients: Vec::new(),
            fingerprint: String::new(),
        };
        header.fingerprint = Signer::new(&header, &recipients, config.secret.as_ref()).fingerprint();
        store.put(HEADER, serde_json::to_vec_pretty(&header).map_err(failed)?.into()).await
    }

    pub async fn open(config: &Config, throttle: Option<Throttle>) -> Result<Repository> {
        let (location, recipients) = (&config.location, Arc::new(Recipients::parse(&config.recipients)?));
        let absent = || {
            Error::new(ErrorKind::NotFound, format!("there is no repository at {location}")).with_hint(
                "check that the bucket exists or the disk is mounted; `dfs backup full init` creates a repository",
            )
        };
        if matches!(location, Location::Folder(dir) if dir.try_exists().is_ok_and(|exists| !exists)) {
            return Err(absent());
        }
        let store = Store::open(location, throttle)?;
        let unreadable = |error| damaged(format!("{HEADER} in {location} is damaged: {error}"));
        let header: serde_json::Value =
            serde_json::from_slice(&store.get(HEADER).await?.ok_or_else(absent)?).map_err(unreadable)?;
        if let Some(format) = header["format"].as_u64().filter(|format| *format > u64::from(FORMAT)) {
            return Err(Error::new(
                ErrorKind::NotSupported,
                format!("a newer version of dfs wrote the repository (format {format})"),
            ));
        }
        let header: Header = serde_json::from_value(header).map_err(unreadable)?;
        let signer = signer_of(&header, &recipients.names(), config.secret.as_ref())?;
        Ok(Repository { store, header: Arc::new(header), recipients, signer })
    }

    /// Why the store could have forged what this repository returns, if it could.
    pub fn unverified(&self) -> Option<&'static str> {
        match (self.signer, self.header.format) {
            (Some(_), 2) => Some(
                "the repository has no signing secret, so a store that knows `recipients` can forge backups; create a \
                 new repository",
            ),
            (Some(_), _) => None,
            (None, 3) => Some("the repository's file has no `signing_secret`, so the signatures are not checked"),
            (None, 1) => Some("the repository is older than dfs 0.4.0 and has no signatures; a new one has them"),
            (None, _) => Some("the repository's file has no `recipients`, so the signatures are not checked"),
        }
    }

    pub(crate) fn require_cluster(&self, cluster: &str) -> Result<()> {
        match &self.header.cluster {
            own if own == cluster => Ok(()),
            own => Err(invalid(format!("the repository belongs to cluster {own}, not to cluster {cluster}"))),
        }
    }

    pub(crate) fn require_writable(&self, cluster: ClusterId) -> Result<()> {
        if self.recipients.names().is_empty() {
            return Err(other_recipients());
        }
        if self.signer.is_none() && self.header.format > 1 {
            return Err(invalid("writing to this repository needs its `signing_secret`")
                .with_hint("copy that line from the file with which you ran `dfs backup full init`"));
        }
        self.require_cluster(&cluster.to_string())
    }

    /// Returns the object's key.
    pub(crate) async fn write(&self, dir: &str, stem: &str, bytes: Bytes) -> Result<String> {
        let key = Key::of(dir, stem, &bytes);
        let key = self.signer.map(|signer| signer.sign(&key)).unwrap_or(key);
        self.store.put(&key, bytes).await.map(|()| key)
    }

    pub(crate) async fn write_encrypted(&self, dir: &str, stem: &str, parts: Vec<Bytes>) -> Result<String> {
        let recipients = self.recipients.clone();
        self.write(dir, stem, blocking(move || recipients.encrypt(parts)).await?).await
    }

    pub(crate) async fn read(&self, key: &str) -> Result<Bytes> {
        if !self.is_genuine(key) {
            return Err(damaged(format!("an object has no valid signature: {key}")));
        }
        let found = self.store.get(key).await?;
        format::check_content(key, found.as_deref())?;
        Ok(found.unwrap_or_default())
    }

    pub(crate) async fn read_encrypted(&self, key: &str, identity: &Identity) -> Result<Bytes> {
        let (stored, identity) = (self.read(key).await?, identity.clone());
        blocking(move || identity.decrypt(&stored)).await
    }

    pub(crate) async fn read_piece(&self, entry: &Entry, identity: &Identity) -> Result<Bytes> {
        let bytes = Some(self.read_encrypted(&entry.key, identity).await?);
        bytes
            .filter(|bytes| bytes.len() == entry.piece.len as usize)
            .ok_or_else(|| damaged(format!("a piece has a wrong length: {}", entry.key)))
    }

    pub(crate) async fn read_index(&self, group: u64, key: &str) -> Result<Vec<Entry>> {
        format::decode_index(group, &self.read(key).await?)
            .ok_or_else(|| damaged(format!("an index is invalid: {key}")))
    }

    fn is_genuine(&self, key: &str) -> bool {
        self.signer.is_none_or(|signer| signer.has_signed(key))
    }

    /// A directory's objects, without forged ones.
    pub(crate) async fn list(&self, dir: &str) -> Result<Listing> {
        let mut listing = self.store.list(dir).await?;
        listing.retain(|key, _| self.is_genuine(key));
        Ok(listing)
    }

    /// The stems and the keys of a directory's objects, in the order of their names.
    pub(crate) async fn named(&self, dir: &str) -> Result<Vec<(String, String)>> {
        let named = |key: String| Some((Key::parse(&key)?.stem.to_owned(), key));
        Ok(self.list(dir).await?.into_keys().filter_map(named).collect())
    }

    /// The names of the backups with the keys of their manifests, oldest first.
    pub async fn backups(&self) -> Result<Vec<(String, String)>> {
        let mut backups = Vec::new();
        for (name, key) in self.named(BACKUPS).await? {
            // Where the name is unreliable, the leader's time decides. A damaged manifest keeps its place.
            let taken = match self.read_manifest(&key).await {
                Err(error) if error.kind == ErrorKind::Corrupt => None,
                manifest => Some(manifest?).filter(|manifest| !manifest.ordered).map(|manifest| manifest.taken),
            };
            backups.push((taken, (name, key)));
        }
        backups.split_mut(|(taken, _)| taken.is_none()).for_each(<[_]>::sort);
        Ok(backups.into_iter().map(|(_, backup)| backup).collect())
    }

    pub async fn read_manifest(&self, key: &str) -> Result<Manifest> {
        let manifest: Manifest = serde_json::from_slice(&self.read(key).await?)
            .map_err(|error| damaged(format!("{key} is invalid: {error}")))?;
        if manifest.cluster != self.header.cluster {
            return Err(damaged(format!(
                "the backup belongs to cluster {}, but its repository to {}",
                manifest.cluster, self.header.cluster
            )));
        }
        Ok(manifest)
    }

    /// The manifest of the named backup, or of the newest.
    pub async fn manifest(&self, name: Option<&str>) -> Result<Manifest> {
        let backups = if name.is_some() { self.named(BACKUPS).await? } else { self.backups().await? };
        let found = backups.into_iter().rfind(|(found, _)| name.is_none_or(|name| name == found));
        self.read_manifest(&found.ok_or_else(|| no_backup(name))?.1).await
    }

    /// Runs `work` on the backup file of one metadata group, on a thread that may block.
    pub(crate) async fn with_metadata<T: Send + 'static>(
        &self,
        manifest: &Manifest,
        group: GroupId,
        identity: &Identity,
        work: impl FnOnce(&mut dyn Read) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (this, identity, runtime) = (self.clone(), identity.clone(), Handle::current());
        let absent = || invalid(format!("backup {} has no metadata group {group}", manifest.name));
        let keys = manifest.parts_of(group).ok_or_else(absent)?.to_vec();
        let parts = keys.into_iter().map(move |key| runtime.block_on(this.read_encrypted(&key, &identity)));
        let mut input = Joined { parts, current: Bytes::new(), error: None };
        blocking(move || work(&mut input).map_err(|error| input.error.unwrap_or_else(|| node_failed(error)))).await
    }
}

/// Refuses other recipients than those of the repository. A writer's backups would mix pieces that no one identity can
/// read, and a reader may have been given a forged repository.
fn signer_of(header: &Header, recipients: &[String], secret: Option<&SigningSecret>) -> Result<Option<Signer>> {
    let signer = Signer::new(header, recipients, secret);
    match header.format {
        3 if secret.is_none() => Ok(None),
        3 if header.fingerprint == signer.fingerprint() => Ok(Some(signer)),
        // This includes the older formats, whose headers the store could write.
        _ if secret.is_some() => {
            let text = "`signing_secret` or `recipients` differs from the values with which the repository was created";
            Err(invalid(text)
                .with_hint("if the file is unchanged, the repository was replaced; other values need a new repository"))
        }
        _ if recipients.is_empty() => Ok(None),
        1 if header.recipients == recipients => Ok(None),
        2 if header.fingerprint == signer.fingerprint() => Ok(Some(signer)),
        _ => Err(other_recipients()),
    }
}

fn other_recipients() -> Error {
    invalid("`recipients` differs from the keys with which the repository was created").with_hint(
        "other keys need a new repository; to read this one without checking its origin, remove `recipients`",
    )
}

pub fn no_backup(name: Option<&str>) -> Error {
    let name = name.map_or(String::new(), |name| format!(" `{name}`"));
    Error::new(ErrorKind::NotFound, format!("the repository has no complete backup{name}"))
}

/// Reads parts as one file.
struct Joined<I> {
    parts: I,
    current: Bytes,
    error: Option<Error>,
}

impl<I: Iterator<Item = Result<Bytes>>> Read for Joined<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(part) = self.parts.next() else { break };
            self.current = part.inspect_err(|error| self.error = Some(error.clone())).map_err(io::Error::other)?;
        }
        (&mut self.current).reader().read(buffer)
    }
}
