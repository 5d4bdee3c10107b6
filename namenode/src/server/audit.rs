//! Turns requests and their replies into records of [`crate::audit`].

use std::sync::Arc;

use dfs_meta::inspect::audit::{self, Act, Action};
use dfs_meta::machine::scope;
use dfs_proto::msg::admin::AdminRequest;
use dfs_proto::msg::history::{HistoryRequest, SnapshotChange};
use dfs_proto::msg::keys::{KeyRequest, Users, is_restricted};
use dfs_proto::msg::meta::{Answer, OpReply, Query};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, SessionId, WireError};
use dfs_rpc::Connection;

use super::describe::Description;
use crate::audit::{Outcome, Record};
use crate::namenode::Namenode;

/// The most characters of a request's text that are logged.
const DETAIL_MAX: usize = 512;

/// What the log needs of a request once it is answered.
#[derive(Default)]
pub struct Pending {
    kind: &'static str,
    session: Option<SessionId>,
    inode: Option<InodeId>,
    uid: Option<u32>,
    acts: Vec<Act>,
    /// The name that a look-up asks for.
    name: Option<Name>,
    /// The names that a path resolution asks for.
    names: Vec<Name>,
    /// Set for a request that is logged although it changes no file.
    detail: Option<String>,
}

/// Call it before the change, while a removed snapshot still has its name.
fn describe_change(namenode: &Namenode, change: &SnapshotChange) -> String {
    let name_of = |id| match namenode.read(|view| dfs_meta::state::rows::snapshot(view, id)) {
        Ok(Some(row)) => row.name.to_string(),
        _ => format!("<number {}>", id.0),
    };
    match change {
        SnapshotChange::Take { name, .. } => format!("create snapshot {name}"),
        SnapshotChange::Remove { snapshot } => format!("remove snapshot {}", name_of(*snapshot)),
        SnapshotChange::Rename { snapshot, name } => format!("rename snapshot {} to {name}", name_of(*snapshot)),
        SnapshotChange::Schedule(kept) => {
            format!("schedule {} hourly, {} daily and {} weekly snapshots", kept.hourly, kept.daily, kept.weekly)
        }
    }
}

impl Pending {
    pub fn of(namenode: &Namenode, request: &MetaRequest, about: &Description) -> Pending {
        let Description { name: kind, session, inode, .. } = *about;
        let mut pending = Pending { kind, session, inode, ..Pending::default() };
        match request {
            MetaRequest::Mutate { caller, op, .. } => {
                (pending.uid, pending.acts) = (Some(caller.uid), audit::acts(op, caller.uid));
            }
            MetaRequest::Query { caller, query, .. } => {
                pending.uid = Some(caller.uid);
                match query {
                    Query::Lookup { name, .. } => pending.name = Some(name.clone()),
                    Query::Resolve { names, .. } => pending.names.clone_from(names),
                    Query::Open { inode, write: true, .. } => {
                        pending.acts.push(Act::on_inode(Action::OpenForWriting, pending.uid, *inode));
                    }
                    _ => {}
                }
            }
            MetaRequest::History { caller, request, .. } => {
                pending.uid = Some(caller.uid);
                if let HistoryRequest::Change { change, .. } | HistoryRequest::HadoopChange { change, .. } = &**request
                {
                    pending.detail = Some(shortened(&describe_change(namenode, change)));
                }
            }
            MetaRequest::OpenSession { description } => pending.detail = Some(shortened(description)),
            MetaRequest::Admin(admin) if about.is_audited => pending.detail = Some(describe(admin)),
            _ if about.is_audited => pending.detail = Some(shortened(&format!("{request:?}"))),
            _ => {}
        }
        pending
    }

    /// Finds the paths before the request changes them. The leader's cache usually has them.
    pub async fn prepare(&mut self, namenode: &Arc<Namenode>) -> Result<(), WireError> {
        let Some(term) = namenode.leader_term.term().filter(|_| !self.acts.is_empty()) else { return Ok(()) };
        if self.acts.iter().any(|act| act.to.is_some()) {
            namenode.read(|view| audit::find_moved(view, &mut self.acts))?;
        }
        let missing = namenode.process.audit.paths(term).missing(&self.acts);
        if !missing.is_empty() {
            let links = Box::pin(namenode.read_long(move |view| audit::links_above(view, missing))).await?;
            namenode.process.audit.paths(term).complete(links);
        }
        Ok(())
    }

    pub fn record(mut self, namenode: &Namenode, connection: &Connection, reply: Result<&MetaReply, &WireError>) {
        let term = namenode.leader_term.term().unwrap_or(0);
        let denied;
        let error = match reply {
            Err(error) | Ok(MetaReply::CacheableAnswer { answer: Err(error), .. }) => Some(error),
            Ok(MetaReply::Answer(answer) | MetaReply::CacheableAnswer { answer: Ok(answer), .. }) => {
                self.learn(namenode, term, answer);
                match answer {
                    Answer::Resolved { resolved, denied: true } => {
                        (self.inode, self.name) =
                            (Some(resolved.last().inode), self.names.get(resolved.found()).cloned());
                        denied = WireError::new(ErrorKind::AccessDenied, "permission denied");
                        Some(&denied)
                    }
                    _ => None,
                }
            }
            Ok(MetaReply::Mutated { reply, .. } | MetaReply::MutatedWithEntries { reply, .. }) => {
                self.complete(reply);
                None
            }
            Ok(MetaReply::Session(grant) | MetaReply::SessionWithDomains(grant)) => {
                self.session = Some(grant.session);
                None
            }
            Ok(_) => None,
        };
        self.record_outcome(namenode, connection, error);
    }

