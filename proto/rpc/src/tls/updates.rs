//! Fetches, verifies and saves this process's new roots and certificates.

use std::path::Path;

use dfs_proto::NodeId;
use dfs_proto::msg::keys::{KeyReply, KeyRequest};
use dfs_proto::msg::rotation::{Generations, RootBundle, Updates};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tracing::{debug, info, warn};

use super::{Tls, identity_of};
use crate::certificate::{date, replace_file};
use crate::error::RpcError;
use crate::roots::Roots;

impl Tls {
    /// The authorities in this process's files.
    pub fn generations(&self) -> Generations {
        Generations { roots: *self.trust.stored.lock(), issuer: self.own.current().stored.issuer }
    }

    /// The generations in a bundle, if this process would accept it.
    pub fn check_bundle(&self, bundle: &RootBundle) -> Result<(u32, u32), String> {
        self.trust.roots().successor(bundle).map(|roots| roots.span)
    }

    /// Whether a trusted authority has issued this certificate to the holder. It may have expired.
    pub fn was_issued(&self, pem: &str, holder: NodeId) -> bool {
        CertificateDer::from_pem_slice(pem.as_bytes()).is_ok_and(|cert| {
            identity_of(&cert).is_some_and(|identity| identity.id == holder) && self.trust.roots().have_signed(&cert)
        })
    }

    /// Tells the leader, through `ask`, what this process's files hold, and returns what the leader has for it.
    pub async fn check_in<F>(&self, revoked_digest: u64, ask: impl Fn(KeyRequest) -> F) -> Result<Updates, RpcError>
    where
        F: Future<Output = Result<KeyReply, RpcError>>,
    {
        let expires = self.stored_expiry();
        match ask(KeyRequest::CheckIn { expires, revoked_digest, generations: self.generations() }).await? {
            KeyReply::Updates(updates) => Ok(updates),
            _ => Err(RpcError::Malformed("the reply is not about certificates".into())),
        }
    }

    /// Uses newer roots and a newer certificate that an administrator has copied into the files.
    pub async fn reload(&self) {
        update(self.clone(), None, None).await;
    }

    /// Uses new roots and a new certificate, and saves them. Failures are logged. Returns whether there was either.
    pub async fn apply_updates(&self, roots: Option<RootBundle>, certificate: Option<String>) -> bool {
        let has_any = roots.is_some() || certificate.is_some();
        if has_any {
            update(self.clone(), roots, certificate).await;
        }
        has_any
    }
}

async fn update(tls: Tls, roots: Option<RootBundle>, certificate: Option<String>) {
    let work = move || {
        let _updating = tls.updating.lock();
        // Another process may share the files, and what it has saved must not be replaced by something older.
        read_files(&tls);
        if let Some(Err(error)) = roots.map(|bundle| install_roots(&tls, &bundle)) {
            info!(error, "cannot use the new root certificates");
        }
        if let Some(Err(error)) = certificate.map(|pem| install_certificate(&tls, &pem)) {
            info!(error, "cannot use the renewed certificate");
        }
    };
    // It fails only when the runtime shuts down.
    let _ = tokio::task::spawn_blocking(work).await;
}

/// Ignores files that are unreadable or belong to another key.
fn read_files(tls: &Tls) {
    let Some(own) = std::fs::read(&tls.own.path).ok().and_then(|pem| tls.own.successor(&pem).ok()) else { return };
    if let Ok(roots) = Roots::read(&tls.trust.path)
        && roots.have_signed(&own.cert[0])
        && tls.trust.adopt(roots.clone()).is_ok()
    {
        *tls.trust.stored.lock() = roots.span;
    }
    if tls.verify_chain(&own.cert).is_ok() && tls.own.adopt(own) {
        tls.own.stored();
    }
}

fn install_roots(tls: &Tls, bundle: &RootBundle) -> Result<(), String> {
    let roots = tls.trust.roots().successor(bundle)?;
    let (span, path) = (roots.span, &tls.trust.path);
    let is_new = tls.trust.adopt(roots)?;
    let consequence = "the old ones stop working during the rotation";
    if tls.generations().roots == span || save(path, &bundle.pem, is_new, "the new root certificates", consequence) {
        *tls.trust.stored.lock() = span;
        info!(path = %path.display(), oldest = span.0, newest = span.1, "installed new root certificates");
    }
    Ok(())
}

fn install_certificate(tls: &Tls, pem: &str) -> Result<(), String> {
    let (before, new) = (tls.own.current(), tls.own.successor(pem.as_bytes())?);
    let holder = tls.verify_chain(&new.cert)?;
    if tls.trust.has_disabled(holder, crate::node_keys::certified_ms(pem)) {
        return Err("it renews a certificate that a restore has disabled".to_owned());
    }
    if !tls.own.adopt(new) {
        return Ok(());
    }
    let (validity, path) = (tls.own.validity(), &tls.own.path);
    let consequence = match before.stored.expires.filter(|_| before.stored.issuer == validity.issuer) {
        Some(end) => format!("the old one expires at {}", date(end)),
        None => "the old one stops working after the rotation".to_owned(),
    };
    if before.stored == validity
        || save(path, pem, validity != before.validity, "the renewed certificate", &consequence)
    {
        tls.own.stored();
        info!(path = %path.display(), expires = validity.expires.map(date), "installed a renewed certificate");
    }
    Ok(())
}

/// Returns whether the file was replaced. Only the first attempt warns.
fn save(path: &Path, pem: &str, is_first: bool, what: &str, consequence: &str) -> bool {
    let (Err(error), path) = (replace_file(path, pem), path.display()) else { return true };
    if is_first {
        warn!(%path, %error, "cannot save {what}; a restart would use the old file");
        crate::unsaved::record_unsaved(format!(
            "cannot save {what} in {path} ({error}); {consequence}, so make its directory writable or copy the new \
             file there"
        ));
    } else {
        debug!(%path, %error, "still cannot save {what}");
    }
    false
}
