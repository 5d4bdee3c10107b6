//! Handles the heartbeats and reports of datanodes, and replies with orders.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::admin_state;
use dfs_meta::machine::chunk_keys::ChunkKeys;
use dfs_meta::state::rows;
use dfs_meta::{Command, Fault, View};
use dfs_planner::reconcile::{self, Verdict};
use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::limits::{DIGEST_SHARDS, NODE_NAME_MAX, ORDERS_MAX, SHARD_PAGE_MAX};
use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::node::{Heartbeat, HeartbeatReply, NodeReply, NodeRequest, Order, Outcome, ReplicaReport};
use dfs_proto::msg::session_journal::FIRST_RECORD;
use dfs_proto::{ChunkId, Epoch, ErrorKind, FoundRecord, NodeId, WireError};
use dfs_rpc::Connection;
use dfs_rpc::memory::DeletionGuard;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::adoption;
use crate::leader::{JournalAnswer, Task};
use crate::namenode::{Agreement, Namenode};
use crate::raft::machine_time;

/// The most open replicas and order outcomes in one heartbeat.
const ITEMS_MAX: usize = 4096;
/// The most volumes on one datanode.
const VOLUMES_MAX: usize = 256;
/// The most bad replicas whose verification one block report orders. The report is repeated while its shard differs.
const RETURNED_MAX: usize = 4;

/// How long a datanode's request for orders waits before the datanode has to ask again.
const AWAIT_ORDERS: Duration = Duration::from_secs(10);

/// The peer's certificate identifies the datanode; the messages do not name it.
pub async fn answer(
    namenode: &Arc<Namenode>,
    connection: &Connection,
    request: NodeRequest,
) -> Result<NodeReply, WireError> {
    let node = connection.peer().id;
    match request {
        NodeRequest::Heartbeat(heartbeat) => {
            let reply = heartbeat_came(namenode, node, connection.peer_ip(), *heartbeat).await?;
            Ok(NodeReply::Heartbeat(Box::new(reply)))
        }
        NodeRequest::ShardReport { shard, digest, page, last, replicas } => {
            namenode.leading()?;
            if usize::from(shard) >= DIGEST_SHARDS || replicas.len() > SHARD_PAGE_MAX {
                return Err(WireError::new(
                    ErrorKind::Malformed,
                    "the block report has an invalid shard number or too many replicas",
                ));
            }
            if let Some(report) = namenode.term.reports.page(node, shard, page, last, replicas) {
                report_came(namenode, node, shard, digest, report).await?;
            }
            Ok(NodeReply::Done)
        }
        NodeRequest::Report(report) => {
            super::activity::datanode_reported(namenode, node, report).map(|()| NodeReply::Done)
        }
        NodeRequest::Classes(labels) => {
            super::placement::labels_came(namenode, node, labels).await.map(|()| NodeReply::Done)
        }
        NodeRequest::AwaitOrders => {
            namenode.leading()?;
            let _ = tokio::time::timeout(AWAIT_ORDERS, namenode.term.orders.pressing(node)).await;
            Ok(NodeReply::Done)
        }
    }
}

