//! The namenode's side of placement, seals, digests and repair, with fake datanodes that store no data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;

use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::admin::{
    AdminReply, AdminRequest, AdminState, AdminStateChange, AdminStatePlan, DatanodeStatus, FileInfo, Liveness,
};
use dfs_proto::msg::meta::{ChunkCommit, ChunkLocation, FileCommit, NewNode, Op, OpReply};
use dfs_proto::msg::node::{
    Heartbeat, NodeRequest, Order, Outcome, ReplicaReport, ScrubStatus, SyncLatency, VolumeStatus,
};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{
    Access, ChunkId, Epoch, ErrorKind, Extent, FoundRecord, InodeId, NodeId, RequestId, Role, SessionId, SetAttr,
    Timestamp, WireError,
};

use dfs_rpc::RpcError;

use crate::support::{Client, Group, make, until};

pub const LEN: u32 = 4096;

/// A datanode without a disk. It tracks its replicas in memory, and obeys orders.
pub struct Datanode<'g> {
    pub id: u64,
    /// Keeps its port open, so that the leader's probes find a running process.
    port: UdpSocket,
    client: Client<'g>,
    pub sealed: BTreeMap<ChunkId, (Epoch, u32)>,
    /// The replicas whose seal it has missed.
    pub unsealed: BTreeMap<ChunkId, (Epoch, u32)>,
    pub outcomes: Vec<Outcome>,
    /// The length that its disk has kept of each unsealed chunk.
    kept: u32,
    /// Its answer to a compaction order. With `None`, it does not answer.
    pub compacts: Option<Result<u64, String>>,
    /// The records in its replica of a journal.
    pub records: Vec<FoundRecord>,
    /// Every order that it has received.
    pub orders: Vec<Order>,
    sync_latency: SyncLatency,
    scanned: bool,
    /// The free space of its 100 GiB disk.
    pub free_gib: u64,
}

