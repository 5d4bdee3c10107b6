//! Chooses the client of the metadata group that has an inode, a chunk or a session. See `client/ROUTER.md`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::{Caller, ChunkId, ErrorKind, InodeId, Name, SessionId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::dfs::Dfs;
use crate::api::junctions::Sources;
use crate::boxed::Boxed;
use crate::config::{ClusterConfig, NodeAddr, group_of};
use crate::engine::client::Client;
use crate::error::{Error, Result};

/// How long renames rely on the answer that the cluster has one group.
const LIST_VALID: Duration = Duration::from_secs(1);

/// How often a client that uses another group asks whether that group has been removed.
const REMOVAL_POLL: Duration = Duration::from_secs(5);

type Setup = Box<dyn Fn(&Arc<Client>) + Send + Sync>;

/// The clients of the groups other than group 0.
#[derive(Default)]
pub(crate) struct Router {
    handles: [OnceLock<Dfs>; GROUPS_MAX],
    /// What each new client gets before its first use, by purpose. The lock also orders the creation of clients.
    setups: Mutex<Vec<(&'static str, Setup)>>,
    /// The directory and the name at which each stub was last found.
    pub(super) places: Mutex<BTreeMap<InodeId, (InodeId, Name)>>,
    /// The groups that did not answer the last lookup of one of their junctions.
    pub(super) silent: [AtomicBool; GROUPS_MAX],
    /// When `refresh_groups` last got an answer.
    refreshed: Mutex<Option<Instant>>,
    /// The groups that have been removed. Their clients get no further calls.
    removed: [AtomicBool; GROUPS_MAX],
    pub(super) sources: Sources,
    /// It stays set after a removal, because snapshots can still have stubs.
    has_groups: AtomicBool,
    /// Group 0 has used inode numbers beyond its range, so the cluster can never get another group.
    is_alone: AtomicBool,
}

/// Session IDs have their group where chunk IDs do.
pub(crate) fn group_of_session(session: SessionId) -> GroupId {
    GroupId::of_chunk(ChunkId(session.0))
}

/// A removed group does not know of its removal, and would accept changes if its namenodes ran again.
fn watch_removals(client: Weak<Client>, router: Weak<Router>) -> Boxed<'static, ()> {
    Box::pin(async move {
        loop {
            tokio::time::sleep(REMOVAL_POLL).await;
            let Some((client, router)) = client.upgrade().zip(router.upgrade()) else { return };
            let first = Dfs { client, router: None };
            for group in first.removed_groups().await.unwrap_or_default() {
                router.removed[group.index()].store(true, Ordering::Relaxed);
            }
        }
    })
}

impl Dfs {
    /// `None` for a handle of one group, and if inode numbers do not name groups.
    fn routing(&self) -> Option<&Router> {
        self.router.as_deref().filter(|router| !router.is_alone.load(Ordering::Relaxed))
    }

    pub(crate) fn is_routing(&self) -> bool {
        self.routing().is_some()
    }

    /// Whether this client crosses junctions, and has seen that the cluster has several groups.
    pub fn knows_groups(&self) -> bool {
        self.routing().is_some_and(|router| router.has_groups.load(Ordering::Relaxed))
    }

    /// The metadata group to which this handle sends its requests.
    pub fn group_id(&self) -> GroupId {
        self.client.group_id()
    }

    /// A handle of this client's own group, which crosses no junction.
    pub fn unrouted(&self) -> Dfs {
        Dfs { client: self.client.clone(), router: None }
    }

    pub(super) fn record_groups(&self) {
        self.router.iter().for_each(|router| router.has_groups.store(true, Ordering::Relaxed));
    }

    fn is_removed(&self, group: GroupId) -> bool {
        self.router.as_ref().is_some_and(|router| router.removed[group.index()].load(Ordering::Relaxed))
    }

    /// Returns when the group of this client has been removed.
    pub(super) async fn await_group_removal(&self, client: &Client) {
        let group = client.group_id();
        if group.is_first() || !self.is_routing() {
            return std::future::pending().await;
        }
        while !self.is_removed(group) {
            tokio::time::sleep(REMOVAL_POLL).await;
        }
    }

    fn existing(&self, group: GroupId) -> Option<&Dfs> {
        match self.routing().filter(|_| !group.is_first() && !self.is_removed(group)) {
            Some(router) => router.handles[group.index()].get(),
            None => Some(self),
        }
    }

    /// The `Dfs` whose client serves the inode. That is `self` for group 0.
    pub async fn at(&self, inode: InodeId) -> Result<&Dfs> {
        let group = GroupId::of_inode(inode);
        match self.existing(group) {
            Some(dfs) => Ok(dfs),
            None => self.discover(group, Some(inode)).await,
        }
    }

    /// As `at`, for two inodes that one command must change.
    pub(crate) async fn at_both(&self, first: InodeId, second: InodeId) -> Result<&Dfs> {
        let (from, to) = (self.at(first).await?, self.at(second).await?);
        if Arc::ptr_eq(&from.client, &to.client) {
            return Ok(from);
        }
        let (from, to) = (from.group_id(), to.group_id());
        let text = format!("the source is in metadata group {from}, and the destination is in group {to}");
        Err(Error::new(ErrorKind::CrossQuota, text).with_hint("copy the data instead"))
    }

    /// The handle of a metadata group. The first call connects to that group.
    pub async fn in_group(&self, group: GroupId) -> Result<&Dfs> {
        match self.existing(group) {
            Some(dfs) => Ok(dfs),
            None => self.discover(group, None).await,
        }
    }

    /// As `at`, for local state. If the group has no client yet, it returns one that knows nothing of the inode.
    pub fn local(&self, inode: InodeId) -> &Dfs {
        self.existing(GroupId::of_inode(inode)).unwrap_or(self)
    }

