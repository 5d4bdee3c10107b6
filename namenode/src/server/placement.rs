//! Chooses the datanodes of new chunks, records the labels of volumes, and explains where chunks are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::classes::ClassCommand;
use dfs_meta::state::rows::{self, LabelsRow, PendingRow, RuleHistoryRow};
use dfs_meta::{Command, Fault, View};
use dfs_planner::erasure::Siblings;
use dfs_planner::placement::{self, Wanted};
use dfs_planner::repair::{ChunkView, ClassJudge, NodeView, Placing, Policy};
use dfs_proto::class::Class;
use dfs_proto::limits::{ALLOCATE_MAX, CONTROL_FRAME_MAX, REPLICATION_MAX};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::placement::{
    ChunkPlacement, ClassState, ClassStatus, EXPLAINED_MAX, PlacementReply, PlacementRequest, VolumeLabel,
};
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, ErrorKind, NodeId, WireError, refusals};
use tokio::sync::MutexGuard;
use tokio::time::Instant;
use tracing::info;

use crate::leader::class_space;
use crate::namenode::Namenode;

/// After this wait an allocation goes ahead out of turn, and its chunks may miss their hashed datanodes.
const TURN_DEADLINE: Duration = Duration::from_secs(1);

/// The most bytes of labels for one datanode. A page of labels ends once it has as many.
const LABEL_BYTES_MAX: usize = CONTROL_FRAME_MAX / 4;

/// A new label reaches the leader with the next heartbeat, so the leader waits this long before it refuses a class.
const LABEL_DEADLINE: Duration = Duration::from_secs(3);
const LABEL_POLL: Duration = Duration::from_millis(100);

/// The most classes in a reply.
const CLASSES_MAX: usize = 1024;

/// [`chunk_id_turn`], if the operation allocates chunks.
pub async fn allocation_turn<'a>(namenode: &'a Namenode, op: &Op) -> Option<MutexGuard<'a, ()>> {
    if matches!(op, Op::AllocateChunks { .. }) { chunk_id_turn(namenode).await } else { None }
}

/// Chunks get their IDs when a command is applied, and rendezvous hashing needs them before. So under that rule the
/// commands that create chunks take turns: hold the result until the command is applied.
pub async fn chunk_id_turn(namenode: &Namenode) -> Option<MutexGuard<'_, ()>> {
    if namenode.read(rows::placement_rule).ok()? != Rule::Rendezvous {
        return None;
    }
    tokio::time::timeout(TURN_DEADLINE, namenode.term.placer.allocating.lock()).await.ok()
}

/// Chooses the datanodes of new chunks for a writer on the machine `from`. The result is empty for other operations.
pub fn place(namenode: &Namenode, op: &Op, from: IpAddr) -> Result<Vec<Vec<NodeId>>, WireError> {
    let Op::AllocateChunks { count, replication, avoid } = op else {
        return Ok(Vec::new());
    };
    if *count == 0 || *count > ALLOCATE_MAX || *replication == 0 || *replication > REPLICATION_MAX {
        return Err(WireError::new(
            ErrorKind::InvalidArgument,
            "the chunk count or replication factor is out of range",
        ));
    }
    let roster = namenode.roster()?;
    let (config, rule, first) =
        namenode.read(|view| Ok((rows::config(view)?, rows::placement_rule(view)?, rows::totals(view)?.next_chunk)))?;
    let near = roster.addrs.iter().filter(|(_, addr)| addr.ip().to_canonical() == from);
    let near: Vec<NodeId> = near.map(|(node, _)| *node).collect();
    let min_copies = config.map_or(1, |config| usize::from(config.min_copies)).min(usize::from(*replication));
    let missed = namenode.nodes.paths().missed_from(from);
    let broken = namenode.nodes.paths().broken();
    let avoid =
        [avoid.clone(), missed, namenode.nodes.scanning(), namenode.nodes.slow(&roster.ids, Instant::now())].concat();
    let wanted = Wanted { avoid: &avoid, near: &near, ..Wanted::chunk(usize::from(*replication)) };
    let mut nodes = namenode.nodes.for_placement(&roster.ids, &roster.admin_states, Instant::now());
    (0..u64::from(*count))
        .map(|number| {
            let chunk = ChunkId(first.0 + number);
            let chosen = broken.chain(&nodes, min_copies, |nodes| {
                namenode.term.placer.chooser.lock().choose(rule, nodes, &wanted, chunk, rand::random())
            });
            if chosen.len() < min_copies {
                return Err(too_few(&nodes, min_copies, namenode.term.space.is_being_freed(Instant::now())));
            }
            for view in nodes.iter_mut().filter(|view| chosen.contains(&view.node)) {
                view.load += 1;
                namenode.nodes.placed(view.node);
            }
            Ok(chosen)
        })
        .collect()
}

