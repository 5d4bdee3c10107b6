//! This process's own certificate, which can be replaced while connections are being accepted and made.
//!
//! A successor must match the process's private key, and is not adopted if the current certificate outranks it.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dfs_proto::msg::rotation::Validity;
use dfs_proto::{PeerIdentity, Timestamp};
use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::moment::since_1970;
use crate::roots::issuer_of;
use crate::small_file::{self, Owner};
use crate::tls::identity_of;

/// A certificate that lasts beyond this time, in the year 3871, counts as one without an end.
const NEVER_S: i64 = 60_000_000_000;

/// When a certificate expires. `None` if it never does, or is not a certificate.
pub(crate) fn expiry_of(cert: &CertificateDer<'_>) -> Option<Timestamp> {
    let (_, cert) = x509_parser::parse_x509_certificate(cert).ok()?;
    let secs = cert.validity().not_after.timestamp();
    (secs < NEVER_S).then_some(Timestamp { secs, nanos: 0 })
}

/// The oldest issuer in a chain counts, because an intermediate certificate can claim any generation.
pub(crate) fn validity_of(chain: &[CertificateDer<'_>]) -> Validity {
    Validity { issuer: chain.iter().map(issuer_of).min().unwrap_or(0), expires: chain.first().and_then(expiry_of) }
}

pub(crate) fn has_passed(expires: Option<Timestamp>) -> bool {
    expires.is_some_and(|expires| expires.secs < since_1970().as_secs() as i64)
}

pub(crate) fn date(time: Timestamp) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.secs.max(0) as u64)).to_string()
}

#[derive(Debug)]
pub(crate) struct Own {
    pub path: PathBuf,
    identity: PeerIdentity,
    current: RwLock<Current>,
}

#[derive(Clone, Debug)]
pub(crate) struct Current {
    pub certified: Arc<CertifiedKey>,
    pub validity: Validity,
    /// The validity of the certificate in the file, which is the one that a restart finds.
    pub stored: Validity,
}

impl Own {
    pub fn new(path: PathBuf, identity: PeerIdentity, certified: CertifiedKey) -> Own {
        let validity = validity_of(&certified.cert);
        let current = Current { certified: Arc::new(certified), validity, stored: validity };
        Own { path, identity, current: RwLock::new(current) }
    }

    pub fn current(&self) -> Current {
        self.current.read().clone()
    }

    /// Pairs another certificate for the same holder with this process's private key.
    pub fn successor(&self, pem: &[u8]) -> Result<CertifiedKey, String> {
        let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().map_err(|e| e.to_string())?;
        if chain.first().and_then(identity_of) != Some(self.identity) {
            return Err(format!("it was not issued to {}", self.identity));
        }
        let certified = CertifiedKey::new(chain, self.current().certified.key.clone());
        certified.keys_match().map_err(|_| "it does not match the private key".to_owned())?;
        Ok(certified)
    }

    /// Uses a successor for new connections, unless the current certificate outranks it. Returns whether it is the one
    /// in use now.
    pub fn adopt(&self, certified: CertifiedKey) -> bool {
        let validity = validity_of(&certified.cert);
        let mut current = self.current.write();
        let is_adopted = !current.validity.outranks(validity);
        if is_adopted {
            (current.certified, current.validity) = (Arc::new(certified), validity);
        }
        is_adopted
    }

    /// Records that the file now has the certificate that is in use.
    pub fn stored(&self) {
        let mut current = self.current.write();
        current.stored = current.validity;
    }

    pub fn validity(&self) -> Validity {
        self.current.read().validity
    }

    /// An expired certificate cannot fetch its successor, so an administrator puts that into the file.
    pub fn for_handshake(&self) -> Arc<CertifiedKey> {
        if has_passed(self.validity().expires)
            && let Ok(pem) = fs::read(&self.path)
            && let Ok(certified) = self.successor(&pem)
            && self.adopt(certified)
        {
            self.stored();
        }
        self.current().certified
    }
}

impl ResolvesServerCert for Own {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.for_handshake())
    }
}

impl ResolvesClientCert for Own {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.for_handshake())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Replaces a certificate's file durably. Several processes may share one key.
pub(crate) fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    let path = path.canonicalize()?;
    match rename_over(&path, text.as_bytes()) {
        // The holder may own only the file, or the file may be a mount point in a container.
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | ResourceBusy) => {
            overwrite(&path, text).map_err(|_| error)
        }
        done => done,
    }
}

/// One write of less than a page, padded so that the file need not be truncated.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).open(path)?;
    let padding = (file.metadata()?.len() as usize).saturating_sub(text.len());
    file.write_all((text.to_owned() + &"\n".repeat(padding)).as_bytes())?;
    file.sync_all()
}

/// Replaces a file atomically, and keeps it readable for those who could read it.
pub(crate) fn rename_over(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let old = fs::metadata(path)?;
    // A service may not change owners. Neither a certificate nor a wrapped key is a secret.
    small_file::replace_shared(path, bytes, old.mode(), Owner::OrPublic { uid: old.uid(), gid: old.gid() })
}
