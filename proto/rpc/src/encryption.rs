//! Creates and unlocks the encrypted directories of a node. `docs/encryption.md` has the promises, and
//! `datanode/FORMAT.md` the format.

mod command;
mod fscrypt;
mod key;
pub mod protection;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfs_proto::PeerIdentity;
use serde::Deserialize;
use tracing::info;

use self::command::{OUTPUT_MAX, Shell};
use self::key::{Commands, DataKey};
use crate::certificate::rename_over;
use crate::data_dir::{DataDir, DataDirError, IDENTITY};
use crate::small_file;

pub use protection::protection;

/// Part of every message about a locked directory. A volume's status has only a text to tell it from a broken disk.
pub const LOCKED: &str = "encrypted and locked";

pub(crate) const CONTENTS: &str = "encrypted";
const KEY: &str = "KEY";

/// `dfs volume add` waits 30 s for both commands.
const DEFAULT_TIMEOUT_S: u64 = 10;

#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    #[error("{} is {LOCKED}: {}", .0.display(), .1)]
    Locked(PathBuf, String),
    #[error("cannot wrap a key for {}: {}", .0.display(), .1)]
    Wrap(PathBuf, String),
    #[error("cannot unwrap the key of {}: {}", .0.display(), .1)]
    Unwrap(PathBuf, String),
}

/// The table `[encryption]` of a node's configuration. The default stands for a file without it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "Table")]
pub struct Encryption(Option<Commands>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    wrap_command: String,
    unwrap_command: String,
    timeout_s: Option<u64>,
}

/// A directory that can be opened or created without running a key command.
pub enum Prepared {
    Existing,
    /// With a key if it is to be encrypted.
    New(Option<NewKey>),
}

pub struct NewKey {
    key: DataKey,
    wrapped: Vec<u8>,
}

impl TryFrom<Table> for Encryption {
    type Error = &'static str;

    fn try_from(table: Table) -> Result<Encryption, &'static str> {
        let Table { wrap_command: wrap, unwrap_command: unwrap, timeout_s } = table;
        let timeout_s = timeout_s.unwrap_or(DEFAULT_TIMEOUT_S);
        if wrap.trim().is_empty() || unwrap.trim().is_empty() || !(1..=600).contains(&timeout_s) {
            return Err("in [encryption], the commands must not be empty, and timeout_s must be 1 to 600");
        }
        // An empty path is not a directory, so no command can start before `locate` has chosen its user.
        let shell = Shell { directory: PathBuf::new(), user: None, timeout: Duration::from_secs(timeout_s) };
        Ok(Encryption(Some(Commands { wrap, unwrap, shell })))
    }
}

impl Encryption {
    /// Makes the commands run beside the configuration file that they come from. Call it after parsing that file.
    pub fn locate(&mut self, file: &Path) -> io::Result<()> {
        let Some(Commands { shell, .. }) = &mut self.0 else { return Ok(()) };
        let file = std::path::absolute(file)?;
        shell.directory = file.parent().unwrap_or(&file).to_owned();
        // A user who can edit the commands must not have them run as root.
        let owner = [&file, &shell.directory].into_iter().flat_map(fs::metadata).find(|found| found.uid() != 0);
        shell.user = owner.filter(|_| rustix::process::geteuid().is_root()).map(|owner| (owner.uid(), owner.gid()));
        Ok(())
    }

    /// Unlocks an existing directory, or wraps a key for a new one. Changes nothing on disk.
    pub fn prepare(&self, dir: &Path) -> Result<Prepared, EncryptionError> {
        if dir.join(IDENTITY).exists() {
            return self.unlock(dir).map(|()| Prepared::Existing);
        }
        self.new_key(dir).map(Prepared::New)
    }

    /// Whether encryption is configured, but the directory is not encrypted.
    pub fn is_missing_in(&self, data_dir: &DataDir) -> bool {
        self.0.is_some() && !data_dir.is_encrypted
    }

    /// Gives an unencrypted directory an empty encrypted part. The caller has checked that it holds no data.
    pub fn convert(&self, mut data_dir: DataDir, me: PeerIdentity) -> io::Result<DataDir> {
        let key = self.new_key(data_dir.path()).map_err(io::Error::other)?;
        data_dir.identify(me, key.as_ref()).map(|()| data_dir)
    }

    fn new_key(&self, dir: &Path) -> Result<Option<NewKey>, EncryptionError> {
        let Some(commands) = &self.0 else { return Ok(None) };
        let new = DataKey::generate().and_then(|key| Ok(NewKey { wrapped: commands.wrap(&key)?, key }));
        new.map(Some).map_err(|cause| EncryptionError::Wrap(dir.into(), cause))
    }

