//! Certificates for private keys that the authority never sees. `deploy/dfs/JOIN.md` specifies the exchange.

use std::time::Duration;

use dfs_proto::{NodeId, Role};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{Authority, Described, PkiError, certificate_params, generate_key};
use crate::{node_keys, roots};

/// A new private key, as PEM text.
pub fn new_key() -> Result<String, PkiError> {
    Ok(generate_key()?.serialize_pem())
}

/// The public half of a private key, as a DER `SubjectPublicKeyInfo`.
pub fn public_key(key_pem: &str) -> Result<Vec<u8>, PkiError> {
    Ok(KeyPair::from_pem(key_pem)?.subject_public_key_info())
}

/// The public key in a certificate, in the form of [`public_key`].
pub fn certified_key(cert_pem: &str) -> Option<Vec<u8>> {
    let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok()?;
    Some(roots::parse(&cert)?.public_key().raw.to_vec())
}

impl Authority {
    /// The first certificate of a holder.
    pub fn certify(&self, role: Role, id: NodeId, key: &[u8]) -> Result<String, PkiError> {
        self.sign(role, id, &SubjectPublicKeyInfo::from_der(key)?, self.end(), node_keys::now_ms())
    }

    /// A certificate for a holder's new key. It lasts at least as long as the old one, because the cluster would otherwise
    /// keep offering the holder a renewal of the old key. Its time of certification is at least `cutoff_ms`.
    pub fn certify_again(&self, old: &Described, key: &[u8], cutoff_ms: u64) -> Result<String, PkiError> {
        let old_end = old.expires.map(|end| Duration::from_secs(end.secs.max(0) as u64));
        let end = self.end().map(|end| end.max(old_end.unwrap_or_default()));
        let certified_ms = node_keys::now_ms().max(cutoff_ms);
        self.sign(old.identity.role, old.identity.id, &SubjectPublicKeyInfo::from_der(key)?, end, certified_ms)
    }
}

/// A new key with a server's certificate for `name`. It has no dfs identity, so no node accepts it.
pub(crate) fn server_certificate(
    authority: &Authority,
    name: &str,
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), PkiError> {
    let (key, mut params) = (generate_key()?, certificate_params(vec![name.to_owned()])?);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let cert = params.signed_by(&key, &authority.issuer)?;
    Ok((cert.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
}
