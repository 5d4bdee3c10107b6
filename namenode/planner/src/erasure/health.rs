//! Which members of a stripe can be read, and what follows for repair.

use std::collections::BTreeMap;

use dfs_meta::inspect::health::{Known, spare};
use dfs_meta::machine::stripes;
use dfs_meta::state::rows::{self, StripeMember, StripeRow};
use dfs_meta::state::spread::Place;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::stripes::{MemberAt, Share, StripeLayout, StripeState};
use dfs_proto::{ChunkId, Extent, NodeId};

use super::mains::{self, Holders, Neighbours};
use crate::repair::NodeView;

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
    /// See [`margin`](dfs_meta::inspect::health::margin).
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
            let good: Vec<NodeId> = all.iter().copied().filter(|node| known.is_good(member, *node)).collect();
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
        neighbours.is_apart || nodes.iter().any(|view| view.takes_copies() && is_free(view))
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
