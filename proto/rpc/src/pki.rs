//! The cluster's own certificate authority: one key that signs the certificates of every node and client.
//!
//! A certificate names its holder's role and ID. Private keys are written so that only their owner can read them.

pub mod joining;
pub mod rotation;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use dfs_proto::{ClusterId, NodeId, PeerIdentity, Role, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SubjectPublicKeyInfo,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::certificate::{expiry_of, replace_file};
use crate::moment::since_1970;
use crate::node_keys::{self, CERTIFIED};
use crate::quantity::parse_duration;
use crate::roots::{self, Roots};
use crate::text_file;
use crate::tls::identity_of;

const CERT: &str = "ca.pem";
const KEY: &str = "ca.key";
const CLUSTER: &str = "cluster";
const LIFETIME: &str = "lifetime";

/// The authority's key may be kept offline, so renewal has to be rare.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(5 * 365 * 86_400);

/// A longer lifetime is cut to this.
pub const LIFETIME_MAX: Duration = Duration::from_secs(1000 * 365 * 86_400);

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("{path}: {source}")]
    Io {
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("{0} does not contain a cluster id")]
    NoCluster(String),
}

/// Signs certificates for one cluster.
pub struct Authority {
    cluster: ClusterId,
    cert_pem: String,
    issuer: Issuer<'static, KeyPair>,
    /// The lifetime of the certificates that it signs, or `None` if they never expire.
    lifetime: Option<Duration>,
}

/// A certificate and its private key, as PEM text.
pub struct Issued {
    pub cert_pem: String,
    pub key_pem: String,
}

/// The contents of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Described {
    pub identity: PeerIdentity,
    /// `None` if it never expires.
    pub expires: Option<Timestamp>,
}

/// Reads a certificate without verifying it. `None` if the text is not a dfs certificate.
pub fn describe(cert_pem: &str) -> Option<Described> {
    let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok()?;
    Some(Described { identity: identity_of(&cert)?, expires: expiry_of(&cert) })
}

/// Replaces the certificate in a file atomically.
pub fn replace_certificate(path: &Path, cert_pem: &str) -> Result<(), PkiError> {
    replace_file(path, cert_pem).map_err(|source| PkiError::Io { path: path.display().to_string(), source })
}

impl Authority {
    pub fn create(cluster: ClusterId) -> Result<Authority, PkiError> {
        Authority::named(cluster, format!("dfs cluster {cluster}"))
    }

