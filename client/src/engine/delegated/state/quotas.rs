//! What quotas and policies need of the delegated directories.

use dfs_meta::Routed;
use dfs_proto::msg::meta::Op;
use dfs_proto::{Attr, InodeId, SetAttr};

use super::{Decided, Opens, State};

impl State {
    pub fn top_of(&self, directory: InodeId) -> Option<InodeId> {
        self.tree.as_ref().filter(|tree| tree.is_directory(directory))?.top_in_domain(directory).ok()
    }

    pub fn record_domains(&mut self, domains: &[InodeId]) {
        if let Some(tree) = &mut self.tree {
            tree.record_domains(domains);
        }
    }

    pub fn unsent_inodes(&self) -> u64 {
        self.queue.numbers() + self.journaled.map_or(0, |journaled| journaled.numbers)
    }

    pub fn inherit_replication(&mut self, replication: u8) {
        self.change_tree(|tree| tree.inherit_replication(replication));
    }

    /// The leader has changed these attributes of an inode that may be in the copy.
    pub fn leader_set(&mut self, set: &SetAttr, attr: &Attr) {
        self.change_tree(|tree| dfs_meta::local::follow_leader(tree, set, attr));
    }

    /// As `decide`, for a change that the leader must check against a quota.
    pub(in crate::engine::delegated) fn leave_to_leader(&mut self, op: &Op, opens: &dyn Opens) -> Decided {
        let decided = match self.tree.as_ref().map(|tree| tree.route_op(op)) {
            None => Ok(Decided::ask(0)),
            Some(Ok(Routed::There)) => self.ask_there(op, opens),
            Some(Ok(Routed::Here | Routed::Both)) => self.ask_both(op, opens),
            Some(Err(fault)) => Err(fault),
        };
        self.unless_damaged(decided).unwrap_or(Decided::ask(0))
    }
}
