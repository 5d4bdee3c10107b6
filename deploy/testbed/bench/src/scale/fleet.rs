//! All simulated datanodes of one cluster, and the placement of its chunks.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use dfs_client::ClusterConfig;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::{ChunkId, NodeId, Plane, Role};
use dfs_rpc::pki::Authority;
use dfs_rpc::{Target, Tls, TlsFiles};
use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use super::datanode::{Copies, Datanode, VOLUMES, World, digest};
use super::{Options, Size};

/// The number that `dfs up` gives its first datanode. The simulated datanodes take the places of the real ones.
const FIRST_ID: usize = 101;
/// Datanodes that connect at the same time.
const CONNECTING: usize = 32;

pub struct Fleet {
    pub world: Arc<World>,
    size: Size,
    /// Before `start`, all of them by index. Afterwards the dead ones.
    idle: Vec<Datanode>,
    running: Vec<Option<(Arc<AtomicBool>, JoinHandle<Datanode>)>>,
    runtime: Runtime,
}

impl Fleet {
    /// Makes the datanodes of the cluster in `dir` and registers them with its running namenode.
    pub fn register(dir: &Path, config: &ClusterConfig, size: Size, options: &Options) -> Result<Fleet> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().on_thread_start(leave_first_core).enable_all().build()?;
        let namenode = config.namenodes.first().context("the cluster has no namenode")?;
        let world = Arc::new(World {
            namenode: Target { plane: Plane::Meta, role: Role::Namenode, node: namenode.id, addr: namenode.addr },
            // The disks are at most a third full, and so large that chance differences start no balancing.
            volume_bytes: (9 * size.chunks * u64::from(CHUNK_MAX) / size.nodes as u64 / VOLUMES).max(64 << 30),
            handshakes: Semaphore::new(CONNECTING),
            copy_ms: AtomicU64::new(options.copy_ms),
            copies: watch::channel(Copies::default()).0,
            failed_heartbeats: AtomicU64::new(0),
        });
        let authority = Authority::load(&dir.join("pki"))?;
        let keys = dir.join("simulated");
        fs::create_dir(&keys)?;
        let mut registered = runtime.block_on(async {
            let (mut registering, mut registered) = (JoinSet::new(), Vec::new());
            for index in 0..size.nodes {
                let issued = authority.issue(Role::Datanode, NodeId((FIRST_ID + index) as u64))?;
                let file = |ending| keys.join(format!("{index}.{ending}"));
                let files = TlsFiles { ca: dir.join("pki/ca.pem"), cert: file("pem"), key: file("key") };
                fs::write(&files.cert, issued.cert_pem)?;
                fs::write(&files.key, issued.key_pem)?;
                let rack = format!("rack{:02}", index % size.racks() + 1);
                let mut node = Datanode::new(world.clone(), &Tls::load(&files)?, rack)?;
                registering.spawn(async move { node.register().await.map(|()| (index, node)) });
                if registering.len() >= CONNECTING {
                    registered.extend(registering.join_next().await.transpose()?);
                }
            }
            registered.extend(registering.join_all().await);
            registered.into_iter().collect::<Result<Vec<_>>>()
        })?;
        registered.sort_by_key(|(index, _)| *index);
        let idle = registered.into_iter().map(|(_, node)| node).collect();
        Ok(Fleet { world, size, idle, running: Vec::new(), runtime })
    }

    /// Gives every chunk to three datanodes, and writes their numbers to `file` for `dfs synthesize`.
    pub fn place(&mut self, file: &Path) -> Result<()> {
        let mut out = BufWriter::new(File::create(file)?);
        for chunk in (1..=self.size.chunks).map(ChunkId) {
            let digest = digest(chunk);
            for index in holders(self.size, digest) {
                self.idle[index].add(chunk, digest);
                out.write_all(&((FIRST_ID + index) as u32).to_le_bytes())?;
            }
        }
        Ok(out.flush()?)
    }

    /// Starts the heartbeats, spread evenly over one second.
    pub fn start(&mut self) {
        let now = Instant::now();
        for (index, node) in (0..).zip(self.idle.drain(..)) {
            let (start, stop) = (now + Duration::from_secs(1) * index / self.size.nodes as u32, Arc::default());
            self.running.push(Some((Arc::clone(&stop), self.runtime.spawn(node.serve(start, stop)))));
        }
    }

    /// Silences datanodes. Returns the earliest of their last heartbeats, and the number of their replicas.
    pub fn kill(&mut self, indexes: impl Iterator<Item = usize>) -> Result<(Instant, u64)> {
        let victims: Vec<_> = indexes.filter_map(|index| self.running[index].take()).collect();
        victims.iter().for_each(|(stop, _)| stop.store(true, Ordering::Relaxed));
        let (mut earliest, mut replicas) = (Instant::now(), 0);
        for (_, task) in victims {
            let node = self.runtime.block_on(task)?;
            (earliest, replicas) = (earliest.min(node.last_heartbeat), replicas + node.replicas);
            self.idle.push(node);
        }
        Ok((earliest, replicas))
    }
}

/// Real datanodes have machines of their own, so the simulated ones stay off the core that the leader reserves for
/// requests. A lower priority would starve them while the leader is busy, and the leader would declare them dead.
fn leave_first_core() {
    let Ok(mut cores) = sched_getaffinity(Some(getpid())) else { return };
    if let Some(first) = (0..CpuSet::MAX_CPU).find(|core| cores.is_set(*core)).filter(|_| cores.count() > 1) {
        cores.unset(first);
        if let Err(error) = sched_setaffinity(None, &cores) {
            eprintln!("warning: the simulated datanodes compete with the client for all cores: {error}");
        }
    }
}

/// The indexes of three datanodes in different racks. Datanode `index` is in rack `index % racks`.
fn holders(size: Size, seed: u64) -> [usize; 3] {
    let (mut state, mut chosen) = (seed, [0; 3]);
    for copy in 0..3 {
        chosen[copy] = loop {
            // Knuth's linear congruential generator; its high bits are the good ones.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let index = (((state >> 32) * size.nodes as u64) >> 32) as usize;
            if chosen[..copy].iter().all(|other| other % size.racks() != index % size.racks()) {
                break index;
            }
        };
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_lie_in_three_racks_and_evenly_on_the_nodes() {
        let size = Size { nodes: 10, chunks: 10_000 };
        let mut counts = [0; 10];
        for chunk in (1..=size.chunks).map(ChunkId) {
            let nodes = holders(size, digest(chunk));
            let [a, b, c] = nodes.map(|index| index % size.racks());
            assert!(a != b && a != c && b != c);
            nodes.into_iter().for_each(|index| counts[index] += 1);
        }
        assert!(counts.iter().all(|count| (2700..3300).contains(count)), "{counts:?}");
    }
}
