//! The authority's directory during a rotation. Each step can be repeated after an interruption.
//!
//! | After | `ca.pem` | `ca.key` | `next.pem`, `next.key` |
//! |---|---|---|---|
//! | `begin` and `save` | old and new | old | new |
//! | `switch` | old and new | new | |
//! | `finish` and `save` | new | new | |

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dfs_proto::ClusterId;
use dfs_proto::msg::rotation::{Generations, RootBundle, Validity};
use rcgen::{KeyPair, SigningKey};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::{Authority, CERT, KEY, PkiError, invalid, read_text, replace_certificate, root_of};
use crate::certificate::validity_of;
use crate::roots::{GENERATION, Roots, signed_bytes};
use crate::small_file;

const NEXT_CERT: &str = "next.pem";
const NEXT_KEY: &str = "next.key";

pub struct Rotation {
    pub dir: PathBuf,
    pub cluster: ClusterId,
}

impl Rotation {
    /// What every holder should have after the last step. Needs no private key.
    pub fn target(&self) -> Result<Generations, PkiError> {
        let path = self.dir.join(CERT);
        let roots = Roots::read(&path).map_err(|cause| invalid(&path, cause))?.span;
        Ok(Generations { roots, issuer: if self.dir.join(NEXT_CERT).exists() { roots.0 } else { roots.1 } })
    }

    /// Creates the next authority unless it exists, and returns the bundle of both.
    pub fn begin(&self) -> Result<RootBundle, PkiError> {
        let generation = self.target()?.roots.0;
        let (root, key) = self.pair(CERT, KEY, generation)?;
        if !self.dir.join(NEXT_CERT).exists() {
            self.create_next(generation + 1)?;
        }
        sign(root + &self.pair(NEXT_CERT, NEXT_KEY, generation + 1)?.0, &key)
    }

    /// Lets the newest authority sign from now on. Its key replaces the old one.
    pub fn switch(&self) -> Result<Authority, PkiError> {
        let newest = self.target()?.roots.1;
        if self.pair(CERT, KEY, newest).is_err() {
            self.pair(CERT, NEXT_KEY, newest)?;
            self.sync(fs::rename(self.dir.join(NEXT_KEY), self.dir.join(KEY)))?;
        }
        if self.dir.join(NEXT_CERT).exists() {
            self.sync(fs::remove_file(self.dir.join(NEXT_CERT)))?;
        }
        Authority::load(&self.dir)
    }

    /// The bundle that has only the newest authority.
    pub fn finish(&self) -> Result<RootBundle, PkiError> {
        let (root, key) = self.pair(CERT, KEY, self.target()?.roots.1)?;
        sign(root, &key)
    }

    /// Records the roots of a bundle that the cluster has accepted.
    pub fn save(&self, pem: &str) -> Result<(), PkiError> {
        replace_certificate(&self.dir.join(CERT), pem)
    }

    /// As `begin` and `save`, without the old key. Holders accept the result only in their files.
    pub fn begin_unsigned(&self) -> Result<(), PkiError> {
        let next = self.create_next(self.target()?.roots.1 + 1)?;
        self.save(&format!("{}\n{}", read_text(&self.dir.join(CERT))?, next.cert_pem))
    }

    fn create_next(&self, generation: u32) -> Result<Authority, PkiError> {
        let next = Authority::named(self.cluster, format!("dfs cluster {}{GENERATION}{generation}", self.cluster))?;
        for (name, text) in [(NEXT_KEY, &next.issuer.key().serialize_pem()), (NEXT_CERT, &next.cert_pem)] {
            self.sync(small_file::replace(&self.dir.join(name), text, 0o600))?;
        }
        Ok(next)
    }

    /// The root of this generation and its key, from the files of these names.
    fn pair(&self, certs: &str, key: &str, generation: u32) -> Result<(String, KeyPair), PkiError> {
        let path = self.dir.join(key);
        let key = KeyPair::from_pem(&read_text(&path)?).map_err(|error| invalid(&path, error.to_string()))?;
        match root_of(&read_text(&self.dir.join(certs))?, &key) {
            Some(root) if validity(&root).is_some_and(|root| root.issuer == generation) => Ok((root, key)),
            _ => Err(invalid(&path, format!("it is not the key of generation {generation} in {certs}"))),
        }
    }

    fn sync(&self, change: io::Result<()>) -> Result<(), PkiError> {
        let synced = change.and_then(|()| File::open(&self.dir)?.sync_all());
        synced.map_err(|source| PkiError::Io { path: self.dir.display().to_string(), source })
    }
}

impl Authority {
    /// As [`Authority::renew`], but the new certificate expires when the old one does.
    pub fn reissue(&self, cert_pem: &str) -> Result<Option<String>, PkiError> {
        let end = validity(cert_pem).and_then(|old| old.expires);
        self.sign_again(cert_pem, end.map(|end| Duration::from_secs(end.secs.max(0) as u64)))
    }
}

/// Reads a certificate without verifying it.
pub fn validity(cert_pem: &str) -> Option<Validity> {
    Some(validity_of(&[CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok()?]))
}

fn sign(pem: String, key: &KeyPair) -> Result<RootBundle, PkiError> {
    Ok(RootBundle { signature: key.sign(&signed_bytes(&pem))?, pem })
}

#[cfg(test)]
mod tests;
