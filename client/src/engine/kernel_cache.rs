//! Tracks the attributes and names that a mount's kernel may cache.
//!
//! The kernel gets a TTL only within the client's own cache lease, and the client invalidates the kernel's copy before
//! it acknowledges an invalidation from the leader. Attributes can be invalidated at once, but a name has to expire.
//! Names therefore get a TTL only where they rarely change: in delegated directories, for frequently traversed
//! directories, and for programs that list a directory and then look up its entries.

mod listed;
mod walked;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::msg::groups::GROUPS_MAX;
use dfs_proto::msg::meta::Query;
use dfs_proto::{Attr, Caller, FileKind, InodeId, Name};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tracing::debug;

use crate::engine::cache::Asked;
use crate::engine::client::Client;
use crate::rights::tokens::Use;
use listed::Listed;
use walked::Walked;

/// The allowance for scheduling delay. The kernel starts a TTL when the calling program sees the reply, and that
/// program may have to wait for a processor.
const LATE: Duration = Duration::from_millis(200);

/// The pause before an invalidation is repeated for an inode that the kernel is about to get or to forget.
const ASK_AGAIN: Duration = Duration::from_millis(5);

/// A name's TTL ends this long before the client's cache lease. Names cannot be invalidated, and the leader waits for a
/// client only until its lease ends. If the calling program is scheduled later than this margin, the kernel can use a
/// name that other clients already see changed.
const NAME_MARGIN: Duration = Duration::from_millis(120);

/// A program takes longer to return to a name in a large directory than in a small one. The TTL of a name in a
/// delegated directory therefore ends this long after the previous one. Above 500 look-ups a second the TTL grows, and
/// below that it shrinks to the usual value.
const BUSY_STEP: Duration = Duration::from_millis(2);

/// The longest such TTL. Another client's first access to the directory, or a rename out of it, may wait this long.
const BUSY_TERM_MAX: Duration = Duration::from_millis(500);

/// The most inodes that have a TTL at one time. Further inodes get none.
const LEASED_MAX: usize = 64 << 10;

/// A TTL ends this long before the client's own lease, because the kernel rounds times up.
const MARGIN: Duration = Duration::from_millis(20);

/// A callback that invalidates the kernel's cached attributes of an inode. It returns `false` if the kernel does not
/// know the inode, because it has evicted it or has not received the reply yet.
pub type Invalidator = Box<dyn Fn(InodeId) -> bool + Send + Sync>;

/// Attributes get no TTL for this long after an invalidation, which is costly because it involves two threads.
const PAUSE: Duration = Duration::from_secs(1);

/// The deadline for renewing the cache lease in the background. No call waits for that, and a later look-up asks the
/// leader itself.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(1);

/// A generation of the metadata cache; see [`Dfs::mark`](crate::Dfs::mark).
#[derive(Clone, Copy, Debug)]
pub struct Mark(pub(crate) [Option<Asked>; GROUPS_MAX]);

#[derive(Default)]
pub(crate) struct KernelLeases {
    pub invalidate: OnceLock<Invalidator>,
    attributes: Mutex<Attributes>,
    /// For each delegated directory, when the kernel's cached names in it expire.
    names: Mutex<HashMap<InodeId, Moment>>,
    /// Names in other directories.
    walked: Mutex<Walked>,
    listed: Mutex<Listed>,
    /// Whether a request to renew the cache lease is in flight.
    renewing: AtomicBool,
}

#[derive(Default)]
struct Attributes {
    /// When the kernel's cached attributes of each inode expire.
    until: HashMap<InodeId, Moment>,
    /// Recently invalidated inodes, which get no TTL until the given time. Caching constantly changing attributes does
    /// not pay.
    resting: HashMap<InodeId, Moment>,
    /// Those of `until` that are known to be directories.
    directories: HashSet<InodeId>,
}

