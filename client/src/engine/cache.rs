//! The metadata cache. The leader sends invalidations on a dedicated stream before any client can see a change. If the
//! leader becomes unreachable, the cache's lease expires a fraction of a second after its last reply.

mod ahead;
mod directories;
mod doubt;
mod listings;
mod memory;
mod pages;
mod paths;
mod stream;
mod unlocked;
mod xattrs;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_meta::machine::effects::Effects;
use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::caching::{Coverage, PartialReply, locks_of};
use dfs_proto::msg::meta::{Answer, FileRead, Op, OpReply, Query, RenameMode};
use dfs_proto::msg::requests::{MetaReply, MetaRequest, PostOpEntry};
use dfs_proto::{
    Attr, Caller, ErrorKind, FileKind, InodeId, Name, RequestId, SessionId, XattrKinds, XattrName, XattrValue,
};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::boxed::Boxed;
use crate::engine::client::Client;
use crate::engine::kernel_cache::KernelLeases;
use crate::error::{Error, Result, expect_reply, unexpected_answer};
use crate::metrics;
pub(crate) use memory::Asked;
use memory::{Concerned, Memory};
use xattrs::Fact;

/// The pause before the client reopens the stream.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct MetadataCache {
    memory: Mutex<Memory>,
    /// The stream on which the session receives invalidations, if there is one.
    cache_stream: Mutex<Option<CacheStream>>,
    /// Notified when a task needs the stream.
    wanted: Notify,
    /// Notified when the stream's session has ended.
    broken: Notify,
    /// What the kernel caches of this data.
    pub kernel_leases: Arc<KernelLeases>,
    /// Whole paths are resolved from the cache.
    paths: AtomicBool,
    has_stream_task: AtomicBool,
    /// A request that ends the suspension of the cache is in flight.
    is_settling: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct CacheStream {
    session: SessionId,
    number: u64,
}

impl MetadataCache {
    pub fn caches_paths(&self) -> bool {
        self.paths.load(Ordering::SeqCst)
    }

    /// The cached regular files of a directory. Empty if the directory has more than `max` cached names.
    pub fn known_files(&self, directory: InodeId, max: usize) -> Vec<InodeId> {
        self.memory.lock().files_in(directory, max)
    }

    /// The cached answer to a look-up. `Some(None)` if the name is known not to exist.
    fn cached_name(&self, parent: InodeId, name: &Name) -> Option<Option<Attr>> {
        let mut memory = self.memory.lock();
        let known = memory.name(parent, name, Moment::now())?.cloned();
        // Every path has the same few directories, so their hits say nothing about listings.
        if known.as_ref().is_some_and(|attr| attr.kind != FileKind::Directory) {
            memory.ahead.hit();
        }
        Some(known)
    }

    /// Whether the inode is cached as a regular file.
    pub fn knows_file(&self, inode: InodeId) -> bool {
        self.memory.lock().attr(inode, Moment::now()).is_some_and(|attr| attr.kind == FileKind::File)
    }

    /// Runs `work` while these are the inode's cached attributes, and passes it the time at which they expire.
    pub fn while_believed<T>(&self, attr: &Attr, now: Moment, work: impl FnOnce(Moment) -> T) -> Option<T> {
        let memory = self.memory.lock();
        memory.believed_until(attr, now).map(work)
    }

    /// The cached attributes, if they differ from these in the access time at most.
    pub fn unchanged(&self, attr: &Attr, now: Moment) -> Option<Attr> {
        let memory = self.memory.lock();
        memory.believed_until(attr, now).and(memory.attr(attr.inode, now).cloned())
    }

    /// Whether the leader will invalidate the inode when it changes, even if the cache lease has expired.
    pub fn has_attr(&self, inode: InodeId) -> bool {
        self.memory.lock().has_attr(inode)
    }

