//! Which members of a stripe can be read, and what follows for repair.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::stripes::{MemberAt, Share, StripeLayout, StripeState};
use dfs_proto::{ChunkId, Extent, NodeId};

use super::mains::{self, Holders, Neighbours};
use crate::machine::stripes;
use crate::plan::repair::{Known, NodeView};
use crate::state::rows::{self, StripeMember, StripeRow};
use crate::state::spread::Place;
use crate::state::view::{Fault, View};

/// What the repair planner knows of the other members of a chunk's stripe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Siblings {
    pub stripe: ChunkId,
    pub state: StripeState,
    /// All members, and the position of this chunk among them.
    pub members: Vec<Holders>,
    pub own: usize,
    /// A datanode with a good replica for each other member that has one.
    pub sources: Vec<NodeId>,
    /// The members without a good replica, which may include this chunk.
    pub lost: Vec<ChunkId>,
    /// See [`margin`].
    pub margin: Option<u8>,
    /// There is no margin, but the damaged members may decode each other if they are damaged in different places.
    /// `sources` then includes their datanodes.
    pub may_heal: bool,
}

impl Siblings {
    /// `arriving` lists the targets of a chunk's copies in flight.
    pub fn load(
        view: &dyn View,
        chunk: ChunkId,
        known: Known<'_>,
        arriving: &dyn Fn(ChunkId) -> Vec<NodeId>,
    ) -> Result<Option<Siblings>, Fault> {
        let Some((id, stripe)) = stripes::of_chunk(view, chunk)? else { return Ok(None) };
        let Some(own) = stripe.members.iter().position(|member| member.chunk == chunk) else { return Ok(None) };
        let (mut members, mut sources, mut lost, mut reachable) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for &StripeMember { chunk: member, home, .. } in &stripe.members {
            let (target, all) = rows::chunk(view, member)?.map_or((1, Vec::new()), |row| (row.target, row.replicas));
            let good: Vec<NodeId> = all.iter().copied().filter(|node| is_good(known, member, *node)).collect();
            reachable.extend(all.iter().copied().find(|node| (known.live)(*node)));
            lost.extend(good.is_empty().then_some(member));
            sources.extend(good.first().copied().filter(|_| member != chunk));
            members.push(Holders { chunk: member, target, home, all, good, arriving: arriving(member) });
        }
        let margin = spare(&stripe, stripe.members.len() - lost.len());
        let may_heal = margin.is_none() && spare(&stripe, reachable.len()).is_some_and(|spare| spare > 0);
        let sources = if may_heal { reachable } else { sources };
        Ok(Some(Siblings { stripe: id, state: stripe.state, members, own, sources, lost, margin, may_heal }))
    }

    /// Whether the chunk has or can get a main replica on a datanode other than `from`, which must not count as good.
    pub fn leaves_machine(&self, from: NodeId, nodes: &[NodeView]) -> bool {
        if self.state != StripeState::Coded {
            return true;
        }
        let holds = |view: &&NodeView| self.members.iter().any(|member| member.all.contains(&view.node));
        let holders: Vec<&NodeView> = nodes.iter().filter(holds).collect();
        let place = |node: NodeId| holders.iter().copied().find(|view| view.node == node).map(|view| &view.place);
        let neighbours = Neighbours::of(&self.members, self.own, &place);
        let is_free = |view: &NodeView| view.node != from && !neighbours.bars((view.node, &view.place));
        neighbours.is_apart
            || nodes.iter().any(|view| view.liveness == Liveness::Live && view.writable && is_free(view))
    }

    /// A datanode for each member, if all are readable but some must share a machine whichever replicas they keep.
    pub fn shared<'a>(&self, place: &dyn Fn(NodeId) -> Option<&'a Place>) -> Option<Vec<NodeId>> {
        let mains = Some(mains::mains(&self.members, None, place)).filter(|mains| mains.contains(&None))?;
        let node = |(member, main): (&Holders, Option<mains::Site<'_>>)| {
            main.map(|site| site.0).or(member.good.first().copied())
        };
        self.members.iter().zip(mains).map(node).collect()
    }
}

fn is_good(known: Known<'_>, chunk: ChunkId, node: NodeId) -> bool {
    (known.live)(node) && !(known.bad)(chunk, node)
}

fn spare(stripe: &StripeRow, readable: usize) -> Option<u8> {
    let spare = readable.checked_sub(stripe.data().len()).filter(|_| stripe.state != StripeState::Encoding);
    spare.map(|spare| spare as u8)
}

/// The datanodes with a good replica, for each member.
pub fn readable(view: &dyn View, stripe: &StripeRow, known: Known<'_>) -> Result<Vec<Vec<NodeId>>, Fault> {
    let holders = |chunk: ChunkId| -> Result<Vec<NodeId>, Fault> {
        let replicas = rows::chunk(view, chunk)?.map(|row| row.replicas).unwrap_or_default();
        Ok(replicas.into_iter().filter(|node| is_good(known, chunk, *node)).collect())
    };
    stripe.members.iter().map(|member| holders(member.chunk)).collect()
}