impl<'g> Datanode<'g> {
    pub fn new(group: &'g Group, id: u64) -> Datanode<'g> {
        let client = group.client(Role::Datanode, id);
        Datanode {
            id,
            port: UdpSocket::bind("127.0.0.1:0").unwrap(),
            client,
            sealed: BTreeMap::new(),
            unsealed: BTreeMap::new(),
            outcomes: Vec::new(),
            kept: u32::MAX,
            compacts: Some(Ok(7)),
            records: Vec::new(),
            orders: Vec::new(),
            sync_latency: SyncLatency::default(),
            scanned: true,
            free_gib: 90,
        }
    }

    fn digests(&self) -> Vec<u64> {
        let mut digests = vec![0; DIGEST_SHARDS];
        for (chunk, (epoch, len)) in &self.sealed {
            digests[digest_shard(*chunk)] ^= replica_digest(*chunk, *epoch, *len);
        }
        digests
    }

    fn compose(&self) -> Heartbeat {
        let volume = VolumeStatus {
            path: "/disk".into(),
            total_bytes: 100 << 30,
            free_bytes: self.free_gib << 30,
            chunks: self.sealed.len() as u64,
            failed: None,
            draining: false,
        };
        Heartbeat {
            boot: 1,
            addr: self.port.local_addr().unwrap(),
            volumes: vec![volume],
            digests: self.digests(),
            open: Vec::new(),
            outcomes: self.outcomes.clone(),
            copying: Vec::new(),
            scanned: self.scanned,
            leaving: false,
            now: Timestamp::default(),
            skew: None,
            scrub: ScrubStatus::default(),
            rack: String::new(),
            sync_latency: self.sync_latency,
        }
    }

    /// Sends one heartbeat to one namenode, and executes the orders in the reply.
    pub fn beat(&mut self, index: usize) {
        let Some(reply) = self.client.heartbeat(index, self.compose()) else { return };
        if !reply.leading {
            assert!(reply.orders.is_empty());
            return;
        }
        self.outcomes.clear();
        for order in &reply.orders {
            match order {
                Order::Seal { chunk, epoch, len } if self.kept < *len && !self.sealed.contains_key(chunk) => {
                    self.outcomes.push(Outcome::Short { chunk: *chunk, epoch: *epoch, len: self.kept });
                }
                Order::Seal { chunk, epoch, len } => {
                    self.sealed.insert(*chunk, (*epoch, *len));
                }
                Order::Delete { chunk, epoch } => {
                    self.sealed.remove(chunk);
                    self.outcomes.push(Outcome::Deleted { chunk: *chunk, epoch: *epoch });
                }
                Order::Copy { chunk, epoch, len, sources, .. } if self.kept < LEN && *len == LEN => {
                    let bad_sources = sources.iter().map(|source| source.node).collect();
                    let (chunk, epoch, reason) = (*chunk, *epoch, "it ends early".into());
                    self.outcomes.push(Outcome::CopyFailed { chunk, epoch, reason, bad_sources });
                }
                Order::Copy { chunk, epoch, len, capability, .. } => {
                    let good = capability.check(&reply.keys, *chunk, Access::Read, Timestamp::default());
                    assert_eq!((good, capability.holder), (Ok(()), NodeId(self.id)));
                    self.sealed.insert(*chunk, (*epoch, *len));
                    self.outcomes.push(Outcome::Copied { chunk: *chunk, epoch: *epoch, len: *len });
                }
                Order::Verify { chunk, .. } if self.unsealed.contains_key(chunk) => {
                    let (epoch, len) = self.unsealed[chunk];
                    self.outcomes.push(Outcome::Verified { chunk: *chunk, epoch, len });
                }
                Order::Verify { chunk, epoch, len } => self.outcomes.push(match self.sealed.contains_key(chunk) {
                    true => Outcome::Verified { chunk: *chunk, epoch: *epoch, len: *len },
                    false if self.kept < *len => Outcome::Short { chunk: *chunk, epoch: *epoch, len: self.kept },
                    false => Outcome::Bad { chunk: *chunk, epoch: *epoch, reason: "missing".into() },
                }),
                Order::Compact { chunk, epoch, pieces, sources } => {
                    for source in sources {
                        let good =
                            source.capability.check(&reply.keys, source.chunk, Access::Read, Timestamp::default());
                        assert_eq!((good, source.capability.holder), (Ok(()), NodeId(self.id)));
                        assert_eq!(source.replicas.len(), 3);
                    }
                    let (chunk, epoch) = (*chunk, *epoch);
                    match self.compacts.clone() {
                        Some(Ok(hash)) => {
                            self.sealed.insert(chunk, (epoch, pieces.iter().map(|piece| piece.len).sum()));
                            self.outcomes.push(Outcome::Compacted { chunk, epoch, hash });
                        }
                        Some(Err(reason)) => self.outcomes.push(Outcome::CompactionFailed { chunk, epoch, reason }),
                        None => {}
                    }
                }
                Order::EndJournal { chunk, epoch, version } => {
                    let records =
                        self.records.iter().filter(|found| found.record.version >= *version).cloned().collect();
                    self.outcomes.push(Outcome::JournalEnded { chunk: *chunk, epoch: *epoch, records, fault: None });
                }
                Order::EndAppends { .. } | Order::Scrub { .. } | Order::CancelCopy { .. } => {}
                Order::Encode { .. } | Order::CheckStripe { .. } | Order::Rebuild { .. } => {}
                // The test answers these.
                Order::CopyToClass { .. } | Order::MoveToClass { .. } => {}
            }
        }
        self.orders.extend(reply.orders);
        for shard in reply.want_shards {
            self.report(index, shard);
        }
    }

    /// Whether a heartbeat is refused.
    fn refused(&mut self, index: usize) -> bool {
        let heartbeat = self.compose();
        let request = MetaRequest::Node(NodeRequest::Heartbeat(Box::new(heartbeat)));
        matches!(self.client.ask(index, &request), Err(RpcError::Refused(error)) if error.kind == ErrorKind::Forbidden)
    }

    pub fn report(&self, index: usize, shard: u16) {
        let replicas: Vec<_> = (self.sealed.iter().chain(&self.unsealed))
            .filter(|(chunk, _)| digest_shard(**chunk) == usize::from(shard))
            .map(|(&chunk, &(epoch, len))| ReplicaReport {
                chunk,
                epoch,
                len,
                sealed: self.sealed.contains_key(&chunk),
            })
            .collect();
        let digest = self.digests()[usize::from(shard)];
        let report = NodeRequest::ShardReport { shard, digest, page: 0, last: true, replicas };
        self.client.ask(index, &MetaRequest::Node(report)).unwrap();
    }
}

/// A file of one sealed chunk.
pub struct File {
    pub inode: InodeId,
    pub chunk: ChunkLocation,
}

pub fn write_file(client: &Client<'_>, datanodes: &mut [Datanode<'_>]) -> File {
    write_file_of(client, client.open_session().session, datanodes, LEN)
}

