//! The key of a metadata backup. It is derived from the private key of the administrator who makes the backup, who can
//! read all its secrets anyway. Nobody therefore has to create or distribute another key.

use std::io;
use std::path::Path;

use dfs_client::Result;
use dfs_namenode::backup::Cipher;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use crate::crypto::{Identity, Recipients};
use crate::invalid;

/// Part of the stored format: see `CONSISTENCY.md`, section 13.2.
const CONTEXT: &str = "dfs metadata backup key 1";

pub struct MetadataKey {
    identity: Identity,
    recipients: Recipients,
    recipient: String,
}

impl MetadataKey {
    /// `path` is the PEM file of a private key, such as `pki/admin.key`.
    pub fn derive(path: &Path) -> Result<MetadataKey> {
        let private = PrivateKeyDer::from_pem_file(path)
            .map_err(|error| invalid(format!("cannot read a private key from {}: {error}", path.display())))?;
        let (identity, recipient) = Identity::from_secret(&blake3::derive_key(CONTEXT, private.secret_der()))?;
        Ok(MetadataKey { identity, recipients: Recipients::parse(std::slice::from_ref(&recipient))?, recipient })
    }
}

impl Cipher for MetadataKey {
    fn recipient(&self) -> &str {
        &self.recipient
    }

    fn encrypt(&self, page: Vec<u8>) -> io::Result<Vec<u8>> {
        self.recipients.encrypt(vec![page.into()]).map(Vec::from).map_err(|error| io::Error::other(error.message))
    }

    fn decrypt(&self, stored: &[u8]) -> io::Result<Vec<u8>> {
        self.identity.decrypt(stored).map(Vec::from).map_err(|error| io::Error::other(error.message))
    }
}
