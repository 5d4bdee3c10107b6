//! This client's key: its restrictions and the renewal of its certificate.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::Caller;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::keys::{EXPIRY_WARNING_S, KeyReply, KeyRequest, Scope, Users, is_restricted};
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_rpc::Tls;
use tracing::debug;

use crate::clock::now;
use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::Deadline;
use crate::error::{Result, unexpected_answer};

/// Within this time of its certificate's end, even a short command spends a request on asking for a new one.
const EAGER_S: i64 = 3 * EXPIRY_WARNING_S;

/// A refresh that fails is repeated later, so it must not hold up the session's lease.
const REFRESH: Duration = Duration::from_secs(1);

pub(crate) struct Key {
    pub tls: Tls,
    group: Arc<Group>,
    /// Fetched before the first session of a restricted key. It never changes.
    scope: OnceLock<Scope>,
    is_prepared: AtomicBool,
}

impl Key {
    pub fn new(tls: Tls, group: Arc<Group>) -> Key {
        let scope = if is_restricted(tls.identity().id) { OnceLock::new() } else { OnceLock::from(Scope::default()) };
        Key { tls, group, scope, is_prepared: AtomicBool::new(false) }
    }

    pub fn is_restricted(&self) -> bool {
        is_restricted(self.tls.identity().id)
    }

    /// The scope. It is known whenever the client has had a session, and so for every decision that it makes locally.
    pub fn known_scope(&self) -> Scope {
        self.scope.get().copied().unwrap_or_default()
    }

    pub async fn scope(&self, deadline: Deadline) -> Result<Scope> {
        if let Some(scope) = self.scope.get() {
            return Ok(*scope);
        }
        match Box::pin(self.ask(KeyRequest::Scope, deadline)).await? {
            KeyReply::Scope(scope) => Ok(*self.scope.get_or_init(|| scope)),
            _ => Err(unexpected_answer("Scope")),
        }
    }

    /// The caller as the namenode sees it. Local decisions must use it, or the namenode would refuse their results.
    pub fn caller<'a>(&self, caller: &'a Caller) -> Cow<'a, Caller> {
        self.known_scope().users.map(caller)
    }

    /// Whether the client cannot act as root, as it otherwise does on behalf of an open file.
    pub fn lacks_root(&self) -> bool {
        self.known_scope().users != Users::Any
    }

    /// Does what must come before the first session.
    pub async fn prepare(&self, deadline: Deadline) -> Result<()> {
        if !self.is_prepared.load(Ordering::Acquire) {
            self.scope(deadline).await?;
            if self.is_due() {
                Box::pin(self.refresh()).await;
            }
            self.is_prepared.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Whether the certificate expires so soon that the client asks for a new one at every opportunity.
    pub fn is_due(&self) -> bool {
        self.tls.stored_expiry().is_some_and(|expires| expires.secs - now().secs < EAGER_S)
    }

    /// Reports the end of the certificate to the leader, and installs a renewed one if there is any.
    pub async fn refresh(&self) {
        // The second report ends the leader's warning about the certificate that the first one replaced.
        for _ in 0..2 {
            let Some(expires) = self.tls.stored_expiry() else { return };
            let request = KeyRequest::Refresh { expires: Some(expires), revoked_digest: 0 };
            match self.ask(request, Deadline::after(REFRESH)).await {
                Ok(KeyReply::Refreshed { certificate: Some(pem), .. }) => self.tls.install(pem).await,
                Ok(_) => return,
                Err(error) => return debug!(%error, "cannot ask for a renewed certificate"),
            }
        }
    }

    pub async fn ask(&self, request: KeyRequest, deadline: Deadline) -> Result<KeyReply> {
        let reply = self.group.call(&MetaRequest::Admin(AdminRequest::Keys(request)), ATTEMPT, deadline).await?;
        key_reply(reply).ok_or_else(|| unexpected_answer("a request about keys"))
    }
}

pub(crate) fn key_reply(reply: MetaReply) -> Option<KeyReply> {
    let MetaReply::Admin(reply) = reply else { return None };
    match *reply {
        AdminReply::Keys(reply) => Some(reply),
        _ => None,
    }
}
