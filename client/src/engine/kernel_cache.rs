//! Tracks the attributes and names that a mount's kernel may cache ("lent" in this module).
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

/// The kernel counts from when the program that has asked gets to see the answer, which may have to wait for a
/// processor.
const LATE: Duration = Duration::from_millis(200);

/// The pause before an invalidation is repeated for an inode that the kernel is about to get or to forget.
const ASK_AGAIN: Duration = Duration::from_millis(5);

/// So much earlier than this client the kernel stops to believe names: they cannot be taken back, and the leader waits
/// for nobody longer than he may believe. If the program that has asked gets a processor later than that, the kernel
/// believes a name that others see changed.
const NAME_MARGIN: Duration = Duration::from_millis(120);

/// A program that works through a large directory comes back to a name later than one in a small one. So a name of a
/// private directory is lent until so long after the one before: with more than 500 a second the term grows, and with
/// fewer it shrinks to the usual one.
const BUSY_STEP: Duration = Duration::from_millis(2);

/// Up to here it grows. Whoever looks first into such a directory from elsewhere, or moves a name out, waits for that.
const BUSY_TERM_MAX: Duration = Duration::from_millis(500);

/// Inodes lent at one time; more are not lent.
const LENT_MAX: usize = 64 << 10;

/// So much earlier than this client the kernel stops to believe: it rounds times up.
const MARGIN: Duration = Duration::from_millis(20);

/// A callback that invalidates the kernel's cached attributes of an inode. It returns `false` if the kernel does not
/// know the inode, because it has evicted it or has not received the reply yet.
pub type TakeBack = Box<dyn Fn(InodeId) -> bool + Send + Sync>;

/// Attributes that were taken back are not lent again for so long: to take them back is a matter of two threads.
const PAUSE: Duration = Duration::from_secs(1);

/// Nobody waits for that, and the next one who looks asks by himself.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(1);

/// A generation of the metadata cache; see [`Dfs::mark`](crate::Dfs::mark).
#[derive(Clone, Copy, Debug)]
pub struct Mark(pub(crate) [Option<Asked>; GROUPS_MAX]);

#[derive(Default)]
pub(crate) struct Lent {
    pub take_back: OnceLock<TakeBack>,
    attributes: Mutex<Attributes>,
    /// Private directories, and until when names in them are believed.
    names: Mutex<HashMap<InodeId, Moment>>,
    /// Names in other directories.
    walked: Mutex<Walked>,
    listed: Mutex<Listed>,
    /// The leader is being asked so that what is remembered may be believed for longer.
    renewing: AtomicBool,
}

#[derive(Default)]
struct Attributes {
    /// Until when they are believed.
    until: HashMap<InodeId, Moment>,
    /// Those that have just been taken back: what changes all the time is not worth it.
    resting: HashMap<InodeId, Moment>,
    /// Those of `until` that are known to be directories.
    directories: HashSet<InodeId>,
}

impl Attributes {
    /// Returns what remains to be invalidated. That stays in `until`, so that concurrent callers wait for it too.
    fn take(&mut self, inode: InodeId, now: Moment, invalidate: &TakeBack) -> Option<(InodeId, Moment)> {
        let until = self.until.get(&inode).copied().filter(|until| *until > now)?;
        if self.directories.remove(&inode) && invalidate(inode) {
            self.until.remove(&inode);
            return None;
        }
        if self.resting.len() >= LENT_MAX {
            self.resting.retain(|_, until| *until > now);
        }
        self.resting.insert(inode, now + PAUSE);
        Some((inode, until))
    }
}

/// Notes until when something is believed; `false` if there is no room.
fn note(lent: &mut HashMap<InodeId, Moment>, inode: InodeId, now: Moment, end: Moment) -> bool {
    if lent.len() >= LENT_MAX {
        lent.retain(|_, until| *until > now);
    }
    if lent.len() >= LENT_MAX && !lent.contains_key(&inode) {
        return false;
    }
    let until = lent.entry(inode).or_insert(now);
    *until = (*until).max(end);
    true
}