impl Attributes {
    /// Returns what remains to be invalidated. That stays in `until`, so that concurrent callers wait for it too.
    fn take(&mut self, inode: InodeId, now: Moment, invalidate: &Invalidator) -> Option<(InodeId, Moment)> {
        let until = self.until.get(&inode).copied().filter(|until| *until > now)?;
        if self.directories.remove(&inode) && invalidate(inode) {
            self.until.remove(&inode);
            return None;
        }
        if self.resting.len() >= LEASED_MAX {
            self.resting.retain(|_, until| *until > now);
        }
        self.resting.insert(inode, now + PAUSE);
        Some((inode, until))
    }
}

/// Records when a cached entry expires. Returns `false` if the table is full.
fn note(leased: &mut HashMap<InodeId, Moment>, inode: InodeId, now: Moment, end: Moment) -> bool {
    if leased.len() >= LEASED_MAX {
        leased.retain(|_, until| *until > now);
    }
    if leased.len() >= LEASED_MAX && !leased.contains_key(&inode) {
        return false;
    }
    let until = leased.entry(inode).or_insert(now);
    *until = (*until).max(end);
    true
}

impl KernelLeases {
    /// Returns the TTL, from `now`, for attributes that this client may cache until `believed`. The TTL does not exceed
    /// `at_most`. The caller must prevent the invalidation of the inode in the client's own cache during the call.
    pub fn lease(&self, inode: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, MARGIN) else { return Duration::ZERO };
        let Attributes { until: leased, resting, .. } = &mut *self.attributes.lock();
        if resting.get(&inode).is_some_and(|until| *until > now) {
            return Duration::ZERO;
        }
        if note(leased, inode, now, end) { time } else { Duration::ZERO }
    }

    /// As `lease`. A directory has no pages for which its invalidation could wait, so that needs neither a thread nor a pause.
    fn lease_directory(&self, inode: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let time = self.lease(inode, now, believed, at_most);
        if !time.is_zero() {
            let directories = &mut self.attributes.lock().directories;
            if directories.len() >= LEASED_MAX {
                directories.clear();
            }
            directories.insert(inode);
        }
        time
    }

    /// As `lease`, for a name in a directory that is delegated to this session. No other client changes the name, and
    /// the client waits for the TTL before it returns the delegation or moves the name to where others can see it.
    pub fn lease_delegated_name(&self, parent: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, MARGIN) else { return Duration::ZERO };
        if note(&mut self.names.lock(), parent, now, end) { time } else { Duration::ZERO }
    }

    /// The TTL for the next name in a delegated directory, which is at least `usual`.
    fn busy_term(&self, parent: InodeId, now: Moment, usual: Duration) -> Duration {
        let left = self.delegated_names_until(&[parent]).map_or(Duration::ZERO, |until| until.since(now + LATE));
        (left + BUSY_STEP).min(BUSY_TERM_MAX).max(usual)
    }

    /// Records a rename between two delegated directories. The kernel keeps the name's TTL in the new directory.
    pub fn delegated_name_moved(&self, from: InodeId, to: InodeId) {
        let mut names = self.names.lock();
        if let Some(until) = names.get(&from).copied() {
            let there = names.entry(to).or_insert(until);
            *there = until.max(*there);
        }
    }

    /// Records that these directories are now delegated. Names that the kernel cached before now move without the
    /// leader's knowledge, so a recall must wait for them too. Changes in them no longer invalidate the kernel's
    /// attributes.
    pub fn directories_delegated(&self, directories: &[InodeId]) {
        let now = Moment::now();
        for directory in directories {
            self.attributes.lock().resting.remove(directory);
            let walked = self.walked.lock().last_in(*directory);
            let last = walked.max(self.listed.lock().leased_until(std::iter::once(*directory), now));
            if let Some(end) = last.filter(|end| *end > now) {
                note(&mut self.names.lock(), *directory, now, end);
            }
        }
    }

    /// As `lease`, for the name of a directory. The name gets a TTL only if it is looked up frequently.
    fn lease_walked(
        &self,
        (parent, name): (InodeId, &Name),
        directory: InodeId,
        now: Moment,
        believed: Moment,
        at_most: Duration,
    ) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, NAME_MARGIN) else { return Duration::ZERO };
        let grants_lease = self.walked.lock().looked_up(parent, name, directory, now, end);
        if grants_lease { time } else { Duration::ZERO }
    }

    /// Returns a TTL that ends at least `margin` before `believed`, and the time by which it has certainly expired.
    fn term(&self, now: Moment, believed: Moment, at_most: Duration, margin: Duration) -> Option<(Duration, Moment)> {
        let time = believed.since(now + margin).min(at_most);
        (!time.is_zero() && self.invalidate.get().is_some()).then_some((time, now + time + LATE))
    }

    /// As `lease`, for a name in a listing.
    fn lease_listed(&self, directory: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, NAME_MARGIN) else { return Duration::ZERO };
        if self.listed.lock().listed(directory, now, end) { time } else { Duration::ZERO }
    }

    /// Returns once the kernel no longer caches the attributes of any of these inodes. They must not get a new TTL
    /// meanwhile.
    pub async fn invalidate(self: &Arc<Self>, inodes: &[InodeId]) {
        let now = Moment::now();
        let leased: Vec<(InodeId, Moment)> = {
            let mut attributes = self.attributes.lock();
            inodes.iter().filter_map(|inode| attributes.take(*inode, now, self.invalidate.get()?)).collect()
        };
        self.end(leased).await;
    }

    /// As `invalidate`, for inodes that have already changed without a request. It does not wait. It must be called
    /// within a tokio runtime if the kernel may cache any of them.
    pub fn invalidate_soon(self: &Arc<Self>, inodes: Vec<InodeId>) {
        let now = Moment::now();
        let is_leased =
            |leased: &Attributes| inodes.iter().any(|inode| leased.until.get(inode).is_some_and(|until| *until > now));
        if is_leased(&self.attributes.lock()) {
            let leased = self.clone();
            tokio::spawn(async move { leased.invalidate(&inodes).await });
        }
    }

    /// As `invalidate`, for this session's own change. It also waits for the names that the change removes to expire,
    /// and for those in `moves_from`: a name that is moved out of a delegated directory keeps its TTL, in a place where
    /// other clients may change it.
    pub async fn invalidate_for_change(
        self: &Arc<Self>,
        inodes: &[InodeId],
        removed: &[(InodeId, Name)],
        moves_from: &[InodeId],
    ) {
        // Read the expiry times before any wait, so that the waits overlap.
        let last = if removed.is_empty() { None } else { self.take_names(removed, Moment::now()) };
        let last = last.max(self.delegated_names_until(moves_from));
        self.invalidate(inodes).await;
        wait_until(last).await;
    }

    /// Whether the kernel may still cache names from a listing of this directory.
    pub fn has_listed_names(&self, directory: InodeId) -> bool {
        self.listed.lock().leased_until(std::iter::once(directory), Moment::now()).is_some()
    }

    fn delegated_names_until(&self, directories: &[InodeId]) -> Option<Moment> {
        let names = self.names.lock();
        directories.iter().filter_map(|directory| names.get(directory).copied()).max()
    }

    fn take_names(&self, removed: &[(InodeId, Name)], now: Moment) -> Option<Moment> {
        let walked = self.walked.lock().take(removed, now);
        let directories = removed.iter().map(|(directory, _)| *directory);
        walked.max(self.listed.lock().take_for_removal(directories, now))
    }

    /// As `invalidate`, for another client's change, and also of the listed names in these inodes. The name of a traversed
    /// directory ends only if its parent is among `parents`, or the directory has `moved`.
    pub async fn invalidate_for_others(self: &Arc<Self>, inodes: &[InodeId], parents: &[InodeId], moved: &[InodeId]) {
        let now = Moment::now();
        let walked = self.walked.lock().take_in(parents, moved, now);
        let last = walked.max(self.listed.lock().take_for_others(inodes, now));
        self.invalidate(inodes).await;
        wait_until(last).await;
    }

    /// As `invalidate`, and also waits for the names in the delegated directories among these inodes to expire.
    pub async fn invalidate_with_names(self: &Arc<Self>, inodes: &[InodeId]) {
        self.invalidate(inodes).await;
        wait_until(self.delegated_names_until(inodes)).await;
    }

    /// As `invalidate`, for everything except names in delegated directories. Those depend on the session lease, not on
    /// a leader's answers.
    pub async fn invalidate_all(self: &Arc<Self>) {
        let now = Moment::now();
        let leased: Vec<(InodeId, Moment)> = {
            let attributes = self.attributes.lock();
            attributes.until.iter().map(|(inode, until)| (*inode, *until)).filter(|(_, until)| *until > now).collect()
        };
        let names = self.walked.lock().last().max(self.listed.lock().last());
        self.end(leased).await;
        wait_until(names).await;
    }

    async fn end(self: &Arc<Self>, leased: Vec<(InodeId, Moment)>) {
        let mut left = leased.clone();
        while !left.is_empty() {
            let (this, mut inodes) = (self.clone(), left.clone());
            // Use a blocking thread, because the kernel may be slow.
            let asked = tokio::task::spawn_blocking(move || {
                let Some(invalidate) = this.invalidate.get() else { return inodes };
                // Another task may have finished with some of them since.
                let is_cached = |inode: &InodeId| this.attributes.lock().until.contains_key(inode);
                inodes.retain(|(inode, _)| is_cached(inode) && !invalidate(*inode));
                inodes
            });
            left = asked.await.unwrap_or(left);
            if !left.is_empty() {
                tokio::time::sleep(ASK_AGAIN).await;
                let now = Moment::now();
                left.retain(|(_, until)| *until > now);
            }
        }
        let mut attributes = self.attributes.lock();
        for (inode, until) in leased {
            // Keep the entry if the inode has a new TTL.
            if attributes.until.get(&inode) == Some(&until) {
                attributes.until.remove(&inode);
            }
        }
    }
}