    fn record_outcome(self, namenode: &Namenode, connection: &Connection, error: Option<&WireError>) {
        let (key, changes) = (connection.peer().id, !self.acts.is_empty() || self.detail.is_some());
        let outcome = match error.map(|error| error.kind) {
            None if changes => Outcome::Done,
            Some(ErrorKind::AccessDenied | ErrorKind::NotPermitted | ErrorKind::Forbidden | ErrorKind::ReadOnly) => {
                Outcome::Refused
            }
            Some(ErrorKind::Timeout) if changes => Outcome::Unknown,
            _ => return,
        };
        let scope = is_restricted(key).then(|| namenode.read(|view| scope::of_key(view, key)).ok()?.ok()).flatten();
        let base = Record {
            session: self.session,
            outcome,
            error: error.map(|error| shortened(&error.message)),
            ..Record::new(connection, self.kind)
        };
        let term = namenode.leader_term.term().unwrap_or(0);
        self.push(namenode, term, base, scope.map_or(Users::Any, |scope| scope.users));
    }

    fn push(self, namenode: &Namenode, term: u64, base: Record, users: Users) {
        let mut paths = namenode.process.audit.paths(term);
        let Some(session) = self.session.filter(|_| !self.acts.is_empty()) else {
            let path = self.inode.map(|inode| match self.name {
                Some(name) => paths.of_name(&(inode, name)),
                None => paths.of_inode(inode),
            });
            let uid = self.uid.map(|uid| users.map_uid(uid));
            return namenode.process.audit.push([Record { path, uid, detail: self.detail, ..base }]);
        };
        let mut records = Vec::with_capacity(self.acts.len());
        for act in &self.acts {
            if base.outcome == Outcome::Done && !paths.follow(act, session, base.time.secs) {
                continue;
            }
            records.push(Record {
                action: act.action.name(),
                uid: paths.user(act, session).map(|uid| users.map_uid(uid)),
                path: paths.of_act(act),
                to: act.to.as_ref().map(|to| paths.of_name(to)),
                inode: act.inode,
                ..base.clone()
            });
        }
        namenode.process.audit.push(records);
    }

    /// Remembers the names that an answer reveals: the client may change those inodes next.
    fn learn(&self, namenode: &Namenode, term: u64, answer: &Answer) {
        match (answer, self.inode, &self.name) {
            (Answer::Attr(attr), Some(parent), Some(name)) => {
                namenode.process.audit.paths(term).learn(attr.inode, parent, name)
            }
            (Answer::Resolved { resolved, .. }, ..) => {
                let mut paths = namenode.process.audit.paths(term);
                for (pair, name) in resolved.attrs.windows(2).zip(&self.names) {
                    paths.learn(pair[1].inode, pair[0].inode, name);
                }
            }
            (Answer::Page(page), Some(parent), _) => {
                let mut paths = namenode.process.audit.paths(term);
                for entry in
                    page.entries.iter().filter(|entry| entry.attr.is_some() || entry.kind == FileKind::Directory)
                {
                    paths.learn(entry.inode, parent, &entry.name);
                }
            }
            _ => {}
        }
    }

    /// Adds what only the reply tells about a single operation.
    fn complete(&mut self, reply: &OpReply) {
        match (&mut self.acts[..], reply) {
            ([act], OpReply::Made { attr, created: true, .. } | OpReply::Leased { attr, .. }) => {
                act.inode = Some(attr.inode)
            }
            ([.., act], OpReply::MadeDelegated { attr, .. }) => act.inode = Some(attr.inode),
            ([act], OpReply::Made { attr, .. }) => (act.action, act.inode) = (Action::OpenForWriting, Some(attr.inode)),
            _ => {}
        }
    }
}

fn describe(request: &AdminRequest) -> String {
    match request {
        AdminRequest::Keys(KeyRequest::Publish(renewal)) => format!("Renew {{ id: {} }}", renewal.id),
        AdminRequest::Keys(KeyRequest::PublishRoots(_)) => "PublishRoots".to_owned(),
        // Readers of the audit log know this request by its former name.
        AdminRequest::ChangeAdminState { node, change, dry_run } => {
            format!("ChangeDuty {{ node: {node:?}, change: {change:?}, dry_run: {dry_run} }}")
        }
        _ => shortened(&format!("{request:?}")),
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(DETAIL_MAX).collect()
}

#[cfg(test)]
mod tests {
    use dfs_proto::NodeId;
    use dfs_proto::msg::admin::AdminStateChange;

    use super::*;

    #[test]
    fn a_change_of_the_admin_state_keeps_its_text_in_the_audit_log() {
        let change = AdminStateChange::Maintenance { for_ms: 5 };
        let request = AdminRequest::ChangeAdminState { node: NodeId(4), change, dry_run: false };
        let expected = "ChangeDuty { node: NodeId(4), change: Maintenance { for_ms: 5 }, dry_run: false }";
        assert_eq!(describe(&request), expected);
    }
}
