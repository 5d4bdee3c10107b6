//! Makes queries and changes wait for the writes that mounts have buffered. `CONSISTENCY.md`, section 16.6.

use std::time::Duration;

use dfs_meta::machine::effects::Effects;
use dfs_meta::state::rows;
use dfs_proto::msg::gateway::LeaseChange;
use dfs_proto::msg::meta::{Answer, Op, Query};
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, SessionId, WireError};
use futures::future::try_join_all;
use tokio::time::timeout;

use crate::leader::{Access, Purpose, SESSION_WAIT, name_holder};
use crate::namenode::Namenode;

/// A client commits one batch at a time, so a commit that waits also delays its other files.
const COMMIT_WAIT: Duration = Duration::from_millis(500);

/// Waits until the mounts have given up the tokens that conflict with an operation. The caller keeps the result until
/// the operation is applied and the caches that it outdates are invalidated.
pub async fn admit_change(
    namenode: &Namenode,
    session: SessionId,
    op: &Op,
    effects: &Effects<'_>,
) -> Result<Vec<Access>, WireError> {
    let is_mount = || namenode.term.tokens.uses_tokens(session);
    let (inode, purpose) = match op {
        Op::SetAttr { inode, set, .. } if set.size_bytes.is_some() => (inode, Purpose::Content),
        Op::Fallocate { inode, .. } | Op::CloneRange { inode, .. } | Op::Concat { inode, .. } => {
            (inode, Purpose::Content)
        }
        Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
            (inode, Purpose::Attributes)
        }
        // The lease would refuse the writes that mounts have buffered.
        Op::Lease { inode, change: LeaseChange::Acquire { .. } } => (inode, Purpose::Content),
        // A mount then has to read the attributes again before it uses the file, which recalls the journal.
        Op::BeginJournal { inode, .. } if !is_mount() => (inode, Purpose::Content),
        _ if effects.commits.is_empty() || is_mount() => return Ok(Vec::new()),
        _ => return admit_commit(namenode, session, effects).await,
    };
    let row = namenode.read(|view| rows::inode(view, *inode))?;
    let file = row.filter(|row| is_file(&row.attr(*inode))).map(|_| *inode);
    enter(namenode, session, file.as_slice(), purpose, SESSION_WAIT).await
}

async fn admit_commit(
    namenode: &Namenode,
    session: SessionId,
    effects: &Effects<'_>,
) -> Result<Vec<Access>, WireError> {
    let mut inodes = Vec::new();
    for commit in effects.commits {
        // The mounts gave up their tokens when the journal began, and may now be waiting for this commit.
        if namenode.read(|view| rows::journal(view, commit.inode))?.is_none_or(|journal| journal.session != session) {
            inodes.push(commit.inode);
        }
    }
    let entered = enter(namenode, session, &inodes, Purpose::Content, COMMIT_WAIT).await;
    // The client commits its other files first, and then tries again.
    entered.map_err(|error| match error.kind {
        ErrorKind::Timeout => WireError::new(ErrorKind::Delegated, error.message),
        _ => error,
    })
}

async fn enter(
    namenode: &Namenode,
    session: SessionId,
    inodes: &[InodeId],
    purpose: Purpose,
    wait: Duration,
) -> Result<Vec<Access>, WireError> {
    let (accesses, admissions): (Vec<_>, Vec<_>) =
        inodes.iter().map(|inode| namenode.term.tokens.access(session, *inode, purpose)).unzip();
    match timeout(wait, try_join_all(admissions)).await {
        Ok(Ok(_)) => Ok(accesses),
        Ok(Err(_)) => Err(WireError::new(ErrorKind::Unavailable, "the leader has changed")),
        Err(_) => {
            let holder = namenode.term.tokens.recalled_holder(session, inodes);
            let name = holder.map(|holder| name_holder(namenode, session, holder)).transpose()?.unwrap_or_default();
            let message = format!("a mount has the file open, and is not responding or cannot store its writes{name}");
            Err(WireError::new(ErrorKind::Timeout, message))
        }
    }
}

/// One query, which may have to be read again.
pub struct Reading<'a> {
    namenode: &'a Namenode,
    session: SessionId,
    /// The files for whose writers it has waited, or that had none.
    checked: Vec<InodeId>,
    releases: u64,
}

