//! The TLS configuration of a node's HTTPS port, for a certificate and a key in PEM files.
//!
//! Unlike the connections between peers, this port asks for no client certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::RpcError;

/// Serves the certificate chain and key in these PEM files, and asks for no client certificate.
pub fn https_config(cert: &Path, key: &Path) -> Result<Arc<ServerConfig>, RpcError> {
    let unreadable = |path: &Path, error: pem::Error| RpcError::Tls(format!("{}: {error}", path.display()));
    let chain = CertificateDer::pem_file_iter(cert)
        .and_then(|certs| certs.collect::<Result<Vec<_>, _>>())
        .map_err(|error| unreadable(cert, error))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, error))?;
    let config = ServerConfig::builder_with_provider(crate::tls::provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|error| RpcError::Tls(format!("{} with {}: {error}", cert.display(), key.display())))?;
    Ok(Arc::new(config))
}