/// Waits until a TTL has expired, after which the kernel asks again.
async fn wait_until(over: Option<Moment>) {
    let left = over.map_or(Duration::ZERO, |over| over.since(Moment::now()));
    if !left.is_zero() {
        tokio::time::sleep(left).await;
    }
}

impl Client {
    pub fn lease(&self, attr: &Attr, at_most: Duration) -> Duration {
        let now = Moment::now();
        // No recall begins meanwhile. A late invalidation would make the kernel ignore the reply with another mount's size.
        let lease = |believed| {
            self.rights.with(|table| {
                let is_alone = !table.is_contended(attr.inode) && table.has_token(attr.inode, Use::READ_ALL.token(0));
                let lease =
                    if attr.kind == FileKind::Directory { KernelLeases::lease_directory } else { KernelLeases::lease };
                if is_alone {
                    lease(&self.cache.kernel_leases, attr.inode, now, believed, at_most)
                } else {
                    Duration::ZERO
                }
            })
        };
        match self.delegated.while_held(attr, &self.files, || lease(self.lease_ends(now))) {
            Some(leased) => leased.unwrap_or_default(),
            None => self.cache.while_believed(attr, now, lease).unwrap_or_default(),
        }
    }

    fn lease_delegated_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Option<Duration> {
        let now = Moment::now();
        let at_most = if self.delegated.takes_turns(parent) { Duration::ZERO } else { at_most };
        let lease = || self.cache.kernel_leases.lease_delegated_name(parent, now, self.lease_ends(now), at_most);
        self.delegated.while_named(parent, name, attr.inode, lease)
    }