/// Allocates a chunk with three replicas, as soon as that many datanodes are known.
pub fn new_chunk(
    client: &Client<'_>,
    leader: usize,
    datanodes: &mut [Datanode<'_>],
    next_id: &mut dyn FnMut() -> RequestId,
) -> ChunkLocation {
    until("three datanodes are known", || {
        datanodes.iter_mut().for_each(|node| node.beat(leader));
        let allocate = Op::AllocateChunks { count: 1, replication: 3, avoid: Vec::new() };
        // Each attempt is a new request, because a refusal would be stored.
        match client.mutate(next_id(), allocate) {
            Ok(OpReply::Chunks(mut chunks)) => chunks.pop().filter(|chunk| chunk.replicas.len() == 3),
            _ => None,
        }
    })
}

/// Writes a file of `len` bytes in one chunk.
pub fn write_file_of(client: &Client<'_>, session: SessionId, datanodes: &mut [Datanode<'_>], len: u32) -> File {
    let leader = client.leader();
    let mut number = 0;
    let mut next_id = || {
        number += 1;
        RequestId { session, number }
    };
    let Ok(OpReply::Made { attr, grant: Some(grant), .. }) = client.mutate(next_id(), make("f", NewNode::File)) else {
        panic!("no file");
    };
    let chunk = new_chunk(client, leader, datanodes, &mut next_id);
    assert!(chunk.capability.as_ref().is_some_and(|capability| capability.access == Access::Append));
    let replicas = chunk.replicas.iter().map(|at| at.node).collect();
    let seal = ChunkCommit { chunk: chunk.chunk, epoch: chunk.epoch, len, replicas, seal: true };
    let extent = Extent { file_offset: 0, chunk: chunk.chunk, chunk_offset: 0, len };
    let file = FileCommit { inode: attr.inode, grant, extents: vec![extent], mtime: None, append: false };
    client.mutate(next_id(), Op::Commit { chunks: vec![seal], files: vec![file], hashes: None }).unwrap();
    File { inode: attr.inode, chunk }
}

pub fn info(client: &Client<'_>, inode: InodeId) -> FileInfo {
    match client.ask_leader(&MetaRequest::Admin(AdminRequest::FileInfoPage { inode, from: 0 })).unwrap() {
        MetaReply::Admin(reply) => match *reply {
            AdminReply::FileInfoPage { info, next: None } => info,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

pub fn live_replicas(client: &Client<'_>, inode: InodeId) -> Vec<NodeId> {
    let replicas = info(client, inode).chunks.remove(0).replicas;
    replicas.into_iter().filter(|(_, liveness)| *liveness == Liveness::Live).map(|(node, _)| node).collect()
}

fn until_all_agree(client: &Client<'_>, datanodes: &mut [Datanode<'_>]) {
    until("all digests agree", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let status = client.status(0)?;
        let agree = status.chunks.healthy == 1 && status.datanodes.iter().all(|node| node.digest_agrees);
        agree.then_some(())
    });
}

pub fn group() -> Group {
    Group::formed(1, |config| {
        // A written file stays open until its session expires.
        config.timers.session_lease_ms = 15_000;
        config.timers.datanode_suspect_ms = 500;
        config.timers.datanode_dead_ms = 2000;
    })
}

#[test]
fn a_dead_datanodes_replicas_are_copied_and_the_returned_one_loses_what_is_superfluous() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    until("the seal has reached every replica", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (datanodes.iter().filter(|node| node.sealed.contains_key(&file.chunk.chunk)).count() == 3).then_some(())
    });
    until_all_agree(&client, &mut datanodes);

    let lost = datanodes.iter().position(|node| node.sealed.contains_key(&file.chunk.chunk)).unwrap();
    let mut silent = datanodes.remove(lost);
    until("three live replicas without the silent node", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let live = live_replicas(&client, file.inode);
        (live.len() == 3 && !live.contains(&NodeId(silent.id))).then_some(())
    });
    assert!(datanodes.iter().any(|node| node.orders.iter().any(|order| matches!(order, Order::Copy { .. }))));

    until("the superfluous replica is gone", || {
        silent.beat(0);
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let holders = datanodes.iter().chain([&silent]).filter(|node| node.sealed.contains_key(&file.chunk.chunk));
        (holders.count() == 3 && live_replicas(&client, file.inode).len() == 3).then_some(())
    });
}