impl Lent {
    /// Lends what is believed until `believed`, `at_most` so long: for how long from `now` on. To be called while
    /// nobody can take back the inode from this client.
    pub fn lend(&self, inode: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, MARGIN) else { return Duration::ZERO };
        let Attributes { until: lent, resting, .. } = &mut *self.attributes.lock();
        if resting.get(&inode).is_some_and(|until| *until > now) {
            return Duration::ZERO;
        }
        if note(lent, inode, now, end) { time } else { Duration::ZERO }
    }

    /// As `lend`. A directory has no pages for which its invalidation could wait, so that needs neither a thread nor a pause.
    fn lend_directory(&self, inode: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let time = self.lend(inode, now, believed, at_most);
        if !time.is_zero() {
            let directories = &mut self.attributes.lock().directories;
            if directories.len() >= LENT_MAX {
                directories.clear();
            }
            directories.insert(inode);
        }
        time
    }

    /// As `lend`, of a name in a directory that is private to this session: nobody else changes it, and before the
    /// directory is shared, or the name is moved to where others see it, there is a wait.
    pub fn lend_private_name(&self, parent: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, MARGIN) else { return Duration::ZERO };
        if note(&mut self.names.lock(), parent, now, end) { time } else { Duration::ZERO }
    }

    /// For how long the next name in a private directory is worth lending: at least for the usual term.
    fn busy_term(&self, parent: InodeId, now: Moment, usual: Duration) -> Duration {
        let left = self.private_names_until(&[parent]).map_or(Duration::ZERO, |until| until.since(now + LATE));
        (left + BUSY_STEP).min(BUSY_TERM_MAX).max(usual)
    }

    /// A name was moved from one private directory to another, and the kernel believes it there for as long.
    pub fn private_name_moved(&self, from: InodeId, to: InodeId) {
        let mut names = self.names.lock();
        if let Some(until) = names.get(&from).copied() {
            let there = names.entry(to).or_insert(until);
            *there = until.max(*there);
        }
    }

    /// These directories have become private. Names that the kernel cached before now move without the leader's
    /// knowledge, so a recall must wait for them too. Changes in them no longer invalidate the kernel's attributes.
    pub fn directories_delegated(&self, directories: &[InodeId]) {
        let now = Moment::now();
        for directory in directories {
            self.attributes.lock().resting.remove(directory);
            let walked = self.walked.lock().last_in(*directory);
            let last = walked.max(self.listed.lock().lent_until(std::iter::once(*directory), now));
            if let Some(end) = last.filter(|end| *end > now) {
                note(&mut self.names.lock(), *directory, now, end);
            }
        }
    }

    /// As `lend`, of a name that leads to a directory, if it is looked up all the time.
    fn lend_walked(
        &self,
        (parent, name): (InodeId, &Name),
        directory: InodeId,
        now: Moment,
        believed: Moment,
        at_most: Duration,
    ) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, NAME_MARGIN) else { return Duration::ZERO };
        let lends = self.walked.lock().looked_up(parent, name, directory, now, end);
        if lends { time } else { Duration::ZERO }
    }

    /// How long something is lent that is believed until `margin` behind that, and when it is over for certain.
    fn term(&self, now: Moment, believed: Moment, at_most: Duration, margin: Duration) -> Option<(Duration, Moment)> {
        let time = believed.since(now + margin).min(at_most);
        (!time.is_zero() && self.take_back.get().is_some()).then_some((time, now + time + LATE))
    }

    /// As `lend`, of a name that was listed.
    fn lend_listed(&self, directory: InodeId, now: Moment, believed: Moment, at_most: Duration) -> Duration {
        let Some((time, end)) = self.term(now, believed, at_most, NAME_MARGIN) else { return Duration::ZERO };
        if self.listed.lock().listed(directory, now, end) { time } else { Duration::ZERO }
    }

    /// Returns when the attributes of none of these are believed any more. They may not be lent meanwhile.
    pub async fn take_back(self: &Arc<Self>, inodes: &[InodeId]) {
        let now = Moment::now();
        let lent: Vec<(InodeId, Moment)> = {
            let mut attributes = self.attributes.lock();
            inodes.iter().filter_map(|inode| attributes.take(*inode, now, self.take_back.get()?)).collect()
        };
        self.end(lent).await;
    }

    /// As `take_back`, of what has changed already without anybody's asking; does not wait. Must be called within a
    /// tokio runtime if any of it is lent.
    pub fn take_back_soon(self: &Arc<Self>, inodes: Vec<InodeId>) {
        let now = Moment::now();
        let is_lent =
            |lent: &Attributes| inodes.iter().any(|inode| lent.until.get(inode).is_some_and(|until| *until > now));
        if is_lent(&self.attributes.lock()) {
            let lent = self.clone();
            tokio::spawn(async move { lent.take_back(&inodes).await });
        }
    }

    /// As `take_back`, for a change of this session's own, also of the names that it removes. What is moved out of
    /// private directories the kernel takes along as it was lent, to where others may change it.
    pub async fn take_back_for_change(
        self: &Arc<Self>,
        inodes: &[InodeId],
        removed: &[(InodeId, Name)],
        moves_from: &[InodeId],
    ) {
        // Read off before anything is waited for, and waited for together.
        let last = if removed.is_empty() { None } else { self.take_names(removed, Moment::now()) };
        let last = last.max(self.private_names_until(moves_from));
        self.take_back(inodes).await;
        wait_until(last).await;
    }

    /// Whether the kernel may still cache names from a listing of this directory.
    pub fn has_listed_names(&self, directory: InodeId) -> bool {
        self.listed.lock().lent_until(std::iter::once(directory), Moment::now()).is_some()
    }

    fn private_names_until(&self, directories: &[InodeId]) -> Option<Moment> {
        let names = self.names.lock();
        directories.iter().filter_map(|directory| names.get(directory).copied()).max()
    }

    fn take_names(&self, removed: &[(InodeId, Name)], now: Moment) -> Option<Moment> {
        let walked = self.walked.lock().take(removed, now);
        let directories = removed.iter().map(|(directory, _)| *directory);
        walked.max(self.listed.lock().take_for_removal(directories, now))
    }

    /// As `take_back`, for another client's change, and also of the listed names in these inodes. The name of a traversed
    /// directory ends only if its parent is among `parents`, or the directory has `moved`.
    pub async fn take_back_for_others(self: &Arc<Self>, inodes: &[InodeId], parents: &[InodeId], moved: &[InodeId]) {
        let now = Moment::now();
        let walked = self.walked.lock().take_in(parents, moved, now);
        let last = walked.max(self.listed.lock().take_for_others(inodes, now));
        self.take_back(inodes).await;
        wait_until(last).await;
    }

    /// As `take_back`, also of names in those that are private directories.
    pub async fn take_back_with_names(self: &Arc<Self>, inodes: &[InodeId]) {
        self.take_back(inodes).await;
        wait_until(self.private_names_until(inodes)).await;
    }

    /// As `take_back`, of everything but names in private directories: those rest on the session's lease, and not on
    /// what a leader has said.
    pub async fn take_all_back(self: &Arc<Self>) {
        let now = Moment::now();
        let lent: Vec<(InodeId, Moment)> = {
            let attributes = self.attributes.lock();
            attributes.until.iter().map(|(inode, until)| (*inode, *until)).filter(|(_, until)| *until > now).collect()
        };
        let names = self.walked.lock().last().max(self.listed.lock().last());
        self.end(lent).await;
        wait_until(names).await;
    }

    async fn end(self: &Arc<Self>, lent: Vec<(InodeId, Moment)>) {
        let mut left = lent.clone();
        while !left.is_empty() {
            let (this, mut inodes) = (self.clone(), left.clone());
            // A thread of its own: the kernel may take its time.
            let asked = tokio::task::spawn_blocking(move || {
                let Some(take_back) = this.take_back.get() else { return inodes };
                // Another task may have finished with some of them since.
                let is_cached = |inode: &InodeId| this.attributes.lock().until.contains_key(inode);
                inodes.retain(|(inode, _)| is_cached(inode) && !take_back(*inode));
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
        for (inode, until) in lent {
            // Not if it was lent anew.
            if attributes.until.get(&inode) == Some(&until) {
                attributes.until.remove(&inode);
            }
        }
    }
}

/// The kernel asks again from then on.
async fn wait_until(over: Option<Moment>) {
    let left = over.map_or(Duration::ZERO, |over| over.since(Moment::now()));
    if !left.is_zero() {
        tokio::time::sleep(left).await;
    }
}

impl Client {
    pub fn lend(&self, attr: &Attr, at_most: Duration) -> Duration {
        let now = Moment::now();
        // No recall begins meanwhile. A late invalidation would make the kernel ignore the reply with another mount's size.
        let lend = |believed| {
            self.rights.with(|table| {
                let is_alone = !table.is_contended(attr.inode) && table.has_token(attr.inode, Use::READ_ALL.token(0));
                let lend = if attr.kind == FileKind::Directory { Lent::lend_directory } else { Lent::lend };
                if is_alone { lend(&self.watch.lent, attr.inode, now, believed, at_most) } else { Duration::ZERO }
            })
        };
        match self.private.while_held(attr, &self.files, || lend(self.lease_ends(now))) {
            Some(lent) => lent.unwrap_or_default(),
            None => self.watch.while_believed(attr, now, lend).unwrap_or_default(),
        }
    }

    fn lend_private_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Option<Duration> {
        let now = Moment::now();
        let at_most = if self.private.takes_turns(parent) { Duration::ZERO } else { at_most };
        let lend = || self.watch.lent.lend_private_name(parent, now, self.lease_ends(now), at_most);
        self.private.while_named(parent, name, attr.inode, lend)
    }

    pub fn is_latest(&self, attr: &Attr, since: Asked) -> bool {
        match self.private.while_held(attr, &self.files, || ()) {
            Some(latest) => latest.is_some(),
            None => self.watch.may_learn(since, attr.inode),
        }
    }

    pub fn lend_name(self: &Arc<Self>, parent: InodeId, name: &Name, attr: &Attr, usual: Duration) -> Duration {
        let lent = &self.watch.lent;
        if let Some(term) = self.lend_private_name(parent, name, attr, lent.busy_term(parent, Moment::now(), usual)) {
            return term;
        }
        let now = Moment::now();
        lent.listed.lock().looked_up(now);
        if attr.kind != FileKind::Directory {
            return Duration::ZERO;
        }
        let mut ends_soon = false;
        let lend = |believed: Moment| {
            ends_soon = believed.since(now) < NAME_MARGIN + usual;
            lent.lend_walked((parent, name), attr.inode, now, believed, usual)
        };
        let lends = self.watch.while_named((parent, name), attr.inode, now, lend).unwrap_or_default();
        if ends_soon && lent.walked.lock().is_walked(attr.inode, now) {
            self.believe_longer(parent);
        }
        lends
    }

    /// Asks the leader for the attributes of a directory in which a name is looked up all the time: with any answer of
    /// his everything may be believed for longer. Without that, what is answered from memory is lent no more for some
    /// time before anybody asks him again. What the name leads to may be private to this session, which answers then.
    fn believe_longer(self: &Arc<Self>, directory: InodeId) {
        if self.watch.lent.renewing.swap(true, Ordering::Relaxed) {
            return;
        }
        // Attributes are told to whoever knows the inode. A name would have to be asked for by one who may search its
        // parent.
        let (client, query) = (self.clone(), Query::GetAttr { inode: directory });
        tokio::spawn(async move {
            let renewed = tokio::time::timeout(RENEWAL_DEADLINE, client.watched(&Caller::ROOT, query)).await;
            if !matches!(renewed, Ok(Ok(_))) {
                debug!("failed to renew the metadata cache lease");
            }
            client.watch.lent.renewing.store(false, Ordering::Relaxed);
        });
    }

    pub fn lend_listed_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Duration {
        if let Some(lent) = self.lend_private_name(parent, name, attr, at_most) {
            return lent;
        }
        let now = Moment::now();
        let lend = |believed| self.watch.lent.lend_listed(parent, now, believed, at_most);
        // Only an invalidation of the parent waits for listed names, so a watch on a subdirectory's name is not enough.
        self.watch.while_entry((parent, name), attr.inode, now, lend).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    const FILE: InodeId = InodeId(7);
    const LONG: Duration = Duration::from_secs(3600);

    fn lent(knows: bool) -> (Arc<Lent>, Arc<AtomicUsize>) {
        let (lent, asked) = (Arc::new(Lent::default()), Arc::new(AtomicUsize::new(0)));
        let count = asked.clone();
        let take_back = move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            knows
        };
        assert!(lent.take_back.set(Box::new(take_back)).is_ok());
        (lent, asked)
    }

    #[test]
    fn nothing_is_lent_for_longer_than_it_is_believed_or_to_nobody() {
        let now = Moment::now();
        let (lent, _) = lent(true);
        let second = Duration::from_secs(1);
        assert_eq!(lent.lend(FILE, now, now + LONG, second), second);
        assert_eq!(lent.lend(FILE, now, now + second, LONG), second - MARGIN);
        assert_eq!(lent.lend(FILE, now, now + MARGIN, LONG), Duration::ZERO);
        assert_eq!(Lent::default().lend(FILE, now, now + LONG, second), Duration::ZERO);
    }

    #[tokio::test]
    async fn what_is_lent_is_taken_back_once() {
        let (lent, asked) = lent(true);
        let now = Moment::now();
        lent.lend(FILE, now, now + LONG, LONG);
        lent.take_back(&[InodeId(8)]).await;
        assert_eq!(asked.load(Ordering::Relaxed), 0, "another one");
        lent.take_back(&[FILE, InodeId(8)]).await;
        lent.take_back(&[FILE]).await;
        lent.take_all_back().await;
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn whoever_takes_it_back_a_second_time_meanwhile_waits_as_well() {
        let (lent, _) = lent(false);
        let now = Moment::now();
        lent.lend(FILE, now, now + LONG, TTL);
        lent.lend_private_name(DIR, now, now + LONG, TTL);
        let both = [FILE, DIR];
        let first = lent.take_back_with_names(&both);
        let second = async {
            tokio::task::yield_now().await;
            lent.take_back(&[FILE]).await;
            assert!(Moment::now().since(now) >= TTL);
            lent.take_back_with_names(&both).await;
        };
        tokio::join!(first, second);
        assert!(Moment::now().since(now) >= TTL);
    }

    #[tokio::test]
    async fn what_was_taken_back_is_not_lent_again_for_a_while() {
        let (lent, _) = lent(true);
        let now = Moment::now();
        lent.take_back(&[FILE]).await;
        assert_eq!(lent.lend(FILE, now, now + LONG, TTL), TTL, "it was not lent");
        lent.take_back(&[FILE]).await;
        let again = Moment::now();
        assert_eq!(lent.lend(FILE, again, again + LONG, TTL), Duration::ZERO);
        assert_eq!(lent.lend(InodeId(8), again, again + LONG, TTL), TTL);
        let later = again + PAUSE;
        assert_eq!(lent.lend(FILE, later, later + LONG, TTL), TTL);
    }

    #[test]
    fn a_directory_is_invalidated_without_a_wait_and_cached_again_at_once() {
        let ((lent, asked), now) = (lent(true), Moment::now());
        for round in 1..=2 {
            assert_eq!(lent.lend_directory(DIR, now, now + LONG, LONG / 2), LONG / 2);
            assert!(lent.take_back(&[DIR]).now_or_never().is_some());
            assert_eq!(asked.load(Ordering::Relaxed), round);
        }
    }

    #[tokio::test]
    async fn a_delegation_ends_the_pause_after_an_invalidation() {
        let (lent, now) = (lent(true).0, Moment::now());
        lent.lend(DIR, now, now + LONG, LONG);
        lent.take_back(&[DIR]).await;
        assert_eq!(lent.lend(DIR, now, now + LONG, TTL), Duration::ZERO);
        lent.directories_delegated(&[DIR]);
        assert_eq!(lent.lend(DIR, now, now + LONG, TTL), TTL);
    }

    #[tokio::test]
    async fn where_the_kernel_may_not_have_got_it_yet_its_time_is_waited_for() {
        let (lent, asked) = lent(false);
        let now = Moment::now();
        let time = Duration::from_millis(50);
        lent.lend(FILE, now, now + LONG, time);
        lent.take_all_back().await;
        assert!(Moment::now().since(now) >= time, "until nobody believes it");
        assert!(asked.swap(0, Ordering::Relaxed) > 1);
        lent.lend(FILE, now, now + LONG, Duration::from_nanos(1));
        tokio::time::sleep(LATE + MARGIN).await;
        lent.take_all_back().await;
        assert_eq!(asked.load(Ordering::Relaxed), 0, "it is over anyway");
    }

    #[tokio::test]
    async fn an_invalidation_ends_as_soon_as_the_kernel_has_got_or_forgotten_the_inode() {
        let (lent, now, asked) = (Arc::new(Lent::default()), Moment::now(), AtomicUsize::new(0));
        assert!(lent.take_back.set(Box::new(move |_| asked.fetch_add(1, Ordering::Relaxed) >= 2)).is_ok());
        lent.lend(FILE, now, now + LONG, LONG);
        assert!(tokio::time::timeout(LONG / 100, lent.take_back(&[FILE])).await.is_ok());
    }

    const DIR: InodeId = InodeId(3);
    const TTL: Duration = Duration::from_millis(100);

    #[tokio::test]
    async fn names_of_walked_directories_are_waited_for_when_they_change() {
        let (lent, now) = (lent(true).0, Moment::now());
        let (parent, name) = (InodeId(2), Name::new("dir").unwrap());
        let walk = |now| {
            let walks = (0..100).map(|_| lent.lend_walked((parent, &name), DIR, now, now + LONG, TTL));
            walks.max().unwrap_or_default()
        };
        assert_eq!(walk(now), TTL);
        let soon_over = now + NAME_MARGIN;
        assert_eq!(lent.lend_walked((parent, &name), DIR, now, soon_over, TTL), Duration::ZERO);
        assert_eq!(lent.lend_walked((parent, &name), DIR, now, soon_over + TTL / 2, TTL), TTL / 2);
        assert!(lent.take_back(&[parent, DIR]).now_or_never().is_some(), "attributes alone");
        let other = [(parent, Name::new("other").unwrap()), (DIR, name.clone())];
        assert!(lent.take_back_for_change(&[parent], &other, &[]).now_or_never().is_some(), "another name");
        assert!(lent.take_back_for_others(&[DIR], &[DIR], &[]).now_or_never().is_some(), "what is in it may change");
        assert!(lent.take_back_for_others(&[parent], &[], &[]).now_or_never().is_some(), "another entry of its parent");
        assert!(lent.take_back_for_others(&[], &[], &[DIR]).now_or_never().is_none());
        assert!(lent.take_all_back().now_or_never().is_none());
        assert!(lent.take_back_for_change(&[], &[(parent, name.clone())], &[]).now_or_never().is_none());
        lent.take_back_for_others(&[parent], &[parent], &[]).await;
        assert!(Moment::now().since(now) >= TTL);
        assert!(lent.take_back_for_others(&[parent], &[parent], &[]).now_or_never().is_some(), "it is over");
        assert_eq!(walk(Moment::now()), Duration::ZERO, "and not lent again for a while");
    }

    #[tokio::test]
    async fn names_in_private_directories_are_waited_for_when_these_are_shared() {
        let (lent, now) = (lent(true).0, Moment::now());
        assert_eq!(lent.lend_private_name(DIR, now, now + LONG, TTL), TTL);
        assert_eq!(lent.lend_private_name(DIR, now, now + TTL, TTL), TTL - MARGIN, "no longer than the lease");
        assert!(lent.take_back(&[DIR]).now_or_never().is_some(), "changes of this session's own need not wait");
        lent.take_back_with_names(&[DIR]).await;
        assert!(Moment::now().since(now) >= TTL);
        assert!(lent.take_back_with_names(&[DIR]).now_or_never().is_some(), "it is over");
        lent.lend_private_name(DIR, Moment::now(), Moment::now() + LONG, TTL);
        assert!(lent.take_all_back().now_or_never().is_some(), "a new leader is not kept waiting");
    }

    #[test]
    fn names_are_lent_for_longer_only_while_their_directory_is_busy() {
        let (lent, mut now) = (lent(true).0, Moment::now());
        let mut term_after = |directory, names, micros_apart| {
            let mut term = Duration::ZERO;
            for _ in 0..names {
                now = now + Duration::from_micros(micros_apart);
                term = lent.lend_private_name(directory, now, now + LONG, lent.busy_term(directory, now, TTL));
                assert_eq!(lent.private_names_until(&[directory]), Some(now + term + LATE), "it is waited for");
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
    async fn names_in_private_directories_are_waited_for_where_they_are_moved_to() {
        let (lent, now) = (lent(true).0, Moment::now());
        let (other, removed) = (InodeId(4), [(DIR, Name::new("file").unwrap())]);
        lent.lend_private_name(DIR, now, now + LONG, LONG);
        assert!(lent.take_back_for_change(&[DIR], &removed, &[]).now_or_never().is_some(), "it is only removed");
        assert!(lent.take_back_for_change(&[DIR], &removed, &[DIR]).now_or_never().is_none());
        assert!(lent.take_back_with_names(&[other]).now_or_never().is_some());
        lent.private_name_moved(DIR, other);
        assert!(lent.take_back_with_names(&[other]).now_or_never().is_none());
    }
}