    pub fn is_latest(&self, attr: &Attr, since: Asked) -> bool {
        match self.delegated.while_held(attr, &self.files, || ()) {
            Some(latest) => latest.is_some(),
            None => self.cache.may_learn(since, attr.inode),
        }
    }

    pub fn lease_name(self: &Arc<Self>, parent: InodeId, name: &Name, attr: &Attr, usual: Duration) -> Duration {
        let leased = &self.cache.kernel_leases;
        if let Some(term) =
            self.lease_delegated_name(parent, name, attr, leased.busy_term(parent, Moment::now(), usual))
        {
            return term;
        }
        let now = Moment::now();
        leased.listed.lock().looked_up(now);
        if attr.kind != FileKind::Directory {
            return Duration::ZERO;
        }
        let mut ends_soon = false;
        let lease = |believed: Moment| {
            ends_soon = believed.since(now) < NAME_MARGIN + usual;
            leased.lease_walked((parent, name), attr.inode, now, believed, usual)
        };
        let grants_lease = self.cache.while_named((parent, name), attr.inode, now, lease).unwrap_or_default();
        if ends_soon && leased.walked.lock().is_walked(attr.inode, now) {
            self.believe_longer(parent);
        }
        grants_lease
    }

    /// Renews the cache lease by asking the leader for the attributes of a directory in which a name is looked up
    /// frequently. Any answer from the leader extends the lease. Without this, answers from the cache would get no TTL
    /// for some time before the next request. The client asks about the parent, because the name's target may be
    /// delegated to this session, which would then answer locally.
    fn believe_longer(self: &Arc<Self>, directory: InodeId) {
        if self.cache.kernel_leases.renewing.swap(true, Ordering::Relaxed) {
            return;
        }
        // Any caller that knows the inode may read its attributes, whereas a look-up needs search permission on the
        // parent.
        let (client, query) = (self.clone(), Query::GetAttr { inode: directory });
        tokio::spawn(async move {
            let renewed = tokio::time::timeout(RENEWAL_DEADLINE, client.query_and_cache(&Caller::ROOT, query)).await;
            if !matches!(renewed, Ok(Ok(_))) {
                debug!("failed to renew the metadata cache lease");
            }
            client.cache.kernel_leases.renewing.store(false, Ordering::Relaxed);
        });
    }