async fn heartbeat_came(
    namenode: &Arc<Namenode>,
    node: NodeId,
    source: IpAddr,
    heartbeat: Heartbeat,
) -> Result<HeartbeatReply, WireError> {
    check(&heartbeat)?;
    let received = machine_time();
    if let AdminState::Removed { .. } = namenode.read(|view| rows::admin_state(view, node))? {
        return Err(WireError::new(ErrorKind::Forbidden, admin_state::removed(node)));
    }
    super::identities::admit(namenode, node, source, &heartbeat).await?;
    let now = Instant::now();
    namenode.record_contact();
    namenode.consensus.clock().witness(node, heartbeat.now);
    let before = namenode.liveness(node);
    if namenode.nodes.heard(node, &heartbeat, now, received) {
        info!(%node, "datanode restarted");
    }
    let after = namenode.liveness(node);
    if before != after {
        info!(%node, ?before, ?after, "datanode liveness changed");
        namenode.repair_wanted.notify_one();
    }
    let Ok(term) = namenode.leading() else {
        let raft_status = namenode.consensus.raft_status();
        return Ok(HeartbeatReply {
            leading: false,
            term: raft_status.term,
            orders: Vec::new(),
            keys: Vec::new(),
            want_shards: Vec::new(),
            received,
            sent: machine_time(),
        });
    };
    register(namenode, node, &heartbeat).await?;
    // The datanode no longer lists a completed copy, but that is in flight until it is committed.
    let completed = heartbeat.outcomes.iter().filter_map(adoption::copy_of).map(|(chunk, ..)| chunk);
    namenode.term.repair_state.copying(
        node,
        &completed.chain(heartbeat.copying.iter().copied()).collect::<Vec<_>>(),
        now,
    );
    if namenode.in_safe_mode() {
        super::safe_mode::record_open(namenode, &heartbeat.open)?;
    } else if !heartbeat.open.is_empty() && namenode.term.reports.is_time_for_open(node, now) {
        // This heartbeat does not wait for the check. The resulting orders go with the next one.
        let (namenode, open) = (namenode.clone(), heartbeat.open);
        tokio::spawn(async move {
            if let Err(error) = look_at_open(&namenode, node, open).await {
                info!(%node, %error, "cannot check the datanode's open replicas; will retry");
            }
        });
    }
    // Consecutive completed copies share log entries.
    let is_copy = |outcome: &Outcome| adoption::copy_of(outcome).is_some();
    let runs: Vec<_> = heartbeat.outcomes.chunk_by(|one, next| is_copy(one) && is_copy(next)).collect();
    let has_failed_volume = heartbeat.volumes.iter().any(|volume| volume.failed.is_some());
    for run in runs {
        match run {
            [outcome] if !is_copy(outcome) => outcome_came(namenode, node, outcome.clone(), has_failed_volume),
            copies => {
                let copies = copies.iter().filter_map(adoption::copy_of).collect();
                adoption::copies_came(namenode, node, copies, now + adoption::PATIENCE).await;
            }
        }
    }
    let (keys, counted) = namenode.read(|view| {
        Ok((ChunkKeys::read(view)?.accepted(namenode.consensus.now()), namenode.state.node_digests(node)?))
    })?;
    let is_backed_up = namenode.term.orders.is_backed_up(node) || namenode.term.repair_state.is_committing_for(node);
    let want_shards = match heartbeat.scanned {
        true => namenode.term.reports.compare(node, &heartbeat.digests, &counted, is_backed_up, now),
        // A datanode that is still scanning its disks may have replicas that it does not list yet.
        false => Vec::new(),
    };
    let orders = take_orders(namenode, node, heartbeat.scanned, now)?;
    Ok(HeartbeatReply { leading: true, term, orders, keys, want_shards, received, sent: machine_time() })
}

/// The oldest orders of a datanode, without the deletions that are no longer safe. Those are dropped, and the replicas
/// are judged again when the datanode next reports them.
fn take_orders(namenode: &Namenode, node: NodeId, scanned: bool, now: Instant) -> Result<Vec<Order>, WireError> {
    let mut orders = namenode.term.orders.take(node, ORDERS_MAX);
    if namenode.in_safe_mode() {
        // Even a seal would destroy bytes that a newer backup needs.
        orders.retain(|order| {
            matches!(
                order,
                Order::Verify { .. } | Order::Scrub { .. } | Order::EndJournal { version: FIRST_RECORD.., .. }
            )
        });
    }
    let deleted = |order: &Order| match order {
        Order::Delete { chunk, .. } => Some(*chunk),
        _ => None,
    };
    // This comes first, so that none of these replicas is adopted in the meantime.
    for chunk in orders.iter().filter_map(deleted) {
        namenode.term.repair_state.deletion_handed_out(chunk, node, now);
    }
    let mut doubtful = Vec::new();
    let given = namenode.read(|view| {
        let mut agreement = namenode.agreement(view);
        let mut given = Vec::with_capacity(orders.len());
        for order in orders {
            match deleted(&order) {
                Some(chunk) if !may_delete(namenode, view, &mut agreement, node, scanned, chunk, &mut doubtful)? => {
                    debug!(%chunk, %node, "keeping this replica because no other good replica is known");
                    namenode.term.repair_state.deletion_ended(chunk, node);
                }
                _ => given.push(order),
            }
        }
        Ok(given)
    })?;
    ask_to_verify(namenode, doubtful);
    namenode.term.peer_reads.allow_orders(node, &given, now);
    Ok(given)
}

