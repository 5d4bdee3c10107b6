//! Signs the keys of objects, which contain the hash of their content. `FORMAT.md`, section 6.

use crate::config::SigningSecret;
use crate::format::Header;

const CONTEXT: &str = "dfs backup repository 2: signatures of keys";
const SIGNATURE_DIGITS: usize = 32;

/// A key that follows from the recipients and, from format 3 on, the signing secret.
#[derive(Clone, Copy)]
pub struct Signer([u8; 32]);

impl Signer {
    /// `recipients` are sorted.
    pub fn new(header: &Header, recipients: &[String], secret: Option<&SigningSecret>) -> Signer {
        let parts = [&header.id, &header.cluster].into_iter().chain(recipients);
        let material = parts.chain(secret.map(|secret| &secret.0)).map(|part| format!("{part}\n"));
        Signer(blake3::derive_key(CONTEXT, material.collect::<String>().as_bytes()))
    }

    /// Lets a reader tell other recipients from a forged object.
    pub fn fingerprint(&self) -> String {
        self.signature("")
    }

    pub fn sign(&self, key: &str) -> String {
        format!("{key}.{}", self.signature(key))
    }

    pub fn has_signed(&self, key: &str) -> bool {
        // Hashes are compared in constant time.
        let digest = |key: &str| blake3::hash(key.as_bytes());
        key.rsplit_once('.').is_some_and(|(unsigned, _)| digest(&self.sign(unsigned)) == digest(key))
    }

    fn signature(&self, text: &str) -> String {
        blake3::keyed_hash(&self.0, text.as_bytes()).to_hex()[..SIGNATURE_DIGITS].to_owned()
    }
}
