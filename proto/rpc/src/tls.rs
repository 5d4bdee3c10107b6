//! Mutual TLS 1.3 under the cluster's own authority.
//!
//! Every connection between peers uses it, and there is no mode without it. Session resumption and 0-RTT are off.

mod updates;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_proto::release::Release;
use dfs_proto::{PeerIdentity, Plane, Timestamp, refusals};
use rustls::CipherSuite;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use serde::{Deserialize, Serialize};

use crate::certificate::{self, Own};
use crate::error::RpcError;
use crate::trust::Trust;

/// The PEM files with a process's own certificate and key, and the authority that it trusts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// A loaded identity: the certificate that this process presents, and the roots that it trusts.
#[derive(Clone)]
pub struct Tls {
    identity: PeerIdentity,
    pub(crate) trust: Arc<Trust>,
    pub(crate) own: Arc<Own>,
    /// Held while the files are read or replaced.
    updating: Arc<parking_lot::Mutex<()>>,
    key: Arc<PrivateKeyDer<'static>>,
    /// The protocol versions that are offered and accepted, best first.
    releases: &'static [Release],
}

fn expiry_message(own: &Own) -> Option<String> {
    let expired = own.validity().expires.filter(|expires| certificate::has_passed(Some(*expires)))?;
    Some(refusals::expired_key(own.path.display(), &certificate::date(expired)).message)
}

impl Tls {
    pub fn load(files: &TlsFiles) -> Result<Tls, RpcError> {
        let trust = Trust::load(&files.ca).map_err(|e| RpcError::Tls(format!("{}: {e}", files.ca.display())))?;
        let (chain, key) = read_pem_files(&files.cert, &files.key)?;
        let identity = chain
            .first()
            .and_then(identity_of)
            .ok_or_else(|| RpcError::Tls(format!("{}: the certificate has no dfs identity", files.cert.display())))?;
        let certified = CertifiedKey::from_der(chain, key.clone_key(), &provider()).map_err(unusable)?;
        let own = Arc::new(Own::new(files.cert.clone(), identity, certified));
        if let Some(message) = expiry_message(&own) {
            return Err(RpcError::Tls(message));
        }
        if trust.has_retired(own.validity().issuer) {
            return Err(RpcError::Tls(format!(
                "the certificate {} was signed by a retired authority; copy its successor from the cluster's directory, \
                 or create a new key",
                files.cert.display()
            )));
        }
        Ok(Tls {
            identity,
            trust: Arc::new(trust),
            own,
            updating: Arc::default(),
            key: Arc::new(key),
            releases: &Release::ALL,
        })
    }

    /// Offers and accepts only the protocol versions of the previous release, for tests.
    pub fn posing_as_previous_release(self) -> Tls {
        Tls { releases: &[Release::Previous], ..self }
    }

    fn protocols(&self, planes: &[Plane]) -> Vec<Vec<u8>> {
        let names = |release: Release| planes.iter().map(move |plane| plane.alpn_of(release).to_vec());
        self.releases.iter().copied().flat_map(names).collect()
    }

    /// When the certificate in this process's file expires; `None` if it never does.
    pub fn stored_expiry(&self) -> Option<Timestamp> {
        self.own.current().stored.expires
    }

    pub fn identity(&self) -> PeerIdentity {
        self.identity
    }

    pub(crate) fn client_config(&self, plane: Plane) -> Result<rustls::ClientConfig, RpcError> {
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(self.trust.clone())
            .with_client_cert_resolver(self.own.clone());
        config.resumption = Resumption::disabled();
        config.alpn_protocols = self.protocols(&[plane]);
        Ok(config)
    }

    pub(crate) fn server_config(&self, planes: &[Plane]) -> Result<rustls::ServerConfig, RpcError> {
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(self.trust.clone())
            .with_cert_resolver(self.own.clone());
        // A resumed session would keep the peer's certificate from before its renewal or expiry.
        config.send_tls13_tickets = 0;
        config.alpn_protocols = self.protocols(planes);
        // 0-RTT is off, because an eavesdropper could replay it.
        config.max_early_data_size = 0;
        Ok(config)
    }

    /// For an HTTPS port that shows this process's current certificate, and asks for no client certificate.
    pub fn https_config(&self) -> Result<Arc<rustls::ServerConfig>, RpcError> {
        let builder = rustls::ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(unusable)?;
        Ok(Arc::new(builder.with_no_client_auth().with_cert_resolver(self.own.clone())))
    }

    /// The connecting side's check in a handshake: the peer's certificate must be from this cluster's authority, and
    /// name exactly `expected`.
    pub(crate) fn verify_server(&self, peer: &Tls, expected: PeerIdentity) -> Result<(), String> {
        let certified = peer.own.current().certified;
        let (own, others) = certified.cert.split_first().ok_or("no certificate")?;
        let name = ServerName::try_from(expected.to_string()).map_err(|e| e.to_string())?;
        self.trust.verify_server_cert(own, others, &name, &[], UnixTime::now()).map(drop).map_err(|e| e.to_string())
    }

    /// The accepting side's check in a handshake. Returns the peer's identity if its certificate is from this cluster's
    /// authority.
    pub(crate) fn verify_client(&self, peer: &Tls) -> Result<PeerIdentity, String> {
        self.verify_chain(&peer.own.current().certified.cert)
    }

    fn verify_chain(&self, chain: &[CertificateDer<'static>]) -> Result<PeerIdentity, String> {
        let (own, others) = chain.split_first().ok_or("no certificate")?;
        self.trust.verify_client_cert(own, others, UnixTime::now()).map_err(|e| e.to_string())?;
        identity_of(own).ok_or_else(|| "the certificate has no dfs identity".into())
    }

    /// A secret of this certificate's holder that survives a restart, for one named purpose.
    pub(crate) fn derive_secret(&self, purpose: &str) -> [u8; 32] {
        blake3::derive_key(purpose, self.key.secret_der())
    }

    /// The reason to give if the certificate has expired, and its file has no successor.
    pub fn expired(&self) -> Option<String> {
        expiry_message(&self.own)?;
        self.own.for_handshake();
        expiry_message(&self.own)
    }
}

/// Serves the certificate chain and key in these PEM files. Unlike a connection between peers, an HTTPS port asks for no
/// client certificate.
pub fn https_config(cert: &Path, key: &Path) -> Result<Arc<rustls::ServerConfig>, RpcError> {
    let (chain, secret) = read_pem_files(cert, key)?;
    let config = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|error| RpcError::Tls(format!("{} with {}: {error}", cert.display(), key.display())))?;
    Ok(Arc::new(config))
}

fn read_pem_files(cert: &Path, key: &Path) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), RpcError> {
    let unreadable = |path: &Path, error: pem::Error| RpcError::Tls(format!("{}: {error}", path.display()));
    let chain = CertificateDer::pem_file_iter(cert)
        .and_then(|certs| certs.collect::<Result<Vec<_>, _>>())
        .map_err(|error| unreadable(cert, error))?;
    Ok((chain, PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, error))?))
}

/// Reads the holder's identity from a certificate. rustls has already verified the chain.
pub(crate) fn identity_of(cert: &CertificateDer<'static>) -> Option<PeerIdentity> {
    let cert = webpki::EndEntityCert::try_from(cert).ok()?;
    cert.valid_dns_names().find_map(PeerIdentity::parse)
}

/// The crypto provider for both sides, regardless of any that the process has installed. It prefers the algorithms that
/// cost the least processor time.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but dfs has only this TLS stack: see .deny.toml")]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

pub(crate) fn unusable(error: impl std::fmt::Display) -> RpcError {
    RpcError::Tls(error.to_string())
}
