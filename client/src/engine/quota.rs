//! Checks quotas before the client acknowledges a buffered change, because the leader must accept the change afterwards.
//! The client asks the leader for an allowance, subtracts what it has already buffered, and uses the rest for up to a
//! second. See `namenode/CONSISTENCY.md`, "Quotas and policies".

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::calls;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::{Answer, Op, Query};
use dfs_proto::msg::owners::{ByteLimit, Owner, OwnerAllowance, OwnerReply, OwnerReport, OwnerRequest, Ownership};
use dfs_proto::msg::policy::{
    ALLOWANCE_BYTES_MAX, ALLOWANCE_FILES_MAX, ALLOWANCE_MS, Allowance, EffectivePolicy, QuotaDomain,
};
use dfs_proto::msg::quotas::{QuotaReply, QuotaRequest};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, SetAttr};
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::timed_out;
use crate::engine::client::Client;
use crate::error::{Error, Result, expect_reply};
use crate::inode::allowance::{Account, Admitted, ByteAllowance};
use crate::inode::state::FileState;

/// Expired entries are dropped when a table has this many.
const ENTRIES_MAX: usize = 1024;

/// Files that are flushed at the same time.
const FLUSHES: usize = 64;

#[derive(Default)]
pub(crate) struct Quotas {
    /// By the outermost directory with a limit on bytes, or by owner.
    accounts: Mutex<HashMap<ByteLimit, Arc<Account>>>,
    /// The accounts of the latest allowance. The next one probably has the same.
    latest: Mutex<Vec<Arc<Account>>>,
    /// By `DelegatedTree::top_of` and the owners of new files. Root's entry serves all in a tree that does not count by owner.
    trees: Mutex<HashMap<(InodeId, Ownership), Terms>>,
    /// The client has had an allowance in a directory that counts by owner.
    has_met_owners: AtomicBool,
    /// The inodes that this client has tried to create.
    created: AtomicU64,
    /// Allowances that expire up to this time are from before a move or a snapshot, which may have changed their terms.
    outdated: Mutex<Option<Instant>>,
}

/// An allowance, less what the client had buffered when it asked.
#[derive(Clone)]
struct Terms {
    allowance: Allowance,
    counts_owners: bool,
    /// The owner whose limit leaves the fewest bytes, unless that of a directory does.
    tightest: Option<Owner>,
    bytes: ByteAllowance,
    /// The value up to which `Quotas::created` may rise.
    created_max: u64,
}

/// How a change in a delegated directory is decided.
#[derive(Clone, Copy, Default)]
pub(crate) struct Admission {
    pub needs_leader: bool,
    /// The replication that a policy gives to a new file.
    pub replication: Option<u8>,
}

/// When the leader must learn of a removal in a delegated directory, so that other clients can use what it frees.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Urgency {
    /// Other clients get whole allowances without it.
    Later,
    /// Other clients need longer to use up what is free than the removal needs to reach the leader.
    Soon,
    BeforeReturning,
}

impl Urgency {
    fn of_removal(left: &Allowance, freed_bytes: u64) -> Urgency {
        let of = |free: Option<u64>, whole: u64, freed: u64| match free {
            Some(free) if freed > 0 && free < whole => {
                if free / 16 < freed {
                    Urgency::BeforeReturning
                } else {
                    Urgency::Soon
                }
            }
            _ => Urgency::Later,
        };
        of(left.bytes.map(|(_, free)| free), ALLOWANCE_BYTES_MAX, freed_bytes).max(of(
            left.files,
            ALLOWANCE_FILES_MAX,
            1,
        ))
    }
}

impl Quotas {
    /// Returns the number of earlier creations.
    pub fn count_creation(&self) -> u64 {
        self.created.fetch_add(1, Ordering::Relaxed)
    }

    /// The leader has moved an entry to another directory for this client, or is about to take a snapshot.
    pub fn outdate(&self) {
        *self.outdated.lock() = Some(Instant::now() + Duration::from_millis(ALLOWANCE_MS));
    }

