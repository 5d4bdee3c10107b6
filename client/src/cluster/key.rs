//! This client's key: its restrictions, and requests about keys.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use dfs_proto::msg::calls;
use dfs_proto::msg::keys::{KeyReply, KeyRequest, Scope, Users, is_restricted, map_caller};
use dfs_proto::{Caller, NodeId};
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
    /// Those of a key for one user. They are set before the scope.
    supplementary_groups: OnceLock<Vec<u32>>,
}

impl Key {
    pub fn new(tls: Tls, group: Arc<Group>) -> Key {
        let scope = RwLock::new((!is_restricted(tls.identity().id)).then(Scope::default));
        Key { tls, group, scope, supplementary_groups: OnceLock::new() }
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

    fn known_groups(&self) -> &[u32] {
        self.supplementary_groups.get().map(Vec::as_slice).unwrap_or_default()
    }

    /// Follows a move of the key to another subtree. `source` is the same key, and has fetched the new scope.
    pub fn copy_scope(&self, source: &Key) {
        let (scope, groups) = (source.known_scope(), source.known_groups().to_vec());
        self.supplementary_groups.get_or_init(|| groups);
        *self.scope.write() = Some(scope);
    }

    pub async fn fetch_scope(&self, deadline: Deadline) -> Result<Scope> {
        let KeyReply::Scope(scope) = Box::pin(self.group.call(&KeyRequest::Scope, ATTEMPT, deadline)).await? else {
            return Err(unexpected_answer("Scope"));
        };
        if matches!(scope.users, Users::Only { .. }) && self.supplementary_groups.get().is_none() {
            let groups = Box::pin(self.fetch_groups(self.tls.identity().id, deadline)).await?;
            self.supplementary_groups.get_or_init(|| groups.unwrap_or_default());
        }
        *self.scope.write() = Some(scope);
        Ok(scope)
    }

    /// The supplementary groups that the cluster has recorded with a key.
    pub async fn fetch_groups(&self, key: NodeId, deadline: Deadline) -> Result<Option<Vec<u32>>> {
        let request = calls::KeyGroups { key };
        Ok(self.group.call(&request, ATTEMPT, deadline).await?)
    }

    /// The caller as the namenode sees it. Local decisions must use it, or the namenode would refuse their results.
    pub fn caller<'a>(&self, caller: &'a Caller) -> Cow<'a, Caller> {
        map_caller(self.known_scope().users, self.known_groups(), caller)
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
}
