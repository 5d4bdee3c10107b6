//! Journals. If a file gets frequent small syncs, the client writes their data to a dedicated chunk, each after a
//! record ("note") that gives its place in the file. `fsync` then waits only for datanodes, and the next flush or
//! write-back commits the data. `namenode/CONSISTENCY.md`, section 4.1, shows why no acknowledged write is lost.
//!
//! A journal comes with the file's delegation. This module also returns the delegations that have no journal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::internal::Qualifier;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::{Caller, ErrorKind, InodeId, Note};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::boxed::Boxed;
use crate::chunk::writer::{ChunkWriter, Shape};
use crate::clock::now;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::write::upload::ON_BEHALF_OF_GRANTS;
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::dirty::{Mark, Noting, UploadId};
use crate::inode::state::{FileState, Journal, Keeping};

/// Files with a journal at one time: each has append streams of its own.
const JOURNALS_MAX: usize = 16;

/// Between two attempts to give a file back to everybody.
const PAUSE: Duration = Duration::from_millis(100);

/// The files that are delegated to this client, each with whether it has a journal. Locked after a file's `inner`.
#[derive(Default)]
pub(crate) struct Journals(Mutex<BTreeMap<InodeId, (Arc<FileState>, bool)>>);

impl Journals {
    /// Whether the file is delegated.
    pub fn has(&self, inode: InodeId) -> bool {
        self.0.lock().contains_key(&inode)
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn files(&self) -> Vec<Arc<FileState>> {
        self.0.lock().values().map(|(file, _)| file.clone()).collect()
    }

    pub(super) fn remove(&self, file: &FileState) {
        let mut inner = file.inner.lock();
        (inner.recalled, inner.journal_ends, inner.delegation.registered) = (false, false, false);
        self.0.lock().remove(&file.inode);
    }

    pub(super) fn is_journaled(&self, inode: InodeId) -> bool {
        self.0.lock().get(&inode).is_some_and(|(_, journaled)| *journaled)
    }

    fn journaled_count(&self) -> usize {
        self.0.lock().values().filter(|(_, journaled)| *journaled).count()
    }
}

impl Client {
    /// `sync` of a file with a journal. `false` if it has none, or has to commit.
    pub(super) async fn sync_by_note(self: &Arc<Self>, file: &Arc<FileState>) -> Result<bool> {
        if !self.writes.journals.is_journaled(file.inode) {
            return Ok(false);
        }
        let deadline = self.deadline();
        // Whoever changes the file's size ends the journal first.
        let Ok(_shared) = file.resize.try_read() else { return Ok(false) };
        let mut keeping = deadline.bound("waiting for another sync of the file", file.keeping.lock()).await?;
        let current = self.sessions.current().map(|session| session.id());
        let Some(journal) = keeping.journal.as_mut().filter(|journal| Some(journal.session) == current) else {
            return Ok(false);
        };
        let writer = journal.writer.clone();
        let (noting, version, mtime) = {
            let mut inner = file.inner.lock();
            // Behind ever new notes a commit would wait for ever for the replicas that trail.
            if inner.wants_commit() {
                return Ok(false);
            }
            (inner.writes.begin_note(writer.chunk()), inner.stored_version, inner.writes.mtime())
        };
        match noting {
            Noting::Commit => Ok(false),
            Noting::Nothing => Ok(true),
            Noting::Note { id, ranges, bytes } => {
                let note = Note { version, mtime: mtime.unwrap_or_else(now), ranges };
                let put = self.put_note(file, &writer, id, &note, bytes);
                let promised = deadline.bound("waiting for datanodes to sync the journal", put).await?;
                journal.notes += u32::from(promised);
                // The leader may have revoked a leased journal before its replicas existed, and so without closing them. One
                // commit of the chunk rules that out.
                Ok(promised && (self.private.is_wanted() || writer.has_committed()))
            }
        }
    }

    /// Whether the note and its bytes are synced in the journal, and the next commit takes them in.
    async fn put_note(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        writer: &Arc<ChunkWriter>,
        id: UploadId,
        note: &Note,
        mut bytes: Vec<Bytes>,
    ) -> bool {
        // Whatever becomes of it, also if nobody waits any more: what is not promised is stored like other bytes.
        let _settled = Settled { client: self, file, id };
        let Ok(head) = note.encode() else { return false };
        let (head_len, len) = (head.len() as u32, bytes.iter().map(Bytes::len).sum::<usize>() as u32);
        bytes.insert(0, head.into());
        let Some(stored) = writer.append_note(bytes).await else {
            self.end_journal_soon(file);
            return false;
        };
        let end = stored.at + head_len + len;
        if !writer.sync_note(end).await {
            return false;
        }
        let mut inner = file.inner.lock();
        // A commit that has begun meanwhile has made it void.
        let noted = inner.writes.is_noting(id)
            && writer.promise(end)
            && inner.writes.handle_noted(id, writer.chunk(), stored.at + head_len);
        inner.promised_by = Arc::downgrade(writer);
        if inner.wants_commit() {
            self.commit_soon();
        }
        noted
    }