/// Orders datanodes to verify replicas whose existence is in doubt.
pub fn ask_to_verify(namenode: &Namenode, doubtful: Vec<(NodeId, ChunkId, Epoch)>) {
    for (node, chunk, epoch) in doubtful {
        if namenode.term.repair_state.may_ask(chunk, node, Instant::now()) {
            verify(namenode, node, chunk, epoch);
        }
    }
}

/// Whether a datanode may be ordered now to delete its replica. That is so if the chunk is deleted, or if another
/// datanode has a good replica that the row counts. The order may have waited for days while this datanode was dead,
/// and the datanodes that made its replica redundant may have died since. If the only obstacle is that their shard
/// digests keep differing from the rows, which any chunk of the shard can cause, one of them is added to `doubtful` for
/// verification.
fn may_delete(
    namenode: &Namenode,
    view: &dyn View,
    agreement: &mut Agreement<'_>,
    node: NodeId,
    scanned: bool,
    chunk: ChunkId,
    doubtful: &mut Vec<(NodeId, ChunkId, Epoch)>,
) -> Result<bool, Fault> {
    let Some(row) = rows::chunk(view, chunk)?.filter(|row| !row.is_written_off()) else { return Ok(true) };
    // A datanode that is still scanning its disks would hold the order until the scan ends.
    if !scanned || row.replicas.contains(&node) {
        return Ok(false);
    }
    let (shard, now) = (digest_shard(chunk), Instant::now());
    // The counted replica may be this very file, on a disk whose former datanode does not count as silent yet.
    let gained = namenode.nodes.gained_volume(node);
    if gained.is_some_and(|at| now < at + 2 * namenode.process.config.timers.patience().suspect) {
        return Ok(false);
    }
    let mut differing = Vec::new();
    for other in row.replicas {
        if !namenode.is_good(chunk, other) {
            continue;
        }
        if namenode.term.repair_state.last_read(chunk, other) > gained || agreement.holds(other, shard)? {
            return Ok(true);
        }
        differing
            .extend(namenode.term.reports.goes_on_differing(other, shard, now).then_some((other, chunk, row.epoch)));
    }
    // One is enough.
    doubtful.extend(differing.first());
    Ok(false)
}

fn check(heartbeat: &Heartbeat) -> Result<(), WireError> {
    let sound = heartbeat.digests.len() == DIGEST_SHARDS
        && heartbeat.open.len() <= ITEMS_MAX
        && heartbeat.copying.len() <= ITEMS_MAX
        && heartbeat.volumes.len() <= VOLUMES_MAX
        && heartbeat.rack.len() <= NODE_NAME_MAX
        && !heartbeat.addr.ip().is_unspecified()
        && heartbeat.addr.port() != 0;
    sound
        .then_some(())
        .ok_or_else(|| WireError::new(ErrorKind::Malformed, "the heartbeat has too many items or an unusable address"))
}

/// Registers the datanode, or its new address.
async fn register(namenode: &Arc<Namenode>, node: NodeId, heartbeat: &Heartbeat) -> Result<(), WireError> {
    let known = namenode.read(|view| rows::datanode(view, node))?;
    if known.is_none_or(|row| row.addr != heartbeat.addr) {
        namenode.propose(Command::PutDatanode { node, addr: heartbeat.addr }).await?;
        info!(%node, addr = %heartbeat.addr, "datanode registered");
    }
    Ok(())
}

