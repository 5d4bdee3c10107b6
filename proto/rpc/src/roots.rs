//! A set of root certificates, and the rule by which one replaces another. `PROTOCOL.md`, section 1.2.

use std::path::Path;

use dfs_proto::msg::keys::CERTIFICATE_MAX;
use dfs_proto::msg::rotation::{FIRST_GENERATION, RootBundle};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;

/// Precedes the number in the common name of an authority.
pub(crate) const GENERATION: &str = " generation ";

/// Never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Roots {
    pub certs: Vec<CertificateDer<'static>>,
    /// The oldest and the newest generation.
    pub span: (u32, u32),
}

impl Roots {
    pub fn read(path: &Path) -> Result<Roots, String> {
        Roots::parse(&std::fs::read(path).map_err(|error| error.to_string())?)
    }

    pub fn parse(pem: &[u8]) -> Result<Roots, String> {
        let certs = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().map_err(|e| e.to_string())?;
        let generations = || certs.iter().map(issuer_of);
        let span = generations().min().zip(generations().max()).ok_or("it contains no certificate")?;
        Ok(Roots { certs, span })
    }

    /// The roots of a bundle, if they are these roots or may replace them.
    pub fn successor(&self, bundle: &RootBundle) -> Result<Roots, String> {
        if bundle.pem.len() > CERTIFICATE_MAX {
            return Err(format!("it exceeds {CERTIFICATE_MAX} bytes"));
        }
        let (next, newest) = (Roots::parse(bundle.pem.as_bytes())?, self.span.1);
        let (signer, generations) = (&next.certs[0], next.certs.iter().map(issuer_of).collect::<Vec<_>>());
        let follows = generations == [newest] || generations == [newest, newest.saturating_add(1)];
        if next != *self && !(follows && self.certs.contains(signer)) {
            return Err(format!("it does not continue from the trusted authority of generation {newest}"));
        }
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key(signer).unwrap_or_default());
        key.verify(&signed_bytes(&bundle.pem), &bundle.signature).map_err(|_| "its signature is wrong")?;
        Ok(next)
    }

    /// Whether the root that a certificate names has signed it. The certificate may have expired.
    pub fn have_signed(&self, cert: &CertificateDer<'_>) -> bool {
        let Some(cert) = parse(cert) else { return false };
        let mut roots = self.certs.iter().filter_map(|root| parse(root));
        roots.any(|root| root.subject() == cert.issuer() && cert.verify_signature(Some(root.public_key())).is_ok())
    }
}

pub(crate) fn signed_bytes(pem: &str) -> Vec<u8> {
    [b"dfs roots\0", pem.as_bytes()].concat()
}

/// The generation of the authority that a certificate names as its issuer. For a root that is its own.
pub(crate) fn issuer_of(cert: &CertificateDer<'_>) -> u32 {
    let named = |cert: X509Certificate<'_>| {
        cert.issuer().iter_common_name().next()?.as_str().ok()?.split_once(GENERATION)?.1.parse().ok()
    };
    parse(cert).and_then(named).unwrap_or(FIRST_GENERATION)
}

pub(crate) fn public_key(cert: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(parse(cert)?.public_key().subject_public_key.data.to_vec())
}

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, cert)| cert)
}