/// CONSISTENCY, section 9: an uncounted replica of a sealed chunk is deleted only while a good counted replica exists.
#[test]
fn a_datanode_that_returns_as_the_last_one_keeps_what_was_superfluous_when_it_was_dead() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    until_all_agree(&client, &mut datanodes);
    let holds = |node: &Datanode<'_>| node.sealed.contains_key(&file.chunk.chunk);
    let mut silent = datanodes.remove(datanodes.iter().position(holds).unwrap());
    until("the silent node's replica counts no longer", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let chunk = info(&client, file.inode).chunks.remove(0);
        chunk.replicas.iter().all(|(node, _)| node.0 != silent.id).then_some(())
    });
    until("the others are dead as well", || {
        let status = client.status(0)?;
        status.datanodes.iter().all(|node| node.liveness == Liveness::Dead).then_some(())
    });
    until("the replica of the one that returns counts", || {
        silent.beat(0);
        assert!(holds(&silent), "the last copy is deleted");
        (live_replicas(&client, file.inode) == [NodeId(silent.id)]).then_some(())
    });
}

/// CONSISTENCY, section 9: an uncounted replica of a sealed chunk is deleted only while a good counted replica exists.
#[test]
fn a_replica_that_turns_up_when_the_others_are_gone_is_kept() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    // This datanode accepts no copy, so any replica on it is an old one.
    datanodes[3].free_gib = 0;
    let file = write_file(&client, &mut datanodes);
    until_all_agree(&client, &mut datanodes);
    let replica = datanodes[0].sealed[&file.chunk.chunk];
    for node in &mut datanodes[..3] {
        node.sealed.clear();
        // With space, this fake would report a repair in place although no source has the data.
        node.free_gib = 0;
    }
    datanodes[3].sealed.insert(file.chunk.chunk, replica);
    until("the last replica counts", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        assert!(datanodes[3].sealed.contains_key(&file.chunk.chunk), "the last copy is deleted");
        live_replicas(&client, file.inode).contains(&NodeId(14)).then_some(())
    });
}

#[test]
fn a_further_replica_on_a_moved_disk_counts_only_once_it_is_verified() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    datanodes[3].free_gib = 0;
    let file = write_file(&client, &mut datanodes);
    until_all_agree(&client, &mut datanodes);
    let disk = datanodes.remove(0).sealed;
    until("the first datanode is no longer live", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (live_replicas(&client, file.inode).len() == 2).then_some(())
    });
    datanodes[2].sealed = disk;
    until("the moved replica counts", || {
        let is_verified = datanodes[2].orders.iter().any(|order| matches!(order, Order::Verify { .. }));
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let counts = live_replicas(&client, file.inode).contains(&NodeId(14));
        assert!(is_verified || !counts, "the replica counts although it may be damaged");
        counts.then_some(())
    });
}

/// CONSISTENCY, section 9: after damage is found, only the replicas that were verified since then count.
#[test]
fn a_returned_replica_makes_up_for_a_bad_one_only_when_it_was_read() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    datanodes[3].free_gib = 0;
    let file = write_file(&client, &mut datanodes);
    until_all_agree(&client, &mut datanodes);
    let (mut returned, mut damaged) = (datanodes.remove(3), datanodes.remove(0));
    until("the other two are dead", || {
        returned.beat(0);
        damaged.beat(0);
        let status = client.status(0)?;
        (status.datanodes.iter().filter(|node| node.liveness == Liveness::Dead).count() == 2).then_some(())
    });
    let chunk = file.chunk.chunk;
    let (epoch, len) = damaged.sealed.remove(&chunk).unwrap();
    damaged.outcomes.push(Outcome::Bad { chunk, epoch, reason: "a frame does not match".into() });
    damaged.beat(0);
    returned.sealed.insert(chunk, (epoch, len));
    let was_ordered = |node: &Datanode<'_>, wanted: fn(&Order) -> bool| node.orders.iter().any(wanted);
    until("the damaged replica goes", || {
        damaged.beat(0);
        let goes = was_ordered(&damaged, |order| matches!(order, Order::Delete { .. }));
        let was_read = was_ordered(&returned, |order| matches!(order, Order::Verify { .. }));
        assert!(was_read || !goes, "nobody knows whether the other one is whole");
        returned.beat(0);
        goes.then_some(())
    });
}