    /// Whether this change may move a file's usage to another user or group.
    pub fn may_change_owner(&self, set: &SetAttr) -> bool {
        (set.uid.is_some() || set.gid.is_some()) && self.has_met_owners.load(Ordering::Relaxed)
    }

    fn is_current(&self, allowance: &ByteAllowance) -> bool {
        Instant::now() < allowance.expires && *self.outdated.lock() < Some(allowance.expires)
    }

    fn account(&self, limit: ByteLimit) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        if accounts.len() >= ENTRIES_MAX {
            accounts.retain(|_, account| Arc::strong_count(account) > 1);
        }
        accounts.entry(limit).or_default().clone()
    }

    fn of_tree(&self, top: InodeId, ownership: Ownership) -> Option<Terms> {
        let trees = self.trees.lock();
        let current = |ownership| trees.get(&(top, ownership)).filter(|terms| self.is_current(&terms.bytes));
        current(Ownership::default()).filter(|terms| !terms.counts_owners).or_else(|| current(ownership)).cloned()
    }

    fn forget_tree(&self, top: InodeId) {
        self.trees.lock().retain(|(other, _), _| *other != top);
    }
}

fn ownership_of(attr: &Attr) -> Ownership {
    Ownership { uid: attr.uid, gid: attr.gid }
}

/// Whether `set` gives the inode another user or group.
pub(crate) fn changes_owner(set: &SetAttr, attr: &Attr) -> bool {
    set.uid.is_some_and(|uid| uid != attr.uid) || set.gid.is_some_and(|gid| gid != attr.gid)
}

fn value_of<T: Copy>(values: &[(Arc<Account>, T)], account: &Arc<Account>) -> Option<T> {
    values.iter().find(|(of, _)| Arc::ptr_eq(of, account)).map(|(_, value)| *value)
}

fn exceeded(needed: u64, free: u64, owner: Option<Owner>) -> Error {
    let owner = owner.map(|owner| format!(" for {owner}")).unwrap_or_default();
    let message = format!("disk quota exceeded: the write needs {needed} bytes, and {free} are left{owner}");
    Error::new(ErrorKind::QuotaExceeded, message)
}

impl Client {
    pub fn has_domains(&self) -> bool {
        self.sessions.current().is_some_and(|session| session.has_domains())
    }

    /// `write`, if the bytes fit in the file's quotas. A write that exceeds one allowance can be done in part.
    pub async fn write_within_quota(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        mut offset: u64,
        mut bytes: Bytes,
    ) -> Result<()> {
        loop {
            let part = bytes.split_to(bytes.len().min(ALLOWANCE_BYTES_MAX as usize));
            let len = part.len();
            let _admitted = self.admit_bytes(file, Some(offset), len).await?;
            self.write(file, offset, part).await?;
            if bytes.is_empty() {
                return Ok(());
            }
            offset += len as u64;
        }
    }

    /// Refuses a write that does not fit in the file's quotas. `offset` is `None` for an append. The caller keeps the result
    /// until the bytes are buffered or committed.
    pub async fn admit_bytes(self: &Arc<Self>, file: &FileState, offset: Option<u64>, len: usize) -> Result<Admitted> {
        if self.sessions.current().is_some_and(|session| !session.has_domains()) {
            return Ok(Admitted::default());
        }
        let admitted = {
            let inner = file.inner.lock();
            let allowance = inner.allowance.as_ref().filter(|allowance| self.quotas.is_current(allowance));
            allowance.and_then(|allowance| allowance.admit(allowance.needed(&inner.attr, offset, len as u64)?))
        };
        match admitted {
            Some(admitted) => Ok(admitted),
            None => self.ask_and_admit(file, offset, len as u64).await,
        }
    }

