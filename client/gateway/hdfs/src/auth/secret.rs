//! The secret that all gateways share, and the passwords that they derive from it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ring::hmac;
use subtle::ConstantTimeEq;

const BYTES_MIN: usize = 32;
/// Limits the read, in case the path names an endless device such as /dev/urandom.
const BYTES_MAX: usize = 4096;
pub const PASSWORD_BYTES: usize = 32;
pub const WRONG_PASSWORD: &str = "the token's password is wrong, or the gateways differ in --hdfs-secret";

/// Keeps a password from being valid for another kind of token.
#[derive(Clone, Copy)]
pub enum Purpose {
    Id = 0,
    Delegation = 1,
    Block = 2,
    Encryption = 3,
    Probe = 4,
    Redirect = 5,
}

pub struct Secret(hmac::Key);

impl Secret {
    pub fn new(bytes: &[u8]) -> Secret {
        Secret(hmac::Key::new(hmac::HMAC_SHA256, bytes))
    }

    pub fn read(path: &Path) -> io::Result<Secret> {
        let (file, mut bytes) = (File::open(path)?, Vec::new());
        if file.metadata()?.mode() & 0o006 != 0 {
            return Err(io::Error::other("every user has access to the secret; run `chmod o=` on it"));
        }
        if !(BYTES_MIN..=BYTES_MAX).contains(&file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?) {
            return Err(io::Error::other(format!("the secret must have {BYTES_MIN} to {BYTES_MAX} random bytes")));
        }
        Ok(Secret::new(&bytes))
    }

    /// Tells secrets apart in tokens and logs. It fits Java's `int`.
    pub fn id(&self) -> u32 {
        u32::from_be_bytes(*self.password(Purpose::Id, &[]).first_chunk().expect("a password has 32 bytes")) >> 1
    }

    pub fn password(&self, purpose: Purpose, identifier: &[u8]) -> Vec<u8> {
        hmac::sign(&self.0, &[&[purpose as u8], identifier].concat()).as_ref().to_vec()
    }

    pub fn verify(&self, purpose: Purpose, identifier: &[u8], password: &[u8]) -> bool {
        self.password(purpose, identifier).ct_eq(password).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_holds_for_one_secret_purpose_and_identifier() {
        let secret = Secret::new(b"one");
        let password = secret.password(Purpose::Probe, b"a");
        assert!(secret.verify(Purpose::Probe, b"a", &password));
        assert!(
            !secret.verify(Purpose::Delegation, b"a", &password) && !secret.verify(Purpose::Probe, b"b", &password)
        );
        assert!(
            !secret.verify(Purpose::Probe, b"a", &[]) && !Secret::new(b"two").verify(Purpose::Probe, b"a", &password)
        );
    }
}