/// CONSISTENCY, section 9: a datanode whose machine reports its port as closed is declared dead earlier.
#[test]
fn a_datanode_whose_process_has_ended_is_given_up_without_waiting_for_one_that_is_cut_off() {
    let group = Group::formed(1, |config| {
        config.timers.datanode_suspect_ms = 300;
        config.timers.datanode_vanished_ms = 600;
        config.timers.datanode_dead_ms = 3_600_000;
    });
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=15).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    let holds = |node: &Datanode<'_>| file.chunk.replicas.iter().any(|at| at.node.0 == node.id);
    let cut_off = datanodes.remove(datanodes.iter().position(|node| !holds(node)).unwrap());
    let Datanode { id: ended, port, .. } = datanodes.remove(datanodes.iter().position(holds).unwrap());
    drop(port);
    until("three live replicas without the one that has ended", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let live = live_replicas(&client, file.inode);
        (live.len() == 3 && !live.contains(&NodeId(ended))).then_some(())
    });
    let status = client.status(0).unwrap();
    let liveness = |id| status.datanodes.iter().find(|node| node.node.0 == id).unwrap().liveness;
    assert_eq!((liveness(ended), liveness(cut_off.id)), (Liveness::Dead, Liveness::Suspect));
}

#[test]
fn a_replica_that_vanished_is_found_by_its_digest_and_made_again() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    until("the seal has reached every replica", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (datanodes.iter().filter(|node| node.sealed.contains_key(&file.chunk.chunk)).count() == 3).then_some(())
    });
    let robbed = datanodes.iter_mut().find(|node| node.sealed.contains_key(&file.chunk.chunk)).unwrap();
    robbed.sealed.clear();
    until("three replicas that exist", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let counted = live_replicas(&client, file.inode);
        let holds =
            |node: &NodeId| datanodes.iter().any(|own| own.id == node.0 && own.sealed.contains_key(&file.chunk.chunk));
        (counted.len() == 3 && counted.iter().all(holds)).then_some(())
    });
}

/// CONSISTENCY, section 9: a replica on a datanode whose digest differs from the rows does not justify dropping
/// another.
#[test]
fn of_too_many_replicas_the_one_that_vanished_goes() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=13).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    until_all_agree(&client, &mut datanodes);
    // The emptiest node would keep its replica.
    datanodes[0].sealed.clear();
    datanodes[0].free_gib = 99;
    datanodes.iter_mut().for_each(|node| node.beat(0));
    let set = SetAttr { replication: Some(2), ..SetAttr::default() };
    let id = RequestId { session: client.open_session().session, number: 1 };
    client.mutate(id, Op::SetAttr { inode: file.inode, set, grant: None }).unwrap();
    until("two replicas count", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let there = datanodes.iter().filter(|node| node.sealed.contains_key(&file.chunk.chunk)).count();
        assert_eq!(there, 2, "a real one went");
        (live_replicas(&client, file.inode).len() == 2).then_some(())
    });
}