    /// A sync has had to commit: perhaps the file is worth a journal.
    pub(super) async fn synced_by_commit(self: &Arc<Self>, file: &Arc<FileState>) {
        let may_journal = self.private.is_wanted() || file.inner.lock().leased_in.is_some();
        if !may_journal || self.writes.journals.is_journaled(file.inode) {
            return;
        }
        let worth_it = file.keeping.try_lock().is_ok_and(|mut keeping| keeping.heat.rises(Instant::now()));
        if worth_it && self.writes.journals.journaled_count() < JOURNALS_MAX {
            let (client, file) = (self.clone(), file.clone());
            tokio::spawn(async move {
                if let Err(error) = client.begin_journal(&file).await {
                    debug!(inode = %file.inode, %error, "failed to start a journal");
                }
            });
        }
    }

    async fn begin_journal(self: &Arc<Self>, file: &Arc<FileState>) -> Result<()> {
        let deadline = self.deadline();
        let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
        let _no_append = deadline.bound("waiting for an append to the file", file.appending.lock()).await?;
        let mut keeping = deadline.bound("waiting for a sync of the file", file.keeping.lock()).await?;
        // An append that nobody waits for any more may still be committed, and make notes void.
        let in_use = file.inner.lock().handles > 0 && file.appends.load(Ordering::Acquire) == 0;
        if keeping.journal.is_some() || !in_use {
            return Ok(());
        }
        let session = self.session(deadline).await?;
        let grant = self.grant(file, true).await?;
        let replication = file.inner.lock().attr.replication;
        let location = self.new_chunk(replication, false).await?;
        let required = self.required_copies(replication).await?;
        let op = Op::BeginJournal { inode: file.inode, grant, chunk: location.chunk };
        // Without `write_behind`, only a file under a write lease gets here.
        let qualifier = (!self.private.is_wanted()).then_some(Qualifier::Leased);
        self.spawn_watcher();
        if self.register_delegation(&session, file, true).is_none() {
            self.give_back(vec![location]);
            return Ok(());
        }
        // Its nodes make it meanwhile.
        let writer = self.start_writer(location.clone(), Shape::FanOut, required);
        let begun = self.send_mutation(&session, &ON_BEHALF_OF_GRANTS, op, qualifier.as_ref(), deadline).await;
        let attr = match begun {
            Ok(OpReply::Attr(attr)) => attr,
            other => {
                writer.close().await;
                keeping.heat.ended(0);
                drop(keeping);
                self.end_journal_soon(file);
                return Err(other.map_or_else(|failed| failed.error, |_| unexpected_answer("BeginJournal")));
            }
        };
        {
            let mut inner = file.inner.lock();
            inner.stored_version = inner.stored_version.max(attr.version);
        }
        debug!(inode = %file.inode, chunk = %location.chunk, "journal started");
        self.reads.remember(location);
        keeping.journal = Some(Journal { session: session.id(), writer, notes: 0 });
        Ok(())
    }

    /// Records that the file may be delegated from now on, and so has to be returned. Returns whether that is new,
    /// or `None` if the client must not ask for the delegation now.
    pub(super) fn register_delegation(
        &self,
        session: &Session,
        file: &Arc<FileState>,
        journaled: bool,
    ) -> Option<bool> {
        // The leader sends recalls on this stream.
        self.watch.life(session.id());
        let mut inner = file.inner.lock();
        let is_new = !std::mem::replace(&mut inner.delegation.registered, true);
        inner.recalled &= !is_new;
        self.writes.journals.0.lock().entry(file.inode).or_insert_with(|| (file.clone(), false)).1 |= journaled;
        drop(inner);
        // A late recall could end the new delegation unnoticed. Recalls from now on find the entry above.
        if is_new && self.private.is_sharing(file.inode) {
            self.writes.journals.remove(file);
            return None;
        }
        Some(is_new)
    }