impl<'a> Reading<'a> {
    /// Call it before the first read.
    pub fn begin(namenode: &'a Namenode, session: SessionId) -> Reading<'a> {
        Reading { namenode, session, checked: Vec::new(), releases: namenode.term.tokens.releases() }
    }

    /// Whether the answer includes the writes that had returned when the query began. Otherwise this waits until they are
    /// committed, and the caller reads again.
    pub async fn is_current(&mut self, query: &Query, answer: &mut Answer) -> Result<bool, WireError> {
        let (tokens, is_listing) = (&self.namenode.term.tokens, is_listing(answer));
        // The files of a listing may never stop changing.
        if is_listing && !self.checked.is_empty() {
            self.omit_written(query, answer);
            return Ok(true);
        }
        let mut files = files_in(answer);
        files.retain(|file| !self.checked.contains(file));
        if files.is_empty() {
            return Ok(true);
        }
        self.checked.extend(&files);
        let mut written = tokens.written_by_others(self.session, files);
        if !written.is_empty() && !self.waits(query) {
            self.omit_written(query, answer);
            written.clear();
        }
        let is_current = written.is_empty();
        if !is_current {
            enter(self.namenode, self.session, &written, Purpose::Query, SESSION_WAIT).await?;
        }
        // A writer may have committed and released the file since it was read.
        let releases = std::mem::replace(&mut self.releases, tokens.releases());
        Ok(is_current && releases == self.releases)
    }

    /// A mount resolves, lists and opens without waiting. Its kernel then asks for the attributes if it needs them.
    fn waits(&self, query: &Query) -> bool {
        let can_ask_again = matches!(
            query,
            Query::Lookup { .. } | Query::ReadDir { .. } | Query::Open { .. } | Query::OpenAhead { .. }
        );
        !can_ask_again || !self.namenode.term.tokens.uses_tokens(self.session)
    }

    /// Lets a mount cache the rest of a listing. It has to look these files up, which gains nothing if it gets no lease.
    fn omit_written(&self, query: &Query, answer: &mut Answer) {
        if query.inode().is_some_and(|directory| self.namenode.cache_registry.is_crowded_for(self.session, directory)) {
            return;
        }
        let tokens = &self.namenode.term.tokens;
        let files = files_in(answer);
        if let Answer::Page(page) = answer
            && tokens.uses_tokens(self.session)
        {
            let written = tokens.written_by_others(self.session, files);
            for entry in &mut page.entries {
                entry.attr.take_if(|attr| written.contains(&attr.inode));
            }
        }
    }
}

/// Whether the session may cache these attributes. Call it when the session watches them: a later write token invalidates them.
pub fn may_cache(namenode: &Namenode, session: SessionId, files: Vec<InodeId>) -> bool {
    files.is_empty() || namenode.term.tokens.written_by_others(session, files).is_empty()
}

fn is_listing(answer: &Answer) -> bool {
    matches!(answer, Answer::Page(_) | Answer::Names(_) | Answer::Keys(_))
}

pub fn is_file(attr: &Attr) -> bool {
    attr.kind == FileKind::File && attr.inode.snapshot().is_none()
}

/// The files whose attributes an answer shows.
pub fn files_in(answer: &Answer) -> Vec<InodeId> {
    let attrs = match answer {
        Answer::Attr(attr) => vec![attr],
        Answer::Opened(opened) => vec![&opened.attr],
        Answer::OpenedAhead { opened, others } => others.iter().chain([opened]).map(|file| &file.attr).collect(),
        Answer::Resolved { resolved, .. } => resolved.attrs.iter().collect(),
        Answer::Page(page) => page.entries.iter().flat_map(|entry| &entry.attr).collect(),
        Answer::Names(page) => page.entries.iter().map(|entry| &entry.attr).collect(),
        Answer::Keys(page) => page.items.iter().flat_map(|(_, node)| node).map(|(attr, _)| attr).collect(),
        _ => Vec::new(),
    };
    attrs.into_iter().filter(|attr| is_file(attr)).map(|attr| attr.inode).collect()
}
