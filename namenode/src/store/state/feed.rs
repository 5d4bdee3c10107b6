//! What the store derives from its writes, so that frequent readers need not scan: the chunks that have changed, the
//! datanodes' digests, and the list of datanodes.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use dfs_meta::state::rows;
use dfs_meta::{Change, Fault, Table, View};
use dfs_planner::repair::Changes;
use dfs_proto::NodeId;
use dfs_proto::msg::admin::AdminState;
use parking_lot::Mutex;

use super::StateStore;

/// The registered datanodes.
#[derive(Debug)]
pub struct Roster {
    /// In ascending order.
    pub ids: Vec<NodeId>,
    pub addrs: BTreeMap<NodeId, SocketAddr>,
    /// Includes the removed datanodes.
    pub admin_states: BTreeMap<NodeId, AdminState>,
}

#[derive(Default)]
pub(super) struct Feed {
    /// Locked for the whole of a write. `None` until the first reader comes, and after too many changes.
    pub changes: Mutex<Option<Changes>>,
    /// A reader fills it under its lock, and a writer corrects it after the write, so no stale value survives.
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    roster: Option<Arc<Roster>>,
    digests: HashMap<NodeId, Vec<u64>>,
}

impl Feed {
    /// Brings the cache up to date with changes that have just been written.
    pub fn written(&self, changes: &[Change]) {
        let mut cache = self.cache.lock();
        for change in changes {
            if matches!(change.table, Table::Datanodes | Table::AdminStates) {
                cache.roster = None;
            } else if let Some((node, shard, digest)) = rows::written_digest(change)
                && let Some(cached) = cache.digests.get_mut(&node).and_then(|digests| digests.get_mut(shard))
            {
                *cached = digest;
            }
        }
    }
}

impl StateStore {
    /// As `read`, with the chunks that were changed between the previous call's view and this one, if they are known.
    pub fn read_with_changes<T>(&self, read: impl FnOnce(&dyn View, Option<Changes>) -> T) -> T {
        let generation = self.current();
        let mut feed = generation.feed.changes.lock();
        let (view, changes) = (generation.view(), feed.replace(Changes::default()));
        drop(feed);
        read(&view, changes)
    }

    pub fn roster(&self) -> Result<Arc<Roster>, Fault> {
        let generation = self.current();
        let mut cache = generation.feed.cache.lock();
        if let Some(roster) = &cache.roster {
            return Ok(roster.clone());
        }
        let view = generation.view();
        let addrs: BTreeMap<_, _> = rows::datanodes(&view)?.into_iter().map(|(node, row)| (node, row.addr)).collect();
        let roster = Roster { ids: addrs.keys().copied().collect(), addrs, admin_states: rows::admin_states(&view)? };
        Ok(cache.roster.insert(Arc::new(roster)).clone())
    }

    /// The latest `rows::node_digests`.
    pub fn node_digests(&self, node: NodeId) -> Result<Vec<u64>, Fault> {
        let generation = self.current();
        let mut cache = generation.feed.cache.lock();
        if let Some(digests) = cache.digests.get(&node) {
            return Ok(digests.clone());
        }
        let view = generation.view();
        let digests = rows::node_digests(&view, node)?;
        cache.digests.insert(node, digests.clone());
        Ok(digests)
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::rows::{DatanodeRow, Key, NodeDigestRow, Row};
    use dfs_proto::codec;

    use super::*;

    fn write<R: Row>(store: &StateStore, key: Key<R>, row: Option<R>) {
        let value = row.map(|row| codec::encode(&row).unwrap());
        store.latest().write(&[Change { table: R::TABLE, key: key.into_bytes(), value }], b"mark", None).unwrap();
    }

    #[test]
    fn cached_digests_and_datanodes_follow_the_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (store, node) = (StateStore::open(dir.path()).unwrap(), NodeId(7));
        for digest in [5, 6, 0, 9] {
            write(&store, NodeDigestRow::key(node, 200), (digest > 0).then_some(NodeDigestRow { digest }));
            assert_eq!(store.node_digests(node).unwrap()[200], digest);
        }
        let empty = store.roster().unwrap();
        assert!(Arc::ptr_eq(&empty, &store.roster().unwrap()), "the rows were read again");
        write(&store, DatanodeRow::key(node), Some(DatanodeRow { addr: ([127, 0, 0, 1], 1).into() }));
        assert_eq!(store.roster().unwrap().ids, [node]);
    }

    #[test]
    fn the_changes_are_unknown_at_first_and_after_a_raft_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&dir.path().join("state")).unwrap();
        let are_known = || store.read_with_changes(|_, changes| changes.is_some());
        assert_eq!([are_known(), are_known()], [false, true]);
        store.checkpoint(&dir.path().join("checkpoint")).unwrap();
        store.replace_with(&dir.path().join("checkpoint")).unwrap();
        assert_eq!([are_known(), are_known()], [false, true]);
    }
}