    /// The first number changes when the cache is emptied because it may be stale, the second when it overflows.
    pub fn resets(&self) -> (u64, u64) {
        self.memory.lock().resets()
    }

    /// The leader has applied these access times. The reply shows no other change, so the files stay cached.
    pub fn reads_recorded(&self, reads: &[FileRead]) {
        let mut memory = self.memory.lock();
        reads.iter().for_each(|read| memory.note_read(read));
    }

    /// The cache's current generation, for `may_learn`.
    pub fn asked(&self) -> Asked {
        self.memory.lock().ask(Moment::now())
    }

    /// Whether the inode has not been invalidated since `asked`.
    pub fn may_learn(&self, asked: Asked, inode: InodeId) -> bool {
        self.memory.lock().may_learn(asked, &[inode])
    }

    /// As `while_believed`, while a cached name refers to this inode.
    pub fn while_named<T>(
        &self,
        (parent, name): (InodeId, &Name),
        inode: InodeId,
        now: Moment,
        work: impl FnOnce(Moment) -> T,
    ) -> Option<T> {
        let memory = self.memory.lock();
        let leads_there = memory.subdirectory(parent, name, now) == Some(inode)
            || memory.target(parent, name, now) == Some(Some(inode));
        leads_there.then(|| work(memory.valid_until()))
    }

    /// As `while_named`, but only if the leader will report every change of the parent's entries.
    pub fn while_entry<T>(
        &self,
        (parent, name): (InodeId, &Name),
        inode: InodeId,
        now: Moment,
        work: impl FnOnce(Moment) -> T,
    ) -> Option<T> {
        let memory = self.memory.lock();
        (memory.target(parent, name, now) == Some(Some(inode))).then(|| work(memory.valid_until()))
    }

    /// Call before this client sends a change. The cache does not answer for the change's inodes and names until the
    /// result is dropped.
    pub fn changing(&self, op: &Op) -> Changing<'_> {
        let effects = Effects::of(op);
        let mut concerned = Concerned { inodes: effects.inode.into_iter().collect(), names: effects.owned_entries() };
        concerned.inodes.extend(
            effects.locks.filter(|_| self.has_stream_task.load(Ordering::SeqCst)).map(|(file, _)| locks_of(file)),
        );
        // A resolved path shows committed data only, so a commit outdates it.
        if !effects.commits.is_empty() && self.caches_paths() {
            concerned.inodes.extend(effects.commits.iter().map(|file| file.inode));
        }
        let mut memory = self.memory.lock();
        memory.change_begins(&mut concerned);
        // This must precede reading the stream's number: see `MetadataCache::over`.
        let asked = memory.ask(Moment::now());
        let removes = effects.may_remove;
        Changing { cache: self, concerned, asked, removes, moves_from: moves_from(op), in_doubt: None }
    }

    /// Handles this client's completed change, which touched these inodes. In directories, it changed only the names
    /// that the operation lists.
    pub fn changed(&self, inodes: &[InodeId], change: &Changing<'_>, reply: &OpReply) {
        let files = if let OpReply::Committed { files } = reply { &files[..] } else { &[] };
        self.memory.lock().committed(change.asked, files, |memory| memory.forget_own(inodes, &change.concerned.names));
    }

    /// As `changed`, and ends the change. `post_op` says what the names refer to now, which the client may cache for
    /// `valid` from when it sent the request.
    pub fn learn_post_op(
        &self,
        inodes: &[InodeId],
        mut change: Changing<'_>,
        post_op: &[PostOpEntry],
        valid: Duration,
    ) {
        let concerned = std::mem::take(&mut change.concerned);
        self.memory.lock().learn_from_change(&concerned, inodes, change.asked, post_op, change.asked.at() + valid);
    }

    /// Handles a change by this client that may have been applied, or whose reply may be incomplete.
    pub fn anything_may_have_changed(&self) {
        self.memory.lock().clear();
        // Once the client's cache is empty, it cannot tell which of the kernel's inodes a change concerns.
        let kernel_leases = self.kernel_leases.clone();
        tokio::spawn(async move { kernel_leases.invalidate_all().await });
    }

    /// Drops the cached state of an inode, which is outdated.
    pub fn forget(&self, inode: InodeId) {
        self.memory.lock().forget(&[inode]);
    }

    /// Handles the end of the session, after which the client receives no invalidations.
    pub fn session_over(&self) {
        self.over();
        self.broken.notify_one();
    }

    /// Ends the stream and then clears the cache. The order matters: a task that has read this stream's number began
    /// its request before the clear, so its answer is not cached.
    fn over(&self) {
        *self.cache_stream.lock() = None;
        self.anything_may_have_changed();
    }

    /// The number under which the namenode knows the session's stream.
    pub fn cache_stream(&self, session: SessionId) -> Option<u64> {
        self.stream(session).map(|cache_stream| cache_stream.number)
    }

    /// Whether the leader can send this client an `Inquiry` now.
    pub fn takes_inquiries(&self) -> bool {
        self.cache_stream.lock().is_some()
    }

    fn stream(&self, session: SessionId) -> Option<CacheStream> {
        let cache_stream = self.cache_stream.lock().filter(|cache_stream| cache_stream.session == session);
        if cache_stream.is_none() {
            self.wanted.notify_one();
        }
        cache_stream
    }

    /// The cached permissions of a directory whose other attributes are not cached. Its times may be outdated.
    pub fn only_permissions(&self, directory: InodeId) -> Option<Attr> {
        let (memory, now) = (self.memory.lock(), Moment::now());
        memory.permissions(directory, now).filter(|_| memory.attr(directory, now).is_none()).cloned()
    }

    /// As `only_permissions`, of the directory with this name. Only the name has to be missing from the full cache.
    pub fn only_subdirectory(&self, parent: InodeId, name: &Name) -> Option<Attr> {
        let (memory, now) = (self.memory.lock(), Moment::now());
        let directory = memory.subdirectory(parent, name, now).filter(|_| memory.name(parent, name, now).is_none())?;
        memory.permissions(directory, now).cloned()
    }
}