/// Orders the deletion of open replicas that their writer has dropped, or whose chunks are deleted. It waits until the
/// counted replicas are confirmed as sealed, because until then a dropped replica may be the only durable copy of
/// synced data.
async fn look_at_open(namenode: &Arc<Namenode>, node: NodeId, open: Vec<ReplicaReport>) -> Result<(), WireError> {
    namenode.read_barrier().await?;
    let (left, doubtful) = namenode
        .read_long_with(move |judge, view| {
            let (next_chunk, verdict_on) = (rows::totals(view)?.next_chunk, judging(judge));
            let (mut agreement, now) = (judge.agreement(view), Instant::now());
            let (mut left, mut doubtful) = (Vec::new(), Vec::new());
            for replica in open.iter().filter(|replica| !is_changing(judge, node, replica.chunk)) {
                let (chunk, shard) = (replica.chunk, digest_shard(replica.chunk));
                let row = rows::chunk(view, chunk)?;
                let good = |other| judge.is_good(chunk, other);
                let uncounted = row.as_ref().filter(|row| !row.replicas.contains(&node));
                if uncounted.is_some_and(|row| !row.is_sealed()) {
                    judge.term.journals.found_on(chunk, node);
                }
                let epoch = match verdict_on(row.as_ref(), next_chunk, node, replica, &good) {
                    Verdict::Delete { epoch } => epoch,
                    // No digest shows this replica, so no block report would.
                    Verdict::Seal { epoch, len } if uncounted.is_some() => {
                        judge.term.orders.push(node, Order::Seal { chunk, epoch, len });
                        continue;
                    }
                    _ => continue,
                };
                let mut sealed = true;
                for other in row.iter().flat_map(|row| &row.replicas) {
                    if !agreement.holds(*other, shard)? && !judge.term.repair_state.was_read_lately(chunk, *other) {
                        sealed = false;
                        if judge.term.reports.goes_on_differing(*other, shard, now) {
                            doubtful.extend(row.as_ref().map(|row| (*other, chunk, row.epoch)));
                        }
                    }
                }
                if sealed {
                    left.push((chunk, epoch));
                }
            }
            Ok((left, doubtful))
        })
        .await?;
    for (chunk, epoch) in left {
        namenode.term.repair_state.deletion_ordered(chunk, node, Instant::now());
        namenode.term.orders.push(node, Order::Delete { chunk, epoch });
    }
    ask_to_verify(namenode, doubtful);
    Ok(())
}