    fn ask_and_admit<'a>(
        self: &'a Arc<Self>,
        file: &'a FileState,
        offset: Option<u64>,
        len: u64,
    ) -> Boxed<'a, Result<Admitted>> {
        Box::pin(async move {
            let deadline = self.deadline();
            if !self.session(deadline).await?.has_domains() {
                return Ok(Admitted::default());
            }
            if len > ALLOWANCE_BYTES_MAX {
                self.require_free_bytes(file, len).await?;
            }
            let (mut stored, mut has_waited, mut counts_overwrites) = (Vec::new(), false, None);
            loop {
                let Terms { allowance, mut bytes, tightest, .. } = self.ask_terms(file.inode, None, &stored).await?;
                bytes.counts_overwrites = bytes.counts_overwrites.or(counts_overwrites);
                let is_known = bytes.needed(&file.inner.lock().attr, offset, len).is_some();
                if !is_known {
                    counts_overwrites = Some(self.retains_overwrites(file.inode).await?);
                    bytes.counts_overwrites = counts_overwrites;
                }
                let needed = {
                    let mut inner = file.inner.lock();
                    inner.allowance = Some(bytes.clone());
                    bytes.needed(&inner.attr, offset, len).unwrap_or(len).min(ALLOWANCE_BYTES_MAX)
                };
                if let Some(admitted) = bytes.admit(needed) {
                    return Ok(admitted);
                }
                let Some((_, free)) = allowance.bytes else {
                    return Ok(Admitted::default());
                };
                if !stored.is_empty() && free < needed {
                    if !std::mem::replace(&mut has_waited, true) && self.await_replaced().await? {
                        continue;
                    }
                    return Err(exceeded(needed, free, tightest));
                }
                if deadline.passed() {
                    return Err(timed_out("checking the quota"));
                }
                // Buffered data may only replace other data, and queued removals may free space.
                let (mut dirty, mut buffered) = (BTreeMap::new(), Vec::new());
                for (account, _) in bytes.limits {
                    let counts = account.counts();
                    dirty.extend(self.dirty_files_of(&account).into_iter().map(|file| (file.inode, file)));
                    buffered.push((account, counts.admitted - counts.in_flight));
                }
                let flushes = dirty.into_values();
                let flushes = flushes.map(|file| async move { self.flush(&file, deadline).await });
                let flushed: Vec<_> = stream::iter(flushes).buffer_unordered(FLUSHES).collect().await;
                // Data that was lost uses no space, and its own file reports the loss.
                if let Some(error) = flushed.into_iter().filter_map(Result::err).find(|error| error.kind.retryable()) {
                    return Err(error);
                }
                self.send_queued().await?;
                // A removed file counts until the leader knows that it is closed.
                self.report_closed_now().await;
                stored = buffered;
            }
        })
    }

    /// Checks an append that is larger than any allowance. Unlike a write, it cannot be done in parts.
    async fn require_free_bytes(self: &Arc<Self>, file: &FileState, needed: u64) -> Result<()> {
        let (Ownership { uid, gid }, file) = (ownership_of(&file.inner.lock().attr), file.inode);
        let report = self.limits_of(&Caller::new(uid, gid, Vec::new()), file).await?;
        let owners = report.into_iter().flat_map(|report| report.owners);
        let of_owners = owners.filter_map(|usage| Some((usage.free_bytes()?, Some(usage.owner)))).min();
        let directories = self.effective_policy(file).await?.directories;
        let of_directories = directories.iter().filter_map(QuotaDomain::free_bytes).map(|free| (free, None));
        match of_directories.chain(of_owners).min() {
            Some((free, owner)) if free < needed => Err(exceeded(needed, free, owner)),
            _ => Ok(()),
        }
    }

    async fn retains_overwrites(self: &Arc<Self>, file: InodeId) -> Result<bool> {
        let reply = Box::pin(self.ask_about_quotas(&Caller::ROOT, QuotaRequest::RetainsOverwrites { file })).await?;
        expect_reply!(reply, QuotaReply::RetainsOverwrites(retains) => retains, "RetainsOverwrites")
    }

    pub async fn ask_about_quotas(self: &Arc<Self>, caller: &Caller, request: QuotaRequest) -> Result<QuotaReply> {
        // The leader of a junction's group waits until group 0 knows the restored keys.
        let may_wait = matches!(&request, QuotaRequest::RestoreSettings { pairs, .. }
            if pairs.iter().any(|(_, target)| !GroupId::of_inode(*target).is_first()));
        let attempt = if may_wait { 3 * ATTEMPT } else { ATTEMPT };
        let request = |session| calls::Quota { session, caller: caller.clone(), request: request.clone() };
        self.call_in_session(request, attempt, self.deadline()).await
    }

    /// Asks about the quotas of owners at an inode, whose creation may still be queued.
    pub fn ask_about_owners<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        request: OwnerRequest,
    ) -> Boxed<'a, Result<OwnerReply>> {
        Box::pin(async move {
            let request = QuotaRequest::Owners(request);
            let reply = self.ask_when_sent(|| self.ask_about_quotas(caller, request.clone())).await?;
            expect_reply!(reply, QuotaReply::Owners(reply) => reply, "Owners")
        })
    }

    /// The user and the group of a file that the caller would create at `inode`, if a directory counts by owner there.
    pub async fn limits_of(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<Option<OwnerReport>> {
        if !self.session(self.deadline()).await?.has_domains() {
            return Ok(None);
        }
        let reply = self.ask_about_owners(caller, OwnerRequest::OfCaller { inode }).await?;
        expect_reply!(reply, OwnerReply::Report(report) => report, "OfCaller")
    }

    /// Without `ownership`, the limits of the inode's own user and group apply.
    pub async fn ask_allowance(
        self: &Arc<Self>,
        inode: InodeId,
        ownership: Option<Ownership>,
    ) -> Result<OwnerAllowance> {
        let reply = self.ask_about_owners(&Caller::ROOT, OwnerRequest::Allowance { inode, ownership }).await?;
        expect_reply!(reply, OwnerReply::Allowance(allowance) => allowance, "Allowance")
    }

    fn dirty_files_of(&self, account: &Arc<Account>) -> Vec<Arc<FileState>> {
        let mut files = self.writes.dirty_files();
        files.retain(|file| file.inner.lock().allowance.as_ref().is_some_and(|allowance| allowance.is_of(account)));
        files
    }

    /// How many of an account's admitted bytes the leader has certainly counted. It is negative if the buffers have more
    /// than was admitted, because they also hold overwrites.
    fn committed_bytes(&self, account: &Arc<Account>) -> i128 {
        // In this order, bytes that reach a buffer meanwhile are counted twice and not missed.
        let counts = account.counts();
        let buffered: u64 = self.dirty_files_of(account).iter().map(|file| file.inner.lock().writes.bytes()).sum();
        i128::from(counts.admitted) - i128::from(counts.in_flight + buffered + self.delegated.journaled_bytes())
    }

    /// `stored` says how many of an account's admitted bytes the caller has had committed.
    fn ask_terms<'a>(
        self: &'a Arc<Self>,
        inode: InodeId,
        ownership: Option<Ownership>,
        stored: &'a [(Arc<Account>, u64)],
    ) -> Boxed<'a, Result<Terms>> {
        Box::pin(async move {
            let mut expected = self.quotas.latest.lock().clone();
            loop {
                let expires = Instant::now() + Duration::from_millis(ALLOWANCE_MS);
                let committed =
                    Vec::from_iter(expected.iter().map(|account| (account.clone(), self.committed_bytes(account))));
                let sent = self.quotas.created.load(Ordering::Relaxed).saturating_sub(self.delegated.unsent_inodes());
                let OwnerAllowance { all: allowance, bytes, counts_owners } =
                    match self.ask_allowance(inode, ownership).await {
                        // The change itself reports that.
                        Err(error) if error.kind == ErrorKind::Stale => OwnerAllowance::default(),
                        answer => answer?,
                    };
                self.quotas.has_met_owners.fetch_or(counts_owners, Ordering::Relaxed);
                expected = bytes.iter().map(|(limit, _)| self.quotas.account(*limit)).collect();
                let limits = expected.iter().zip(&bytes).map(|(account, (_, free))| {
                    let committed = value_of(&committed, account)?;
                    let committed = value_of(stored, account).map_or(committed, |bytes| committed.max(bytes.into()));
                    Some((account.clone(), u64::try_from(committed + i128::from(*free)).unwrap_or(0)))
                });
                // What was buffered must be known from before the question.
                let Some(limits) = limits.collect::<Option<Vec<_>>>() else {
                    self.quotas.latest.lock().clone_from(&expected);
                    continue;
                };
                let tightest = bytes.iter().min_by_key(|(_, free)| *free).and_then(|((_, owner), _)| *owner);
                let created_max = allowance.files.map_or(u64::MAX, |free| sent + free);
                // While a whole allowance is left, overwrites are not worth a request.
                let counts_overwrites =
                    allowance.bytes.is_none_or(|(_, free)| free >= ALLOWANCE_BYTES_MAX).then_some(false);
                return Ok(Terms {
                    allowance,
                    counts_owners,
                    tightest,
                    bytes: ByteAllowance { expires, limits, counts_overwrites },
                    created_max,
                });
            }
        })
    }

    /// The quotas and the policy of an inode, whose creation may still be queued.
    pub async fn effective_policy(self: &Arc<Self>, inode: InodeId) -> Result<EffectivePolicy> {
        let root = Caller::ROOT;
        let reply = self.ask_when_sent(|| self.query(&root, Query::EffectivePolicy { inode })).await?;
        expect_reply!(reply, Answer::EffectivePolicy(effective_policy) => effective_policy, "EffectivePolicy")
    }

    /// Asks about an inode, and asks again after sending the queue if the leader may not know the inode yet.
    async fn ask_when_sent<T, F: Future<Output = Result<T>>>(self: &Arc<Self>, ask: impl Fn() -> F) -> Result<T> {
        match ask().await {
            Err(error) if matches!(error.kind, ErrorKind::Stale | ErrorKind::AccessDenied) => {
                self.send_queued().await?;
                ask().await
            }
            answer => answer,
        }
    }

    async fn terms_of_tree(self: &Arc<Self>, top: InodeId, ownership: Ownership) -> Result<Terms> {
        if let Some(terms) = self.quotas.of_tree(top, ownership) {
            return Ok(terms);
        }
        let terms = self.ask_terms(top, Some(ownership), &[]).await?;
        let mut trees = self.quotas.trees.lock();
        if trees.len() >= ENTRIES_MAX {
            trees.clear();
        }
        trees.insert((top, if terms.counts_owners { ownership } else { Ownership::default() }), terms.clone());
        Ok(terms)
    }

    /// Leaves a change to the leader if it may exceed a quota, or takes an inode to another quota or policy.
    pub async fn admit_change(self: &Arc<Self>, caller: &Caller, op: &Op) -> Result<Admission> {
        let root = Ownership::default();
        match op {
            Op::SetAttr { inode, set, .. }
                if self.delegated.attr(*inode).is_some_and(|attr| changes_owner(set, &attr)) =>
            {
                let terms = match self.delegated.top_of(*inode).or_else(|| self.delegated.top_of_file(*inode)) {
                    Some(top) => self.terms_of_tree(top, root).await?,
                    None => self.ask_terms(*inode, None, &[]).await?,
                };
                Ok(Admission { needs_leader: terms.counts_owners, replication: None })
            }
            Op::MakeMasked { parent, .. } => self.admit_creation(caller, *parent).await,
            Op::Rename { from_parent, to_parent, .. } => {
                let tops = self.delegated.top_of(*from_parent).zip(self.delegated.top_of(*to_parent));
                let Some((from, to)) = tops.filter(|(from, to)| from != to) else { return Ok(Admission::default()) };
                let (from, to) = (self.terms_of_tree(from, root).await?, self.terms_of_tree(to, root).await?);
                Ok(Admission { needs_leader: from.allowance.directory != to.allowance.directory, replication: None })
            }
            Op::Link { inode, parent, .. } if self.delegated.holds(*inode) => {
                let Some(top) = self.delegated.top_of(*parent) else { return Ok(Admission::default()) };
                let from = match self.delegated.top_of_file(*inode) {
                    Some(from) if from == top => return Ok(Admission::default()),
                    Some(from) => self.terms_of_tree(from, root).await?,
                    None => self.ask_terms(*inode, None, &[]).await?,
                };
                let to = self.terms_of_tree(top, root).await?;
                Ok(Admission { needs_leader: from.allowance.directory != to.allowance.directory, replication: None })
            }
            _ => Ok(Admission::default()),
        }
    }

    async fn admit_creation(self: &Arc<Self>, caller: &Caller, parent: InodeId) -> Result<Admission> {
        let Some(top) = self.delegated.top_of(parent) else {
            self.quotas.count_creation();
            return Ok(Admission::default());
        };
        let caller = self.key.caller(caller);
        let own = Ownership { uid: caller.uid, gid: caller.gid };
        let ownership = self.delegated.attr(parent).map_or(own, |parent| own.in_directory(parent.mode, parent.gid));
        let mut terms = self.terms_of_tree(top, ownership).await?;
        if self.quotas.created.load(Ordering::Relaxed) >= terms.created_max {
            self.send_queued().await?;
            self.quotas.forget_tree(top);
            terms = self.terms_of_tree(top, ownership).await?;
        }
        if terms.allowance.files == Some(0) && self.await_replaced().await? {
            self.quotas.forget_tree(top);
            terms = self.terms_of_tree(top, ownership).await?;
        }
        let needs_leader = self.quotas.count_creation() >= terms.created_max;
        Ok(Admission { needs_leader, replication: terms.allowance.replication })
    }

    /// Makes the quota that a removal frees available to all clients. `removed` is `None` for a directory.
    pub fn free_quota<'a>(self: &'a Arc<Self>, parent: InodeId, removed: Option<&'a Attr>) -> Boxed<'a, ()> {
        Box::pin(async move {
            if !self.has_domains() {
                return;
            }
            let Some(top) = self.delegated.top_of(parent) else {
                if removed.is_some_and(|attr| attr.nlink == 0 && self.open_files.is_unreported(attr.inode)) {
                    self.report_closed_now().await;
                }
                return;
            };
            let sent = async {
                let left = self.terms_of_tree(top, removed.map(ownership_of).unwrap_or_default()).await?.allowance;
                match Urgency::of_removal(&left, removed.map_or(0, |attr| attr.mapped_bytes)) {
                    Urgency::Later => {}
                    Urgency::Soon => self.delegated.report_soon(),
                    Urgency::BeforeReturning => {
                        self.send_queued().await?;
                        self.quotas.forget_tree(top);
                    }
                }
                Ok::<_, Error>(())
            };
            // The removal itself has succeeded, and stays in the queue.
            if let Err(error) = Box::pin(sent).await {
                debug!(%error, "failed to send a removal that frees quota");
            }
        })
    }

    /// A new file in a delegated directory starts with that directory's allowance, which saves a request.
    pub fn inherit_allowance(&self, parent: InodeId, attr: &Attr, file: &FileState) {
        if self.has_domains()
            && let Some(terms) =
                self.delegated.top_of(parent).and_then(|top| self.quotas.of_tree(top, ownership_of(attr)))
        {
            file.inner.lock().allowance = Some(ByteAllowance { counts_overwrites: Some(false), ..terms.bytes });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_the_more_urgent_the_less_the_quota_has_left() {
        let of = |bytes, files, freed| {
            Urgency::of_removal(&Allowance { bytes: Some((InodeId(2), bytes)), files, ..Allowance::default() }, freed)
        };
        assert_eq!(of(ALLOWANCE_BYTES_MAX, Some(ALLOWANCE_FILES_MAX), 1 << 30), Urgency::Later);
        assert_eq!(of(0, None, 0), Urgency::Later);
        assert_eq!(of(1 << 20, None, 100), Urgency::Soon);
        assert_eq!(of(1 << 20, None, 1 << 20), Urgency::BeforeReturning);
        assert_eq!(of(ALLOWANCE_BYTES_MAX, Some(0), 0), Urgency::BeforeReturning);
    }
}