/// A change by this client that is in flight.
pub(crate) struct Changing<'a> {
    cache: &'a MetadataCache,
    concerned: Concerned,
    asked: Asked,
    removes: bool,
    /// The directories from which the change moves a name to another directory.
    moves_from: Vec<InodeId>,
    /// The request, from when it is sent until its outcome is known.
    pub in_doubt: Option<RequestId>,
}

impl Changing<'_> {
    /// Invalidates what the kernel caches of the inodes and names that the change is known to touch.
    pub async fn invalidate_kernel_cache(&self) {
        // Only existing names can be removed or redirected.
        let removed = if self.removes { &self.concerned.names[..] } else { &[] };
        self.cache.kernel_leases.invalidate_for_change(&self.concerned.inodes, removed, &self.moves_from).await;
    }

    /// Whether the change adds or removes a name.
    pub fn names_any(&self) -> bool {
        !self.concerned.names.is_empty()
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        let mut memory = self.cache.memory.lock();
        memory.change_ended(&self.concerned);
        // The request timed out, or its caller dropped it. The leader may apply the change later, and would invalidate
        // this cache only through the reply.
        if let Some(request) = self.in_doubt.filter(|_| !self.concerned.inodes.is_empty()) {
            memory.suspend(request);
        }
    }
}

fn moves_from(op: &Op) -> Vec<InodeId> {
    match op {
        Op::Rename { from_parent, to_parent, mode, .. } if from_parent != to_parent => match mode {
            RenameMode::Exchange => vec![*from_parent, *to_parent],
            RenameMode::Replace | RenameMode::NoReplace => vec![*from_parent],
        },
        _ => Vec::new(),
    }
}