    pub fn lease_listed_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Duration {
        if let Some(leased) = self.lease_delegated_name(parent, name, attr, at_most) {
            return leased;
        }
        let now = Moment::now();
        let lease = |believed| self.cache.kernel_leases.lease_listed(parent, now, believed, at_most);
        // Only an invalidation of the parent waits for listed names, so a cache registration for a subdirectory's name
        // is not enough.
        self.cache.while_entry((parent, name), attr.inode, now, lease).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    const FILE: InodeId = InodeId(7);
    const LONG: Duration = Duration::from_secs(3600);

    fn leased(knows: bool) -> (Arc<KernelLeases>, Arc<AtomicUsize>) {
        let (leased, asked) = (Arc::new(KernelLeases::default()), Arc::new(AtomicUsize::new(0)));
        let count = asked.clone();
        let invalidate = move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            knows
        };
        assert!(leased.invalidate.set(Box::new(invalidate)).is_ok());
        (leased, asked)
    }

    #[test]
    fn nothing_is_leased_for_longer_than_it_is_believed_or_to_nobody() {
        let now = Moment::now();
        let (leased, _) = leased(true);
        let second = Duration::from_secs(1);
        assert_eq!(leased.lease(FILE, now, now + LONG, second), second);
        assert_eq!(leased.lease(FILE, now, now + second, LONG), second - MARGIN);
        assert_eq!(leased.lease(FILE, now, now + MARGIN, LONG), Duration::ZERO);
        assert_eq!(KernelLeases::default().lease(FILE, now, now + LONG, second), Duration::ZERO);
    }