    /// Returns the file's delegation, after committing its journaled writes and its buffered appends and extensions. Must
    /// be called before this client changes the file in any other way than by writing.
    pub(crate) fn end_journal<'a>(
        self: &'a Arc<Self>,
        file: &'a Arc<FileState>,
        deadline: Deadline,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            if !self.writes.journals.has(file.inode) {
                return Ok(());
            }
            // Goes on when nobody waits for it any more.
            let (client, file) = (self.clone(), file.clone());
            let ended = tokio::spawn(async move { client.give_up_journal(&file).await });
            let ended = deadline.bound("committing the file's journal", ended).await?;
            ended.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
        })
    }

    /// Somebody else wants to see these files.
    pub(crate) fn share_files(self: &Arc<Self>, inodes: Vec<InodeId>) {
        for inode in inodes {
            let file = self.writes.journals.0.lock().get(&inode).map(|(file, _)| file.clone());
            // Asked for again and again until it is done.
            if let Some(file) = file.filter(|file| !std::mem::replace(&mut file.inner.lock().recalled, true)) {
                self.end_journal_soon(&file);
            }
        }
    }

    pub(crate) fn end_journal_soon(self: &Arc<Self>, file: &Arc<FileState>) {
        if self.writes.journals.has(file.inode) {
            let (client, file) = (self.clone(), file.clone());
            tokio::spawn(async move { client.give_up_journal(&file).await });
        }
    }

    async fn give_up_journal(self: &Arc<Self>, file: &Arc<FileState>) {
        let mut keeping = file.keeping.lock().await;
        if !self.writes.journals.has(file.inode) {
            return;
        }
        let journal = keeping.journal.take();
        // Buffered appends have fixed offsets, so they must be in the file before another client can append.
        let buffered = {
            let mut inner = file.inner.lock();
            let buffered = inner.delegation.end(Instant::now()).then(|| inner.writes.force());
            buffered.inspect(|mark| inner.commit_up_to(*mark))
        };
        self.kick_uploader(file);
        if let Some(Journal { writer, notes, .. }) = &journal {
            keeping.heat.ended(*notes);
            writer.close().await;
        }
        let given_up = async {
            while let Some(session) = self.sessions.current() {
                if journal.as_ref().is_some_and(|journal| journal.session != session.id()) {
                    break;
                }
                match self.share_file(&session, file, buffered).await {
                    Ok(()) => break,
                    Err(error) if error.kind == ErrorKind::SessionExpired => break,
                    Err(error) => warn!(inode = %file.inode, %error, "failed to end the file's journal; will retry"),
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        self.stopped.run_until_cancelled(given_up).await;
        self.writes.journals.remove(file);
        debug!(inode = %file.inode, "returned the file's delegation");
    }

    /// Commits the journaled writes and all writes up to `buffered`, and lets other clients see the file.
    async fn share_file(
        self: &Arc<Self>,
        session: &Arc<Session>,
        file: &Arc<FileState>,
        buffered: Option<Mark>,
    ) -> Result<()> {
        loop {
            let progress = file.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            let owes_promises = {
                let mut inner = file.inner.lock();
                inner.journal_ends = inner.writes.owes_promises();
                inner.journal_ends
            };
            if !owes_promises {
                self.fail_if_upload_failed(file);
                if buffered.is_none_or(|mark| file.inner.lock().writes.is_done(mark)) {
                    break;
                }
            }
            if self.sessions.current().is_none_or(|current| current.id() != session.id()) {
                return Ok(());
            }
            self.commit_soon();
            // Nothing tells that the session has ended.
            let _ = tokio::time::timeout(PAUSE, progress).await;
        }
        let op = Op::Share { inodes: vec![file.inode] };
        self.mutate_in(session, &Caller::ROOT, op, self.deadline()).await?;
        Ok(())
    }

    /// Called periodically. Reopens the stream for recalls, and returns the delegations that are idle or whose journal chunk
    /// is closed.
    pub(super) fn look_after_journals(self: &Arc<Self>) {
        let files = self.writes.journals.files();
        if let Some(session) = self.sessions.current().filter(|_| !files.is_empty()) {
            self.watch.life(session.id());
        }
        for file in files {
            let is_over = |keeping: &Keeping| match &keeping.journal {
                Some(journal) => journal.writer.is_closed(),
                None => !file.inner.lock().delegation.is_in_use(Instant::now()),
            };
            if file.keeping.try_lock().is_ok_and(|keeping| is_over(&keeping)) {
                self.end_journal_soon(&file);
            }
        }
    }

    /// Ends all journals, as far as the cluster answers.
    pub(super) async fn end_all_journals(self: &Arc<Self>, deadline: Deadline) {
        for file in self.writes.journals.files() {
            if let Err(error) = self.end_journal(&file, deadline).await {
                // The namenodes put it into the file a moment after the session has ended.
                debug!(inode = %file.inode, %error, "failed to end a journal; the leader will replay it");
            }
        }
    }
}

/// When it goes, an upload that was not acknowledged is due again.
struct Settled<'a> {
    client: &'a Arc<Client>,
    file: &'a Arc<FileState>,
    id: UploadId,
}

impl Drop for Settled<'_> {
    fn drop(&mut self) {
        self.client.upload_failed(self.file, self.id);
    }
}