    /// Gives the kernel the key of a directory, if the directory is encrypted and the kernel lacks the key.
    pub fn unlock(&self, dir: &Path) -> Result<(), EncryptionError> {
        // `DataDir::open` reports a missing or damaged identity.
        if !is_encrypted(dir).unwrap_or(false) {
            return Ok(());
        }
        let unlock = |commands: &Commands| {
            if is_locked(dir).map_err(|error| error.to_string())? {
                fscrypt::add_key(dir, &stored_key(commands, dir)?.0).map_err(|error| error.to_string())?;
                info!(directory = %dir.display(), "directory unlocked");
            }
            Ok(())
        };
        self.commands().and_then(unlock).map_err(|cause| EncryptionError::Locked(dir.into(), cause))
    }

    /// Unwraps the key of an encrypted directory, even if the kernel has it.
    pub fn check(&self, dir: &Path) -> Result<(), EncryptionError> {
        let key = self.commands().and_then(|commands| stored_key(commands, dir));
        key.map(drop).map_err(|cause| EncryptionError::Unwrap(dir.into(), cause))
    }

    /// Wraps the key of an encrypted directory again. The command `from` unwraps it if the configured one cannot.
    pub fn rewrap(&self, dir: &Path, from: Option<&str>) -> Result<(), EncryptionError> {
        let unreadable = |cause| EncryptionError::Unwrap(dir.into(), cause);
        let commands = self.commands().map_err(unreadable)?;
        let key = match (stored_key(commands, dir), from) {
            (Err(_), Some(from)) => stored_key(&Commands { unwrap: from.into(), ..commands.clone() }, dir),
            (key, _) => key,
        };
        let save = |wrapped: Vec<u8>| rename_over(&dir.join(KEY), &wrapped).map_err(|error| error.to_string());
        commands
            .wrap(&key.map_err(unreadable)?)
            .and_then(save)
            .map_err(|cause| EncryptionError::Wrap(dir.into(), cause))
    }

    fn commands(&self) -> Result<&Commands, String> {
        self.0.as_ref().ok_or_else(|| "the node's configuration has no table [encryption]".into())
    }
}

impl Prepared {
    /// As [`DataDir::create_or_open`].
    pub fn create_or_open(self, dir: &Path, me: PeerIdentity) -> Result<DataDir, DataDirError> {
        match self {
            Prepared::Existing => DataDir::open(dir, me),
            Prepared::New(key) => DataDir::create_or_open_with(dir, me, key.as_ref()),
        }
    }
}

impl NewKey {
    /// The names that an interrupted [`NewKey::install`] may have left. A key that protects any file is not among them.
    pub(crate) fn leftovers(dir: &Path) -> &'static [&'static str] {
        let is_unused = fs::read_dir(dir.join(CONTENTS)).is_ok_and(|mut entries| entries.next().is_none());
        if is_unused { &[CONTENTS, KEY, "KEY.new"] } else { &[] }
    }

    /// Creates the encrypted part of a directory whose lock the caller holds.
    pub(crate) fn install(&self, dir: &Path) -> io::Result<()> {
        let contents = dir.join(CONTENTS);
        fscrypt::add_key(dir, &self.key.0)?;
        if !NewKey::leftovers(dir).is_empty() {
            // The interruption may have come before this file.
            let _ = fs::remove_file(dir.join(KEY));
            fs::remove_dir(&contents)?;
        }
        DirBuilder::new().mode(0o700).create(&contents)?;
        fscrypt::set_policy(&contents, &self.key.id())?;
        File::open(&contents)?.sync_all()?;
        small_file::replace(&dir.join(KEY), &self.wrapped, 0o600)
    }
}

impl DataDir {
    /// Where the node keeps its data: the directory itself, or its encrypted part.
    pub fn contents(&self) -> PathBuf {
        if self.is_encrypted { self.path().join(CONTENTS) } else { self.path().to_owned() }
    }
}

pub fn is_encrypted(dir: &Path) -> Result<bool, DataDirError> {
    crate::data_dir::read_identity(dir).map(|file| file.is_encrypted())
}

/// Whether the kernel lacks the key of a directory. Fails unless the directory is encrypted.
pub fn is_locked(dir: &Path) -> io::Result<bool> {
    Ok(!fscrypt::has_key(dir, &key_id(dir)?)?)
}

fn key_id(dir: &Path) -> io::Result<fscrypt::KeyId> {
    fscrypt::key_of(&dir.join(CONTENTS)).map_err(|error| io::Error::new(error.kind(), format!("{CONTENTS}/: {error}")))
}

fn stored_key(commands: &Commands, dir: &Path) -> Result<DataKey, String> {
    let mut wrapped = Vec::new();
    let read = File::open(dir.join(KEY)).and_then(|file| file.take(OUTPUT_MAX).read_to_end(&mut wrapped));
    read.map_err(|error| format!("cannot read the file {KEY}: {error}"))?;
    commands.unwrap(&wrapped, &key_id(dir).map_err(|error| error.to_string())?)
}