#[test]
fn a_chunk_whose_end_no_disk_has_is_cut_once_all_have_said_so_and_gets_its_copies() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    // The power fails between the commit and the seal, and one datanode has kept more than the others.
    datanodes.iter_mut().for_each(|node| node.kept = 100 * node.id as u32);
    let file = write_file(&client, &mut datanodes);
    let holders: Vec<u64> = file.chunk.replicas.iter().map(|at| at.node.0).collect();
    let longest = *holders.iter().max().unwrap();
    let at = datanodes.iter().position(|node| node.id == longest).unwrap();
    let mut last = datanodes.remove(at);
    until("all but one have said that they are short", || {
        last.beat(0);
        last.outcomes.retain(|outcome| !matches!(outcome, Outcome::Short { .. }));
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let damaged = info(&client, file.inode).chunks[0].damaged.len();
        (damaged == 2).then_some(())
    });
    let chunk = &info(&client, file.inode).chunks[0];
    assert_eq!((chunk.len, chunk.lost, chunk.epoch), (LEN, 0, Epoch(2)), "nothing is cut before the last has spoken");

    datanodes.push(last);
    let end = 100 * longest as u32;
    until("three copies of what is left", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let chunk = &info(&client, file.inode).chunks[0];
        let status = client.status(0)?;
        let agree = status.datanodes.iter().all(|node| node.digest_agrees);
        let copied = chunk.lost > 0 && chunk.damaged.is_empty() && chunk.replicas.len() == 3;
        // The count may be from before the truncation.
        let counted = (status.chunks.healthy, status.chunks.lost_ends) == (1, 1);
        (copied && counted && agree).then_some(())
    });
    let chunk = &info(&client, file.inode).chunks[0];
    assert_eq!((chunk.len, chunk.lost, chunk.epoch, chunk.replicas.len()), (end, LEN - end, Epoch(3), 3));
    let whole = datanodes.iter().filter(|node| node.sealed.get(&file.chunk.chunk) == Some(&(Epoch(3), end)));
    assert_eq!(whole.count(), 3);
    let status = client.status(0).unwrap();
    assert_eq!((status.chunks.lost_ends, status.chunks.missing, status.repair.damaged), (1, 0, 0));
    assert_eq!(status.repair.unattended, 0);
}

#[test]
fn an_unknown_replica_of_a_deleted_chunk_is_deleted_and_one_never_heard_of_is_not() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    let session = client.open_session().session;
    let name = dfs_proto::Name::new("f").unwrap();
    let unlink = Op::Unlink { parent: InodeId::ROOT, name, hold: None };
    client.mutate(RequestId { session, number: 1 }, unlink).unwrap();
    // A replica that turns up after its chunk was deleted, and one of an unknown chunk.
    let nowhere = ChunkId(1 << 40);
    datanodes[0].sealed.insert(file.chunk.chunk, (Epoch(1), LEN));
    datanodes[0].sealed.insert(nowhere, (Epoch(1), LEN));
    until("the deleted chunk's replica is gone", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let none = datanodes.iter().all(|node| !node.sealed.contains_key(&file.chunk.chunk));
        let asked = datanodes[0].orders.iter().any(|order| matches!(order, Order::Delete { .. }));
        (none && asked).then_some(())
    });
    assert!(datanodes[0].sealed.contains_key(&nowhere));
}

#[test]
fn a_datanode_gets_no_new_chunks_until_it_has_read_its_disks() {
    // The leader would fall back to that datanode if another one seemed silent.
    let group = Group::formed(1, |config| {
        config.timers.datanode_suspect_ms = 60_000;
        config.timers.datanode_dead_ms = 120_000;
    });
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let (session, mut number) = (client.open_session().session, 0);
    let mut next_id = || {
        number += 1;
        RequestId { session, number }
    };
    let mut uses_first = |datanodes: &mut [Datanode<'_>]| {
        new_chunk(&client, 0, datanodes, &mut next_id).replicas.iter().any(|at| at.node == NodeId(11))
    };
    datanodes[0].scanned = false;
    until("all four are known", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (client.status(0)?.datanodes.iter().filter(|node| node.liveness == Liveness::Live).count() == 4).then_some(())
    });
    assert_eq!((0..10).filter(|_| uses_first(&mut datanodes)).count(), 0);
    datanodes[0].scanned = true;
    until("a chunk is placed on it", || uses_first(&mut datanodes).then_some(()));
}

