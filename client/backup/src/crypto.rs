//! Encryption with age. Writing needs only public keys.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::x25519;
use bytes::Bytes;
use dfs_client::{Error, ErrorKind, Result};

use crate::config::read_text;
use crate::{damaged, failed, invalid};

/// Each adds a key exchange and about 100 bytes to every object.
const RECIPIENTS_MAX: usize = 16;
const HEADER_BYTES: usize = 4096;

pub struct Recipients(Vec<x25519::Recipient>);

impl Recipients {
    pub fn parse(keys: &[String]) -> Result<Recipients> {
        if keys.len() > RECIPIENTS_MAX {
            return Err(invalid(format!("`recipients` has more than {RECIPIENTS_MAX} keys")));
        }
        // The message omits the value, which may be a secret key.
        let wrong = |_| invalid("`recipients` must hold X25519 public keys, which begin with `age1`");
        keys.iter().map(|key| key.parse().map_err(wrong)).collect::<Result<_>>().map(Recipients)
    }

    /// Sorted, and without duplicates.
    pub fn names(&self) -> Vec<String> {
        std::collections::BTreeSet::from_iter(self.0.iter().map(ToString::to_string)).into_iter().collect()
    }

    pub fn encrypt(&self, parts: Vec<Bytes>) -> Result<Bytes> {
        let len: usize = parts.iter().map(Bytes::len).sum();
        let encryptor = age::Encryptor::with_recipients(self.0.iter().map(|key| key as _)).map_err(failed)?;
        // Each block of 64 KiB gets a tag of 16 bytes.
        let mut writer = encryptor.wrap_output(Vec::with_capacity(HEADER_BYTES + len + len / 4096)).map_err(failed)?;
        parts.into_iter().try_for_each(|part| writer.write_all(&part)).map_err(failed)?;
        writer.finish().map(Bytes::from).map_err(failed)
    }
}

/// Secret keys.
#[derive(Clone)]
pub struct Identity(Arc<[x25519::Identity]>);

impl Identity {
    /// Returns the text of a new identity file, and its public key.
    pub fn generate() -> (String, String) {
        let key = x25519::Identity::generate();
        let public = key.to_public().to_string();
        (format!("# public key: {public}\n{}\n", key.to_string().expose_secret()), public)
    }

    pub fn load(path: &Path) -> Result<Identity> {
        Identity::parse(&read_text(path)?).map_err(|error| error.context(path.display()))
    }

    pub fn parse(text: &str) -> Result<Identity> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys: Option<Arc<[_]>> = lines.map(|line| line.parse().ok()).collect();
        let wrong = || invalid("an identity file must hold X25519 secret keys, which begin with `AGE-SECRET-KEY-1`");
        keys.filter(|keys| !keys.is_empty()).map(Identity).ok_or_else(wrong)
    }

    pub(crate) fn decrypt(&self, stored: &[u8]) -> Result<Bytes> {
        let keys = self.0.iter().map(|key| key as _);
        let mut reader =
            age::Decryptor::new_buffered(stored).and_then(|file| file.decrypt(keys)).map_err(|error| match error {
                age::DecryptError::NoMatchingKeys => {
                    Error::new(ErrorKind::AccessDenied, "the identity is not among the repository's recipients")
                }
                error => damaged(format!("cannot decrypt an object: {error}")),
            })?;
        let mut plain = Vec::with_capacity(stored.len());
        reader.read_to_end(&mut plain).map_err(|error| damaged(format!("cannot decrypt an object: {error}")))?;
        Ok(plain.into())
    }
}
