//! The counters behind `dfs top`, by client, top-level directory and datanode.
//!
//! The counters live in memory and are never replicated. Their tables are bounded. The lock is not held while a request
//! reads rows: what the caches lack is returned as [`Unresolved`] for the caller to complete.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::net::IpAddr;

use dfs_meta::inspect::top_level::{self, Link, SNAPSHOTS, TopLevel, UNKNOWN};
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_proto::msg::activity::{
    CLIENTS_MAX, ClientActivity, DATANODES_MAX, DIRECTORIES_MAX, DatanodeActivity, DatanodeReport, DirectoryActivity,
    Load,
};
use dfs_proto::{InodeId, Name, NodeId, PeerIdentity, SessionId, SnapshotId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The work that one request has done.
pub struct Work {
    pub session: SessionId,
    /// The work, by the inode that it concerned, if any.
    pub loads: Vec<(Option<InodeId>, Load)>,
    /// The links that the request or its reply revealed.
    pub links: Vec<Link>,
}

/// What the caller has to read from the rows and pass to [`Accounts::complete`]. The counters' lock is not held meanwhile.
#[derive(Default)]
pub struct Unresolved {
    /// A session that was not known before.
    session: Option<SessionId>,
    /// The inode, the ancestor whose link is missing, and the work.
    loads: Vec<(InodeId, InodeId, Load)>,
}

pub struct Accounts {
    started: Instant,
    counters: Mutex<Counters>,
    datanodes: Mutex<BTreeMap<NodeId, Datanode>>,
}

#[derive(Default)]
struct Counters {
    /// The term in which `top_level` was filled. Directories may have moved under another leader since.
    term: u64,
    top_level: TopLevel,
    total: Load,
    clients: Table<SessionId, Client, CLIENTS_MAX>,
    /// With the name that the directory had at the last report.
    directories: Table<InodeId, Option<Name>, DIRECTORIES_MAX>,
}

struct Client {
    peer: PeerIdentity,
    addr: IpAddr,
    description: String,
}

struct Datanode {
    report: DatanodeReport,
    received: Instant,
    local_read_bytes: u64,
}

/// Counters for at most `MAX` keys. A full table drops the quarter that has been idle longest.
struct Table<K, T, const MAX: usize>(HashMap<K, Row<T>>);

struct Row<T> {
    about: T,
    load: Load,
    active: Instant,
}

impl<K, T, const MAX: usize> Default for Table<K, T, MAX> {
    fn default() -> Self {
        Table(HashMap::new())
    }
}

impl<K: Copy + Ord + Hash, T, const MAX: usize> Table<K, T, MAX> {
    fn add(&mut self, key: K, load: Load, now: Instant, about: impl FnOnce() -> T) {
        if self.0.len() >= MAX && !self.0.contains_key(&key) {
            let mut by_age: Vec<_> = self.0.iter().map(|(key, row)| (row.active, *key)).collect();
            by_age.sort_unstable();
            for (_, idle) in &by_age[..MAX / 4] {
                self.0.remove(idle);
            }
        }
        let row = self.0.entry(key).or_insert_with(|| Row { about: about(), load: Load::default(), active: now });
        row.load += load;
        row.active = now;
    }
}

impl Accounts {
    pub fn new(now: Instant) -> Accounts {
        Accounts { started: now, counters: Mutex::default(), datanodes: Mutex::default() }
    }

    /// Counts a request. Returns `None` if the caches had everything needed, which is the usual case.
    pub fn record(&self, term: u64, peer: PeerIdentity, addr: IpAddr, work: Work, now: Instant) -> Option<Unresolved> {
        let mut counters = self.counters.lock();
        if std::mem::replace(&mut counters.term, term) != term {
            counters.top_level = TopLevel::default();
        }
        work.links.into_iter().for_each(|link| counters.top_level.learn(link));
        let (mut sum, mut unresolved) = (Load::default(), Unresolved::default());
        for (inode, load) in work.loads {
            sum += load;
            let Some(inode) = inode else { continue };
            match counters.top_level.of(inode) {
                Ok(top) => counters.directories.add(top, load, now, || None),
                Err(missing) => unresolved.loads.push((inode, missing, load)),
            }
        }
        counters.total += sum;
        counters.clients.add(work.session, sum, now, || {
            unresolved.session = Some(work.session);
            Client { peer, addr, description: String::new() }
        });
        (unresolved.session.is_some() || !unresolved.loads.is_empty()).then_some(unresolved)
    }

    pub fn complete(&self, view: &dyn View, unresolved: Unresolved, now: Instant) -> Result<(), Fault> {
        if let Some(session) = unresolved.session
            && let Some(row) = rows::session(view, session)?
            && let Some(client) = self.counters.lock().clients.0.get_mut(&session)
        {
            client.about.description = row.description;
        }
        let mut last = None;
        for (inode, missing, load) in unresolved.loads {
            let is_new = last.replace(missing) != Some(missing);
            let links = if is_new { top_level::links_above(view, missing)? } else { Vec::new() };
            let mut counters = self.counters.lock();
            links.into_iter().for_each(|link| counters.top_level.learn(link));
            let top = counters.top_level.of(inode).unwrap_or(UNKNOWN);
            counters.directories.add(top, load, now, || None);
        }
        Ok(())
    }

    pub fn datanode_reported(&self, node: NodeId, report: DatanodeReport, now: Instant) {
        let mut datanodes = self.datanodes.lock();
        let before = datanodes.get(&node);
        if before.is_none() && datanodes.len() >= DATANODES_MAX {
            return;
        }
        // The sum with the datanode's own counters must start again when they do.
        let continued = before.filter(|before| before.report.load.operations <= report.load.operations);
        let local_read_bytes = continued.map_or(0, |before| before.local_read_bytes);
        datanodes.insert(node, Datanode { report, received: now, local_read_bytes });
    }

    pub fn read_locally(&self, reads: &[(NodeId, u64)]) {
        let mut datanodes = self.datanodes.lock();
        for (node, bytes) in reads {
            if let Some(datanode) = datanodes.get_mut(node) {
                datanode.local_read_bytes = datanode.local_read_bytes.saturating_add(*bytes);
            }
        }
    }

    pub fn uptime_ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_millis() as u64
    }

    /// The total, and the clients by session.
    pub fn clients(&self, now: Instant) -> (Load, Vec<ClientActivity>) {
        let counters = self.counters.lock();
        let client = |(session, row): (&SessionId, &Row<Client>)| ClientActivity {
            session: *session,
            role: row.about.peer.role,
            certificate: row.about.peer.id,
            addr: row.about.addr,
            description: row.about.description.clone(),
            idle_ms: now.saturating_duration_since(row.active).as_millis() as u64,
            load: row.load,
        };
        let (total, mut clients): (_, Vec<_>) = (counters.total, counters.clients.0.iter().map(client).collect());
        drop(counters);
        clients.sort_unstable_by_key(|client| client.session);
        (total, clients)
    }

    /// The counters by path. Drops those of directories that are no longer in the root.
    pub fn directories(&self, view: &dyn View) -> Result<Vec<DirectoryActivity>, Fault> {
        let fixed_path = |inode| match inode {
            UNKNOWN => Some(Vec::new()),
            InodeId::ROOT => Some(b"/".to_vec()),
            SNAPSHOTS => Some(format!("/{}", SnapshotId::DIRECTORY).into_bytes()),
            _ => None,
        };
        let known: Vec<_> =
            self.counters.lock().directories.0.iter().map(|(id, row)| (*id, row.about.clone())).collect();
        let named = known.iter().filter(|(inode, _)| fixed_path(*inode).is_none());
        let mut names = top_level::names(view, named.cloned().collect())?;
        let (mut counters, mut found) = (self.counters.lock(), Vec::new());
        for (inode, _) in known {
            let name = names.remove(&inode);
            let path = fixed_path(inode).or_else(|| Some([b"/", name.as_ref()?.as_bytes()].concat()));
            match (path, counters.directories.0.get_mut(&inode)) {
                (Some(path), Some(row)) => {
                    row.about = name;
                    found.push(DirectoryActivity { inode, path, load: row.load });
                }
                _ => _ = counters.directories.0.remove(&inode),
            }
        }
        found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }

    /// The counters by datanode. Drops those of datanodes that were removed from the cluster.
    pub fn datanodes(&self, is_removed: impl Fn(NodeId) -> bool, now: Instant) -> Vec<DatanodeActivity> {
        let mut datanodes = self.datanodes.lock();
        datanodes.retain(|node, _| !is_removed(*node));
        let activity = |(node, datanode): (&NodeId, &Datanode)| DatanodeActivity {
            node: *node,
            age_ms: now.saturating_duration_since(datanode.received).as_millis() as u64,
            report: datanode.report.clone(),
            local_read_bytes: datanode.local_read_bytes,
        };
        datanodes.iter().map(activity).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_full_table_drops_idle_rows_and_keeps_busy_ones() {
        let (mut table, start) = (Table::<u64, (), 8>::default(), Instant::now());
        for key in 1..100 {
            let now = start + Duration::from_secs(key);
            table.add(0, Load::request(Duration::ZERO), now, || ());
            table.add(key, Load::request(Duration::ZERO), now, || ());
            assert!(table.0.len() <= 8);
        }
        assert_eq!(table.0[&0].load.operations, 99);
        assert!(table.0.contains_key(&99) && !table.0.contains_key(&1));
    }
}