/// Handles the outcome of an order.
fn outcome_came(namenode: &Namenode, node: NodeId, outcome: Outcome, has_failed_volume: bool) {
    match outcome {
        // See `adoption`.
        Outcome::Copied { .. } => {}
        Outcome::CopyFailed { chunk, epoch, reason, bad_sources } => {
            if namenode.term.repair_state.copy_ended(chunk, node) && bad_sources.is_empty() {
                info!(%chunk, %node, "replica copy cancelled");
                return namenode.repair_wanted.notify_one();
            }
            match namenode.read(|view| rows::chunk(view, chunk)) {
                Ok(None) => debug!(%chunk, %node, reason, "the chunk was deleted while it was being copied"),
                _ => warn!(%chunk, %node, reason, "replica copy failed"),
            }
            // As below, this matters only if the members that the chunk is decoded from are damaged.
            if namenode.read(|view| dfs_meta::machine::stripes::is_member(view, chunk)).unwrap_or(false) {
                namenode.term.repair_state.copy_hopeless(chunk, Instant::now());
            }
            match bad_sources.is_empty() {
                true => namenode.term.repair_state.copy_failed(chunk, node, Instant::now()),
                // Matters only where the planner has nothing but damaged replicas to copy from.
                false => namenode.term.repair_state.copy_hopeless(chunk, Instant::now()),
            }
            for source in bad_sources {
                verify(namenode, source, chunk, epoch);
            }
        }
        Outcome::Bad { chunk, epoch, reason } => {
            namenode.term.repair_state.damaged_before_commit(chunk, node, epoch, None);
            if counts(namenode, node, chunk, epoch) {
                if !namenode.term.repair_state.is_bad(chunk, node) {
                    warn!(%chunk, %node, reason, "datanode reported a bad replica");
                }
                // A report can be older than the heartbeat that carries it, or be made while the volume is scanned.
                match has_failed_volume || namenode.term.repair_state.may_return(chunk, node) {
                    true => namenode.term.repair_state.found_offline(chunk, node, epoch),
                    false => namenode.term.repair_state.found_bad(chunk, node, epoch, None),
                }
            }
        }
        Outcome::Short { chunk, epoch, len } => {
            namenode.term.repair_state.damaged_before_commit(chunk, node, epoch, Some(len));
            if counts(namenode, node, chunk, epoch) {
                // Expected after a client crash. If no replica has the missing bytes, repair logs the loss.
                info!(%chunk, %node, len, "replica is shorter than the committed length and will be replaced");
                namenode.term.repair_state.found_bad(chunk, node, epoch, Some(len));
            }
        }
        // A replica that is not sealed yet can be verified too.
        Outcome::Verified { chunk, epoch, .. } => match sealed_row(namenode, chunk, epoch) {
            Some(_) => namenode.term.repair_state.was_read(chunk, node, Instant::now()),
            None => namenode.term.repair_state.found_good(chunk, node),
        },
        Outcome::Deleted { chunk, .. } => namenode.term.repair_state.deletion_ended(chunk, node),
        Outcome::Class { chunk, class, placed } => {
            return namenode.term.placer.answered(chunk, node, &class, placed, Instant::now());
        }
        Outcome::Unwanted { chunk, .. } => namenode.term.repair_state.unwanted(chunk, node, Instant::now()),
        Outcome::Compacted { chunk, hash, .. } => compacted(namenode, node, chunk, Ok(hash)),
        Outcome::CompactionFailed { chunk, reason, .. } => compacted(namenode, node, chunk, Err(reason)),
        Outcome::Encoded { chunk, fault } => namenode.encodings.answered(Task::Encode(chunk), node, Vec::new(), fault),
        Outcome::StripeChecked { stripe, hashes, fault } => {
            namenode.encodings.answered(Task::Check(stripe), node, hashes, fault);
        }
        Outcome::Suspected { chunk, epoch, node: holder } => ask_to_verify(namenode, vec![(holder, chunk, epoch)]),
        Outcome::JournalEnded { chunk, records, fault, .. } => {
            if let Some(fault) = &fault {
                warn!(%chunk, %node, fault, "journal replica is incomplete");
            }
            let sound = records.iter().all(FoundRecord::is_sound);
            let answer =
                JournalAnswer { records: if sound { records } else { Vec::new() }, whole: sound && fault.is_none() };
            namenode.term.journals.answered(chunk, node, answer);
            return namenode.journals_wanted.notify_one();
        }
    }
    namenode.repair_wanted.notify_one();
}

fn compacted(namenode: &Namenode, node: NodeId, chunk: ChunkId, answer: Result<u64, String>) {
    namenode.term.compactions.answered(chunk, node, answer);
    namenode.compaction_wanted.notify_one();
}

/// Whether the chunk is sealed with this epoch, and its row counts the datanode's replica.
fn counts(namenode: &Namenode, node: NodeId, chunk: ChunkId, epoch: Epoch) -> bool {
    sealed_row(namenode, chunk, epoch).is_some_and(|row| row.replicas.contains(&node))
}

fn sealed_row(namenode: &Namenode, chunk: ChunkId, epoch: Epoch) -> Option<rows::ChunkRow> {
    let row = namenode.read(|view| rows::chunk(view, chunk)).ok().flatten();
    row.filter(|row| row.is_sealed() && row.epoch == epoch)
}

/// Orders a datanode to verify its replica, if the row counts it.
fn verify(namenode: &Namenode, node: NodeId, chunk: ChunkId, epoch: Epoch) {
    if let Some(row) = sealed_row(namenode, chunk, epoch).filter(|row| row.replicas.contains(&node)) {
        namenode.term.orders.push(node, Order::Verify { chunk, epoch, len: row.len });
    }
}

/// Whether a replica is being copied or is about to be deleted. It must not be adopted before the deletion.
fn is_changing(namenode: &Namenode, node: NodeId, chunk: ChunkId) -> bool {
    namenode.term.orders.will_delete(node, chunk)
        || namenode.term.repair_state.is_being_deleted(chunk, node)
        || namenode.term.repair_state.copy_under_way(chunk, node)
}

