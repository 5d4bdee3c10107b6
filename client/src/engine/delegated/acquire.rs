//! Requests the delegations that let the client decide a change in an existing directory.

use std::collections::VecDeque;
use std::sync::Arc;

use dfs_proto::msg::delegation::DelegationRequest;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name};
use dfs_rpc::Moment;
use tokio::time::Instant;
use tracing::debug;

use super::state::Need;
use super::{DelegatedTree, turns};
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::Asking;
use crate::error::Result;
use crate::rights::delegations::Kind;

/// A rename can need two directories, a look-up or a page in each, and the rest of a directory that it replaces.
const ROUNDS_MAX: usize = 8;

/// More than the look-ups that concurrent programs make between one program's look-up and its `chmod`.
const LOOKUPS_KEPT: usize = 64;

/// The latest look-ups of files. An attribute change or a link names only an inode, and these say where it is.
#[derive(Default)]
pub(super) struct Lookups(VecDeque<(InodeId, InodeId, Name)>);

impl DelegatedTree {
    pub fn looked_up(&self, parent: InodeId, name: &Name, attr: &Attr) {
        if self.wanted && attr.kind != FileKind::Directory {
            let Lookups(latest) = &mut *self.lookups.lock();
            latest.truncate(LOOKUPS_KEPT - 1);
            latest.push_front((attr.inode, parent, name.clone()));
        }
    }

    /// The leader has invalidated these inodes, because other clients have changed them.
    pub fn others_changed(&self, inodes: &[InodeId]) {
        if self.wanted && !inodes.is_empty() {
            self.state.write().others_changed(inodes, Moment::now());
        }
    }

    /// The entry that probably refers to the inode of an attribute change or a link.
    pub(super) fn place_of(&self, op: &Op) -> Option<(InodeId, Name)> {
        let (Op::SetAttr { inode, .. } | Op::Link { inode, .. }) = op else { return None };
        let known = self.state.read().entry_of(*inode);
        known.or_else(|| {
            let lookups = self.lookups.lock();
            lookups.0.iter().find(|(found, ..)| found == inode).map(|(_, parent, name)| (*parent, name.clone()))
        })
    }
}

impl Client {
    pub(super) fn need(&self, op: &Op) -> Option<Need> {
        if !self.delegated.wanted {
            return None;
        }
        let place = self.delegated.place_of(op);
        self.delegated.state.read().need(op, place, Moment::now())
    }

    /// Whether the client requests a delegation, or more of one, before it makes this change.
    pub(crate) fn will_acquire(&self, op: &Op) -> bool {
        self.need(op).is_some()
    }

    /// A removal at the leader would wait until the kernel's names from a listing have expired, which takes longer than
    /// getting the directory.
    pub(super) fn prefer_delegation_to_waiting(&self, op: &Op) {
        if let Op::Unlink { parent, .. } | Op::Rmdir { parent, .. } = op
            && self.delegated.wanted
            && self.cache.kernel_leases.has_listed_names(*parent)
        {
            self.delegated.state.write().demand.want(*parent, Moment::now());
        }
    }

    /// Gets what the copy lacks for this change, as far as the leader grants it. The leader decides the change otherwise.
    pub(super) async fn acquire_for(self: &Arc<Self>, op: &Op, deadline: Deadline) -> Result<()> {
        let mut asked = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let Some(need) = self.need(op) else { break };
            if let Some((directory, name)) = &need.unknown {
                // The kernel has usually just looked the name up, so the cache answers.
                match self.lookup(&Caller::ROOT, *directory, name).await {
                    Ok(_) => {}
                    Err(error) if error.kind == ErrorKind::NotFound => {
                        self.delegated.state.write().found_absent(&need);
                        continue;
                    }
                    Err(error) if error.kind.retryable() => return Err(error),
                    Err(_) => break,
                }
            }
            // The same directory and name would get the same answer again.
            let Some(request) = need.request.clone() else { break };
            let key = (request.directory, request.name.clone(), request.from);
            let Some(session) = self.sessions.current().filter(|_| !asked.contains(&key)) else { break };
            let turn =
                deadline.bound("waiting for a delegation", self.delegated.acquiring.clone().lock_owned()).await?;
            if self.need(op).and_then(|need| need.request).as_ref() != Some(&request) {
                continue;
            }
            asked.push(key);
            // Use a separate task, because the client must install the grant even if the caller stops waiting.
            let (client, stopped) = (self.clone(), self.stopped.clone());
            let requesting = tokio::spawn(async move {
                stopped.run_until_cancelled(client.request_directory(&session, request)).await;
                drop(turn);
            });
            if deadline.bound("waiting for a delegation", requesting).await?.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn request_directory(self: &Arc<Self>, session: &Arc<Session>, request: DelegationRequest) {
        // Recalls arrive on this stream.
        self.cache.cache_stream(session.id());
        let (directory, held) = (request.directory, request.held);
        let asking = self
            .delegated
            .takes_turns(directory)
            .then(|| Asking::begin(self, session.id(), Kind::Directory, directory))
            .flatten();
        self.rights.with(|table| table.set_in_use(Kind::Directory, directory, true));
        let asked = Instant::now();
        let began = (self.delegated.state.write().request_begins(), Moment::now());
        let reply = self.mutate_in(session, &Caller::ROOT, Op::Delegate(Box::new(request)), Deadline::NEVER).await;
        let (mut state, is_granted) = (self.delegated.state.write(), reply.is_ok());
        // Checked under the lock, which the end of the session takes afterwards.
        let is_current = self.sessions.get(session.id()).is_some();
        let reply = reply.map(|reply| match reply {
            OpReply::Delegated(delegation) => OpReply::DelegatedWithXattrs(delegation, Vec::new(), Vec::new()),
            reply => reply,
        });
        match reply.map_err(|failed| failed.error) {
            Ok(OpReply::DelegatedWithXattrs(delegation, xattrs, domains)) if is_current => {
                let new = state.install(&session.grant, began, held, &delegation, &xattrs);
                state.record_domains(&domains);
                debug!(%directory, new = new.len(), "received a directory delegation");
                self.cache.kernel_leases.directories_delegated(&new);
            }
            Ok(_) => {}
            Err(error) if error.kind == ErrorKind::NotSupported => state.demand.disabled(Moment::now()),
            Err(error) if error.kind == ErrorKind::WouldBlock => state.demand.crowded(directory, Moment::now()),
            Err(error) => {
                debug!(%directory, %error, "the leader refused a directory delegation");
                state.demand.refused(directory, Moment::now());
            }
        }
        state.request_ended();
        self.rights.with(|table| table.set_in_use(Kind::Directory, directory, false));
        match asking {
            Some(asking) if is_granted && state.holds(directory) => {
                asking.granted(Some(turns::turn_after(asked, Instant::now())))
            }
            Some(asking) => asking.refused(),
            None => {}
        }
    }
}
