//! Keeps the client away from revoked nodes. `PROTOCOL.md`, section 1.4.

use std::collections::BTreeSet;

use dfs_proto::msg::group::GroupStatus;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{NodeId, Role};
use dfs_rpc::Pool;
use parking_lot::Mutex;

/// The list of one metadata group, and the pools that follow it.
pub(crate) struct RevokedNodes {
    group: GroupId,
    namenodes: Pool,
    datanodes: Pool,
    ids: Mutex<BTreeSet<NodeId>>,
}

impl RevokedNodes {
    pub fn new(group: GroupId, namenodes: Pool, datanodes: Pool) -> RevokedNodes {
        RevokedNodes { group, namenodes, datanodes, ids: Mutex::default() }
    }

    /// Takes the leader's list.
    pub fn replace(&self, listed: Vec<NodeId>) {
        self.change(|ids| *ids = BTreeSet::from_iter(listed));
    }

    /// Refuses these namenodes too, until the leader sends its list.
    pub fn add(&self, removed: &BTreeSet<NodeId>) {
        self.change(|ids| ids.extend(removed));
    }

    /// A restore can make a revoked namenode a member again. If it leads, only another member can tell the client so.
    pub fn accept_members(&self, status: &GroupStatus) {
        self.change(|ids| ids.retain(|id| status.members.iter().all(|member| member.node != *id)));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<NodeId>)) {
        let mut ids = self.ids.lock();
        change(&mut ids);
        self.namenodes.set_revoked(self.group, Role::Namenode, &ids);
        self.datanodes.set_revoked(self.group, Role::Datanode, &ids);
    }
}
