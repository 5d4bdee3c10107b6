//! Tracks the load, recent failures and read latency of datanodes, and orders replicas accordingly.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ChunkId, NodeId};
use dfs_rpc::cold::RUN;
use dfs_rpc::hedges::HedgeBudget;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the client uses a failed datanode only as a last resort, unless it serves a request sooner. By then the
/// namenode knows of the failure too.
const SUSPICION: Duration = Duration::from_secs(30);

/// The number of read latencies that are kept, over all datanodes. It is enough for a meaningful 95th percentile.
const READS_KEPT: usize = 100;
/// With fewer samples, the usual latency is unknown.
const READS_MIN: usize = 20;

/// The client hedges a read that takes twice the 95th percentile of recent reads. The lower bound ignores scheduling
/// delays, and the upper bound is where users begin to notice. After Dean and Barroso, "The Tail at Scale", 2013.
const HEDGE_MIN: Duration = Duration::from_millis(20);
const HEDGE_MAX: Duration = Duration::from_millis(500);

/// A datanode is slow when it has lost to this many hedges in a row. One loss can be chance.
const LOSSES_MIN: u32 = 2;
/// How long readers avoid a slow datanode. Each further loss doubles the time, up to 32 s.
const AVOIDED_MIN: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 4;

/// A datanode counts as busier than another for each multiple of this many reads in flight.
const MUCH_BUSIER: u32 = 8;
/// The same for datanodes on this host. It exceeds what several readers of one file have in flight, including the
/// kernel's readahead.
const MUCH_BUSIER_HERE: u32 = 64;

#[derive(Default)]
pub(crate) struct Nodes {
    /// Bounded by the number of datanodes.
    seen: Mutex<HashMap<NodeId, Seen>>,
    /// How long the last reads took.
    reads: Mutex<VecDeque<Duration>>,
    budget: Mutex<HedgeBudget>,
    /// Which of several equal replicas of a chunk this client prefers.
    taste: RandomState,
}

#[derive(Default)]
struct Seen {
    reading: u32,
    failed: Option<Instant>,
    /// The hedges that have overtaken it since it last completed a read.
    losses: u32,
    slow_until: Option<Instant>,
    /// When a read from it was last hedged outside the budget.
    probed: Option<Instant>,
    /// Its address, and whether that is one of this host.
    place: Option<(IpAddr, bool)>,
}

impl Seen {
    fn is_suspect(&self) -> bool {
        self.failed.is_some_and(|at| at.elapsed() < SUSPICION)
    }

    fn is_slow(&self) -> bool {
        self.slow_until.is_some_and(|until| Instant::now() < until)
    }

    fn is_here(&mut self, ip: IpAddr, ask: impl Fn(IpAddr) -> bool) -> bool {
        match self.place {
            Some((known, here)) if known == ip => here,
            _ => self.place.insert((ip, ask(ip))).1,
        }
    }
}

impl Nodes {
    pub fn suspect(&self, node: NodeId) {
        self.seen.lock().entry(node).or_default().failed = Some(Instant::now());
    }