    #[tokio::test]
    async fn what_is_leased_is_invalidated_once() {
        let (leased, asked) = leased(true);
        let now = Moment::now();
        leased.lease(FILE, now, now + LONG, LONG);
        leased.invalidate(&[InodeId(8)]).await;
        assert_eq!(asked.load(Ordering::Relaxed), 0, "another one");
        leased.invalidate(&[FILE, InodeId(8)]).await;
        leased.invalidate(&[FILE]).await;
        leased.invalidate_all().await;
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn whoever_takes_it_back_a_second_time_meanwhile_waits_as_well() {
        let (leased, _) = leased(false);
        let now = Moment::now();
        leased.lease(FILE, now, now + LONG, TTL);
        leased.lease_delegated_name(DIR, now, now + LONG, TTL);
        let both = [FILE, DIR];
        let first = leased.invalidate_with_names(&both);
        let second = async {
            tokio::task::yield_now().await;
            leased.invalidate(&[FILE]).await;
            assert!(Moment::now().since(now) >= TTL);
            leased.invalidate_with_names(&both).await;
        };
        tokio::join!(first, second);
        assert!(Moment::now().since(now) >= TTL);
    }

    #[tokio::test]
    async fn what_was_invalidated_is_not_leased_again_for_a_while() {
        let (leased, _) = leased(true);
        let now = Moment::now();
        leased.invalidate(&[FILE]).await;
        assert_eq!(leased.lease(FILE, now, now + LONG, TTL), TTL, "it was not lent");
        leased.invalidate(&[FILE]).await;
        let again = Moment::now();
        assert_eq!(leased.lease(FILE, again, again + LONG, TTL), Duration::ZERO);
        assert_eq!(leased.lease(InodeId(8), again, again + LONG, TTL), TTL);
        let later = again + PAUSE;
        assert_eq!(leased.lease(FILE, later, later + LONG, TTL), TTL);
    }

    #[test]
    fn a_directory_is_invalidated_without_a_wait_and_cached_again_at_once() {
        let ((leased, asked), now) = (leased(true), Moment::now());
        for round in 1..=2 {
            assert_eq!(leased.lease_directory(DIR, now, now + LONG, LONG / 2), LONG / 2);
            assert!(leased.invalidate(&[DIR]).now_or_never().is_some());
            assert_eq!(asked.load(Ordering::Relaxed), round);
        }
    }

    #[tokio::test]
    async fn a_delegation_ends_the_pause_after_an_invalidation() {
        let (leased, now) = (leased(true).0, Moment::now());
        leased.lease(DIR, now, now + LONG, LONG);
        leased.invalidate(&[DIR]).await;
        assert_eq!(leased.lease(DIR, now, now + LONG, TTL), Duration::ZERO);
        leased.directories_delegated(&[DIR]);
        assert_eq!(leased.lease(DIR, now, now + LONG, TTL), TTL);
    }

    #[tokio::test]
    async fn where_the_kernel_may_not_have_got_it_yet_its_time_is_waited_for() {
        let (leased, asked) = leased(false);
        let now = Moment::now();
        let time = Duration::from_millis(50);
        leased.lease(FILE, now, now + LONG, time);
        leased.invalidate_all().await;
        assert!(Moment::now().since(now) >= time, "until nobody believes it");
        assert!(asked.swap(0, Ordering::Relaxed) > 1);
        leased.lease(FILE, now, now + LONG, Duration::from_nanos(1));
        tokio::time::sleep(LATE + MARGIN).await;
        leased.invalidate_all().await;
        assert_eq!(asked.load(Ordering::Relaxed), 0, "it is over anyway");
    }

    #[tokio::test]
    async fn an_invalidation_ends_as_soon_as_the_kernel_has_got_or_forgotten_the_inode() {
        let (leased, now, asked) = (Arc::new(KernelLeases::default()), Moment::now(), AtomicUsize::new(0));
        assert!(leased.invalidate.set(Box::new(move |_| asked.fetch_add(1, Ordering::Relaxed) >= 2)).is_ok());
        leased.lease(FILE, now, now + LONG, LONG);
        assert!(tokio::time::timeout(LONG / 100, leased.invalidate(&[FILE])).await.is_ok());
    }

    const DIR: InodeId = InodeId(3);
    const TTL: Duration = Duration::from_millis(100);

    #[tokio::test]
    async fn names_of_walked_directories_are_waited_for_when_they_change() {
        let (leased, now) = (leased(true).0, Moment::now());
        let (parent, name) = (InodeId(2), Name::new("dir").unwrap());
        let walk = |now| {
            let walks = (0..100).map(|_| leased.lease_walked((parent, &name), DIR, now, now + LONG, TTL));
            walks.max().unwrap_or_default()
        };
        assert_eq!(walk(now), TTL);
        let soon_over = now + NAME_MARGIN;
        assert_eq!(leased.lease_walked((parent, &name), DIR, now, soon_over, TTL), Duration::ZERO);
        assert_eq!(leased.lease_walked((parent, &name), DIR, now, soon_over + TTL / 2, TTL), TTL / 2);
        assert!(leased.invalidate(&[parent, DIR]).now_or_never().is_some(), "attributes alone");
        let other = [(parent, Name::new("other").unwrap()), (DIR, name.clone())];
        assert!(leased.invalidate_for_change(&[parent], &other, &[]).now_or_never().is_some(), "another name");
        assert!(leased.invalidate_for_others(&[DIR], &[DIR], &[]).now_or_never().is_some(), "what is in it may change");
        assert!(
            leased.invalidate_for_others(&[parent], &[], &[]).now_or_never().is_some(),
            "another entry of its parent"
        );
        assert!(leased.invalidate_for_others(&[], &[], &[DIR]).now_or_never().is_none());
        assert!(leased.invalidate_all().now_or_never().is_none());
        assert!(leased.invalidate_for_change(&[], &[(parent, name.clone())], &[]).now_or_never().is_none());
        leased.invalidate_for_others(&[parent], &[parent], &[]).await;
        assert!(Moment::now().since(now) >= TTL);
        assert!(leased.invalidate_for_others(&[parent], &[parent], &[]).now_or_never().is_some(), "it is over");
        assert_eq!(walk(Moment::now()), Duration::ZERO, "and not lent again for a while");
    }

    #[tokio::test]
    async fn names_in_delegated_directories_are_waited_for_when_these_are_returned() {
        let (leased, now) = (leased(true).0, Moment::now());
        assert_eq!(leased.lease_delegated_name(DIR, now, now + LONG, TTL), TTL);
        assert_eq!(leased.lease_delegated_name(DIR, now, now + TTL, TTL), TTL - MARGIN, "no longer than the lease");
        assert!(leased.invalidate(&[DIR]).now_or_never().is_some(), "changes of this session's own need not wait");
        leased.invalidate_with_names(&[DIR]).await;
        assert!(Moment::now().since(now) >= TTL);
        assert!(leased.invalidate_with_names(&[DIR]).now_or_never().is_some(), "it is over");
        leased.lease_delegated_name(DIR, Moment::now(), Moment::now() + LONG, TTL);
        assert!(leased.invalidate_all().now_or_never().is_some(), "a new leader is not kept waiting");
    }

    #[test]
    fn names_are_leased_for_longer_only_while_their_directory_is_busy() {
        let (leased, mut now) = (leased(true).0, Moment::now());
        let mut term_after = |directory, names, micros_apart| {
            let mut term = Duration::ZERO;
            for _ in 0..names {
                now = now + Duration::from_micros(micros_apart);
                term = leased.lease_delegated_name(directory, now, now + LONG, leased.busy_term(directory, now, TTL));
                assert_eq!(leased.delegated_names_until(&[directory]), Some(now + term + LATE), "it is waited for");
            }
            term.as_millis()
        };
        assert_eq!(term_after(DIR, 5000, 2000), 100);
        assert_eq!(term_after(DIR, 50, 1000), 150);
        assert_eq!(term_after(DIR, 5000, 100), 500);
        assert_eq!(term_after(InodeId(4), 1, 0), 100);
        assert_eq!(term_after(DIR, 5, 100_000), 100);
    }

    #[tokio::test]
    async fn names_in_delegated_directories_are_waited_for_where_they_are_moved_to() {
        let (leased, now) = (leased(true).0, Moment::now());
        let (other, removed) = (InodeId(4), [(DIR, Name::new("file").unwrap())]);
        leased.lease_delegated_name(DIR, now, now + LONG, LONG);
        assert!(leased.invalidate_for_change(&[DIR], &removed, &[]).now_or_never().is_some(), "it is only removed");
        assert!(leased.invalidate_for_change(&[DIR], &removed, &[DIR]).now_or_never().is_none());
        assert!(leased.invalidate_with_names(&[other]).now_or_never().is_some());
        leased.delegated_name_moved(DIR, other);
        assert!(leased.invalidate_with_names(&[other]).now_or_never().is_none());
    }
}
