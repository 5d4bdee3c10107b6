//! Opens metadata backups with the administrator's key that made them (`CONSISTENCY.md`, section 13.2).

use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_backup::MetadataKey;
use dfs_cli::certificates;
use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_namenode::backup::{BackupError, Plain, Reader};
use dfs_proto::msg::backup::BackupManifest;

use super::{blocking, unreadable};

pub type Input = BufReader<File>;

#[derive(clap::Args, Debug)]
pub struct KeyFile {
    /// Private key that made the metadata backup, such as client.key [default: found in the cluster's directory]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

/// The places where a backup's key may be.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: Vec<Arc<MetadataKey>>,
    /// Directories of clusters.
    dirs: Vec<PathBuf>,
}

impl Keyring {
    pub fn of(key: Arc<MetadataKey>) -> Keyring {
        Keyring { keys: vec![key], dirs: Vec::new() }
    }

    /// The typed key, the key of the cluster file, and those in that file's directory.
    pub fn new(context: &Context, typed: &KeyFile) -> Result<Keyring> {
        let typed = typed.key.as_deref().map(MetadataKey::derive).transpose()?;
        // A namenode's machine has no cluster file, and needs none for a backup that is not encrypted.
        let cluster_file = &context.global.cluster;
        let own = load_config(cluster_file).ok().and_then(|config| MetadataKey::derive(&config.tls.key).ok());
        Ok(Keyring {
            keys: typed.into_iter().chain(own).map(Arc::new).collect(),
            dirs: vec![cluster_file.with_file_name(".")],
        })
    }

    /// Adds the directory of `dfs up` that contains this configuration file of a namenode.
    pub fn around(mut self, config: &Path) -> Keyring {
        self.dirs.push(config.with_file_name(".."));
        self
    }

    /// Reads the start of a file, and unlocks it if its key can be found.
    fn open(&self, file: File) -> std::result::Result<Reader<Input>, BackupError> {
        let mut reader = Reader::new(BufReader::new(file))?;
        let (cluster, Some(id)) = (reader.manifest.cluster, reader.missing_key()) else { return Ok(reader) };
        let stored = self.dirs.iter().flat_map(|dir| certificates::find(dir, cluster));
        let stored = stored.filter(|stored| stored.certificate.identity.id == id);
        let found = stored.filter_map(|stored| MetadataKey::derive(&stored.path.with_extension("key")).ok());
        for key in self.keys.iter().cloned().chain(found.map(Arc::new)) {
            if reader.unlock(key) {
                break;
            }
        }
        Ok(reader)
    }

    /// Checks a whole backup. Without its key, this checks only the checksums, and warns that a restore would fail.
    pub async fn verify(&self, context: &Context, path: &Path) -> Result<BackupManifest> {
        let (keyring, file) = (self.clone(), open_file(path)?);
        let verify = move || keyring.open(file).and_then(|reader| Ok((reader.missing_key(), reader.verify()?)));
        let (missing, manifest) = blocking(verify).await?.map_err(|error| unreadable(path, &error))?;
        if let Some(id) = missing {
            context.out.warning(format!(
                "a restore needs the administrator's key {id}, which is not in the cluster's directory"
            ));
        }
        Ok(manifest)
    }

    /// The unencrypted form of the backup in `file`, which `path` names in errors.
    pub fn decrypt(&self, file: File, path: &Path) -> Result<Plain<Input>> {
        let decrypt = || {
            let reader = self.open(file)?;
            match reader.missing_key() {
                Some(id) => Err(BackupError::Encrypted(id)),
                None => Ok(Plain::new(reader)?),
            }
        };
        decrypt().map_err(|error| unreadable(path, &error))
    }
}

/// `-` is standard input.
pub fn open_file(path: &Path) -> Result<File> {
    let opened = if path == "-" { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
    opened.map_err(|error| Failure::local(path, &error))
}