#[test]
fn writers_leave_a_slow_datanode_and_new_chunks_go_elsewhere() {
    let group = group();
    let client = group.client(Role::Client, 100);
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let session = client.open_session().session;
    let mut number = 0;
    let mut allocate = |count| {
        number += 1;
        let op = Op::AllocateChunks { count, replication: 3, avoid: Vec::new() };
        match client.mutate(RequestId { session, number }, op) {
            Ok(OpReply::Chunks(chunks)) => Some(chunks),
            _ => None,
        }
    };
    let on = |chunk: &ChunkLocation, node: u64| chunk.replicas.iter().any(|at| at.node.0 == node);
    until("all four are known", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (client.status(0)?.datanodes.iter().filter(|node| node.liveness == Liveness::Live).count() == 4).then_some(())
    });
    let chunks = until("an open chunk is on the one that will be slow", || {
        allocate(4).filter(|chunks| chunks.iter().any(|chunk| on(chunk, 11)))
    });

    let ended = |node: &Datanode<'_>| -> BTreeSet<ChunkId> {
        let chunk = |order: &Order| match order {
            Order::EndAppends { chunk, .. } => Some(*chunk),
            _ => None,
        };
        node.orders.iter().filter_map(chunk).collect()
    };
    for node in &mut datanodes {
        node.sync_latency = SyncLatency { syncs: 20, sync_ms: if node.id == 11 { 300 } else { 4 } };
    }
    let affected: BTreeSet<ChunkId> = chunks.iter().filter(|chunk| on(chunk, 11)).map(|chunk| chunk.chunk).collect();
    until("its writers are asked to go on elsewhere", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        ended(&datanodes[0]).is_superset(&affected).then_some(())
    });
    assert!(datanodes[1..].iter().all(|node| ended(node).is_empty()));
    let slow: Vec<_> =
        client.status(0).unwrap().datanodes.iter().filter(|node| node.slow).map(|node| node.node).collect();
    assert!(slow.is_empty(), "one burst of slow syncs causes a warning: {slow:?}");
    let elsewhere = allocate(4).unwrap();
    assert!(elsewhere.iter().all(|chunk| chunk.replicas.len() == 3 && !on(chunk, 11)), "{elsewhere:?}");

    // Without a fourth datanode, a slow replica is better than none, so placement uses the slow datanode again.
    let dead = datanodes.pop().unwrap();
    until("one has died", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let status = client.status(0)?;
        let gone = |node: &DatanodeStatus| node.node.0 == dead.id && node.liveness == Liveness::Dead;
        status.datanodes.iter().any(gone).then_some(())
    });
    let again = allocate(1).unwrap();
    assert!(on(&again[0], 11), "{again:?}");
}

