//! Refuses the keys of nodes that a restore has disabled. `PROTOCOL.md`, section 1.3.

use dfs_proto::msg::confirmation::NodeKeys;
use dfs_proto::{NodeId, Role};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::error::RpcError;
use crate::roots;
use crate::tls::Tls;

/// Precedes the time of certification in the organizational unit of a node's certificate.
pub(crate) const CERTIFIED: &str = "certified ";

const DISABLED: &str = "a restore has disabled this key of node";

pub(crate) fn is_node(role: Role) -> bool {
    matches!(role, Role::Namenode | Role::Datanode)
}

pub(crate) fn now_ms() -> u64 {
    crate::moment::since_1970().as_millis() as u64
}

pub(crate) fn time_in(cert: &CertificateDer<'_>) -> u64 {
    let Some(cert) = roots::parse(cert) else { return 0 };
    let unit = cert.subject().iter_organizational_unit().next();
    unit.and_then(|unit| unit.as_str().ok()?.strip_prefix(CERTIFIED)?.parse::<u64>().ok()).unwrap_or(0)
}

/// When the authority certified a node's key, or 0 if the certificate does not say. Renewals keep this time.
pub fn certified_ms(cert_pem: &str) -> u64 {
    CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_or(0, |cert| time_in(&cert))
}

impl Tls {
    /// Makes this process refuse other keys of nodes, also on connections that are already open.
    pub fn admit_only(&self, keys: NodeKeys) {
        *self.trust.node_keys.write() = keys;
    }
}

pub(crate) fn refusal(node: NodeId) -> String {
    format!("{DISABLED} {node}; see `dfs cluster confirm --help`")
}

/// Whether a connection ended because one side's key is disabled.
pub fn is_refusal(error: &RpcError) -> bool {
    error.to_string().contains(DISABLED)
}