    pub(crate) fn of_session(&self, session: SessionId) -> &Dfs {
        self.existing(group_of_session(session)).unwrap_or(self)
    }

    /// Sorts items by the group of their inodes, and keeps their order within each.
    pub async fn by_group<T>(&self, items: Vec<T>, inode: fn(&T) -> InodeId) -> Result<Vec<(&Dfs, Vec<T>)>> {
        let mut parts = BTreeMap::new();
        for item in items {
            let dfs = self.at(inode(&item)).await?;
            parts.entry(dfs.group_id()).or_insert((dfs, Vec::new())).1.push(item);
        }
        Ok(parts.into_values().collect())
    }

    /// Whether the key has a subtree or a user mapping.
    pub(crate) async fn is_confined(&self) -> Result<bool> {
        Ok(self.scope().await?.is_confined())
    }

    /// Asks group 0 for the other groups. If there is none although it has the inode `beyond`, whose number is outside
    /// its range, this client stops routing.
    pub(crate) async fn list_groups(&self, beyond: Option<InodeId>) -> Result<Vec<ClusterConfig>> {
        let Some(router) = self.routing() else { return Ok(Vec::new()) };
        let groups = self.other_groups().await?;
        if !groups.is_empty() || beyond.is_some() && !Box::pin(self.removed_groups()).await?.is_empty() {
            router.has_groups.store(true, Ordering::Relaxed);
        } else if let Some(inode) = beyond
            && self.client.getattr(&Caller::ROOT, inode).await.is_ok()
        {
            router.is_alone.store(true, Ordering::Relaxed);
        }
        Ok(groups)
    }

    /// Updates [`Dfs::knows_groups`], unless the last answer is recent.
    pub(super) async fn refresh_groups(&self) -> Result<()> {
        let Some(router) = self.routing() else { return Ok(()) };
        let last = *router.refreshed.lock();
        if last.is_none_or(|last| last.elapsed() >= LIST_VALID) {
            Box::pin(self.list_groups(None)).await?;
            *router.refreshed.lock() = Some(Instant::now());
        }
        Ok(())
    }

    fn discover(&self, group: GroupId, inode: Option<InodeId>) -> Boxed<'_, Result<&Dfs>> {
        Box::pin(async move {
            let groups = self.list_groups(inode).await?;
            match groups.into_iter().find(|config| group_of(&config.namenodes) == group) {
                Some(config) => Ok(self.join(config.namenodes)),
                // Group 0 has the inode, or reports that it does not exist.
                None if inode.is_some() => Ok(self),
                None => Err(Error::new(ErrorKind::NotFound, format!("the cluster has no metadata group {group}"))),
            }
        })
    }

    /// Creates the client of the group with these namenodes, unless it exists. It sends no request.
    pub(crate) fn join(&self, namenodes: Vec<NodeAddr>) -> &Dfs {
        let Some(router) = &self.router else { return self };
        let setups = router.setups.lock();
        router.has_groups.store(true, Ordering::Relaxed);
        router.handles[group_of(&namenodes).index()].get_or_init(|| {
            if router.handles.iter().all(|handle| handle.get().is_none()) {
                self.client.spawn(watch_removals(Arc::downgrade(&self.client), Arc::downgrade(router)));
            }
            let client = self.client.for_group(namenodes);
            setups.iter().for_each(|(_, setup)| setup(&client));
            let share = client.options.dirty_max_bytes / (self.group_clients().count() + 1);
            self.group_clients().chain([&client]).for_each(|client| client.writes.shrink_buffer(share));
            Dfs { client, router: None }
        })
    }

    /// This group, and the others in which the key can reach anything.
    pub async fn all_groups(&self) -> Result<Vec<&Dfs>> {
        let others = if self.is_routing() && self.is_confined().await? {
            Box::pin(self.groups_of_key()).await?
        } else {
            Box::pin(self.list_groups(None)).await?
        };
        Ok([self].into_iter().chain(others.into_iter().map(|config| self.join(config.namenodes))).collect())
    }

    /// The clients that exist, beginning with this group's.
    pub(crate) fn group_clients(&self) -> std::vec::IntoIter<&Arc<Client>> {
        let others = self.router.iter().flat_map(|router| &router.handles).filter_map(OnceLock::get);
        let others = others.filter(|dfs| !self.is_removed(dfs.group_id()));
        [self].into_iter().chain(others).map(|dfs| &dfs.client).collect::<Vec<_>>().into_iter()
    }

    /// Runs `work` for all existing clients at once, so that a silent group holds up no other. Returns the first error.
    pub(crate) async fn on_all<'a, F>(&'a self, mut work: impl FnMut(&'a Arc<Client>) -> F) -> Result<()>
    where
        F: Future<Output = Result<()>>,
    {
        let mut all = Vec::new();
        for client in self.group_clients() {
            let done = work(client);
            all.push(async move {
                tokio::select! {
                    biased;
                    result = done => result,
                    () = self.await_group_removal(client) => Ok(()),
                }
            });
        }
        join_all(all).await.into_iter().collect()
    }

    /// Applies `setup` to the existing clients. Later ones get the first setup of each `purpose`.
    pub(crate) fn set_up(&self, purpose: &'static str, setup: impl Fn(&Arc<Client>) + Send + Sync + 'static) {
        let setups = self.router.as_ref().map(|router| router.setups.lock());
        self.group_clients().for_each(&setup);
        if let Some(mut setups) = setups.filter(|setups| setups.iter().all(|(known, _)| *known != purpose)) {
            setups.push((purpose, Box::new(setup)));
        }
    }
}
