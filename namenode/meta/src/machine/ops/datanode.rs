//! Registers datanodes, and records their addresses, their admin states and the settings for balancing.

use std::net::SocketAddr;

use dfs_proto::limits::BALANCE_POINTS_MAX;
use dfs_proto::msg::admin::{AdminState, Balance};
use dfs_proto::{ErrorKind, NodeId};

use crate::machine::admin_state;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, AdminStateRow, BalanceRow, DatanodeRow};

pub(crate) fn put(tx: &mut Tx<'_>, node: NodeId, addr: SocketAddr) -> Result<(), Failure> {
    tx.config()?;
    if let AdminState::Removed { .. } = rows::admin_state(tx.view(), node)? {
        return Err(refuse(ErrorKind::Forbidden, admin_state::removed(node)));
    }
    let row = DatanodeRow { addr };
    if rows::datanode(tx.view(), node)? != Some(row) {
        tx.put(DatanodeRow::key(node), &row)?;
    }
    Ok(())
}

/// `before` is the state that the proposer saw, so the second of two concurrent changes is refused.
pub(crate) fn set_admin_state(
    tx: &mut Tx<'_>,
    node: NodeId,
    before: AdminState,
    after: AdminState,
) -> Result<(), Failure> {
    if rows::datanode(tx.view(), node)?.is_none() {
        return Err(refuse(ErrorKind::NotFound, format!("no such datanode: {node}")));
    }
    if rows::admin_state(tx.view(), node)? != before {
        return Err(refuse(
            ErrorKind::Unavailable,
            format!("another request has just changed the admin state of node {node}"),
        ));
    }
    admin_state::check_step(node, before, after)?;
    let leaves_nothing = matches!(after, AdminState::Decommissioned { .. } | AdminState::Removed { .. });
    if leaves_nothing && !rows::node_chunks(tx.view(), node, 1)?.is_empty() {
        return Err(refuse(ErrorKind::NotEmpty, format!("node {node} still holds replicas")));
    }
    match after {
        AdminState::Serving => tx.delete(AdminStateRow::key(node)),
        admin_state => tx.put(AdminStateRow::key(node), &AdminStateRow { admin_state })?,
    }
    if let AdminState::Removed { .. } = after {
        tx.delete(DatanodeRow::key(node));
    }
    Ok(())
}

pub(crate) fn set_balance(tx: &mut Tx<'_>, balance: Balance) -> Result<(), Failure> {
    tx.config()?;
    if !(1..=BALANCE_POINTS_MAX).contains(&balance.points) {
        let message = format!(
            "the threshold must be between 1 and {BALANCE_POINTS_MAX} percentage points, not {}",
            balance.points
        );
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    Ok(tx.put(BalanceRow::key(), &BalanceRow(balance))?)
}

#[cfg(test)]
mod tests {
    use dfs_proto::{InodeId, Timestamp};

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{NODES, Rig, kind_of};

    const T: Timestamp = Timestamp { secs: 1000, nanos: 0 };
    const LEAVING: AdminState = AdminState::Decommissioning { since: T, chunks: 1, bytes: 100 };
    const GONE: AdminState = AdminState::Decommissioned { since: T };
    const REMOVED: AdminState = AdminState::Removed { since: T };

    fn set(before: AdminState, after: AdminState) -> Command {
        Command::SetAdminState { node: NODES[0], before, after }
    }

    #[test]
    fn a_node_is_done_when_nothing_counts_on_it_and_its_number_is_never_used_again() {
        let mut rig = Rig::new();
        let file = rig.write_new(InodeId::ROOT, "a", 100);
        rig.apply(set(AdminState::Serving, LEAVING)).unwrap();
        assert_eq!(kind_of(rig.apply(set(LEAVING, GONE))), Some(ErrorKind::NotEmpty));
        let chunk = rig.extents(file)[0].chunk;
        let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        let back = Command::AddReplica { chunk, epoch: row.epoch, len: row.len, node: NODES[0] };
        rig.apply(Command::AddReplica { chunk, epoch: row.epoch, len: row.len, node: NODES[3] }).unwrap();
        rig.apply(Command::DropReplica { chunk, epoch: row.epoch, node: NODES[0] }).unwrap();
        assert_eq!(kind_of(rig.apply(back)), Some(ErrorKind::NotPermitted));
        rig.apply(set(LEAVING, GONE)).unwrap();
        rig.apply(set(GONE, REMOVED)).unwrap();
        let addr: SocketAddr = "10.0.0.9:7".parse().unwrap();
        assert_eq!(kind_of(rig.apply(Command::PutDatanode { node: NODES[0], addr })), Some(ErrorKind::Forbidden));
        assert_eq!(kind_of(rig.apply(set(REMOVED, AdminState::Serving))), Some(ErrorKind::NotFound));
        assert_eq!(rows::datanode(&rig.state, NODES[0]).unwrap(), None);
    }

    #[test]
    fn an_admin_state_changes_only_from_what_the_proposer_saw() {
        let mut rig = Rig::new();
        rig.apply(set(AdminState::Serving, LEAVING)).unwrap();
        assert_eq!(
            kind_of(rig.apply(set(AdminState::Serving, AdminState::Maintenance { until: T }))),
            Some(ErrorKind::Unavailable)
        );
        rig.apply(set(LEAVING, AdminState::Serving)).unwrap();
        assert!(rows::admin_states(&rig.state).unwrap().is_empty());
        assert_eq!(kind_of(rig.apply(set(LEAVING, GONE))), Some(ErrorKind::Unavailable));
    }

    #[test]
    fn a_chunk_is_not_placed_on_a_node_whose_admin_state_changed_meanwhile() {
        let mut rig = Rig::new();
        rig.apply(set(AdminState::Serving, LEAVING)).unwrap();
        let chunk = rig.allocate(1)[0];
        assert_eq!(rows::chunk(&rig.state, chunk).unwrap().unwrap().replicas, NODES[1..3]);
    }

    #[test]
    fn a_datanode_may_move_and_is_listed_once() {
        let mut rig = Rig::new();
        let before = rows::datanodes(&rig.state).unwrap().len();
        let addr: SocketAddr = "10.0.0.9:7".parse().unwrap();
        rig.apply(Command::PutDatanode { node: NodeId(11), addr }).unwrap();
        assert_eq!(rows::datanode(&rig.state, NodeId(11)).unwrap(), Some(DatanodeRow { addr }));
        assert_eq!(rows::datanodes(&rig.state).unwrap().len(), before);
    }
}
