//! The roots that this process trusts, which can be replaced while connections are being accepted and made.
//!
//! Only newer roots replace the current ones. This module also holds the cutoffs for node keys that a restore has
//! disabled.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dfs_proto::PeerIdentity;
use dfs_proto::msg::confirmation::NodeKeys;
use parking_lot::{Mutex, RwLock};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer as Der, ServerName, UnixTime};

use crate::roots::Roots;
use crate::tls::provider;

type Checked = Result<HandshakeSignatureValid, Error>;

#[derive(Debug)]
pub(crate) struct Trust {
    pub path: PathBuf,
    /// The generations in the file, which a restart finds.
    pub stored: Mutex<(u32, u32)>,
    verifiers: RwLock<Verifiers>,
    /// A copy of the oldest generation, which every request reads.
    oldest: AtomicU32,
    pub node_keys: RwLock<NodeKeys>,
}

#[derive(Debug)]
struct Verifiers {
    roots: Roots,
    of_servers: Arc<WebPkiServerVerifier>,
    of_clients: Arc<dyn ClientCertVerifier>,
}

impl Trust {
    pub fn load(path: &Path) -> Result<Trust, String> {
        let roots = Roots::read(path)?;
        let (stored, oldest) = (Mutex::new(roots.span), AtomicU32::new(roots.span.0));
        let verifiers = RwLock::new(Verifiers::new(roots)?);
        Ok(Trust { path: path.to_owned(), stored, verifiers, oldest, node_keys: RwLock::default() })
    }

    pub fn roots(&self) -> Roots {
        self.verifiers.read().roots.clone()
    }

    pub fn has_retired(&self, generation: u32) -> bool {
        generation < self.oldest.load(Ordering::Relaxed)
    }

    pub fn has_disabled(&self, holder: PeerIdentity, certified_ms: u64) -> bool {
        crate::node_keys::is_node(holder.role) && !self.node_keys.read().admits(holder.id, certified_ms)
    }

    /// Uses these roots for new connections if they are newer, and returns whether they were.
    pub fn adopt(&self, roots: Roots) -> Result<bool, String> {
        let mut current = self.verifiers.write();
        let is_newer = roots.span > current.roots.span;
        if is_newer {
            *current = Verifiers::new(roots)?;
            self.oldest.store(current.roots.span.0, Ordering::Relaxed);
        }
        Ok(is_newer)
    }
}

impl Verifiers {
    fn new(roots: Roots) -> Result<Verifiers, String> {
        let mut store = RootCertStore::empty();
        roots.certs.iter().try_for_each(|cert| store.add(cert.clone())).map_err(|e| e.to_string())?;
        let store = Arc::new(store);
        let of_servers = WebPkiServerVerifier::builder_with_provider(store.clone(), provider()).build();
        let of_clients = WebPkiClientVerifier::builder_with_provider(store, provider()).build();
        Ok(Verifiers {
            roots,
            of_servers: of_servers.map_err(|e| e.to_string())?,
            of_clients: of_clients.map_err(|e| e.to_string())?,
        })
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        cert: &Der<'_>,
        chain: &[Der<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verifiers.read().of_servers.verify_server_cert(cert, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(&self, message: &[u8], cert: &Der<'_>, signed: &DigitallySignedStruct) -> Checked {
        self.verifiers.read().of_servers.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], cert: &Der<'_>, signed: &DigitallySignedStruct) -> Checked {
        self.verifiers.read().of_servers.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifiers.read().of_servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Trust {
    /// A client has one certificate, and needs no hint.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        cert: &Der<'_>,
        chain: &[Der<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifiers.read().of_clients.verify_client_cert(cert, chain, now)
    }

    fn verify_tls12_signature(&self, message: &[u8], cert: &Der<'_>, signed: &DigitallySignedStruct) -> Checked {
        self.verifiers.read().of_clients.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], cert: &Der<'_>, signed: &DigitallySignedStruct) -> Checked {
        self.verifiers.read().of_clients.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifiers.read().of_clients.supported_verify_schemes()
    }
}