    fn named(cluster: ClusterId, name: String) -> Result<Authority, PkiError> {
        let key = generate_key()?;
        let mut params = certificate_params(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(Authority { cluster, cert_pem, issuer: Issuer::new(params, key), lifetime: Some(DEFAULT_LIFETIME) })
    }

    /// Loads what `save` wrote.
    pub fn load(dir: &Path) -> Result<Authority, PkiError> {
        let read = |name: &str| read_text(&dir.join(name));
        let (cert_pem, key) = (read(CERT)?, KeyPair::from_pem(&read(KEY)?)?);
        let root =
            root_of(&cert_pem, &key).ok_or_else(|| invalid(&dir.join(KEY), format!("it is not the key of {CERT}")))?;
        let issuer = Issuer::from_ca_cert_pem(&root, key)?;
        let cluster = read(CLUSTER)?.trim().parse();
        let cluster = cluster.map_err(|_| PkiError::NoCluster(dir.join(CLUSTER).display().to_string()))?;
        let lifetime = match read(LIFETIME) {
            Err(PkiError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Some(DEFAULT_LIFETIME),
            Err(error) => return Err(error),
            Ok(text) if text.trim() == "never" => None,
            Ok(text) => Some(parse_duration(&text).map_err(|cause| invalid(&dir.join(LIFETIME), cause))?),
        };
        Ok(Authority { cluster, cert_pem, issuer, lifetime })
    }

    /// Sets how long the certificates last that it signs from now on; `None` for no end.
    pub fn with_lifetime(self, lifetime: Option<Duration>) -> Authority {
        Authority { lifetime, ..self }
    }

    /// Writes `ca.pem`, `ca.key` (readable by the owner only), `cluster` and `lifetime` into an existing directory.
    pub fn save(&self, dir: &Path) -> Result<(), PkiError> {
        write_private(&dir.join(KEY), &self.issuer.key().serialize_pem())?;
        write_private(&dir.join(CERT), &self.cert_pem)?;
        let lifetime = match self.lifetime.map(|lifetime| lifetime.as_secs()) {
            Some(secs) if secs.is_multiple_of(86_400) => format!("{}d\n", secs / 86_400),
            Some(secs) => format!("{secs}s\n"),
            None => "never\n".to_owned(),
        };
        write_private(&dir.join(LIFETIME), &lifetime)?;
        write_private(&dir.join(CLUSTER), &format!("{}\n", self.cluster))
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The roots that holders trust: this authority, and during a rotation also the other one.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Generates a key, and a certificate that names its holder.
    pub fn issue(&self, role: Role, id: NodeId) -> Result<Issued, PkiError> {
        let key = generate_key()?;
        Ok(Issued {
            cert_pem: self.sign(role, id, &key, self.end(), node_keys::now_ms())?,
            key_pem: key.serialize_pem(),
        })
    }

    /// A new certificate for the holder and the key of an old one, which may have expired. `None` if no trusted root has
    /// signed the old one.
    pub fn renew(&self, cert_pem: &str) -> Result<Option<String>, PkiError> {
        self.sign_again(cert_pem, self.end())
    }

    fn sign_again(&self, cert_pem: &str, end: Option<Duration>) -> Result<Option<String>, PkiError> {
        let signed = || {
            let trusted = Roots::parse(self.cert_pem.as_bytes()).ok()?;
            let old =
                CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok().filter(|old| trusted.have_signed(old))?;
            let key = SubjectPublicKeyInfo::from_der(roots::parse(&old)?.public_key().raw).ok()?;
            Some((identity_of(&old)?, key))
        };
        let certified_ms = node_keys::certified_ms(cert_pem);
        signed().map(|(holder, key)| self.sign(holder.role, holder.id, &key, end, certified_ms)).transpose()
    }

    /// When a certificate that is signed now expires, as the time since 1970.
    fn end(&self) -> Option<Duration> {
        self.lifetime.map(|lifetime| since_1970() + lifetime.min(LIFETIME_MAX))
    }

    /// Validity begins in 1975, so a clock that is behind breaks no handshake.
    fn sign(
        &self,
        role: Role,
        id: NodeId,
        key: &impl PublicKeyData,
        end: Option<Duration>,
        certified_ms: u64,
    ) -> Result<String, PkiError> {
        let identity = PeerIdentity { cluster: self.cluster, role, id };
        let mut params = certificate_params(vec![identity.to_string()])?;
        params.distinguished_name.push(DnType::CommonName, format!("dfs {} {id}", role.as_str()));
        if node_keys::is_node(role) {
            params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{CERTIFIED}{certified_ms}"));
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        if let Some(end) = end {
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end.as_secs());
        }
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

impl Issued {
    /// Writes `NAME.pem` and `NAME.key`, both readable by the owner only.
    pub fn save(&self, dir: &Path, name: &str) -> Result<(), PkiError> {
        write_private(&dir.join(format!("{name}.key")), &self.key_pem)?;
        write_private(&dir.join(format!("{name}.pem")), &self.cert_pem)
    }
}

/// The parameters of a new certificate, with a random serial number. rcgen would derive the number from the key, so a
/// renewed certificate would repeat it, which RFC 5280 forbids in section 4.1.2.2.
fn certificate_params(names: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    Ok(params)
}

/// The certificate in `pem` that belongs to the key.
fn root_of(pem: &str, key: &KeyPair) -> Option<String> {
    let public_key = |block: &str| roots::public_key(&CertificateDer::from_pem_slice(block.as_bytes()).ok()?);
    let mut blocks = pem.split_inclusive("-----END CERTIFICATE-----").map(|block| format!("{}\n", block.trim()));
    blocks.find(|block| public_key(block).as_deref() == Some(key.public_key_raw()))
}

fn read_text(path: &Path) -> Result<String, PkiError> {
    text_file::read(path).map_err(|source| PkiError::Io { path: path.display().to_string(), source })
}

fn invalid(path: &Path, cause: String) -> PkiError {
    PkiError::Io { path: path.display().to_string(), source: io::Error::new(io::ErrorKind::InvalidData, cause) }
}

fn write_private(path: &Path, text: &str) -> Result<(), PkiError> {
    let write = || {
        let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|source| PkiError::Io { path: path.display().to_string(), source })
}

/// Joining machines and rotations verify signatures as P-256, which is not rcgen's default.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_certificate_has_a_new_serial_number() {
        let serial = |pem: &str| {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            roots::parse(&der).unwrap().raw_serial().to_vec()
        };
        let authority = Authority::create(ClusterId([1; 16])).unwrap();
        let old = authority.issue(Role::Namenode, NodeId(1)).unwrap().cert_pem;
        assert_ne!(serial(&authority.renew(&old).unwrap().unwrap()), serial(&old));
    }
}