    pub fn trust(&self, node: NodeId) {
        if let Some(seen) = self.seen.lock().get_mut(&node) {
            seen.failed = None;
        }
    }

    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.seen.lock().get(&node).is_some_and(Seen::is_suspect)
    }

    /// The suspected datanodes. The one that failed last comes first, because it is the least likely to be back.
    pub fn suspects(&self) -> Vec<NodeId> {
        let seen = self.seen.lock();
        let mut suspects: Vec<_> = seen.iter().filter(|(_, seen)| seen.is_suspect()).collect();
        suspects.sort_unstable_by_key(|&(node, seen)| (Reverse(seen.failed), *node));
        suspects.into_iter().map(|(&node, _)| node).collect()
    }

    /// Notes that a datanode has completed a read, `took` after it was asked.
    pub fn delivered(&self, node: NodeId, bytes: u32, took: Duration) {
        self.budget.lock().earn(bytes, took, Instant::now());
        let mut seen = self.seen.lock();
        let node = seen.entry(node).or_default();
        // A slow datanode must not set the standard by which the client finds it slow.
        if !node.is_slow() {
            node.losses = 0;
            drop(seen);
            self.read_took(took);
        }
    }

    /// Notes that a read had `waited` for a datanode when another source completed it in `winner_took`.
    pub fn overtaken(&self, node: NodeId, waited: Duration, winner_took: Duration) {
        let is_overdue = waited > winner_took && waited >= self.overdue();
        let mut seen = self.seen.lock();
        let node = seen.entry(node).or_default();
        if node.is_slow() || !is_overdue && waited <= 2 * winner_took {
            return;
        }
        node.losses = (node.losses + 1).clamp(if is_overdue { LOSSES_MIN } else { 0 }, LOSSES_MIN + DOUBLINGS_MAX);
        if let Some(doublings) = node.losses.checked_sub(LOSSES_MIN) {
            node.slow_until = Some(Instant::now() + AVOIDED_MIN * 2u32.pow(doublings));
        }
    }

    /// See [`HedgeBudget::overdue`].
    pub fn overdue(&self) -> Duration {
        self.budget.lock().overdue(Instant::now())
    }

    /// Whether a read of `bytes` that has `waited` for a datanode may also ask another. If so, the caller must ask.
    pub fn admit_hedge(&self, node: NodeId, bytes: u32, waited: Duration) -> bool {
        let is_paid = self.budget.lock().spend(bytes);
        is_paid || self.admit_overdue(node, waited)
    }

    /// As `admit_hedge`, outside the budget. When all datanodes slow down at once, all reads become overdue. So one read
    /// per datanode goes first, and the others follow if its hedge wins.
    pub fn admit_overdue(&self, node: NodeId, waited: Duration) -> bool {
        let overdue = self.overdue();
        let mut seen = self.seen.lock();
        let node = seen.entry(node).or_default();
        let is_admitted = waited >= overdue
            && (node.is_slow() || node.is_suspect() || node.probed.is_none_or(|at| at.elapsed() >= overdue));
        if is_admitted {
            node.probed = Some(Instant::now());
        }
        is_admitted
    }

    fn read_took(&self, took: Duration) {
        let mut reads = self.reads.lock();
        if reads.len() == READS_KEPT {
            reads.pop_front();
        }
        reads.push_back(took);
    }

    /// How long a read may take before another node is asked as well.
    pub fn patience(&self) -> Duration {
        let mut times: Vec<Duration> = self.reads.lock().iter().copied().collect();
        if times.len() < READS_MIN {
            return HEDGE_MAX;
        }
        let at = times.len() * 19 / 20;
        let (_, slowest_usual, _) = times.select_nth_unstable(at);
        (2 * *slowest_usual).clamp(HEDGE_MIN, HEDGE_MAX)
    }

    /// Orders the replicas for a read from offset `start`. Failed and slow datanodes come last. The client prefers
    /// those on this host, and then those that are much less busy.
    ///
    /// Among equals it chooses the same replica for a whole [`RUN`], so that only one datanode caches that data and a
    /// rotating disk seeks only once for it. The replicas serve the runs in turn, so that a stream keeps them all busy.
    /// On this host it chooses the same replica for the whole chunk, because the kernel reads ahead in every file that
    /// is read.
    ///
    /// `is_here` says whether an address belongs to this host, and is called once for each.
    pub fn order(
        &self,
        chunk: ChunkId,
        start: u32,
        replicas: &[ReplicaAt],
        is_here: impl Fn(IpAddr) -> bool,
    ) -> Vec<ReplicaAt> {
        let mut order = replicas.to_vec();
        order.sort_by_cached_key(|replica| self.taste.hash_one((chunk, replica.node)));
        let mut seen = self.seen.lock();
        let is_remote =
            |replica: &ReplicaAt| !seen.entry(replica.node).or_default().is_here(replica.addr.ip(), &is_here);
        if order.iter().all(is_remote) {
            order.rotate_left((start / RUN) as usize % replicas.len().max(1));
        }
        // The sort is stable, so equal replicas keep their turns.
        order.sort_by_cached_key(|replica| {
            let node = seen.entry(replica.node).or_default();
            let here = node.is_here(replica.addr.ip(), &is_here);
            let busy = node.reading / if here { MUCH_BUSIER_HERE } else { MUCH_BUSIER };
            (node.is_suspect(), node.is_slow(), !here, busy)
        });
        order
    }

    /// Orders the replicas for a write chain. This host's replica comes first, so that no data crosses the network only
    /// to come back. `is_here` is as for `order`.
    pub fn chain(&self, replicas: &[ReplicaAt], is_here: impl Fn(IpAddr) -> bool) -> Vec<ReplicaAt> {
        let mut seen = self.seen.lock();
        let mut chain = replicas.to_vec();
        chain.sort_by_cached_key(|replica| !seen.entry(replica.node).or_default().is_here(replica.addr.ip(), &is_here));
        chain
    }

    /// Counts a read for as long as the guard lives.
    pub fn reading(&self, node: NodeId) -> Reading<'_> {
        let mut seen = self.seen.lock();
        seen.entry(node).or_default().reading += 1;
        Reading { nodes: self, node }
    }
}