/// The error for a failed placement. It distinguishes a lack of space, which waiting does not cure, from a lack of
/// datanodes, which may return, and from space that the leader is still freeing.
fn too_few(nodes: &[placement::NodeView], wanted: usize, is_being_freed: bool) -> WireError {
    let live = nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable).count();
    if live >= wanted && is_being_freed {
        return refusals::freeing_space();
    }
    if live >= wanted {
        return WireError::new(ErrorKind::NoSpace, format!("fewer than {wanted} datanodes have free space"));
    }
    WireError::new(ErrorKind::TooFewNodes, format!("{live} datanodes accept writes, but a write needs {wanted}"))
}

/// `NodeRequest::Classes`.
pub async fn labels_came(namenode: &Namenode, node: NodeId, labels: Vec<VolumeLabel>) -> Result<(), WireError> {
    namenode.leading()?;
    if label_bytes(&labels) > LABEL_BYTES_MAX {
        return Err(WireError::new(ErrorKind::Malformed, "the datanode has too many labelled volumes"));
    }
    let known = namenode.read(|view| rows::get(view, &LabelsRow::key(node)))?;
    if known.map_or_else(Vec::new, |row| row.0) != labels {
        namenode.propose(Command::Classes(ClassCommand::Label { node, labels })).await?;
        namenode.term.placer.forget_node(node);
        info!(%node, "the storage classes of a datanode changed");
    }
    Ok(())
}

/// Refuses a class that no volume has, which is probably misspelt.
pub async fn require_class(namenode: &Namenode, class: &Class) -> Result<(), WireError> {
    let deadline = Instant::now() + LABEL_DEADLINE;
    while !namenode.read(rows::labels)?.values().flatten().any(|label| label.class == *class) {
        if Instant::now() >= deadline {
            return Err(WireError::new(ErrorKind::InvalidArgument, unknown_class(class)));
        }
        tokio::time::sleep(LABEL_POLL).await;
    }
    Ok(())
}

/// `any` and `none` have meanings of their own in the commands, so the message does not suggest them as labels.
fn unknown_class(class: &Class) -> String {
    let advice = match class.as_str() {
        "any" => "`--then-class` needs the class of a volume".to_owned(),
        "none" => "`--class any` allows every disk".to_owned(),
        _ => format!("label one with `dfs volume add NODE DIR --class {class}`"),
    };
    format!("no volume has the class {class}; {advice}")
}

/// An upper bound for the encoded size, with the datanode's ID.
fn label_bytes(labels: &[VolumeLabel]) -> usize {
    labels.iter().map(|label| label.path.len() + Class::LEN_MAX + 40).sum()
}

pub async fn answer(namenode: &Arc<Namenode>, request: PlacementRequest) -> Result<PlacementReply, WireError> {
    namenode.leading()?;
    if matches!(&request, PlacementRequest::Chunks(chunks) if chunks.len() > EXPLAINED_MAX) {
        return Err(WireError::new(
            ErrorKind::InvalidArgument,
            format!("a request can name at most {EXPLAINED_MAX} chunks"),
        ));
    }
    namenode.read_barrier().await?;
    let read = move |me: &Namenode, view: &dyn View| match request {
        PlacementRequest::Classes => classes(me, view).map(PlacementReply::Classes),
        PlacementRequest::Labels { from } => labels(view, from),
        PlacementRequest::Chunks(chunks) => explain(me, view, &chunks).map(PlacementReply::Chunks),
    };
    namenode.read_long_with(read).await
}

fn classes(namenode: &Namenode, view: &dyn View) -> Result<Vec<ClassStatus>, Fault> {
    let empty = |class: &Class| ClassStatus {
        class: class.clone(),
        volumes: 0,
        total_bytes: 0,
        free_bytes: 0,
        chunks: 0,
        pending_chunks: 0,
    };
    let mut classes = BTreeMap::new();
    for (class, count) in rows::class_counts(view)? {
        let status = ClassStatus { chunks: count.chunks, pending_chunks: count.pending, ..empty(&class) };
        classes.insert(class, status);
    }
    let admin_states = rows::admin_states(view)?;
    let mut volumes: BTreeMap<Class, Vec<_>> = BTreeMap::new();
    for (node, class, volume) in class_space(view, &namenode.nodes)? {
        if namenode.is_live(node) && !admin_states.contains_key(&node) {
            volumes.entry(class).or_default().push((node, volume));
        }
    }
    for (class, volumes) in volumes {
        let status = classes.entry(class).or_insert_with_key(empty);
        status.volumes = volumes.len() as u64;
        (status.total_bytes, status.free_bytes) = namenode.nodes.space_of(&volumes);
    }
    Ok(classes.into_values().take(CLASSES_MAX).collect())
}

