//! Whether the datanodes have space for the replicas that dissolving a stripe creates.

use dfs_meta::machine::backup::retention::Pins;
use dfs_meta::state::rows::{self, ChunkRow, StripeRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::NodeId;
use dfs_proto::msg::admin::Liveness;

use crate::placement::NodeView;

/// A conversion to replicas leaves each datanode a tenth of its space, or this much if that is less. Below that the trash
/// is purged early.
const RESERVE_MAX_BYTES: u64 = 64 << 30;

#[derive(Clone)]
struct Datanode {
    node: NodeId,
    free_bytes: u64,
    reserve_bytes: u64,
}

/// The free space of the datanodes in service, less what has been promised to stripes.
#[derive(Clone)]
pub struct Space(Vec<Datanode>);

impl Space {
    pub fn of(nodes: &[NodeView]) -> Space {
        let datanode = |view: &NodeView| Datanode {
            node: view.node,
            free_bytes: view.free_bytes,
            reserve_bytes: (view.total_bytes / 10).min(RESERVE_MAX_BYTES),
        };
        Space(nodes.iter().filter(|view| view.liveness == Liveness::Live && view.writable).map(datanode).collect())
    }

    /// Sets space aside for a stripe that is dissolving already, as far as there is any.
    pub fn promise(&mut self, view: &dyn View, stripe: &StripeRow) -> Result<(), Fault> {
        for member in &stripe.members {
            if let Some(row) = rows::chunk(view, member.chunk)? {
                self.take(&row, row.target, false);
            }
        }
        Ok(())
    }

    /// Sets space aside for a coded stripe, and returns whether there is enough. A stripe that takes more space afterwards
    /// must leave the reserves alone. The others may use them, because that is how a full cluster regains space.
    pub fn admit(&mut self, view: &dyn View, stripe: &StripeRow) -> Result<bool, Fault> {
        let (pins, mut members) = (Pins::read(view)?, Vec::new());
        let (mut before, mut after) = (0, 0);
        for chunk in stripe.members.iter().map(|member| member.chunk) {
            let Some((row, coding)) = rows::chunk(view, chunk)?.zip(rows::coding(view, chunk)?) else { continue };
            let need = pins.need(view, chunk, &row)?;
            // Data that is encoded again needs only the replicas that `End` demands, and those only for a time.
            let (replicas, stays) = match coding.wanted {
                _ if !need.holds_data() => (need.replicas, need.replicas),
                Some(scheme) => (stripe.scheme.parity.min(scheme.parity) + 1, 1),
                None => (coding.replication.max(need.replicas), coding.replication),
            };
            let is_converted = need.holds_data() && coding.wanted.is_none();
            before += u64::from(row.len) * row.replicas.len() as u64;
            after += u64::from(row.len) * u64::from(if is_converted { stays } else { stays.min(1) });
            members.push((row, replicas));
        }
        let mut left = self.clone();
        let fits = members.iter().all(|(row, replicas)| left.take(row, *replicas, after > before));
        if fits {
            *self = left;
        }
        Ok(fits)
    }

    /// Charges the missing replicas of a chunk to the emptiest datanodes. A lack of datanodes is no lack of space.
    fn take(&mut self, row: &ChunkRow, replicas: u8, keeps_reserve: bool) -> bool {
        let usable =
            |node: &Datanode| node.free_bytes.saturating_sub(if keeps_reserve { node.reserve_bytes } else { 0 });
        let mut holders = row.replicas.clone();
        while holders.len() < usize::from(replicas) {
            let others = self.0.iter_mut().filter(|node| !holders.contains(&node.node));
            let Some(emptiest) = others.max_by_key(|node| usable(node)) else { break };
            if usable(emptiest) < u64::from(row.len) {
                return false;
            }
            emptiest.free_bytes -= u64::from(row.len);
            holders.push(emptiest.node);
        }
        true
    }
}