/// Compares the complete report of one shard with the rows.
async fn report_came(
    namenode: &Arc<Namenode>,
    node: NodeId,
    shard: u16,
    digest: u64,
    report: Vec<ReplicaReport>,
) -> Result<(), WireError> {
    let sealed = report.iter().filter(|replica| replica.sealed);
    let sum = sealed.fold(0, |sum, replica| sum ^ replica_digest(replica.chunk, replica.epoch, replica.len));
    if sum != digest || report.iter().any(|replica| digest_shard(replica.chunk) != usize::from(shard)) {
        return Err(WireError::new(ErrorKind::Malformed, "the block report does not match its digest"));
    }
    // The rows must be at least as new as any order that the datanode has had from any leader.
    namenode.read_barrier().await?;
    let returned =
        report.iter().filter(|replica| replica.sealed && namenode.term.repair_state.is_bad(replica.chunk, node));
    ask_to_verify(namenode, returned.take(RETURNED_MAX).map(|replica| (node, replica.chunk, replica.epoch)).collect());
    if namenode.in_safe_mode() {
        return super::safe_mode::reconcile(namenode, node, shard, report).await;
    }
    let permit = namenode.reconciling.acquire().await;
    let (verdicts, missing) = namenode
        .read_long_with(move |judge, view| {
            let (next_chunk, verdict_on) = (rows::totals(view)?.next_chunk, judging(judge));
            let mut verdicts = Vec::new();
            for replica in &reconcile::suspects(view, node, usize::from(shard), &report)? {
                if is_changing(judge, node, replica.chunk) {
                    continue;
                }
                let row = rows::chunk(view, replica.chunk)?;
                let good = |other| judge.is_good(replica.chunk, other);
                let verdict = verdict_on(row.as_ref(), next_chunk, node, replica, &good);
                // The only replica counts at once, so that its intact frames can be read.
                let is_further = verdict == Verdict::Adopt
                    && row
                        .as_ref()
                        .is_some_and(|row| row.epoch == replica.epoch && row.replicas.iter().any(|it| good(*it)));
                if is_further && !adoption::verify_first(judge, node, replica) {
                    continue;
                }
                verdicts.push((*replica, verdict, row.map(|row| (replica.chunk, row.epoch, row.len))));
            }
            let reported: Vec<ChunkId> = report.iter().map(|replica| replica.chunk).collect();
            Ok((verdicts, reconcile::missing(view, node, usize::from(shard), &reported)?))
        })
        .await?;
    drop(permit);
    debug!(%node, shard, judged = verdicts.len(), missing = missing.len(), "block report processed");
    let mut whole = Vec::new();
    for (replica, verdict, sealed_as) in verdicts {
        let ReplicaReport { chunk, epoch: own_epoch, len, .. } = replica;
        match verdict {
            Verdict::Agrees | Verdict::Ignore => {}
            Verdict::Seal { epoch, len } => {
                namenode.term.orders.push(node, Order::Seal { chunk, epoch, len });
            }
            // A seal may have just left this replica out. `look_at_open` deletes it when that is safe.
            Verdict::Delete { .. } if !replica.sealed => {}
            Verdict::Delete { epoch } => {
                namenode.term.repair_state.deletion_ordered(chunk, node, Instant::now());
                namenode.term.orders.push(node, Order::Delete { chunk, epoch });
            }
            Verdict::Adopt => whole.extend(sealed_as),
            Verdict::Short => {
                warn!(%chunk, %node, len, "sealed replica is shorter than the committed length");
                namenode.term.repair_state.found_bad(chunk, node, own_epoch, None);
            }
        }
    }
    // The report may be older than the rows, so the node is asked before anything is concluded.
    for (chunk, row) in missing {
        namenode.term.orders.push(node, Order::Verify { chunk, epoch: row.epoch, len: row.len });
    }
    adoption::replicas_found(namenode, node, whole).await;
    namenode.repair_wanted.notify_one();
    Ok(())
}

type Judge = fn(Option<&rows::ChunkRow>, ChunkId, NodeId, &ReplicaReport, &dyn Fn(NodeId) -> bool) -> Verdict;

fn judging(namenode: &Namenode) -> Judge {
    match DeletionGuard::Verdicts.is_on(&namenode.process.config.network) {
        true => reconcile::judge,
        false => dfs_planner::reconcile::judge_own,
    }
}