impl Client {
    /// Looks up a name, as this client's applications see it.
    pub fn lookup<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        parent: InodeId,
        name: &'a Name,
    ) -> Boxed<'a, Result<Attr>> {
        Box::pin(async move {
            let query = Query::Lookup { parent, name: name.clone() };
            let attr = match self.answer_locally(caller, &query).await? {
                // The answer includes all local changes except buffered writes.
                Some(answer) => self.files.merge(attr_in(Ok(answer))?),
                None => self.merged(self.look_up(caller, parent, name, query).await?),
            };
            self.found(parent, &attr);
            self.delegated.looked_up(parent, name, &attr);
            Ok(attr)
        })
    }

    async fn look_up(self: &Arc<Self>, caller: &Caller, parent: InodeId, name: &Name, query: Query) -> Result<Attr> {
        if self.options.cache_metadata
            && let Some(known) = self.cache.cached_name(parent, name)
        {
            metrics::NAMES.count(true);
            return known.ok_or_else(|| Error::new(ErrorKind::NotFound, "no such file or directory"));
        }
        // Each batch invalidates the cached attributes of a delegated directory, but the local copy has them.
        let target = self.cache.memory.lock().target(parent, name, Moment::now()).flatten();
        if let Some(inode) = target.filter(|inode| self.options.cache_metadata && self.delegated.holds(*inode))
            && let Some(Answer::Attr(attr)) = self.answer_locally(caller, &Query::GetAttr { inode }).await?
            && attr.kind == FileKind::Directory
        {
            metrics::NAMES.count(true);
            return Ok(attr);
        }
        metrics::NAMES.count(false);
        if !self.options.cache_metadata {
            return attr_in(self.query(caller, query).await);
        }
        if self.list_ahead(caller, parent).await
            && let Some(Some(attr)) = self.cache.memory.lock().name(parent, name, Moment::now())
        {
            return Ok(attr.clone());
        }
        // A listing would not help if only the lease has expired.
        let is_cached = self.cache.memory.lock().has_name(parent, name);
        let attr = attr_in(self.query_and_cache(caller, query).await)?;
        if !is_cached {
            self.cache.memory.lock().ahead.missed(parent);
        }
        Ok(attr)
    }

    /// Fetches a page of a directory in which names are looked up one by one. `false` if there was no need.
    async fn list_ahead(self: &Arc<Self>, caller: &Caller, directory: InodeId) -> bool {
        // A listing would have to send the queued changes first.
        if self.delegated.keeps(directory) {
            return false;
        }
        let Some(after) = self.cache.memory.lock().ahead.next(directory) else { return false };
        let query = Query::ReadDir { inode: directory, after, limit: READDIR_PAGE_MAX, attrs: true };
        let (entries, next) = match self.query_and_cache(caller, query).await {
            Ok(Answer::Page(page)) => {
                (page.entries.len(), page.entries.last().filter(|_| !page.end).map(|entry| entry.cookie))
            }
            // This includes a caller that may search the directory but not list it.
            _ => (0, None),
        };
        self.cache.memory.lock().ahead.listed(directory, entries, next);
        true
    }

    /// The attributes, as this client's applications see them.
    pub async fn getattr(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<Attr> {
        if let Some(answer) = self.answer_locally(caller, &Query::GetAttr { inode }).await? {
            return Ok(self.files.merge(attr_in(Ok(answer))?));
        }
        let known =
            self.cache.memory.lock().attr(inode, Moment::now()).filter(|_| self.options.cache_metadata).cloned();
        metrics::ATTRIBUTES.count(known.is_some());
        match known {
            Some(known) => Ok(self.merged(known)),
            None => Ok(self.merged(attr_in(self.query_and_cache(caller, Query::GetAttr { inode }).await)?)),
        }
    }

    /// An extended attribute. The kernel asks for the access ACL at each permission check, and every user may read it, so
    /// the client caches it with the inode's permissions. For the other cached answers, see [`Fact`].
    pub async fn get_xattr(self: &Arc<Self>, caller: &Caller, inode: InodeId, name: &XattrName) -> Result<XattrValue> {
        let (query, is_acl) = (Query::GetXattr { inode, name: name.clone() }, name.kind() == XattrKinds::ACCESS_ACL);
        if let Some(Answer::Xattr(value)) = self.answer_locally(caller, &query).await? {
            return Ok(value);
        }
        let absent = || Error::new(ErrorKind::NoAttribute, format!("no such attribute: `{name}`"));
        let (asked, has_permissions, has_attr) = {
            let (memory, now) = (self.cache.memory.lock(), Moment::now());
            if let Some(acl) = memory.acl(inode, now).filter(|_| is_acl) {
                return Ok(acl.clone());
            }
            if let Some(known) = memory.xattrs(inode, now).and_then(|known| known.value(inode, caller, name)) {
                return known.ok_or_else(absent);
            }
            (memory.ask(now), memory.has_permissions(inode), memory.has_attr(inode))
        };
        let answer = match self.query(caller, query).await {
            Ok(Answer::Xattr(value)) => Ok(value),
            Ok(_) => return Err(unexpected_answer("GetXattr")),
            Err(error) if error.kind == ErrorKind::NoAttribute => Err(error),
            Err(error) => return Err(error),
        };
        if self.options.cache_metadata {
            let (mut memory, value) = (self.cache.memory.lock(), answer.as_ref().ok());
            if let Some(acl) = value.filter(|_| is_acl && has_permissions) {
                memory.learn_acl(asked, inode, acl);
            }
            if let Some(fact) = Fact::of(caller, name, value).filter(|_| has_attr) {
                memory.learn_xattr(asked, inode, fact);
            }
        }
        answer
    }

    /// The names of the extended attributes that the caller may see.
    pub async fn list_xattrs(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<Vec<XattrName>> {
        let query = Query::ListXattrs { inode };
        if let Some(Answer::XattrNames(names)) = self.answer_locally(caller, &query).await? {
            return Ok(names);
        }
        let asked = {
            let (memory, now) = (self.cache.memory.lock(), Moment::now());
            if let Some(names) = memory.xattrs(inode, now).and_then(|known| known.names(inode, caller)) {
                return Ok(names);
            }
            (self.options.cache_metadata && memory.has_attr(inode)).then(|| memory.ask(now))
        };
        let Answer::XattrNames(names) = self.query(caller, query).await? else {
            return Err(unexpected_answer("ListXattrs"));
        };
        if let Some(asked) = asked {
            let fact = Fact::Names { for_root: caller.uid == 0, names: names.clone() };
            self.cache.memory.lock().learn_xattr(asked, inode, fact);
        }
        Ok(names)
    }

    /// Sends a query, and caches the answer if the leader allows that.
    pub fn query_and_cache<'a>(self: &'a Arc<Self>, caller: &'a Caller, query: Query) -> Boxed<'a, Result<Answer>> {
        Box::pin(async move {
            if !self.options.cache_metadata && !matches!(query, Query::Resolve { .. }) {
                return self.query(caller, query).await;
            }
            self.charge_operations(caller, 1).await?;
            if let Some(answer) = self.answer_locally(caller, &query).await? {
                return Ok(answer);
            }
            let deadline = self.deadline();
            loop {
                let session = self.session(deadline).await?;
                // This must precede reading the stream's number: see `MetadataCache::over`.
                let asked = self.cache.memory.lock().ask(Moment::now());
                let Some(cache_stream) = self.cache.stream(session.id()) else {
                    return self.query(caller, query).await;
                };
                self.settle_doubt_soon(&session);
                let request = MetaRequest::Query {
                    session: session.id(),
                    caller: caller.clone(),
                    query: query.clone(),
                    cache_stream: Some(cache_stream.number),
                };
                let (PartialReply { reply, coverage: Coverage { crowded, parent } }, open) =
                    match self.send_caching_query(request, deadline).await {
                        Err(failed) if failed.error.kind == ErrorKind::SessionExpired => {
                            self.session_expired(session.id());
                            continue;
                        }
                        sent => sent?,
                    };
                let MetaReply::CacheableAnswer { answer, valid_ms } = reply else {
                    return Err(unexpected_answer("PartialQuery"));
                };
                // The leader cannot answer yet, and a plain query waits for it.
                if answer.as_ref().is_err_and(|error| error.kind.retryable()) {
                    return self.query(caller, query).await;
                }
                if valid_ms > 0 {
                    let until = asked.at() + Duration::from_millis(valid_ms.into());
                    let mut memory = self.cache.memory.lock();
                    match (&query, &answer) {
                        (Query::Lookup { parent, name }, Ok(Answer::Attr(attr))) => {
                            memory.learn_name(asked, *parent, name, Some(attr), until);
                        }
                        (Query::Lookup { parent, name }, Err(error)) if error.kind == ErrorKind::NotFound => {
                            memory.learn_name(asked, *parent, name, None, until);
                        }
                        (Query::ReadDir { inode, .. }, Ok(Answer::Page(page))) => {
                            for entry in &page.entries {
                                if entry.attr.is_some() {
                                    memory.learn_name(asked, *inode, &entry.name, entry.attr.as_ref(), until);
                                }
                            }
                        }
                        (Query::Resolve { names, .. }, Ok(Answer::Resolved { resolved, denied: false })) => {
                            paths::learn(&mut memory, asked, names, resolved, until);
                        }
                        (Query::TestLock { inode, claim }, Ok(Answer::Lock(found))) => {
                            memory.learn_unlocked(
                                asked,
                                locks_of(*inode),
                                *claim,
                                found.map(|(_, held)| held.range),
                                until,
                            );
                        }
                        (_, Ok(Answer::Attr(attr))) => memory.learn_attr(asked, attr, until),
                        _ => {}
                    }
                    if let Some(parent) = parent {
                        memory.learn_parent(asked, *parent, until);
                    }
                    memory.drop_contents(&crowded);
                }
                // No invalidation says that other clients keep changing these.
                self.delegated.others_changed(&crowded);
                if let (Some(open), Ok(Answer::Attr(found))) = (open, &answer) {
                    self.keep_lookup_open(caller, asked, found, open);
                    self.charge_operations(caller, 1).await?;
                }
                return answer.map_err(Error::from);
            }
        })
    }

    /// Keeps the stream open from when it is first wanted, until the client is shut down or dropped.
    pub fn start_cache_stream(self: &Arc<Self>) {
        if self.options.cache_metadata {
            self.spawn_cache_stream();
        }
    }

    pub(super) fn spawn_cache_stream(self: &Arc<Self>) {
        if self.cache.has_stream_task.swap(true, Ordering::SeqCst) {
            return;
        }
        let (group, cache, stopped) = (self.group.clone(), self.cache.clone(), self.stopped.clone());
        tokio::spawn(stream::keep_stream_open(Arc::downgrade(self), group, cache, stopped));
    }
}

fn attr_in(answer: Result<Answer>) -> Result<Attr> {
    expect_reply!(answer?, Answer::Attr(attr) => attr, "an attribute query")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_without_a_known_outcome_suspends_the_cache() {
        for is_in_doubt in [false, true] {
            let cache = MetadataCache::default();
            let op = Op::Rmdir { parent: InodeId::ROOT, name: Name::new(b"dir".to_vec()).unwrap() };
            let mut changing = cache.changing(&op);
            changing.in_doubt = is_in_doubt.then_some(RequestId { session: SessionId(1), number: 1 });
            drop(changing);
            assert_eq!(cache.may_learn(cache.asked(), InodeId::ROOT), !is_in_doubt);
        }
    }
}
