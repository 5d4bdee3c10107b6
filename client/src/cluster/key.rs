//! This client's key: its restrictions, and requests about keys.

use std::borrow::Cow;
use std::sync::Arc;

use dfs_proto::Caller;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::keys::{KeyReply, KeyRequest, Scope, Users, is_restricted};
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_rpc::Tls;
use parking_lot::RwLock;

use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::Deadline;
use crate::error::{Result, unexpected_answer};

pub(crate) struct Key {
    pub tls: Tls,
    group: Arc<Group>,
    /// Fetched before the first session of a restricted key. Only its subtree can change.
    scope: RwLock<Option<Scope>>,
}

impl Key {
    pub fn new(tls: Tls, group: Arc<Group>) -> Key {
        let scope = RwLock::new((!is_restricted(tls.identity().id)).then(Scope::default));
        Key { tls, group, scope }
    }

    pub fn is_restricted(&self) -> bool {
        is_restricted(self.tls.identity().id)
    }

    /// The scope. It is known whenever the client has had a session, and so for every decision that it makes locally.
    pub fn known_scope(&self) -> Scope {
        self.scope.read().unwrap_or_default()
    }

    pub async fn scope(&self, deadline: Deadline) -> Result<Scope> {
        let known = *self.scope.read();
        if let Some(scope) = known { Ok(scope) } else { self.fetch_scope(deadline).await }
    }

    /// Follows a move of the key to another subtree.
    pub fn set_scope(&self, scope: Scope) {
        *self.scope.write() = Some(scope);
    }

    pub async fn fetch_scope(&self, deadline: Deadline) -> Result<Scope> {
        match Box::pin(self.ask(KeyRequest::Scope, deadline)).await? {
            KeyReply::Scope(scope) => Ok(*self.scope.write().insert(scope)),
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

    /// Fetches the renewed certificate, if the client's own expires soon.
    pub async fn refresh_if_due(&self) {
        if self.group.certificate_is_due() {
            self.group.refresh_certificate(self.group.leader()).await;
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