fn labels(view: &dyn View, from: NodeId) -> Result<PlacementReply, Fault> {
    let (mut nodes, mut bytes) = (Vec::new(), 0);
    for (node, labels) in rows::labels(view)?.split_off(&from) {
        if bytes >= LABEL_BYTES_MAX {
            return Ok(PlacementReply::Labels { nodes, next: Some(node) });
        }
        bytes += label_bytes(&labels);
        nodes.push((node, labels));
    }
    Ok(PlacementReply::Labels { nodes, next: None })
}

fn explain(namenode: &Namenode, view: &dyn View, chunks: &[ChunkId]) -> Result<Vec<ChunkPlacement>, Fault> {
    let (nodes, policy, history) = (namenode.node_views(view)?, Policy::default(), RuleHistoryRow::load(view)?);
    let judge = ClassJudge::new(&nodes, &policy);
    let racks: BTreeMap<NodeId, &str> = nodes.iter().map(|node| (node.node, &*node.place.rack)).collect();
    let serving = nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
    let cluster_racks = serving.map(|node| &node.place.rack).collect::<BTreeSet<_>>().len() as u32;
    let sealed = load_chunks(namenode, view, &nodes, chunks.iter().copied())?;
    let sealed: BTreeMap<ChunkId, ChunkView> = sealed.into_iter().map(|chunk| (chunk.chunk, chunk)).collect();
    let mut found = Vec::new();
    for chunk in chunks.iter().copied() {
        let Some(row) = rows::chunk(view, chunk)? else { continue };
        let class = match rows::chunk_class(view, chunk)? {
            Some(class) if rows::get(view, &PendingRow::key(&class, chunk))?.is_none() => {
                Some((class, ClassState::Placed))
            }
            Some(class) => Some((class, sealed.get(&chunk).map_or(ClassState::Waiting, |chunk| judge.state(chunk)))),
            None => None,
        };
        let hashed = match sealed.get(&chunk).map(|chunk| &chunk.placing) {
            Some(Placing::Hashed(nodes)) => nodes.clone(),
            _ => Vec::new(),
        };
        let racks = row.replicas.iter().filter_map(|node| racks.get(node)).collect::<BTreeSet<_>>().len() as u32;
        // A stripe has the ID of its first parity chunk, which was created when the members were placed.
        let stripe = sealed.get(&chunk).and_then(|chunk| chunk.stripe.as_ref());
        let placed_at =
            stripe.filter(|stripe| stripe.state == StripeState::Coded).map_or(chunk, |stripe| stripe.stripe);
        found.push(ChunkPlacement { chunk, rule: history.rule_of(placed_at), racks, cluster_racks, class, hashed });
    }
    Ok(found)
}

/// The sealed ones of these chunks, with their copies in flight and their places.
pub fn load_chunks(
    namenode: &Namenode,
    view: &dyn View,
    nodes: &[NodeView],
    ids: impl Iterator<Item = ChunkId>,
) -> Result<Vec<ChunkView>, Fault> {
    let mut chunks = Vec::new();
    for id in ids {
        chunks.extend(ChunkView::load(view, id)?);
    }
    let repair_state = &namenode.term.repair_state;
    let arriving = |member| repair_state.arriving(member);
    for chunk in &mut chunks {
        repair_state.annotate(chunk);
        chunk.stripe = namenode.with_health(|known| Siblings::load(view, chunk.chunk, known, &arriving))?;
    }
    namenode.term.placer.annotate(view, nodes, &mut chunks)?;
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::Space;

    #[test]
    fn a_refusal_says_for_a_time_that_the_leader_is_freeing_space() {
        let full = [placement::NodeView {
            node: NodeId(1),
            liveness: Liveness::Live,
            free_bytes: 0,
            total_bytes: 1 << 30,
            most_free_bytes: 0,
            writable: true,
            load: 0,
            place: Default::default(),
        }];
        let (space, start) = (Space::default(), Instant::now());
        let is_freeing = |after_s| {
            too_few(&full, 1, space.is_being_freed(start + Duration::from_secs(after_s))) == refusals::freeing_space()
        };
        assert!(!is_freeing(0));
        space.freed(start);
        assert_eq!([9, 10].map(is_freeing), [true, false]);
    }

    #[test]
    fn the_reserved_words_are_not_suggested_as_labels() {
        let suggests_label = |class: &str| unknown_class(&class.parse().unwrap()).contains("dfs volume add");
        assert_eq!(["ssd", "any", "none"].map(suggests_label), [true, false, false]);
    }
}