/// How many more members of a chunk's stripe can be lost. `None` if the chunk cannot be decoded: it has no stripe, the
/// parity is not complete, or too many members are lost.
pub fn margin(view: &dyn View, chunk: ChunkId, known: Known<'_>) -> Result<Option<u8>, Fault> {
    stripes::of_chunk(view, chunk)?.map_or(Ok(None), |(_, stripe)| margin_of(view, &stripe, known))
}

/// As [`margin`], for a stripe.
pub fn margin_of(view: &dyn View, stripe: &StripeRow, known: Known<'_>) -> Result<Option<u8>, Fault> {
    Ok(spare(stripe, readable(view, stripe, known)?.iter().filter(|holders| !holders.is_empty()).count()))
}

/// The sets of datanodes whose failure would make a member unavailable; `None` if the chunk has no complete stripe. An
/// empty set means that it is unavailable already. If `failed` is empty, the sets are those within one datanode, machine
/// or named rack. Otherwise there is one set if the chunk would not survive `failed`.
pub fn exposure(
    view: &dyn View,
    chunk: ChunkId,
    known: Known<'_>,
    places: &BTreeMap<NodeId, Place>,
    failed: &BTreeSet<NodeId>,
) -> Result<Option<Vec<Vec<NodeId>>>, Fault> {
    let stripe = stripes::of_chunk(view, chunk)?.filter(|(_, stripe)| stripe.state != StripeState::Encoding);
    let Some((_, stripe)) = stripe else { return Ok(None) };
    let holders = readable(view, &stripe, known)?;
    let at = stripe.members.iter().position(|member| member.chunk == chunk);
    let own = at.map_or(&[][..], |at| &holders[at][..]);
    let is_fatal = |lost: &BTreeSet<NodeId>| {
        let survives = |nodes: &[NodeId]| nodes.iter().any(|node| !lost.contains(node));
        !survives(own) && holders.iter().filter(|nodes| survives(nodes)).count() < stripe.data().len()
    };
    if is_fatal(&BTreeSet::new()) {
        return Ok(Some(vec![Vec::new()]));
    }
    let all: BTreeSet<NodeId> = holders.iter().flatten().copied().collect();
    if !failed.is_empty() {
        let needed = if own.is_empty() { all.intersection(failed).copied().collect() } else { own.to_vec() };
        return Ok(Some(Vec::from_iter(is_fatal(failed).then_some(needed))));
    }
    let narrowest = |node: &NodeId| {
        let place = places.get(node).cloned().unwrap_or_default();
        let those = |same: &dyn Fn(&Place) -> bool| -> BTreeSet<NodeId> {
            all.iter().copied().filter(|other| other == node || places.get(other).is_some_and(same)).collect()
        };
        let machine = those(&|other| place.machine.is_some() && other.machine == place.machine);
        let rack = those(&|other| !place.rack.is_empty() && other.rack == place.rack);
        [BTreeSet::from([*node]), machine, rack].into_iter().find(is_fatal)
    };
    let fatal: BTreeSet<BTreeSet<NodeId>> = all.iter().filter_map(narrowest).collect();
    Ok(Some(fatal.into_iter().map(Vec::from_iter).collect()))
}

/// Where the members are. It lists the replicas for which `listed` is true.
pub fn layout(
    view: &dyn View,
    stripe: &StripeRow,
    listed: &dyn Fn(ChunkId, NodeId) -> bool,
) -> Result<StripeLayout, Fault> {
    let mut members = Vec::with_capacity(stripe.members.len());
    for member in &stripe.members {
        let chunk = member.chunk;
        let row = rows::chunk(view, chunk)?.ok_or_else(|| Fault(format!("stripe member {chunk} does not exist")))?;
        let mut replicas = Vec::new();
        for node in row.replicas.into_iter().filter(|node| listed(chunk, *node)) {
            replicas.extend(rows::datanode(view, node)?.map(|known| ReplicaAt { node, addr: known.addr }));
        }
        members.push(MemberAt { chunk, epoch: row.epoch, len: member.len, replicas });
    }
    Ok(StripeLayout { data: stripe.data().len() as u8, members })
}

/// How many bytes of these extents are erasure-coded, and the disk space that they take.
pub fn stored_share(view: &dyn View, extents: &[Extent]) -> Result<Share, Fault> {
    let mut by_chunk = BTreeMap::<ChunkId, u64>::new();
    extents.iter().for_each(|extent| *by_chunk.entry(extent.chunk).or_default() += u64::from(extent.len));
    let mut share = Share::default();
    for (chunk, bytes) in by_chunk {
        let coded = stripes::of_chunk(view, chunk)?.filter(|(_, stripe)| stripe.state == StripeState::Coded);
        if let Some((_, stripe)) = coded {
            let parity = u128::from(bytes) * u128::from(stripe.parity_bytes()) / u128::from(stripe.data_bytes().max(1));
            share.coded_bytes += bytes;
            share.stored_bytes += bytes + parity as u64;
        }
    }
    Ok(share)
}