fn change_admin_state(
    admin: &Client<'_>,
    node: u64,
    change: AdminStateChange,
    dry_run: bool,
) -> Result<AdminStatePlan, WireError> {
    let request = AdminRequest::ChangeAdminState { node: NodeId(node), change, dry_run };
    match admin.ask_leader(&MetaRequest::Admin(request))? {
        MetaReply::Admin(reply) => match *reply {
            AdminReply::AdminStatePlan(plan) => Ok(*plan),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn admin_state(client: &Client<'_>, node: u64) -> Option<AdminState> {
    let status = client.status(client.leader())?;
    status.datanodes.iter().find(|status| status.node == NodeId(node)).map(|status| status.admin_state)
}

#[test]
fn a_decommissioned_node_is_emptied_before_its_replicas_stop_counting_and_cannot_come_back_once_removed() {
    let group = group();
    let (client, admin) = (group.client(Role::Client, 100), group.admin());
    let mut datanodes: Vec<_> = (11..=14).map(|id| Datanode::new(&group, id)).collect();
    let file = write_file(&client, &mut datanodes);
    until("the seal has reached every replica", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        (datanodes.iter().filter(|node| node.sealed.contains_key(&file.chunk.chunk)).count() == 3).then_some(())
    });
    let leaver = datanodes.iter().find(|node| node.sealed.contains_key(&file.chunk.chunk)).unwrap().id;
    // A live datanode in service cannot be removed.
    assert_eq!(
        change_admin_state(&admin, leaver, AdminStateChange::Remove, false).unwrap_err().kind,
        ErrorKind::InvalidArgument
    );
    let plan = change_admin_state(&admin, leaver, AdminStateChange::Decommission, true).unwrap();
    assert_eq!((plan.chunks, plan.bytes, plan.stuck, plan.lost), (1, u64::from(LEN), 0, 0));
    assert_eq!(admin_state(&client, leaver), Some(AdminState::Serving));
    // A client may not change an admin state.
    assert_eq!(
        change_admin_state(&client, leaver, AdminStateChange::Decommission, false).unwrap_err().kind,
        ErrorKind::Forbidden
    );

    change_admin_state(&admin, leaver, AdminStateChange::Decommission, false).unwrap();
    until("the node is decommissioned", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        // The row never counts fewer than three good replicas.
        let counted = live_replicas(&client, file.inode);
        assert!(counted.len() >= 3, "{counted:?}");
        matches!(admin_state(&client, leaver), Some(AdminState::Decommissioned { .. })).then_some(())
    });
    assert!(!live_replicas(&client, file.inode).contains(&NodeId(leaver)));

    change_admin_state(&admin, leaver, AdminStateChange::Remove, false).unwrap();
    let status = client.status(client.leader()).unwrap();
    assert_eq!((status.removed, status.datanodes.len()), (vec![NodeId(leaver)], 3));
    let gone = datanodes.iter_mut().find(|node| node.id == leaver).unwrap();
    assert!(gone.refused(0), "a removed node is heard");
}

#[test]
fn a_decommission_goes_on_under_the_next_leader_and_can_be_cancelled() {
    let mut group = Group::formed(3, |config| {
        config.timers.datanode_suspect_ms = 2000;
        config.timers.datanode_dead_ms = 20_000;
    });
    {
        let (client, admin) = (group.client(Role::Client, 100), group.admin());
        // With only as many datanodes as replicas, nothing can move, so the decommissioning does not end.
        let mut datanodes: Vec<_> = (11..=13).map(|id| Datanode::new(&group, id)).collect();
        let beat_all = |datanodes: &mut Vec<Datanode<'_>>| {
            datanodes.iter_mut().for_each(|node| (0..3).for_each(|index| node.beat(index)));
        };
        until("the datanodes are registered", || {
            beat_all(&mut datanodes);
            (client.status(client.leader())?.datanodes.len() == 3).then_some(())
        });
        let session = client.open_session().session;
        let made = client.mutate(RequestId { session, number: 1 }, make("f", NewNode::File)).unwrap();
        let OpReply::Made { attr, grant: Some(grant), .. } = made else { panic!("{made:?}") };
        let allocate = Op::AllocateChunks { count: 1, replication: 3, avoid: Vec::new() };
        let Ok(OpReply::Chunks(chunks)) = client.mutate(RequestId { session, number: 2 }, allocate) else {
            panic!("no chunk");
        };
        let replicas = chunks[0].replicas.iter().map(|at| at.node).collect();
        let (chunk, epoch) = (chunks[0].chunk, chunks[0].epoch);
        let seal = ChunkCommit { chunk, epoch, len: LEN, replicas, seal: true };
        let extent = Extent { file_offset: 0, chunk, chunk_offset: 0, len: LEN };
        let file = FileCommit { inode: attr.inode, grant, extents: vec![extent], mtime: None, append: false };
        let commit = Op::Commit { chunks: vec![seal], files: vec![file], hashes: None };
        client.mutate(RequestId { session, number: 3 }, commit).unwrap();
        let plan = change_admin_state(&admin, 12, AdminStateChange::Decommission, false).unwrap();
        assert_eq!((plan.chunks, plan.stuck), (1, 1));
    }
    let leader = group.admin().leader();
    group.kill(leader);
    let (client, admin) = (group.client(Role::Client, 100), group.admin());
    // A namenode that has just been elected may still have to apply what was committed before it.
    let node = until("the next leader has the duty from the log, and has counted what is left", || {
        let status = client.status(client.leader())?;
        let decommissioning = |admin_state| matches!(admin_state, AdminState::Decommissioning { chunks: 1, .. });
        let mut nodes = status.datanodes.into_iter();
        nodes.find(|node| node.node == NodeId(12) && decommissioning(node.admin_state) && node.drain.is_some())
    });
    assert_eq!(node.drain.map(|drain| (drain.chunks, drain.bytes)), Some((1, u64::from(LEN))));
    change_admin_state(&admin, 12, AdminStateChange::Recommission, false).unwrap();
    assert_eq!(admin_state(&client, 12), Some(AdminState::Serving));
}
