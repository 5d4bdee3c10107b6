//! What a mount needs to replace its process: see `fuse/RESTART.md`.
//!
//! A hand-over covers all metadata groups. The recovery from a crash takes the handle of one group at a time.

use std::sync::Arc;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::{Caller, ClusterId, ErrorKind, InodeId, NodeId, SessionId};
use futures::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::api::groups::{address, contact};
use crate::engine::client::Client;
pub use crate::engine::hand_over::SavedClient;
use crate::engine::locks::inheritance;
use crate::engine::open::Handle;
use crate::error::{Error, Result};
use crate::inode::write_errors::Heard;
use crate::mode::OpenMode;
pub use crate::recorder::{Fact, Recorded, Sink};

/// A [`File`] as a hand-over passes it on.
#[derive(Serialize, Deserialize)]
pub struct SavedHandle {
    inode: InodeId,
    mode: OpenMode,
    heard: Heard,
}

impl Dfs {
    /// The cluster and the key of the client. Only a client with the same ones can continue its work.
    pub fn identity(&self) -> (ClusterId, NodeId) {
        let identity = self.client.key.tls.identity();
        (identity.cluster, identity.id)
    }

    /// Makes the client record its facts, with a sink for each metadata group. Call it before the first change.
    pub fn record_facts(&self, sink_of: impl Fn(GroupId) -> Sink + Send + Sync + 'static) {
        self.set_up("facts", move |client| connect(client, &sink_of(client.group_id())));
    }

    /// Stores all changes, returns all delegations and seals all chunks. The caller makes no other call meanwhile, and sets the
    /// deadline. The client stays usable, also if the future is dropped.
    pub fn save_client(&self) -> BoxFuture<'_, Result<SavedClient>> {
        Box::pin(async move {
            let clients = self.group_clients();
            let mut all = try_join_all(clients.clone().map(Client::save)).await?;
            let namenodes = clients.skip(1).map(|client| client.config.namenodes.iter().map(contact).collect());
            let mut first = all.remove(0);
            first.groups = namenodes.zip(all).collect();
            Ok(first)
        })
    }

    /// Keeps other clients on this machine from closing the session when its process ends.
    pub fn protect_saved_session(&self, saved: &SavedClient) {
        if let Some(session) = &saved.session {
            self.client.session_files.share(session.grant.session);
        }
        for (namenodes, saved) in &saved.groups {
            self.join(namenodes.iter().cloned().map(address).collect()).protect_saved_session(saved);
        }
    }

    /// Makes an unused client continue the work of one whose process has ended. `open_handles` calls [`Dfs::restore_handle`].
    pub fn restore_client<T>(&self, mut saved: SavedClient, open_handles: impl FnOnce() -> T) -> T {
        let mut inner: Box<dyn FnOnce() -> T + '_> = Box::new(open_handles);
        for (namenodes, saved) in std::mem::take(&mut saved.groups) {
            let client = &self.join(namenodes.into_iter().map(address).collect()).client;
            inner = Box::new(move || client.restore(saved, inner));
        }
        self.client.restore(saved, inner)
    }

    /// Fails if the saved client did not have the file open.
    pub fn restore_handle(&self, SavedHandle { inode, mode, heard }: SavedHandle) -> Result<File> {
        self.record_unknown_sources();
        let dfs = self.local(inode);
        let missing = || Error::new(ErrorKind::Malformed, format!("the saved state lacks the open inode {inode}"));
        let attr = dfs.client.files.get(inode).ok_or_else(missing)?.inner.lock().attr.clone();
        let (client, file) = (dfs.client.clone(), dfs.client.files.attach_with(&attr, |_| {}));
        // Only mounts restore handles, and they charge their users themselves.
        Ok(File::new(Handle::new(client, file, mode, 0, heard)))
    }

    /// Reports the changes that a crashed process had not stored as lost. Does not contact the cluster.
    pub fn report_crash(&self, facts: &[Fact]) {
        self.record_unknown_sources();
        self.client.report_crash(facts, &crashed());
    }

    /// Keeps other clients on this machine from closing the session of a crashed process, while the result lives.
    pub fn protect_crashed_session(&self, session: SessionId) -> impl Send + use<> {
        self.client.session_files.lock_shared(session)
    }

    /// Counts the files of a crashed process as open in this client while the result lives.
    pub async fn hold_files_open(&self, inodes: Vec<InodeId>) -> impl Send + use<> {
        let mut held = Vec::new();
        for inode in inodes {
            held.push(self.client.opening(inode).await);
        }
        held
    }

    /// Tells the leader which files are open. It keeps those if they lose their names, and frees the other nameless ones.
    pub async fn announce_open_files(&self) -> Result<()> {
        let session = self.client.session(self.client.deadline()).await?;
        self.client.announce(&session).await
    }

    /// Opens a file of a crashed process, which may have no name.
    pub async fn reopen(&self, caller: &Caller, inode: InodeId, mode: OpenMode) -> Result<File> {
        let dfs = self.at(inode).await?;
        let file = dfs.open(caller, inode, mode).await?;
        if file.attr().nlink == 0 {
            dfs.client.lost_its_name(inode).await;
        }
        if mode.write {
            // Its close must report the earlier changes that the crash has lost.
            file.handle.changes.note();
        }
        Ok(file)
    }

    /// Takes over the locks and the nameless files of a crashed process, and returns this client's session. The caller then closes the old
    /// session, and calls [`Dfs::return_inherited_delegations`].
    ///
    /// # Errors
    /// `NoLocks` if the old session has ended.
    pub async fn inherit_locks(&self, from: SessionId, facts: &[Fact]) -> Result<SessionId> {
        inheritance::inherit(&self.client, from, facts).await
    }

    /// Tells the leader the locks that the crashed process had granted itself.
    pub async fn return_inherited_delegations(&self, session: SessionId, facts: &[Fact]) {
        inheritance::return_delegations(&self.client, session, facts).await;
    }

    /// Makes the next descriptor of a closed file report that its data was lost in a crash.
    pub async fn fail_next_open(&self, inode: InodeId) -> Result<()> {
        let dfs = self.at(inode).await?;
        let attr = dfs.getattr(&Caller::ROOT, inode).await?;
        let file = dfs.client.files.attach_with(&attr, |inner| inner.failures.note(crashed()));
        dfs.client.files.detach(&file);
        Ok(())
    }

    /// Closes the session of a crashed process, unless it has ended. Call [`Dfs::report_crash`] first.
    pub async fn close_crashed_session(&self, session: SessionId) -> Result<()> {
        self.close_session_of_killed(session, self.client.deadline()).await?;
        self.client.losses.activity.take_over(session);
        crate::engine::loss::activity::settle(&self.client).await;
        Ok(())
    }

    /// Stops renewing this client's session, so that the locks which it may have inherited expire.
    pub fn abandon_session(&self) {
        if let Some(session) = self.client.sessions.current() {
            self.client.session_expired(session.id());
        }
    }
}

fn connect(client: &Arc<Client>, sink: &Sink) {
    client.losses.recorder.connect(sink);
    client.delegated.record_in(sink);
    client.locks.recorder.connect(sink);
    client.session_files.recorder.connect(sink);
    if let Some(session) = client.sessions.current() {
        client.session_files.record(session.id());
    }
}

impl File {
    /// Call it after [`Dfs::save_client`].
    pub fn save_handle(&self) -> SavedHandle {
        SavedHandle { inode: self.inode(), mode: self.mode(), heard: self.handle.heard.lock().clone() }
    }
}

fn crashed() -> Error {
    Error::new(ErrorKind::SessionExpired, "the mount's worker died before it was stored")
}