pub(crate) struct Reading<'a> {
    nodes: &'a Nodes,
    node: NodeId,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if let Some(seen) = self.nodes.seen.lock().get_mut(&self.node) {
            seen.reading -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn at(node: u64) -> ReplicaAt {
        ReplicaAt { node: NodeId(node), addr: ([10, 0, 0, node as u8], 1).into() }
    }

    const ELSEWHERE: fn(IpAddr) -> bool = |_| false;

    #[test]
    fn company_comes_after_twice_what_reads_usually_take() {
        let nodes = Nodes::default();
        let ms = Duration::from_millis;
        (1..READS_MIN).for_each(|_| nodes.read_took(ms(1)));
        assert_eq!(nodes.patience(), HEDGE_MAX, "too few to know");
        nodes.read_took(ms(1));
        assert_eq!(nodes.patience(), HEDGE_MIN);
        (0..READS_KEPT).for_each(|_| nodes.read_took(ms(40)));
        assert_eq!(nodes.patience(), ms(80), "those before are forgotten");
        (0..4).for_each(|_| nodes.read_took(ms(300)));
        assert_eq!(nodes.patience(), ms(80), "four in a hundred are no rule");
        (0..4).for_each(|_| nodes.read_took(ms(400)));
        assert_eq!(nodes.patience(), HEDGE_MAX);
    }

    #[tokio::test]
    async fn a_node_that_failed_is_asked_last_and_load_is_spread() {
        let nodes = Nodes::default();
        let replicas = [at(1), at(2), at(3)];
        let order = |chunk| nodes.order(ChunkId(chunk), 0, &replicas, ELSEWHERE);
        nodes.suspect(NodeId(1));
        assert_eq!(order(1)[2], at(1));
        let busy: Vec<_> = (0..MUCH_BUSIER).map(|_| nodes.reading(NodeId(2))).collect();
        assert_eq!(order(1), [at(3), at(2), at(1)]);
        drop(busy);
        nodes.suspect(NodeId(3));
        assert_eq!(nodes.suspects(), [NodeId(3), NodeId(1)]);
        assert_eq!(order(1)[0], at(2));
        nodes.trust(NodeId(1));
        nodes.trust(NodeId(3));
        assert!(nodes.suspects().is_empty());
        assert_eq!(order(1), order(1), "where all are equal");
    }

    #[test]
    fn remote_replicas_serve_runs_of_four_mebibytes_in_turn() {
        let (nodes, replicas) = (Nodes::default(), [at(1), at(2), at(3)]);
        let first = |mebibyte: u32| nodes.order(ChunkId(1), (mebibyte << 20) + 5, &replicas, ELSEWHERE)[0].node;
        let firsts: Vec<NodeId> = (0..64).map(first).collect();
        assert!(firsts.chunk_by(|a, b| a == b).all(|run| run.len() == 4), "{firsts:?}");
        assert!(firsts.windows(9).all(|window| HashSet::<&NodeId>::from_iter(window).len() == 3), "{firsts:?}");
    }

    #[test]
    fn a_replica_on_this_host_is_read_first_and_one_of_several_to_its_end() {
        let replicas = [at(1), at(2), at(3)];
        let firsts = |here: &[u8]| -> HashSet<NodeId> {
            let nodes = Nodes::default();
            let is_here = |ip| here.iter().any(|last| ip == IpAddr::from([10, 0, 0, *last]));
            // Each is still under way when the next begins.
            let mut reading = Vec::new();
            let mut first = |number: u32| {
                let node = nodes.order(ChunkId(1), number << 20, &replicas, is_here)[0].node;
                reading.push(nodes.reading(node));
                node
            };
            (0..64).map(&mut first).collect()
        };
        assert_eq!(firsts(&[2]), [NodeId(2)].into());
        let of_two = firsts(&[2, 3]);
        assert!(of_two.len() == 1 && !of_two.contains(&NodeId(1)), "{of_two:?}");
        assert_eq!(firsts(&[]).len(), 3);
    }

    #[test]
    fn a_chain_begins_on_this_host_and_is_else_as_it_was_chosen() {
        let replicas = [at(3), at(1), at(2)];
        let chain = |here: &[u8]| {
            let is_here = |ip| here.iter().any(|last| ip == IpAddr::from([10, 0, 0, *last]));
            Nodes::default().chain(&replicas, is_here)
        };
        assert_eq!(chain(&[2]), [at(2), at(3), at(1)]);
        assert_eq!(chain(&[]), replicas);
        assert_eq!(chain(&[1, 2, 3]), replicas);
    }
}
